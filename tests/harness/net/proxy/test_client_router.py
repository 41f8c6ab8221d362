"""Tests where the connections of a client process come from and where they go, however the client opens them."""

from __future__ import annotations

import errno
import os
import select
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.net.client_routes import ClientRoutes, PublishedPort, is_local_address
from splitbrain.harness.net.proxy import client_router
from splitbrain.harness.process.seccomp_launcher import OTHER_LISTENER
from tests.support.harness.real_time_polling import TIMEOUT_SECONDS

SOURCE_ADDRESS = "127.0.0.77"

CLIENT_MODULE = """
import asyncio, os, socket, subprocess, sys

server = ("127.0.0.1", int(os.environ["PORT"]))
child_script = "import os, socket; socket.create_connection(('127.0.0.1', int(os.environ['PORT'])))"


async def connect_with_asyncio():
    await asyncio.open_connection(*server)


socket.create_connection(server)
socket.socket().connect_ex(server)
asyncio.run(connect_with_asyncio())
subprocess.run([sys.executable, "-c", child_script], check=True)  # This stands for a program in any language.
socket.socket(socket.AF_INET6).connect(("::ffff:127.0.0.1", server[1]))  # The JVM connects like this.
socket.create_connection(server, source_address=("127.0.0.5", 0))
print("read", sys.stdin.read())
sys.exit(3)
"""
CLIENT_WITH_UNBINDABLE_SOCKET = """
import os, socket

port = int(os.environ["PORT"])
ipv6_only = socket.socket(socket.AF_INET6)
ipv6_only.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
print(ipv6_only.connect_ex(("::ffff:127.0.0.1", port)) != 0)
print(socket.create_connection(("127.0.0.1", port)).getsockname()[0], flush=True)
"""
CLIENT_OF_LOCALHOST = """
import ctypes, os, socket, struct, subprocess, sys

port = int(os.environ["PORT"])
results = [socket.socket().connect_ex((host, port)) for host in ("localhost", "0.0.0.0")]
results.append(socket.socket(socket.AF_INET6).connect_ex(("::ffff:127.0.0.1", port)))
ipv6_only = socket.socket(socket.AF_INET6)
ipv6_only.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
ipv6_only.settimeout(600)  # This makes it a non-blocking socket.
results.append(ipv6_only.connect_ex(("::1", port)))

original = struct.pack("=HH4B8x", socket.AF_INET, socket.htons(port), 127, 0, 0, 1)
sockaddr, of_c_library = ctypes.create_string_buffer(original, 16), socket.socket()
results.append(ctypes.CDLL(None, use_errno=True).connect(of_c_library.fileno(), sockaddr, 16) and ctypes.get_errno())
assert sockaddr.raw == original

program = f"import socket, sys; sys.exit(socket.socket().connect_ex(('127.0.0.1', {port})))"
results.append(subprocess.call([sys.executable, "-c", program]))
print(*results, flush=True)
"""
BACKEND_MODULE = """
from pathlib import Path
from splitbrain.harness.clusters.docker_cluster import DockerBackend

backend = DockerBackend(None, None, Path(__file__).parent, None, print)
try:
    print(*backend._wrap_client_module("", "worker"), *backend.list_caveats(), flush=True)
finally:
    backend._delete_ledger_if_clean()
"""
CONTAINER_SUBNET = "127.0.9.0/24"


def run_with_bound_source(
    folder: Path, subnet: str, port: int, module: str = "client"
) -> subprocess.CompletedProcess[str]:
    """Runs a module from `folder` so that its connections to `subnet` come from `SOURCE_ADDRESS`."""
    return run_with_routes(folder, ClientRoutes(subnet, str(folder / "log"), host_ports=(port,)), port, module)


def run_with_routes(
    folder: Path, routes: ClientRoutes, port: int, module: str = "client"
) -> subprocess.CompletedProcess[str]:
    (folder / "routes").write_bytes(msgspec.json.encode(routes))
    python_path = os.pathsep.join([str(folder), os.environ.get("PYTHONPATH", "")])
    return subprocess.run(
        [sys.executable, "-P", "-m", client_router.__name__, str(folder / "routes"), SOURCE_ADDRESS, module],
        env={**os.environ, "PYTHONPATH": python_path, "PORT": str(port)},
        input="hello",
        capture_output=True,
        text=True,
        timeout=TIMEOUT_SECONDS,
        check=False,
    )


@pytest.mark.parametrize("subnet, expected_source", [("127.0.0.0/24", SOURCE_ADDRESS), ("10.9.9.0/24", "127.0.0.1")])
def test_only_unbound_sockets_that_connect_to_the_subnet_get_the_source_address(
    tmp_path: Path, subnet: str, expected_source: str
) -> None:
    (tmp_path / "client.py").write_text(CLIENT_MODULE)
    with socket.create_server(("127.0.0.1", 0)) as server:
        result = run_with_bound_source(tmp_path, subnet, server.getsockname()[1])
        assert (result.returncode, result.stdout) == (3, "read hello\n"), result.stderr
        server.settimeout(TIMEOUT_SECONDS)
        sources = []
        for _ in range(6):
            connection, (source, _port) = server.accept()
            connection.close()
            sources.append(source)
    assert sources == [expected_source] * 5 + ["127.0.0.5"]


def test_connection_that_cannot_get_the_source_address_fails_and_later_ones_work(tmp_path: Path) -> None:
    """A socket for IPv6 alone cannot be bound to an IPv4 address. A dying program's socket causes similar errors."""
    (tmp_path / "client.py").write_text(CLIENT_WITH_UNBINDABLE_SOCKET)
    with socket.create_server(("127.0.0.1", 0)) as server:
        result = run_with_bound_source(tmp_path, "127.0.0.0/24", server.getsockname()[1])
    assert (result.returncode, result.stdout) == (0, f"True\n{SOURCE_ADDRESS}\n"), result.stderr


def test_wrapper_exits_with_the_status_of_the_module(tmp_path: Path) -> None:
    (tmp_path / "client.py").write_text("import os; os._exit(7)")
    assert run_with_bound_source(tmp_path, "127.0.0.0/24", 0).returncode == 7


def test_exception_in_the_module_is_printed_and_fails_the_wrapper(tmp_path: Path) -> None:
    (tmp_path / "client.py").write_text("1 / 0")
    result = run_with_bound_source(tmp_path, "127.0.0.0/24", 0)
    assert "ZeroDivisionError" in result.stderr
    assert result.returncode != 0


def test_rejected_seccomp_filter_is_reported(tmp_path: Path) -> None:
    """The kernel allows only one seccomp listener for a process, so a wrapper inside a wrapper fails."""
    result = run_with_bound_source(tmp_path, "127.0.0.0/24", 0, module=client_router.__name__)
    assert result.stderr == f"the connections of clients cannot be intercepted: {OTHER_LISTENER}\n"
    assert result.returncode == 1


@pytest.mark.thorough
def test_docker_cluster_without_its_bridge_and_seccomp_runs_plain_clients(tmp_path: Path) -> None:
    """The backend runs inside a wrapper here, so it cannot get a seccomp listener."""
    (tmp_path / "client.py").write_text(BACKEND_MODULE)
    result = run_with_bound_source(tmp_path, "127.0.0.0/24", 0)
    assert result.stdout.startswith("worker not tested: network faults for clients"), result.stderr


@pytest.fixture
def outside() -> Iterator[list[socket.socket]]:
    """Returns the sockets of the user's own server: on 127.0.0.1 and, if this machine has it, on ::1."""
    with ExitStack() as stack:
        servers = [stack.enter_context(socket.create_server(("127.0.0.1", 0)))]
        with suppress(OSError):
            address = ("::1", servers[0].getsockname()[1])
            servers.append(stack.enter_context(socket.create_server(address, family=socket.AF_INET6)))
        yield servers


def has_connection(servers: list[socket.socket]) -> bool:
    return bool(select.select(servers, [], [], 0)[0])


def test_published_port_leads_to_the_container(tmp_path: Path, outside: list[socket.socket]) -> None:
    (tmp_path / "client.py").write_text(CLIENT_OF_LOCALHOST)
    port = outside[0].getsockname()[1]
    with socket.create_server(("127.0.9.11", 0)) as container:
        published = PublishedPort("", port, container.getsockname())
        routes = ClientRoutes(CONTAINER_SUBNET, str(tmp_path / "log"), (published,))
        result = run_with_routes(tmp_path, routes, port)
        assert result.stdout.split() == ["0"] * 6, result.stderr
        assert not has_connection(outside)
        container.settimeout(TIMEOUT_SECONDS)
        for _ in range(6):
            connection, (source, _port) = container.accept()
            connection.close()
            assert source == SOURCE_ADDRESS
    assert run_with_routes(tmp_path, routes, port).stdout.split() == [str(errno.ECONNREFUSED)] * 6
    assert not has_connection(outside)
    assert routes.read_host_connections() == []


@pytest.mark.parametrize("policy, is_reached, is_recorded", [("refuse", False, True), ("allow", True, False)])
def test_other_host_connections_follow_host_ports(
    tmp_path: Path, outside: list[socket.socket], policy: str, *, is_reached: bool, is_recorded: bool
) -> None:
    (tmp_path / "client.py").write_text(CLIENT_OF_LOCALHOST)
    port = outside[0].getsockname()[1]
    host_ports = {"refuse": (), "allow": (port,)}[policy]
    routes = ClientRoutes(CONTAINER_SUBNET, str(tmp_path / "log"), host_ports=host_ports)
    assert run_with_routes(tmp_path, routes, port).returncode == 0
    assert has_connection(outside) == is_reached
    expected = [("0.0.0.0", port), ("127.0.0.1", port), ("::1", port)]  # noqa: S104 - Nothing binds there.
    assert routes.read_host_connections() == (expected if is_recorded else [])


def test_choice_of_the_container() -> None:
    first, second = ("10.9.9.11", 80), ("10.9.9.12", 80)
    published = (PublishedPort("127.0.0.2", 81, first), PublishedPort("127.0.0.3", 81, second))
    routes = ClientRoutes("10.9.9.0/24", "", published, {"198.51.100.12": second[0]})
    assert routes.find_redirect("127.0.0.3", 81) == routes.find_redirect("198.51.100.12", 80) == second
    assert routes.find_redirect("10.9.9.1", 81) == first
    assert routes.find_redirect("10.9.9.12", 81) is None
    assert msgspec.structs.replace(routes, host_ports=(81,)).find_redirect("127.0.0.3", 81) is None
    assert not is_local_address("2001:db8::1")

"""Clients at an address of their own, whatever opens their connections."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

ADDRESS, PATIENCE = "127.0.0.77", 20.0

CLIENT = """
import asyncio, os, socket, subprocess, sys

place = ("127.0.0.1", int(os.environ["PORT"]))
again = "import os, socket; socket.create_connection(('127.0.0.1', int(os.environ['PORT'])))"


async def dial():
    await asyncio.open_connection(*place)


socket.create_connection(place)
socket.socket().connect_ex(place)
asyncio.run(dial())
subprocess.run([sys.executable, "-c", again], check=True)  # as any program, in any language
socket.socket(socket.AF_INET6).connect(("::ffff:127.0.0.1", place[1]))  # as Java does
socket.create_connection(place, source_address=("127.0.0.5", 0))
print("said", sys.stdin.read())
sys.exit(3)
"""


def run(folder: Path, network: str, port: int, module: str = "client") -> subprocess.CompletedProcess[str]:
    """What became of a module that is run at the address."""
    paths = os.pathsep.join([str(folder), os.environ.get("PYTHONPATH", "")])
    return subprocess.run(
        [sys.executable, "-P", "-m", "splitbrain.harness.net.proxy.bind_source", ADDRESS, network, module],
        env={**os.environ, "PYTHONPATH": paths, "PORT": str(port)},
        input="hello",
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )


@pytest.mark.parametrize("network, seen", [("127.0.0.0/24", ADDRESS), ("10.9.9.0/24", "127.0.0.1")])
def test_every_connection_to_the_network_comes_from_the_address(tmp_path: Path, network: str, seen: str) -> None:
    (tmp_path / "client.py").write_text(CLIENT)
    with socket.create_server(("127.0.0.1", 0)) as server:
        done = run(tmp_path, network, server.getsockname()[1])
        assert (done.returncode, done.stdout) == (3, "said hello\n"), done.stderr
        server.settimeout(PATIENCE)
        dialled = []
        for _ in range(6):
            connection, (source, _port) = server.accept()
            connection.close()
            dialled.append(source)
    assert dialled == [seen] * 5 + ["127.0.0.5"]


def test_its_end_is_that_of_the_module(tmp_path: Path) -> None:
    (tmp_path / "client.py").write_text("import os; os._exit(7)")
    assert run(tmp_path, "127.0.0.0/24", 0).returncode == 7


def test_what_goes_wrong_in_the_module_is_told(tmp_path: Path) -> None:
    (tmp_path / "client.py").write_text("1 / 0")
    done = run(tmp_path, "127.0.0.0/24", 0)
    assert "ZeroDivisionError" in done.stderr
    assert done.returncode != 0


def test_where_the_kernel_reports_nothing_it_says_so(tmp_path: Path) -> None:
    """As within itself: only one process may hear of a program's connections."""
    done = run(tmp_path, "127.0.0.0/24", 0, module="splitbrain.harness.net.proxy.bind_source")
    assert done.stderr == "the kernel does not report the connections of clients: Device or resource busy\n"
    assert done.returncode == 1

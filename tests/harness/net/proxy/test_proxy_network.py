"""Tests partitions and delays on the proxy network with real programs, which know nothing about the relays."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.containers.docker_engine import make_docker_labels_for_run
from splitbrain.harness.containers.node_image import PROJECT_ROOT, ensure_node_image
from splitbrain.harness.net.local_network import NetworkProcessHandle, ProxyNetwork
from splitbrain.harness.net.network_fault_interface import FIRST_CLIENT_OCTET, FIRST_NODE_OCTET
from splitbrain.harness.process import tree
from splitbrain.harness.process.seccomp_launcher import OTHER_LISTENER
from splitbrain.harness.util.errors import HostError
from tests.support.harness.real_time_polling import TIMEOUT_SECONDS, wait_until

PORT = 7000

# Each of the following scripts receives the client's address and the server's address as its first two arguments.
ECHO_SERVER = f"""
import socket, sys, threading
def echo_connection(connection, source):
    print("from", source, flush=True)
    while data := connection.recv(100):
        connection.sendall(data)
with socket.create_server((sys.argv[2], {PORT})) as server:
    print("listening", flush=True)
    while True:
        connection, (source, _) = server.accept()
        threading.Thread(target=echo_connection, args=(connection, source)).start()
"""

COUNTING_CLIENT = f"""
import itertools, socket, sys, time
with socket.create_connection((sys.argv[2], {PORT})) as connection:
    for number in itertools.count():
        connection.sendall(b"%d" % number)
        print(connection.recv(100).decode(), flush=True)
        time.sleep(0.001)
"""

ONE_SHOT_CLIENT = f"""
import socket, sys
print("connecting", flush=True)
try:
    connection = socket.create_connection((sys.argv[2], {PORT}))
except OSError as error:
    print(error.strerror)
else:
    connection.sendall(b"hello")
    print(connection.recv(100).decode())
"""

FULL_DUPLEX_PEER = f"""
import socket, sys, threading, time
def send_forever(connection):
    while True:
        connection.sendall(b".")
        time.sleep(0.001)
with socket.socket() as connection:
    if sys.argv[3:] == ["connect"]:
        connection.connect((sys.argv[2], {PORT}))
    else:
        server = socket.create_server((sys.argv[2], {PORT}))
        print("listening", flush=True)
        connection, _ = server.accept()
    threading.Thread(target=send_forever, args=(connection,), daemon=True).start()
    while connection.recv(100):
        print("received", flush=True)
"""

DAEMONIZING_CLIENT = f"""
import os, socket, sys, time
if os.fork():
    os._exit(0)
os.setsid()
if os.fork():
    os._exit(0)
with socket.create_connection((sys.argv[2], {PORT})) as connection:
    print(os.getpid(), flush=True)
    time.sleep(1000)
"""


class ProxyFixture:
    """Runs a proxy network with a client address and a server address, and starts programs on it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.daemon_errors: list[BaseException] = []
        with (folder / "daemon.log").open("wb") as error_log:
            self.daemon = ProxyNetwork(error_log, self.daemon_errors.append)
        self.network = self.daemon.network
        self.client_address = self.daemon.address(FIRST_NODE_OCTET)
        self.server_address = self.daemon.address(FIRST_NODE_OCTET + 1)
        self.forward_pair = (self.client_address, self.server_address)
        self.return_pair = (self.server_address, self.client_address)

    def start_program(self, address: str, command: Sequence[str], log: str | None = None) -> NetworkProcessHandle:
        """Starts a program whose output goes to the file named `log`, or is discarded."""
        with open(self.folder / log if log else os.devnull, "ab") as output, open(os.devnull, "rb") as devnull:
            streams = (devnull.fileno(), output.fileno(), output.fileno())
            return self.daemon.start(address, command, os.environ, self.folder, streams)

    def start_client(self, script: str, *extra_arguments: str) -> NetworkProcessHandle:
        command = [sys.executable, "-I", "-S", "-c", script, *self.forward_pair, *extra_arguments]
        return self.start_program(self.client_address, command, "client")

    def start_server(self, script: str = ECHO_SERVER) -> None:
        """Starts a script at the server's address, and waits until it listens."""
        command = [sys.executable, "-I", "-S", "-c", script, *self.forward_pair]
        self.start_program(self.server_address, command, "server")
        wait_until(lambda: self.read_log("server"))

    def read_log(self, log: str) -> list[str]:
        """Returns the complete lines that a program has written so far."""
        path = self.folder / log
        if not path.exists():
            return []
        return path.read_text().split("\n")[:-1]


@pytest.fixture
def proxy(tmp_path: Path) -> Iterator[ProxyFixture]:
    fixture = ProxyFixture(tmp_path)
    yield fixture
    fixture.daemon.close()
    assert fixture.daemon_errors == []
    assert (tmp_path / "daemon.log").read_text() == ""


def does_process_exist(pid: int) -> bool:
    return Path(f"/proc/{pid}").exists()


def read_stat_fields(pid: int) -> list[str]:
    """Returns the fields of /proc/PID/stat that follow the command name. The first two are the state and the parent."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()


def read_parent_pid(pid: int) -> int:
    return int(read_stat_fields(pid)[1])


def test_partition_stalls_an_open_connection_and_loses_no_data(proxy: ProxyFixture) -> None:
    proxy.start_server()
    proxy.start_client(COUNTING_CLIENT)
    wait_until(lambda: len(proxy.read_log("client")) > 10)
    assert proxy.read_log("server")[1:] == [f"from {proxy.client_address}"]
    pairs = [proxy.forward_pair, proxy.return_pair]
    assert proxy.network.probe_reachability(pairs) == dict.fromkeys(pairs, True)
    proxy.network.install_partition(pairs)
    assert proxy.network.probe_reachability(pairs) == dict.fromkeys(pairs, False)
    assert all(proxy.network.dropped_packet_counts().values())
    lines_during_partition = len(proxy.read_log("client"))
    assert proxy.network.probe_reachability(pairs) == dict.fromkeys(pairs, False)
    assert len(proxy.read_log("client")) == lines_during_partition
    proxy.network.heal_partition(pairs)
    assert proxy.network.dropped_packet_counts() == {}
    wait_until(lambda: len(proxy.read_log("client")) > lines_during_partition + 10)
    echoed_numbers = proxy.read_log("client")
    assert echoed_numbers == [str(number) for number in range(len(echoed_numbers))]


def test_one_way_partition_blocks_only_its_direction(proxy: ProxyFixture) -> None:
    proxy.start_server(FULL_DUPLEX_PEER)
    proxy.start_client(FULL_DUPLEX_PEER, "connect")
    wait_until(lambda: len(proxy.read_log("client")) > 10 and len(proxy.read_log("server")) > 10)
    proxy.network.install_partition([proxy.forward_pair])
    reachability = proxy.network.probe_reachability([proxy.forward_pair, proxy.return_pair])
    assert reachability == {proxy.forward_pair: False, proxy.return_pair: True}
    server_lines, client_lines = len(proxy.read_log("server")), len(proxy.read_log("client"))
    wait_until(lambda: len(proxy.read_log("client")) > client_lines + 10)
    assert len(proxy.read_log("server")) == server_lines
    # A connection in the open direction also fails, because its SYN-ACK would have to cross the partition.
    assert proxy.network.can_connect(*proxy.return_pair, PORT) is False
    proxy.network.heal_partition([proxy.forward_pair])
    wait_until(lambda: len(proxy.read_log("server")) > server_lines + 10)


def test_new_connection_waits_during_a_partition_and_succeeds_after_the_heal(proxy: ProxyFixture) -> None:
    proxy.start_server()
    # The client's address does not exist until a program has been started there.
    assert proxy.network.can_connect(*proxy.forward_pair, PORT) is None
    proxy.network.install_partition([proxy.return_pair])
    client = proxy.start_client(ONE_SHOT_CLIENT)
    wait_until(lambda: proxy.network.dropped_packet_counts()[proxy.return_pair])
    assert proxy.network.can_connect(*proxy.forward_pair, PORT) is False
    assert proxy.read_log("client") == ["connecting"]
    assert proxy.read_log("server") == ["listening"]
    proxy.network.heal_partition([proxy.return_pair])
    assert client.wait(TIMEOUT_SECONDS) == 0
    assert proxy.read_log("client") == ["connecting", "hello"]
    assert proxy.network.can_connect(*proxy.forward_pair, PORT) is True


def test_closed_port_refuses_connections_until_a_server_listens(proxy: ProxyFixture) -> None:
    assert proxy.start_client(ONE_SHOT_CLIENT).wait(TIMEOUT_SECONDS) == 0
    assert proxy.read_log("client") == ["connecting", "Connection refused"]
    proxy.start_program(proxy.server_address, ["true"])
    assert proxy.network.can_connect(*proxy.forward_pair, PORT) is False
    proxy.start_server()
    assert proxy.network.can_connect(*proxy.forward_pair, PORT) is True


SOCKADDR_REUSING_CLIENT = f"""
import ctypes, socket, struct, sys
original = struct.pack("=H", socket.AF_INET) + struct.pack(">H", {PORT}) + socket.inet_aton(sys.argv[2]) + bytes(8)
sockaddr = ctypes.create_string_buffer(original, 16)
libc = ctypes.CDLL(None)
for _ in range(3):
    with socket.socket() as connection:
        assert libc.connect(connection.fileno(), sockaddr, 16) == 0
        connection.sendall(b"hello")
        print(connection.recv(100).decode())
print(sockaddr.raw == original)
"""


def test_program_can_reconnect_with_the_rewritten_socket_address(proxy: ProxyFixture) -> None:
    proxy.start_server()
    assert proxy.start_client(SOCKADDR_REUSING_CLIENT).wait(TIMEOUT_SECONDS) == 0
    assert proxy.read_log("client") == ["hello", "hello", "hello", "False"]


def test_delays_add_up_separately_in_each_direction(proxy: ProxyFixture) -> None:
    proxy.start_server()
    proxy.start_client(COUNTING_CLIENT)
    wait_until(lambda: proxy.read_log("client"))
    forward_pair, pairs = proxy.forward_pair, [proxy.forward_pair, proxy.return_pair]
    proxy.network.add_impairment([forward_pair], {"delay": 0.03, "jitter": 0.01})
    proxy.network.add_impairment(pairs, {"delay": 0.02, "jitter": 0})
    latencies_ms = proxy.network.probe_latencies_ms(pairs, TIMEOUT_SECONDS)
    assert latencies_ms[forward_pair] >= 50
    assert latencies_ms[proxy.return_pair] >= 20
    assert proxy.network.probe_reachability(pairs) == dict.fromkeys(pairs, True)
    start_time, lines_at_start = time.monotonic(), len(proxy.read_log("client"))
    wait_until(lambda: len(proxy.read_log("client")) > lines_at_start + 4)
    assert time.monotonic() - start_time > 3 * 0.07
    proxy.network.remove_impairment([forward_pair], {"delay": 0.03, "jitter": 0.01})
    proxy.network.remove_impairment(pairs, {"delay": 0.02, "jitter": 0})
    # A busy machine can slow down single probes, but a delay that remained would slow down all of them.
    wait_until(lambda: proxy.network.probe_latencies_ms([forward_pair], TIMEOUT_SECONDS)[forward_pair] < 20)


LOCAL_AND_UDP_CLIENT = f"""
import socket, sys
same_node_server = socket.create_server((sys.argv[1], {PORT}))
localhost_server = socket.create_server(("127.0.0.1", 0))
for address in (same_node_server.getsockname(), localhost_server.getsockname()):
    with socket.create_connection(address) as connection:
        assert connection.getpeername() == address
receiver, sender = (socket.socket(type=socket.SOCK_DGRAM) for _ in range(2))
receiver.bind((sys.argv[2], 0))
sender.connect(receiver.getsockname())
sender.send(b"datagram")
print(receiver.recv(100).decode())
with socket.socket(socket.AF_UNIX) as unix_socket:
    print(unix_socket.connect_ex("/no/such/socket"))
"""


def test_only_tcp_connections_to_other_nodes_are_redirected(proxy: ProxyFixture) -> None:
    assert proxy.start_client(LOCAL_AND_UDP_CLIENT).wait(TIMEOUT_SECONDS) == 0, proxy.read_log("client")
    assert proxy.read_log("client") == ["datagram", "2"]


JAVA_CLIENT = f"""
import java.net.*;
import java.nio.channels.*;

class Client {{
    public static void main(String[] arguments) throws Exception {{
        InetSocketAddress server = new InetSocketAddress(arguments[0], {PORT});
        try (Socket socket = new Socket()) {{
            socket.connect(server, 10_000);
            socket.getOutputStream().write(65);
            System.out.println(socket.getInputStream().read());
        }}
        try (SocketChannel channel = SocketChannel.open(); Selector selector = Selector.open()) {{
            channel.configureBlocking(false);
            channel.register(selector, SelectionKey.OP_CONNECT);
            if (!channel.connect(server)) selector.select();
            System.out.println(channel.finishConnect());
        }}
    }}
}}
"""


@pytest.mark.thorough
@pytest.mark.slow
@pytest.mark.skipif(shutil.which("java") is None, reason="Java is not installed")
def test_connections_from_the_ipv6_sockets_of_java_are_redirected(proxy: ProxyFixture) -> None:
    proxy.start_server()
    (proxy.folder / "Client.java").write_text(JAVA_CLIENT)
    command = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "Client.java", proxy.server_address]
    client = proxy.start_program(proxy.client_address, command, "client")
    assert client.wait(TIMEOUT_SECONDS) == 0, proxy.read_log("client")
    assert proxy.read_log("client") == ["65", "true"]
    assert proxy.read_log("server")[1:] == [f"from {proxy.client_address}"] * 2


def test_two_proxy_networks_have_separate_addresses_and_partitions(proxy: ProxyFixture, tmp_path: Path) -> None:
    (tmp_path / "other").mkdir()
    other_proxy = ProxyFixture(tmp_path / "other")
    try:
        assert set(proxy.forward_pair).isdisjoint(other_proxy.forward_pair)
        for fixture in (proxy, other_proxy):
            fixture.start_server()
            fixture.start_program(fixture.client_address, ["true"])
        proxy.network.install_partition([proxy.forward_pair])
        assert proxy.network.can_connect(*proxy.forward_pair, PORT) is False
        assert other_proxy.network.can_connect(*other_proxy.forward_pair, PORT) is True
    finally:
        other_proxy.daemon.close()


def test_probes_leave_out_addresses_where_no_program_was_started(proxy: ProxyFixture) -> None:
    used_address, unused_address = proxy.client_address, proxy.daemon.address(FIRST_CLIENT_OCTET)
    proxy.start_program(used_address, ["true"])
    assert proxy.network.probe_reachability([(used_address, unused_address), (unused_address, used_address)]) == {}
    proxy.start_program(unused_address, ["true"])
    assert proxy.network.probe_reachability([(used_address, unused_address)]) == {(used_address, unused_address): True}


def test_process_handles_report_exit_statuses_and_fatal_signals(proxy: ProxyFixture) -> None:
    assert proxy.start_program(proxy.client_address, ["sh", "-c", "exit 7"]).wait(TIMEOUT_SECONDS) == 7
    shell = proxy.start_program(proxy.client_address, ["sh", "-c", "sleep 1000 & echo $!; wait"], "shell")
    wait_until(lambda: proxy.read_log("shell"))
    child_pid = int(proxy.read_log("shell")[0])
    assert os.getsid(child_pid) == shell.pid
    assert shell.poll() is None
    assert shell.wait(0.01) is None
    tree.signal_process_tree(shell.pid, signal.SIGKILL)
    assert shell.wait(TIMEOUT_SECONDS) == shell.poll() == -signal.SIGKILL
    wait_until(lambda: not does_process_exist(child_pid))


def test_sigkill_reaches_a_descendant_in_another_session(proxy: ProxyFixture) -> None:
    """Each server process of PostgreSQL starts its own session."""
    script = "setsid sh -c 'echo $$; sleep 1000' & wait"
    shell = proxy.start_program(proxy.client_address, ["sh", "-c", script], "shell")
    wait_until(lambda: proxy.read_log("shell"))
    child_pid = int(proxy.read_log("shell")[0])
    assert os.getsid(child_pid) != shell.pid
    tree.signal_process_tree(shell.pid, signal.SIGKILL)
    assert shell.wait(TIMEOUT_SECONDS) == -signal.SIGKILL
    wait_until(lambda: not does_process_exist(child_pid))


def test_start_error_names_the_missing_program_or_folder(proxy: ProxyFixture) -> None:
    with pytest.raises(HostError, match=r"^/no/such cannot be started: No such file or directory$"):
        proxy.start_program(proxy.client_address, ["/no/such", "--option"])
    proxy.folder = Path("/no/folder")
    with pytest.raises(HostError, match=r"^true cannot be started: No such file or directory \(/no/folder\)$"):
        proxy.start_program(proxy.client_address, ["true"])


def test_daemonized_program_is_redirected_and_killed_when_the_network_closes(proxy: ProxyFixture) -> None:
    proxy.start_server()
    assert proxy.start_client(DAEMONIZING_CLIENT).wait(TIMEOUT_SECONDS) == 0
    wait_until(lambda: proxy.read_log("client"))
    wait_until(lambda: proxy.read_log("server")[1:] == [f"from {proxy.client_address}"])
    daemonized_pid = int(proxy.read_log("client")[0])
    assert does_process_exist(daemonized_pid)
    proxy.daemon.close()
    assert not does_process_exist(daemonized_pid)
    proxy.daemon.close()
    with pytest.raises(HostError, match="the proxy daemon has ended"):
        proxy.start_program(proxy.client_address, ["true"])


def test_death_of_the_proxy_daemon_is_reported_and_kills_all_programs(tmp_path: Path) -> None:
    proxy = ProxyFixture(tmp_path)
    proxy.start_server()
    proxy.start_client(DAEMONIZING_CLIENT)
    sleeper = proxy.start_program(proxy.client_address, ["sleep", "1000"])
    wait_until(lambda: proxy.read_log("client"))
    os.kill(read_parent_pid(sleeper.pid), signal.SIGKILL)
    wait_until(lambda: proxy.daemon_errors)
    assert "the proxy daemon has ended (exit status -9)" in str(proxy.daemon_errors[0])
    assert sleeper.wait(TIMEOUT_SECONDS) == -signal.SIGKILL
    assert not does_process_exist(int(proxy.read_log("client")[0]))
    proxy.daemon.close()


def test_death_of_the_proxy_daemon_with_an_unread_call_is_reported(tmp_path: Path) -> None:
    """If the daemon dies with an unread call, the harness sees a connection reset instead of the end of the socket."""
    proxy = ProxyFixture(tmp_path)
    sleeper = proxy.start_program(proxy.client_address, ["sleep", "1000"])
    daemon_pid = read_parent_pid(sleeper.pid)
    os.kill(daemon_pid, signal.SIGSTOP)
    with ThreadPoolExecutor(1) as pool:
        pending_call = pool.submit(proxy.network.install_partition, [proxy.forward_pair])
        wait_until(lambda: read_stat_fields(daemon_pid)[0] == "T")
        time.sleep(0.1)  # This pause lets the other thread send its call.
        os.kill(daemon_pid, signal.SIGKILL)
        with pytest.raises(HostError, match="the proxy daemon has ended"):
            pending_call.result(TIMEOUT_SECONDS)
    assert proxy.daemon_errors
    proxy.daemon.close()


NESTED_PROXY_SCRIPT = """
import sys
from splitbrain.harness.net.local_network import ProxyNetwork
ProxyNetwork(sys.stderr.buffer, print)
"""


@pytest.mark.thorough
def test_rejected_seccomp_filter_is_reported_with_the_error_of_the_kernel(proxy: ProxyFixture) -> None:
    """The kernel allows only one seccomp listener for a process, so a proxy network inside another one fails."""
    nested = proxy.start_program(proxy.client_address, [sys.executable, "-P", "-c", NESTED_PROXY_SCRIPT], "nested")
    assert nested.wait(TIMEOUT_SECONDS) == 1
    assert proxy.read_log("nested")[-1].endswith(
        f"HostError: the kernel does not let connections be redirected (seccomp user notification): {OTHER_LISTENER}"
    )


HARNESS_SCRIPT = f"""
import os, sys
from pathlib import Path
from splitbrain.harness.net.local_network import ProxyNetwork
daemon = ProxyNetwork(sys.stderr.buffer, print)
client, server = daemon.address(11), daemon.address(12)
devnull = os.open(os.devnull, os.O_RDWR)
def start_program(address, *command):
    return daemon.start(address, command, os.environ, Path("/"), (devnull, 1, 2))
start_program(server, sys.executable, "-I", "-S", "-c", {ECHO_SERVER!r}, client, server)
sys.stdin.readline()
start_program(client, sys.executable, "-I", "-S", "-c", {DAEMONIZING_CLIENT!r}, client, server)
print(start_program(client, "sleep", "1000").pid, flush=True)
sys.stdin.readline()
"""


def test_no_process_survives_a_harness_that_is_killed() -> None:
    with subprocess.Popen(
        [sys.executable, "-P", "-c", HARNESS_SCRIPT], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as harness:
        assert harness.stdin is not None
        assert harness.stdout is not None
        assert harness.stdout.readline() == "listening\n"
        harness.stdin.write("continue\n")
        harness.stdin.flush()
        pids: list[int] = []
        while len(pids) < 2:
            line = harness.stdout.readline()
            if line.strip().isdecimal():
                pids.append(int(line))
        harness.kill()
        harness.wait()
        wait_until(lambda: not any(map(does_process_exist, pids)))
        # This read returns only once every process that inherited the pipe has exited.
        harness.stdout.read()


CONTAINER_SCRIPT = f"""
import os, sys, time
from pathlib import Path
from splitbrain.harness.net.local_network import ProxyNetwork
errors = []
daemon = ProxyNetwork(sys.stderr.buffer, errors.append)
source, target = daemon.address(11), daemon.address(12)
devnull = os.open(os.devnull, os.O_RDWR)
def start_script(address, script):
    read_fd, write_fd = os.pipe()
    command = [sys.executable, "-c", script, source, target]
    process = daemon.start(address, command, os.environ, Path("/"), (devnull, write_fd, 2))
    os.close(write_fd)
    return process, os.fdopen(read_fd)
_, server_output = start_script(target, {ECHO_SERVER!r})
server_output.readline()
daemon.network.install_partition([(source, target)])
client, client_output = start_script(source, {ONE_SHOT_CLIENT!r})
while not daemon.network.dropped_packet_counts()[source, target]:
    pass
print(daemon.network.can_connect(source, target, {PORT}), client.poll())
daemon.network.heal_partition([(source, target)])
print(client_output.read().split(), server_output.readline().split()[1] == source, errors)
# After prctl(PR_SET_DUMPABLE, 0), the proxy daemon cannot access the client's memory.
_, client_output = start_script(source, "import ctypes; ctypes.CDLL(None).prctl(4, 0, 0, 0, 0)" + {ONE_SHOT_CLIENT!r})
client_lines, deadline = client_output.read().splitlines(), time.monotonic() + 60
# The client's connect() fails before the harness receives the daemon's error.
while not errors and time.monotonic() < deadline:
    time.sleep(0.01)
print(client_lines, *errors)
daemon.close()
"""


@pytest.mark.docker
@pytest.mark.thorough
@pytest.mark.parametrize("user", ["0:0", "65534:65534"])
def test_proxy_network_works_in_a_container_with_default_settings(engine: Any, user: str) -> None:
    output = engine.containers.run(
        ensure_node_image(PROJECT_ROOT, print, engine),
        ["-P", "-c", CONTAINER_SCRIPT],
        entrypoint="python3",
        user=user,
        environment={"PYTHONPATH": "/splitbrain/libraries:/beside", "XDG_CACHE_HOME": "/tmp"},
        volumes={
            str(PROJECT_ROOT / package): {"bind": f"/beside/splitbrain/{package}", "mode": "ro"}
            for package in ("harness", "workloads", "checker")
        },
        labels=make_docker_labels_for_run("test"),
        remove=True,
        stderr=True,
    )
    during_partition, after_heal, with_protected_memory = output.decode().splitlines()
    assert during_partition == "False None"
    assert after_heal == "['connecting', 'hello'] True []"
    assert with_protected_memory.startswith(
        "['connecting', 'Permission denied'] a program at 127.0.77.11 cannot be redirected"
    )

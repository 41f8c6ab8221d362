"""Tests local nodes in their own network namespaces: real processes on a real bridge, partitioned by the kernel."""

from __future__ import annotations

import errno
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
import pytest

import splitbrain
from splitbrain.harness.net.local_network import NamespaceNetwork, NetworkProcessHandle
from splitbrain.harness.net.network_fault_interface import FIRST_CLIENT_OCTET, FIRST_NODE_OCTET
from splitbrain.harness.process import node_init_process, tree
from splitbrain.harness.process.forked_child import find_in_process_entry_point
from splitbrain.harness.util.errors import HostError

TIMEOUT_SECONDS = 20.0
# No user and no group has this id.
NOBODY = 54321


class NamespaceFixture:
    """Wraps a `NamespaceNetwork` with shortcuts for starting programs at three node addresses."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.errors: list[BaseException] = []
        with (folder / "daemon.log").open("wb") as errors:
            self.namespaces = NamespaceNetwork(errors, self.errors.append)
        self.nodes = [self.namespaces.address(FIRST_NODE_OCTET + index) for index in range(3)]

    def start(self, address: str, *command: str, output: Path | None = None) -> NetworkProcessHandle:
        with open(output or os.devnull, "ab") as output_file, open(os.devnull, "rb") as empty_input:
            streams = (empty_input.fileno(), output_file.fileno(), output_file.fileno())
            return self.namespaces.start(address, command, os.environ, self.folder, streams)

    def run_and_read_output(self, address: str, *command: str) -> str:
        output = self.folder / "output"
        output.unlink(missing_ok=True)
        assert self.start(address, *command, output=output).wait(TIMEOUT_SECONDS) == 0, output.read_text()
        return output.read_text()

    def create_node_namespaces(self) -> list[str]:
        """Creates the namespace of each node address by running a program there, and returns the addresses."""
        for address in self.nodes:
            self.start(address, "true")
        return self.nodes


def open_namespaces(folder: Path) -> Iterator[NamespaceFixture]:
    try:
        netns = NamespaceFixture(folder)
    except HostError as error:
        if "user namespace is allowed here" not in str(error):
            raise
        pytest.skip(str(error))
    yield netns
    netns.namespaces.close()
    assert netns.errors == []


@pytest.fixture
def netns(tmp_path: Path) -> Iterator[NamespaceFixture]:
    yield from open_namespaces(tmp_path)


@pytest.fixture(scope="module")
def module_netns(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NamespaceFixture]:
    yield from open_namespaces(tmp_path_factory.mktemp("netns"))


@pytest.fixture
def shared_netns(module_netns: NamespaceFixture, tmp_path: Path) -> NamespaceFixture:
    """Serves the tests that only start programs. Each of them gets a new folder."""
    module_netns.folder = tmp_path
    return module_netns


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def python_command(program: str, *arguments: str) -> Sequence[str]:
    return (sys.executable, "-I", "-S", "-c", program, *arguments)


def test_program_runs_at_its_address_with_its_folder_environment_and_streams(shared_netns: NamespaceFixture) -> None:
    address, *_ = shared_netns.nodes
    assert shared_netns.run_and_read_output(address, "sh", "-c", "pwd; echo $HOME").split() == [
        str(shared_netns.folder),
        os.environ["HOME"],
    ]
    assert f" {address}/24 " in shared_netns.run_and_read_output(
        address, "sh", "-c", "cat /proc/net/fib_trie; ip -4 address show dev eth0"
    )


def wrap_in_init(*command: str) -> tuple[str, ...]:
    """Returns the command line that starts a node. The daemon forks for this command instead of executing it."""
    return sys.executable, "-I", "-S", node_init_process.__file__, *command


def test_a_forked_node_starts_in_the_same_state_as_an_executed_one(
    netns: NamespaceFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SET_AFTER_THE_DAEMON_STARTED", "1")
    monkeypatch.delenv("HOME")
    # Two precautions keep short-lived file descriptors out of the listings. The script waits until the init process has
    # erased its command line, for which it opens a file. And `ls` runs without a pipe, which the shell would hold open.
    script = (
        "while grep -qa '[a-z]' /proc/$PPID/cmdline; do sleep 0.01; done;"
        " pwd; env | sort; readlink /proc/self/ns/net; ls /proc/$$/fd; ls /proc/$PPID/fd;"
        " grep -E '^(Sig(Blk|Ign)|Cap)' /proc/self/status; awk '{print $1 == $6}' /proc/$PPID/stat"
    )
    forked = wrap_in_init("sh", "-c", script)
    assert find_in_process_entry_point([os.fsencode(argument) for argument in forked]) is not None
    assert netns.run_and_read_output(netns.nodes[0], *forked) == netns.run_and_read_output(
        netns.nodes[0], "env", *forked
    )


def test_a_forked_node_reports_its_exit_status_and_why_it_cannot_start(shared_netns: NamespaceFixture) -> None:
    assert shared_netns.start(shared_netns.nodes[0], *wrap_in_init("sh", "-c", "exit 7")).wait(TIMEOUT_SECONDS) == 7
    output = shared_netns.folder / "output"
    assert (
        shared_netns.start(shared_netns.nodes[0], *wrap_in_init("no-store"), output=output).wait(TIMEOUT_SECONDS)
        == node_init_process.EXIT_NOT_STARTED
    )
    assert output.read_text() == "no-store cannot be started: No such file or directory\n"
    shared_netns.folder /= "missing"
    with pytest.raises(HostError, match=r"No such file or directory \(.*/missing\)"):
        shared_netns.start(shared_netns.nodes[0], *wrap_in_init("true"))


def test_exit_statuses_are_reported(shared_netns: NamespaceFixture) -> None:
    address, *_ = shared_netns.nodes
    assert shared_netns.start(address, "sh", "-c", "exit 7").wait(TIMEOUT_SECONDS) == 7
    sleeping = shared_netns.start(address, "sleep", "1000")
    assert sleeping.poll() is None
    assert sleeping.wait(0.01) is None
    tree.signal_process_tree(sleeping.pid, signal.SIGKILL)
    assert sleeping.wait(TIMEOUT_SECONDS) == sleeping.poll() == -9


def test_reported_pid_is_valid_outside_the_namespace(shared_netns: NamespaceFixture) -> None:
    sleeping = shared_netns.start(shared_netns.nodes[0], "sleep", "1000")
    wait_until(lambda: Path(f"/proc/{sleeping.pid}/cmdline").read_bytes() == b"sleep\x001000\x00")
    assert os.getsid(sleeping.pid) == sleeping.pid


def test_signals_reach_the_whole_process_group(shared_netns: NamespaceFixture) -> None:
    output = shared_netns.folder / "pid"
    parent = shared_netns.start(shared_netns.nodes[0], "sh", "-c", "sleep 1000 & echo started; wait", output=output)
    wait_until(lambda: output.exists() and output.read_text())
    (child,) = list_child_pids(parent.pid)
    tree.signal_process_tree(parent.pid, signal.SIGSTOP)
    wait_until(lambda: read_process_state(parent.pid) == read_process_state(child) == "T")
    tree.signal_process_tree(parent.pid, signal.SIGKILL)
    wait_until(lambda: not read_process_state(child))


FORK_INTO_NEW_SESSION = """
import os, time
if not os.fork():
    os.setsid()
    print("there", flush=True)
time.sleep(1000)
"""


def test_signals_reach_children_in_other_sessions(shared_netns: NamespaceFixture) -> None:
    output = shared_netns.folder / "left"
    parent = shared_netns.start(shared_netns.nodes[0], *python_command(FORK_INTO_NEW_SESSION), output=output)
    wait_until(lambda: output.exists() and output.read_text())
    (child,) = list_child_pids(parent.pid)
    assert os.getsid(child) == child
    tree.signal_process_tree(parent.pid, signal.SIGSTOP)
    wait_until(lambda: read_process_state(parent.pid) == read_process_state(child) == "T")
    tree.signal_process_tree(parent.pid, signal.SIGCONT)
    wait_until(lambda: read_process_state(parent.pid) == read_process_state(child) == "S")
    tree.signal_process_tree(parent.pid, signal.SIGKILL)
    assert parent.wait(TIMEOUT_SECONDS) == -9
    wait_until(lambda: not read_process_state(child))


def list_child_pids(pid: int) -> list[int]:
    pids = [int(path.name) for path in Path("/proc").iterdir() if path.name.isdecimal()]
    return [child for child in pids if read_stat_fields(child)[1:2] == [str(pid)]]


def read_stat_fields(pid: int) -> list[str]:
    """Returns the fields of /proc/PID/stat, starting with the state, or an empty list if the process is gone."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return []


def read_process_state(pid: int) -> str:
    return "".join(read_stat_fields(pid)[:1])


def test_start_error_names_the_missing_program_or_folder(shared_netns: NamespaceFixture) -> None:
    with pytest.raises(HostError, match=r"^/no/such cannot be started: No such file or directory$"):
        shared_netns.start(shared_netns.nodes[0], "/no/such", "--option")
    shared_netns.folder = Path("/no/folder")
    with pytest.raises(HostError, match=r"^true cannot be started: No such file or directory \(/no/folder\)$"):
        shared_netns.start(shared_netns.nodes[0], "true")


def test_a_command_that_is_too_long_is_refused_and_others_still_start(shared_netns: NamespaceFixture) -> None:
    with pytest.raises(HostError, match=r"^echo cannot be started: Message too long$"):
        shared_netns.start(shared_netns.nodes[0], "echo", "x" * (1 << 21))
    assert shared_netns.run_and_read_output(shared_netns.nodes[0], "echo", "x").split() == ["x"]


def test_partitions_are_directional_and_count_dropped_packets(netns: NamespaceFixture) -> None:
    first, second, third = netns.create_node_namespaces()
    network = netns.namespaces.network
    all_pairs = [(a, b) for a in netns.nodes for b in netns.nodes if a != b]
    wait_until(lambda: network.probe_reachability(all_pairs) == dict.fromkeys(all_pairs, True))
    network.install_partition([(first, second), (second, third), (third, second)])
    expected = {pair: pair not in {(first, second), (second, third), (third, second)} for pair in all_pairs}
    wait_until(lambda: network.probe_reachability(all_pairs) == expected)
    dropped = network.dropped_packet_counts()
    assert dropped.keys() == {(first, second), (second, third), (third, second)}
    assert all(dropped.values())
    network.heal_partition([(second, third), (third, second)])
    wait_until(lambda: network.probe_reachability(all_pairs) == {pair: pair != (first, second) for pair in all_pairs})
    network.heal_partition([(first, second)])
    wait_until(lambda: all(network.probe_reachability(all_pairs).values()))


def test_probes_omit_an_address_without_a_namespace(netns: NamespaceFixture) -> None:
    first, *_ = netns.create_node_namespaces()
    client_address = netns.namespaces.address(FIRST_CLIENT_OCTET)
    assert netns.namespaces.network.probe_reachability([(first, client_address), (client_address, first)]) == {}
    assert netns.namespaces.network.can_connect(client_address, first, 80) is None
    netns.start(client_address, "true")
    wait_until(
        lambda: (
            netns.namespaces.network.probe_reachability([(first, client_address), (client_address, first)])
            == {(first, client_address): True, (client_address, first): True}
        )
    )


def test_an_address_that_was_added_refuses_connections_before_anything_starts_there(netns: NamespaceFixture) -> None:
    """Connections to an unknown address time out, which delayed the first start of etcd by two seconds."""
    first, second, _ = netns.nodes
    netns.namespaces.add_address(second)
    program = "import socket, sys; print(socket.socket().connect_ex((sys.argv[1], 80)))"
    assert int(netns.run_and_read_output(first, *python_command(program, second))) == errno.ECONNREFUSED


def test_latency_is_measured_in_one_direction(netns: NamespaceFixture) -> None:
    first, second, _ = netns.create_node_namespaces()
    netns.namespaces.network.install_partition([(first, second)])
    latencies_ms: dict[tuple[str, str], float] = {}
    wait_until(
        lambda: (
            latencies_ms.update(netns.namespaces.network.probe_latencies_ms([(first, second), (second, first)], 0.2))
            or latencies_ms
        )
    )
    assert latencies_ms.keys() == {(second, first)}
    assert 0 < latencies_ms[second, first] < 1000


TCP_ECHO_SERVER = """
import socket, sys
with socket.create_server((sys.argv[1], 80)) as server:
    print("listening", flush=True)
    connection, _ = server.accept()
    while data := connection.recv(100):
        connection.sendall(data)
"""
TCP_COUNTING_CLIENT = """
import socket, sys, time
with socket.create_connection((sys.argv[1], 80)) as connection:
    number = 0
    while True:
        connection.sendall(b"%d\\n" % number)
        print(connection.recv(100).decode(), end="", flush=True)
        number += 1
        time.sleep(0.001)
"""


def test_tcp_connection_stalls_during_a_partition_and_resumes_after_the_heal(netns: NamespaceFixture) -> None:
    first, second, _ = netns.nodes
    listening, echoes = netns.folder / "listening", netns.folder / "heard"
    netns.start(second, *python_command(TCP_ECHO_SERVER, second), output=listening)
    wait_until(lambda: listening.exists() and listening.read_text())
    assert netns.namespaces.network.probe_reachability([(first, second)]) == {}
    netns.start(first, *python_command(TCP_COUNTING_CLIENT, second), output=echoes)

    def count_echoes() -> int:
        return echoes.read_bytes().count(b"\n") if echoes.exists() else 0

    wait_until(lambda: count_echoes() > 10)
    wait_until(lambda: netns.namespaces.network.can_connect(first, second, 80))
    both = [(first, second), (second, first)]
    netns.namespaces.network.install_partition(both)
    # A second dropped packet shows that TCP has retransmitted in vain.
    wait_until(lambda: netns.namespaces.network.dropped_packet_counts()[first, second] > 1)
    count_during_partition = count_echoes()
    assert netns.namespaces.network.probe_reachability(both) == dict.fromkeys(both, False)
    assert netns.namespaces.network.can_connect(first, second, 80) is False
    assert count_echoes() == count_during_partition
    netns.namespaces.network.heal_partition(both)
    wait_until(lambda: count_echoes() > count_during_partition + 10)
    numbers = [int(line) for line in echoes.read_text().splitlines()]
    assert numbers == list(range(len(numbers)))


def test_delay_affects_only_its_direction(netns: NamespaceFixture) -> None:
    first, second, third = netns.create_node_namespaces()
    network = netns.namespaces.network
    all_pairs = [(a, b) for a in netns.nodes for b in netns.nodes if a != b]
    network.add_impairment([(first, second), (first, third)], {"delay": 0.1, "jitter": 0.05})
    latencies_ms = network.probe_latencies_ms(all_pairs, TIMEOUT_SECONDS)
    assert {pair for pair, ms in latencies_ms.items() if ms >= 100} >= {(first, second), (first, third)}
    lowest_ms = {
        pair: min(network.probe_latencies_ms([pair], TIMEOUT_SECONDS)[pair] for _ in range(5)) for pair in all_pairs
    }
    assert {pair for pair, ms in lowest_ms.items() if ms >= 100} == {(first, second), (first, third)}
    # Delayed packets must still arrive.
    wait_until(lambda: all(network.probe_reachability(all_pairs).values()))
    network.remove_impairment([(first, second), (first, third)], {"delay": 0.1, "jitter": 0.05})
    wait_until(lambda: max(network.probe_latencies_ms(all_pairs, TIMEOUT_SECONDS).values()) < 100)


def test_delays_add_up_and_can_be_removed_separately(netns: NamespaceFixture) -> None:
    first, second, _ = netns.create_node_namespaces()
    network = netns.namespaces.network
    network.add_impairment([(first, second)], {"delay": 0.2, "jitter": 0})
    network.add_impairment([(first, second), (second, first)], {"delay": 0.3, "jitter": 0})
    assert network.probe_latencies_ms([(first, second)], TIMEOUT_SECONDS)[first, second] >= 500
    network.remove_impairment([(first, second)], {"delay": 0.2, "jitter": 0})
    wait_until(lambda: 300 <= network.probe_latencies_ms([(first, second)], TIMEOUT_SECONDS)[first, second] < 500)
    network.remove_impairment([(first, second), (second, first)], {"delay": 0.3, "jitter": 0})
    wait_until(lambda: network.probe_latencies_ms([(first, second)], TIMEOUT_SECONDS)[first, second] < 300)


def test_partition_also_blocks_a_delayed_link(netns: NamespaceFixture) -> None:
    first, second, _ = netns.create_node_namespaces()
    network = netns.namespaces.network
    network.add_impairment([(first, second)], {"delay": 0.1, "jitter": 0})
    network.install_partition([(first, second)])
    wait_until(lambda: network.probe_latencies_ms([(first, second), (second, first)], 0.3).keys() == {(second, first)})
    assert network.dropped_packet_counts()[first, second] > 0
    network.heal_partition([(first, second)])
    wait_until(lambda: network.probe_reachability([(first, second)]) == {(first, second): True})


def test_delay_applies_to_an_address_whose_namespace_is_created_later(netns: NamespaceFixture) -> None:
    first, client_address = netns.nodes[0], netns.namespaces.address(FIRST_CLIENT_OCTET)
    netns.start(first, "true")
    netns.namespaces.network.add_impairment(
        [(client_address, first), (first, client_address)], {"delay": 0.1, "jitter": 0}
    )
    netns.start(client_address, "true")
    assert (
        min(
            netns.namespaces.network.probe_latencies_ms(
                [(client_address, first), (first, client_address)], TIMEOUT_SECONDS
            ).values()
        )
        >= 100
    )


UDP_RECEIVER = """
import socket, sys
with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as receiver:
    receiver.bind((sys.argv[1], 80))
    print("listening", flush=True)
    while (number := receiver.recv(100)) != b"end":
        print(number.decode())
"""
UDP_COUNTING_SENDER = """
import socket, sys, time
with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
    for number in range(500):
        sender.sendto(b"%d" % number, (sys.argv[1], 80))
        time.sleep(0.0002)
    sender.sendto(b"end", (sys.argv[1], 80))
"""


def test_delayed_packets_keep_their_order(netns: NamespaceFixture) -> None:
    first, second, _ = netns.create_node_namespaces()
    netns.namespaces.network.add_impairment([(first, second)], {"delay": 0.005, "jitter": 0.02})
    output = netns.folder / "heard"
    receiver = netns.start(second, *python_command(UDP_RECEIVER, second), output=output)
    wait_until(lambda: output.exists() and output.read_text())
    assert netns.start(first, *python_command(UDP_COUNTING_SENDER, second)).wait(TIMEOUT_SECONDS) == 0
    assert receiver.wait(TIMEOUT_SECONDS) == 0
    _, *numbers = output.read_text().split()
    assert numbers == [str(number) for number in range(500)]


def test_tcp_stream_arrives_intact_over_a_delayed_link(netns: NamespaceFixture) -> None:
    """Between local nodes the kernel merges segments and omits checksums. The delay must handle such packets."""
    first, second, _ = netns.nodes
    listening = netns.folder / "listening"
    netns.start(second, *python_command(TCP_ECHO_SERVER, second), output=listening)
    wait_until(lambda: listening.exists() and listening.read_text())
    netns.start(first, "true")
    netns.namespaces.network.add_impairment([(first, second), (second, first)], {"delay": 0.005, "jitter": 0.005})
    program = """
import os, socket, sys, threading
sent, received = os.urandom(1 << 22), bytearray()
with socket.create_connection((sys.argv[1], 80)) as connection:
    threading.Thread(target=connection.sendall, args=(sent,)).start()
    while len(received) < len(sent):
        received += connection.recv(1 << 16)
print(received == sent)
"""
    assert netns.run_and_read_output(first, *python_command(program, second)).split() == ["True"]


def test_delay_ends_and_is_reported_if_the_impairment_daemon_dies(netns: NamespaceFixture) -> None:
    first, second, _ = netns.create_node_namespaces()
    netns.namespaces.network.add_impairment([(first, second)], {"delay": 0.1, "jitter": 0})
    namespace = Path(f"/proc/{netns.start(first, 'sleep', '1000').pid}/ns/user").readlink()
    (impairment_daemon_pid,) = set(
        find_processes_with_argument("splitbrain.harness.net.netns.packet_fault_daemon")
    ) & find_pids_in_user_namespace(namespace)
    os.kill(impairment_daemon_pid, signal.SIGKILL)
    wait_until(lambda: netns.namespaces.network.probe_latencies_ms([(first, second)], 0.05))
    with pytest.raises(HostError, match="so the fault ended early"):
        netns.namespaces.network.remove_impairment([(first, second)], {"delay": 0.1, "jitter": 0})
    netns.namespaces.network.add_impairment([(first, second)], {"delay": 0.1, "jitter": 0})
    assert netns.namespaces.network.probe_latencies_ms([(first, second)], TIMEOUT_SECONDS)[first, second] >= 100


def test_nodes_have_no_ipv6_address_that_would_bypass_a_partition(shared_netns: NamespaceFixture) -> None:
    addresses = shared_netns.run_and_read_output(shared_netns.nodes[0], "sh", "-c", "cat /proc/net/if_inet6 || true")
    assert {line.split()[-1] for line in addresses.splitlines() if line.startswith("0")} <= {"lo"}
    assert "eth0" not in addresses


DAEMONIZE = """
import os, sys, time
if os.fork():
    os._exit(0)
os.setsid()
if os.fork():
    os._exit(0)
print("there", flush=True)
time.sleep(1000)
"""


def find_processes_with_argument(argument: str) -> list[int]:
    pids = []
    for path in Path("/proc").iterdir():
        try:
            if path.name.isdecimal() and argument.encode() in (path / "cmdline").read_bytes():
                pids.append(int(path.name))
        except (FileNotFoundError, ProcessLookupError):
            continue
    return pids


def test_daemonized_process_ends_when_the_network_is_closed(netns: NamespaceFixture) -> None:
    output = netns.folder / "daemon"
    marker = str(netns.folder)
    assert netns.start(netns.nodes[0], *python_command(DAEMONIZE, marker), output=output).wait(TIMEOUT_SECONDS) == 0
    wait_until(output.read_text)
    assert find_processes_with_argument(marker)
    netns.namespaces.close()
    assert find_processes_with_argument(marker) == []


def test_shared_memory_of_a_node_does_not_stay_on_the_machine(netns: NamespaceFixture) -> None:
    key = 0x5B000000 + os.getpid()
    create = f"import ctypes; assert ctypes.CDLL(None).shmget({key}, 56, 0o1600) >= 0"
    netns.run_and_read_output(netns.nodes[0], *python_command(create))
    netns.namespaces.close()
    assert str(key) not in Path("/proc/sysvipc/shm").read_text().split()


def test_closed_network_starts_no_programs(netns: NamespaceFixture) -> None:
    netns.namespaces.close()
    netns.namespaces.close()
    with pytest.raises(HostError, match="the network namespace daemon has ended"):
        netns.start(netns.nodes[0], "true")


def test_death_of_a_stopped_daemon_with_an_unread_call_is_reported(netns: NamespaceFixture) -> None:
    """If the daemon dies with an unread call, its socket is reset instead of closed."""
    sleeping = netns.start(netns.nodes[0], "sleep", "1000")
    daemon_pid = int(read_stat_fields(sleeping.pid)[1])
    os.kill(daemon_pid, signal.SIGSTOP)
    with ThreadPoolExecutor(1) as pool:
        pending_call = pool.submit(netns.namespaces.network.probe_reachability, [])
        wait_until(lambda: read_stat_fields(daemon_pid)[0] == "T")
        # The other thread needs a moment to send its call.
        time.sleep(0.1)
        os.kill(daemon_pid, signal.SIGKILL)
        with pytest.raises(HostError, match="the network namespace daemon has ended"):
            pending_call.result(TIMEOUT_SECONDS)
    assert netns.errors
    netns.errors.clear()


def test_death_of_the_daemon_is_reported(netns: NamespaceFixture) -> None:
    sleeping = netns.start(netns.nodes[0], "sleep", "1000")
    os.kill(int(read_stat_fields(sleeping.pid)[1]), signal.SIGKILL)
    wait_until(lambda: netns.errors)
    assert "the network namespace daemon has ended" in str(netns.errors.pop())
    assert sleeping.wait(TIMEOUT_SECONDS) == -9
    with pytest.raises(HostError, match="the network namespace daemon has ended"):
        netns.namespaces.network.probe_reachability([])


OPEN_NETWORK_PREAMBLE = """
import os, sys
from pathlib import Path
from splitbrain.harness.net.local_network import NamespaceNetwork
from splitbrain.harness.util.errors import HostError
try:
    namespaces = NamespaceNetwork(sys.stderr.buffer, print)
except HostError as error:
    sys.exit(str(error))
"""


def test_killed_harness_leaves_no_process_behind(tmp_path: Path) -> None:
    program = f"""{OPEN_NETWORK_PREAMBLE}
null = os.open(os.devnull, os.O_RDWR)
for last in (11, 12):
    daemon = [sys.executable, "-I", "-S", "-c", {DAEMONIZE!r}, sys.argv[1]]
    namespaces.start(namespaces.address(last), daemon, {{}}, Path("/"), (null, 1, 2))
    sleeping = namespaces.start(namespaces.address(last), ["sleep", "1000"], {{}}, Path("/"), (null, null, 2))
    print(sleeping.pid, flush=True)
input()
"""
    marker = str(tmp_path)
    with subprocess.Popen(
        [sys.executable, "-P", "-c", program, marker],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as harness:
        assert harness.stdout is not None
        assert harness.stderr is not None
        lines = [harness.stdout.readline() for _ in range(4)]
        if not all(lines):
            stderr = harness.stderr.read()
            assert "user namespace is allowed here" in stderr, stderr
            pytest.skip(stderr.strip())
        pid = next(int(line) for line in lines if line.strip().isdecimal())
        namespace = Path(f"/proc/{pid}/ns/user").readlink()
        # The harness and the two daemons remain once the parents of the daemons have exited.
        wait_until(lambda: len(find_processes_with_argument(marker)) == 3)
        assert len(find_pids_in_user_namespace(namespace)) > 4
        harness.send_signal(signal.SIGKILL)
        harness.wait()
    wait_until(lambda: not find_processes_with_argument(marker) and not find_pids_in_user_namespace(namespace))


def find_pids_in_user_namespace(namespace: Path) -> set[int]:
    pids = set()
    for path in Path("/proc").glob("[0-9]*/ns/user"):
        try:
            if path.readlink() == namespace:
                pids.add(int(path.parts[2]))
        except (FileNotFoundError, ProcessLookupError, PermissionError):
            continue
    return pids


EXERCISE_NETWORK = f"""{OPEN_NETWORK_PREAMBLE}
null = os.open(os.devnull, os.O_RDWR)
one, two = (namespaces.address(last) for last in (11, 12))
namespaces.start(one, ["true"], {{}}, Path("/"), (null, 1, 2))
print_identity = ["sh", "-c", "id -u; id -g; grep CapEff /proc/self/status"]
process = namespaces.start(two, print_identity, {{}}, Path("/"), (null, 1, 2))
assert process.wait(20) == 0
from splitbrain.harness.process import node_init_process
forked = [sys.executable, "-I", "-S", node_init_process.__file__, "sh", "-c", "grep CapEff /proc/$PPID/status"]
assert namespaces.start(two, forked, {{}}, Path("/"), (null, 1, 2)).wait(20) == 0
namespaces.network.install_partition([(one, two)])
print(namespaces.network.probe_reachability([(one, two)])[one, two])
namespaces.network.add_impairment([(two, one)], {{"delay": 0.1, "jitter": 0}})
print(namespaces.network.probe_latencies_ms([(two, one)], 20)[two, one] >= 100)
namespaces.close()
"""


def run_as_unprivileged_user(program: str) -> subprocess.CompletedProcess[str]:
    """Runs a Python program as a user without privileges. Skips the test if that user cannot read any Python."""
    packages = os.pathsep.join(str(Path(module.__file__ or "").parents[1]) for module in (splitbrain, msgspec))
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": packages, "PYTHONDONTWRITEBYTECODE": "1"}
    for interpreter in (sys.executable, "/usr/bin/python3"):
        try:
            run = subprocess.run(
                [interpreter, "-P", "-c", program],
                user=NOBODY,
                group=NOBODY,
                extra_groups=[],
                cwd="/",
                env=environment,
                capture_output=True,
                text=True,
                check=False,
            )
        except PermissionError:
            continue
        if "ImportError" not in run.stderr:
            return run
    pytest.skip("only root can read the Pythons that have msgspec here")


def test_unprivileged_user_gets_a_network_whose_programs_have_no_capabilities() -> None:
    if os.getuid():
        pytest.skip("the other tests already run as an unprivileged user")
    run = run_as_unprivileged_user(EXERCISE_NETWORK)
    if "user namespace is allowed here" in run.stderr:
        pytest.skip(run.stderr.strip())
    assert (run.stderr, run.stdout.split()) == (
        "",
        [str(NOBODY), str(NOBODY), *["CapEff:", "0000000000000000"] * 2, "False", "True"],
    )


def test_forbidden_user_namespaces_raise_an_error_with_the_remedy() -> None:
    """The limit applies per user namespace, so the test can set it in its own namespace without affecting the host."""
    program = """
import sys
from pathlib import Path
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.net.netns.unshare import enter_new_namespaces
from splitbrain.harness.net.local_network import NamespaceNetwork
try:
    enter_new_namespaces()
except HostError as error:
    sys.exit(str(error))
Path("/proc/sys/user/max_user_namespaces").write_text("0")
try:
    NamespaceNetwork(sys.stderr.buffer, print)
except HostError as error:
    print(error)
"""
    run = subprocess.run([sys.executable, "-P", "-c", program], capture_output=True, text=True, check=False)
    if run.returncode and "user namespace is allowed here" in run.stderr:
        pytest.skip(run.stderr.strip())
    expected = "no user namespace is allowed here: No space left on device; allow it with: sudo sysctl user.max_user_"
    assert run.stderr == ""
    assert run.stdout.startswith(expected)

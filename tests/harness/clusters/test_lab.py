"""Local nodes in network namespaces of their own: real processes on a real bridge, cut off from each other by the kernel."""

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
from splitbrain.harness.net.interface import FIRST_CLIENT_OCTET, FIRST_NODE_OCTET
from splitbrain.harness.net.local_network import NamespaceNetwork, NetworkProcessHandle
from splitbrain.harness.process import init, tree
from splitbrain.harness.process.forking import find_forkable_main
from splitbrain.harness.util.errors import HostError

PATIENCE = 20.0
NOBODY = 54321  # the id of a user and of a group that do not exist


class Site:
    """A lab with what tests need to start something in it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.broken: list[BaseException] = []
        with (folder / "keeper.log").open("wb") as errors:
            self.lab = NamespaceNetwork(errors, self.broken.append)
        self.nodes = [self.lab.address(FIRST_NODE_OCTET + place) for place in range(3)]

    def start(self, address: str, *command: str, output: Path | None = None) -> NetworkProcessHandle:
        with open(output or os.devnull, "ab") as written, open(os.devnull, "rb") as nothing:
            streams = (nothing.fileno(), written.fileno(), written.fileno())
            return self.lab.start(address, command, os.environ, self.folder, streams)

    def says(self, address: str, *command: str) -> str:
        """What a program writes there."""
        output = self.folder / "said"
        output.unlink(missing_ok=True)
        assert self.start(address, *command, output=output).wait(PATIENCE) == 0, output.read_text()
        return output.read_text()

    def settle(self) -> list[str]:
        """Gives every node's address a place."""
        for address in self.nodes:
            self.start(address, "true")
        return self.nodes


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    try:
        made = Site(tmp_path)
    except HostError as error:
        if "user namespace is allowed here" not in str(error):
            raise
        pytest.skip(str(error))
    yield made
    made.lab.close()
    assert made.broken == []


def until(holds: Callable[[], object]) -> None:
    end = time.monotonic() + PATIENCE
    while not holds():
        assert time.monotonic() < end
        time.sleep(0.01)


def python(program: str, *arguments: str) -> Sequence[str]:
    return (sys.executable, "-I", "-S", "-c", program, *arguments)


def test_a_program_runs_at_its_address_with_its_folder_environment_and_streams(site: Site) -> None:
    address, *_ = site.nodes
    assert site.says(address, "sh", "-c", "pwd; echo $HOME").split() == [str(site.folder), os.environ["HOME"]]
    assert f" {address}/24 " in site.says(address, "sh", "-c", "cat /proc/net/fib_trie; ip -4 address show dev eth0")


def as_node(*command: str) -> tuple[str, ...]:
    """Returns the command with which a node's program starts. The keeper forks for it, and does not execute it."""
    return sys.executable, "-I", "-S", init.__file__, *command


def test_a_forked_node_starts_in_the_same_state_as_an_executed_one(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SET_AFTER_THE_KEEPER_STARTED", "1")
    monkeypatch.delenv("HOME")
    script = (
        "pwd; env | sort; readlink /proc/self/ns/net; ls /proc/$$/fd /proc/$PPID/fd | grep -v :;"
        " grep -E '^(Sig(Blk|Ign)|Cap)' /proc/self/status; awk '{print $1 == $6}' /proc/$PPID/stat"
    )
    forked = as_node("sh", "-c", script)
    assert find_forkable_main([os.fsencode(word) for word in forked]) is not None
    assert site.says(site.nodes[0], *forked) == site.says(site.nodes[0], "env", *forked)


def test_a_forked_node_reports_its_exit_status_and_why_it_cannot_start(site: Site) -> None:
    assert site.start(site.nodes[0], *as_node("sh", "-c", "exit 7")).wait(PATIENCE) == 7
    output = site.folder / "output"
    assert site.start(site.nodes[0], *as_node("no-store"), output=output).wait(PATIENCE) == init.EXIT_NOT_STARTED
    assert output.read_text() == "no-store cannot be started: No such file or directory\n"
    site.folder /= "missing"
    with pytest.raises(HostError, match=r"No such file or directory \(.*/missing\)"):
        site.start(site.nodes[0], *as_node("true"))


def test_exit_statuses_are_known(site: Site) -> None:
    address, *_ = site.nodes
    assert site.start(address, "sh", "-c", "exit 7").wait(PATIENCE) == 7
    sleeping = site.start(address, "sleep", "1000")
    assert sleeping.poll() is None
    assert sleeping.wait(0.01) is None
    tree.signal_tree(sleeping.pid, signal.SIGKILL)
    assert sleeping.wait(PATIENCE) == sleeping.poll() == -9


def test_a_process_is_known_by_the_id_that_it_has_outside(site: Site) -> None:
    sleeping = site.start(site.nodes[0], "sleep", "1000")
    until(lambda: Path(f"/proc/{sleeping.pid}/cmdline").read_bytes() == b"sleep\x001000\x00")
    assert os.getsid(sleeping.pid) == sleeping.pid


def test_signals_reach_the_whole_group(site: Site) -> None:
    output = site.folder / "pid"
    outer = site.start(site.nodes[0], "sh", "-c", "sleep 1000 & echo started; wait", output=output)
    until(lambda: output.exists() and output.read_text())
    (child,) = children_of(outer.pid)
    tree.signal_tree(outer.pid, signal.SIGSTOP)
    until(lambda: state_of(outer.pid) == state_of(child) == "T")
    tree.signal_tree(outer.pid, signal.SIGKILL)
    until(lambda: not state_of(child))


LEAVE = """
import os, time
if not os.fork():
    os.setsid()
    print("there", flush=True)
time.sleep(1000)
"""


def test_what_a_program_starts_in_other_sessions_is_stopped_and_killed_with_it(site: Site) -> None:
    output = site.folder / "left"
    outer = site.start(site.nodes[0], *python(LEAVE), output=output)
    until(lambda: output.exists() and output.read_text())
    (child,) = children_of(outer.pid)
    assert os.getsid(child) == child
    tree.signal_tree(outer.pid, signal.SIGSTOP)
    until(lambda: state_of(outer.pid) == state_of(child) == "T")
    tree.signal_tree(outer.pid, signal.SIGCONT)
    until(lambda: state_of(outer.pid) == state_of(child) == "S")
    tree.signal_tree(outer.pid, signal.SIGKILL)
    assert outer.wait(PATIENCE) == -9
    until(lambda: not state_of(child))


def children_of(pid: int) -> list[int]:
    found = [int(path.name) for path in Path("/proc").iterdir() if path.name.isdecimal()]
    return [each for each in found if fields_of(each)[1:2] == [str(pid)]]


def fields_of(pid: int) -> list[str]:
    """Of /proc/<pid>/stat, from the state on; [] if there is no such process."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return []


def state_of(pid: int) -> str:
    return "".join(fields_of(pid)[:1])


def test_what_cannot_be_started_is_named(site: Site) -> None:
    with pytest.raises(HostError, match=r"^/no/such cannot be started: No such file or directory$"):
        site.start(site.nodes[0], "/no/such", "--option")
    site.folder = Path("/no/folder")
    with pytest.raises(HostError, match=r"^true cannot be started: No such file or directory \(/no/folder\)$"):
        site.start(site.nodes[0], "true")


def test_a_command_that_is_too_long_is_refused_and_others_still_start(site: Site) -> None:
    with pytest.raises(HostError, match=r"^echo cannot be started: Message too long$"):
        site.start(site.nodes[0], "echo", "x" * (1 << 21))
    assert site.says(site.nodes[0], "echo", "x").split() == ["x"]


def test_cuts_are_made_in_each_direction_and_counted(site: Site) -> None:
    one, two, three = site.settle()
    network = site.lab.network
    everything = [(a, b) for a in site.nodes for b in site.nodes if a != b]
    until(lambda: network.probe_reachability(everything) == dict.fromkeys(everything, True))
    network.install_partition([(one, two), (two, three), (three, two)])
    expected = {pair: pair not in {(one, two), (two, three), (three, two)} for pair in everything}
    until(lambda: network.probe_reachability(everything) == expected)
    dropped = network.dropped_packet_counts()
    assert dropped.keys() == {(one, two), (two, three), (three, two)}
    assert all(dropped.values())
    network.heal_partition([(two, three), (three, two)])
    until(lambda: network.probe_reachability(everything) == {pair: pair != (one, two) for pair in everything})
    network.heal_partition([(one, two)])
    until(lambda: all(network.probe_reachability(everything).values()))


def test_probes_tell_nothing_of_an_address_without_a_place(site: Site) -> None:
    one, *_ = site.settle()
    home = site.lab.address(FIRST_CLIENT_OCTET)
    assert site.lab.network.probe_reachability([(one, home), (home, one)]) == {}
    assert site.lab.network.can_connect(home, one, 80) is None
    site.start(home, "true")
    until(
        lambda: (
            site.lab.network.probe_reachability([(one, home), (home, one)]) == {(one, home): True, (home, one): True}
        )
    )


def test_an_address_that_was_added_refuses_connections_before_anything_starts_there(site: Site) -> None:
    """Connections to an unknown address time out, which delayed the first start of etcd by two seconds."""
    first, second, _ = site.nodes
    site.lab.add_address(second)
    program = "import socket, sys; print(socket.socket().connect_ex((sys.argv[1], 80)))"
    assert int(site.says(first, *python(program, second))) == errno.ECONNREFUSED


def test_times_are_taken_one_way(site: Site) -> None:
    one, two, _ = site.settle()
    site.lab.network.install_partition([(one, two)])
    took: dict[tuple[str, str], float] = {}
    until(lambda: took.update(site.lab.network.probe_latencies_ms([(one, two), (two, one)], 0.2)) or took)
    assert took.keys() == {(two, one)}
    assert 0 < took[two, one] < 1000


ECHO = """
import socket, sys
with socket.create_server((sys.argv[1], 80)) as server:
    print("listening", flush=True)
    connection, _ = server.accept()
    while said := connection.recv(100):
        connection.sendall(said)
"""
TALK = """
import socket, sys, time
with socket.create_connection((sys.argv[1], 80)) as connection:
    number = 0
    while True:
        connection.sendall(b"%d\\n" % number)
        print(connection.recv(100).decode(), end="", flush=True)
        number += 1
        time.sleep(0.001)
"""


def test_a_tcp_connection_is_silent_while_it_is_cut_and_goes_on_after_the_heal(site: Site) -> None:
    one, two, _ = site.nodes
    listening, heard = site.folder / "listening", site.folder / "heard"
    site.start(two, *python(ECHO, two), output=listening)
    until(lambda: listening.exists() and listening.read_text())
    assert site.lab.network.probe_reachability([(one, two)]) == {}
    site.start(one, *python(TALK, two), output=heard)

    def count() -> int:
        return heard.read_bytes().count(b"\n") if heard.exists() else 0

    until(lambda: count() > 10)
    until(lambda: site.lab.network.can_connect(one, two, 80))
    both = [(one, two), (two, one)]
    site.lab.network.install_partition(both)
    until(lambda: site.lab.network.dropped_packet_counts()[one, two] > 1)  # it says something again, to no avail
    during = count()
    assert site.lab.network.probe_reachability(both) == dict.fromkeys(both, False)
    assert site.lab.network.can_connect(one, two, 80) is False
    assert count() == during
    site.lab.network.heal_partition(both)
    until(lambda: count() > during + 10)
    numbers = [int(line) for line in heard.read_text().splitlines()]
    assert numbers == list(range(len(numbers)))


def test_a_slow_link_takes_longer_in_its_direction_alone(site: Site) -> None:
    one, two, three = site.settle()
    network = site.lab.network
    everything = [(a, b) for a in site.nodes for b in site.nodes if a != b]
    network.add_impairment([(one, two), (one, three)], {"delay": 0.1, "jitter": 0.05})
    took = network.probe_latencies_ms(everything, PATIENCE)
    assert {pair for pair, ms in took.items() if ms >= 100} >= {(one, two), (one, three)}
    quickest = {pair: min(network.probe_latencies_ms([pair], PATIENCE)[pair] for _ in range(5)) for pair in everything}
    assert {pair for pair, ms in quickest.items() if ms >= 100} == {(one, two), (one, three)}
    until(lambda: all(network.probe_reachability(everything).values()))  # late is not lost
    network.remove_impairment([(one, two), (one, three)], {"delay": 0.1, "jitter": 0.05})
    until(lambda: max(network.probe_latencies_ms(everything, PATIENCE).values()) < 100)


def test_delays_add_up_and_end_one_by_one(site: Site) -> None:
    one, two, _ = site.settle()
    network = site.lab.network
    network.add_impairment([(one, two)], {"delay": 0.2, "jitter": 0})
    network.add_impairment([(one, two), (two, one)], {"delay": 0.3, "jitter": 0})
    assert network.probe_latencies_ms([(one, two)], PATIENCE)[one, two] >= 500
    network.remove_impairment([(one, two)], {"delay": 0.2, "jitter": 0})
    until(lambda: 300 <= network.probe_latencies_ms([(one, two)], PATIENCE)[one, two] < 500)
    network.remove_impairment([(one, two), (two, one)], {"delay": 0.3, "jitter": 0})
    until(lambda: network.probe_latencies_ms([(one, two)], PATIENCE)[one, two] < 300)


def test_a_cut_holds_on_a_slow_link_also_for_what_was_said_before(site: Site) -> None:
    one, two, _ = site.settle()
    network = site.lab.network
    network.add_impairment([(one, two)], {"delay": 0.1, "jitter": 0})
    network.install_partition([(one, two)])
    until(lambda: network.probe_latencies_ms([(one, two), (two, one)], 0.3).keys() == {(two, one)})
    assert network.dropped_packet_counts()[one, two] > 0
    network.heal_partition([(one, two)])
    until(lambda: network.probe_reachability([(one, two)]) == {(one, two): True})


def test_an_address_that_gets_its_place_later_is_slow_as_well(site: Site) -> None:
    one, home = site.nodes[0], site.lab.address(FIRST_CLIENT_OCTET)
    site.start(one, "true")
    site.lab.network.add_impairment([(home, one), (one, home)], {"delay": 0.1, "jitter": 0})
    site.start(home, "true")
    assert min(site.lab.network.probe_latencies_ms([(home, one), (one, home)], PATIENCE).values()) >= 100


HEAR = """
import socket, sys
with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as heard:
    heard.bind((sys.argv[1], 80))
    print("listening", flush=True)
    while (number := heard.recv(100)) != b"end":
        print(number.decode())
"""
COUNT = """
import socket, sys, time
with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as said:
    for number in range(500):
        said.sendto(b"%d" % number, (sys.argv[1], 80))
        time.sleep(0.0002)
    said.sendto(b"end", (sys.argv[1], 80))
"""


def test_packets_of_a_slow_link_keep_their_order(site: Site) -> None:
    one, two, _ = site.settle()
    site.lab.network.add_impairment([(one, two)], {"delay": 0.005, "jitter": 0.02})
    output = site.folder / "heard"
    hearing = site.start(two, *python(HEAR, two), output=output)
    until(lambda: output.exists() and output.read_text())
    assert site.start(one, *python(COUNT, two)).wait(PATIENCE) == 0
    assert hearing.wait(PATIENCE) == 0
    _, *numbers = output.read_text().split()
    assert numbers == [str(number) for number in range(500)]


def test_streams_are_whole_after_a_slow_link(site: Site) -> None:
    """Packets of a stream are joined to large ones, and carry no checksum between two nodes of one machine."""
    one, two, _ = site.nodes
    listening = site.folder / "listening"
    site.start(two, *python(ECHO, two), output=listening)
    until(lambda: listening.exists() and listening.read_text())
    site.start(one, "true")
    site.lab.network.add_impairment([(one, two), (two, one)], {"delay": 0.005, "jitter": 0.005})
    program = """
import os, socket, sys, threading
said, heard = os.urandom(1 << 22), bytearray()
with socket.create_connection((sys.argv[1], 80)) as connection:
    threading.Thread(target=connection.sendall, args=(said,)).start()
    while len(heard) < len(said):
        heard += connection.recv(1 << 16)
print(heard == said)
"""
    assert site.says(one, *python(program, two)).split() == ["True"]


def test_links_are_quick_again_if_what_slows_them_ends_by_itself(site: Site) -> None:
    one, two, _ = site.settle()
    site.lab.network.add_impairment([(one, two)], {"delay": 0.1, "jitter": 0})
    namespace = Path(f"/proc/{site.start(one, 'sleep', '1000').pid}/ns/user").readlink()
    (holding,) = set(processes_of("splitbrain.harness.net.netns.impairment_daemon")) & members_of(namespace)
    os.kill(holding, signal.SIGKILL)
    until(lambda: site.lab.network.probe_latencies_ms([(one, two)], 0.05))
    with pytest.raises(HostError, match="so the fault ended early"):
        site.lab.network.remove_impairment([(one, two)], {"delay": 0.1, "jitter": 0})
    site.lab.network.add_impairment([(one, two)], {"delay": 0.1, "jitter": 0})
    assert site.lab.network.probe_latencies_ms([(one, two)], PATIENCE)[one, two] >= 100


def test_nodes_have_no_ipv6_address_that_would_get_round_a_cut(site: Site) -> None:
    shown = site.says(site.nodes[0], "sh", "-c", "cat /proc/net/if_inet6 || true")
    assert {line.split()[-1] for line in shown.splitlines() if line.startswith("0")} <= {"lo"}
    assert "eth0" not in shown


DAEMON = """
import os, sys, time
if os.fork():
    os._exit(0)
os.setsid()
if os.fork():
    os._exit(0)
print("there", flush=True)
time.sleep(1000)
"""


def processes_of(word: str) -> list[int]:
    """Those that have a word on their command line, or in their environment."""
    found = []
    for path in Path("/proc").iterdir():
        try:
            if path.name.isdecimal() and word.encode() in (path / "cmdline").read_bytes():
                found.append(int(path.name))
        except (FileNotFoundError, ProcessLookupError):
            continue
    return found


def test_a_daemon_ends_with_the_lab(site: Site) -> None:
    output = site.folder / "daemon"
    mark = str(site.folder)
    assert site.start(site.nodes[0], *python(DAEMON, mark), output=output).wait(PATIENCE) == 0
    until(output.read_text)
    assert processes_of(mark)
    site.lab.close()
    assert processes_of(mark) == []


def test_a_closed_lab_starts_nothing(site: Site) -> None:
    site.lab.close()
    site.lab.close()
    with pytest.raises(HostError, match="the keeper of the local nodes has ended"):
        site.start(site.nodes[0], "true")


def test_the_death_of_a_keeper_that_had_stopped_is_heard_of(site: Site) -> None:
    """Its socket is reset if it leaves a call unread."""
    sleeping = site.start(site.nodes[0], "sleep", "1000")
    keeper = int(fields_of(sleeping.pid)[1])
    os.kill(keeper, signal.SIGSTOP)
    with ThreadPoolExecutor(1) as pool:
        asked = pool.submit(site.lab.network.probe_reachability, [])
        until(lambda: fields_of(keeper)[0] == "T")
        time.sleep(0.1)  # for the call to be sent
        os.kill(keeper, signal.SIGKILL)
        with pytest.raises(HostError, match="the keeper of the local nodes has ended"):
            asked.result(PATIENCE)
    assert site.broken
    site.broken.clear()


def test_the_death_of_the_keeper_is_heard_of(site: Site) -> None:
    sleeping = site.start(site.nodes[0], "sleep", "1000")
    os.kill(int(fields_of(sleeping.pid)[1]), signal.SIGKILL)
    until(lambda: site.broken)
    assert "the keeper of the local nodes has ended" in str(site.broken.pop())
    assert sleeping.wait(PATIENCE) == -9
    with pytest.raises(HostError, match="the keeper of the local nodes has ended"):
        site.lab.network.probe_reachability([])


HARNESS = """
import os, sys
from pathlib import Path
from splitbrain.harness.net.local_network import NamespaceNetwork
from splitbrain.harness.util.errors import HostError
try:
    lab = NamespaceNetwork(sys.stderr.buffer, print)
except HostError as error:
    sys.exit(str(error))
"""
"""The beginning of a harness of its own."""


def test_nothing_is_left_of_a_harness_that_was_killed(tmp_path: Path) -> None:
    program = f"""{HARNESS}
null = os.open(os.devnull, os.O_RDWR)
for last in (11, 12):
    lab.start(lab.address(last), [sys.executable, "-I", "-S", "-c", {DAEMON!r}, sys.argv[1]], {{}}, Path("/"), (null, 1, 2))
    print(lab.start(lab.address(last), ["sleep", "1000"], {{}}, Path("/"), (null, null, 2)).pid, flush=True)
input()
"""
    mark = str(tmp_path)
    with subprocess.Popen(
        [sys.executable, "-P", "-c", program, mark],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as harness:
        assert harness.stdout is not None
        assert harness.stderr is not None
        said = [harness.stdout.readline() for _ in range(4)]
        if not all(said):
            words = harness.stderr.read()
            assert "user namespace is allowed here" in words, words
            pytest.skip(words.strip())
        pid = next(int(line) for line in said if line.strip().isdecimal())
        namespace = Path(f"/proc/{pid}/ns/user").readlink()
        until(lambda: len(processes_of(mark)) == 3)  # the daemons' parents may take a moment to end
        assert len(members_of(namespace)) > 4
        harness.send_signal(signal.SIGKILL)
        harness.wait()
    until(lambda: not processes_of(mark) and not members_of(namespace))


def members_of(namespace: Path) -> set[int]:
    """The processes in a namespace of users."""
    found = set()
    for path in Path("/proc").glob("[0-9]*/ns/user"):
        try:
            if path.readlink() == namespace:
                found.add(int(path.parts[2]))
        except (FileNotFoundError, ProcessLookupError, PermissionError):
            continue
    return found


TRY_OUT = f"""{HARNESS}
null = os.open(os.devnull, os.O_RDWR)
one, two = (lab.address(last) for last in (11, 12))
lab.start(one, ["true"], {{}}, Path("/"), (null, 1, 2))
process = lab.start(two, ["sh", "-c", "id -u; id -g; grep CapEff /proc/self/status"], {{}}, Path("/"), (null, 1, 2))
assert process.wait(20) == 0
from splitbrain.harness.process import init
forked = [sys.executable, "-I", "-S", init.__file__, "sh", "-c", "grep CapEff /proc/$PPID/status"]
assert lab.start(two, forked, {{}}, Path("/"), (null, 1, 2)).wait(20) == 0
lab.network.cut([(one, two)])
print(lab.network.passing([(one, two)])[one, two])
lab.network.spoil([(two, one)], {{"delay": 0.1, "jitter": 0}})
print(lab.network.times([(two, one)], 20)[two, one] >= 100)
lab.close()
"""


def as_nobody(program: str) -> subprocess.CompletedProcess[str]:
    """Runs a Python program as a user without any rights; skips if no Python is there that this user may read."""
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
    pytest.skip("all Pythons here that have msgspec are for root alone")


def test_an_ordinary_user_may_have_a_lab_whose_programs_have_no_rights_of_root() -> None:
    if os.getuid():
        pytest.skip("all other tests here show it: this user is none but an ordinary one")
    run = as_nobody(TRY_OUT)
    if "user namespace is allowed here" in run.stderr:
        pytest.skip(run.stderr.strip())
    assert (run.stderr, run.stdout.split()) == (
        "",
        [str(NOBODY), str(NOBODY), *["CapEff:", "0000000000000000"] * 2, "False", "True"],
    )


def test_a_machine_that_forbids_it_is_told_at_once_with_what_to_do() -> None:
    """The limit holds in a namespace of users, so that this test can set it in one of its own."""
    program = """
import sys
from pathlib import Path
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.net.netns.unshare import isolate
from splitbrain.harness.net.local_network import NamespaceNetwork
try:
    isolate()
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
    words = "no user namespace is allowed here: No space left on device; allow it with: sudo sysctl user.max_user_"
    assert run.stderr == ""
    assert run.stdout.startswith(words)

"""Local nodes without namespaces: real programs whose connections are cut, healed and slowed by relays that they know nothing of."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.containers.docker_engine import labels_for_run
from splitbrain.harness.containers.node_image import PROJECT_ROOT, ensure_node_image
from splitbrain.harness.net.interface import FIRST_CLIENT_OCTET, FIRST_NODE_OCTET
from splitbrain.harness.net.local_network import NetworkProcessHandle, ProxyNetwork
from splitbrain.harness.process import tree
from splitbrain.harness.util.errors import HostError

PATIENCE = 120.0  # Java alone compiles for half a minute on a busy machine
PORT = 7000


class Site:
    """A ground with two nodes, and what tests need to start something there."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.broken: list[BaseException] = []
        with (folder / "relays.log").open("wb") as errors:
            self.ground: ProxyNetwork = ProxyNetwork(errors, self.broken.append)
        self.network = self.ground.network
        self.one, self.two = (self.ground.address(FIRST_NODE_OCTET + place) for place in range(2))

    def start(self, address: str, command: Sequence[str], output: str = "") -> NetworkProcessHandle:
        """`output` is the name of a file for what it writes."""
        with open(self.folder / output if output else os.devnull, "ab") as written, open(os.devnull, "rb") as nothing:
            streams = (nothing.fileno(), written.fileno(), written.fileno())
            return self.ground.start(address, command, os.environ, self.folder, streams)

    def python(self, address: str, program: str, output: str = "") -> NetworkProcessHandle:
        return self.start(address, [sys.executable, "-I", "-S", "-c", program, self.one, self.two], output)

    def said(self, output: str) -> list[str]:
        """The whole lines that a program has written."""
        path = self.folder / output
        return path.read_text().split("\n")[:-1] if path.exists() else []

    def serve(self, program: str, output: str) -> None:
        """Starts a program at the second node, and waits until it listens."""
        self.python(self.two, program, output)
        until(lambda: self.said(output))


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    made = Site(tmp_path)
    yield made
    made.ground.close()
    assert made.broken == []
    assert (tmp_path / "relays.log").read_text() == ""


def until(holds: Callable[[], object]) -> None:
    end = time.monotonic() + PATIENCE
    while not holds():
        assert time.monotonic() < end
        time.sleep(0.01)


ECHO = f"""
import socket, sys, threading
def serve(connection, caller):
    print("from", caller, flush=True)
    while said := connection.recv(100):
        connection.sendall(said)
with socket.create_server((sys.argv[2], {PORT})) as server:
    print("listening", flush=True)
    while True:
        connection, (caller, _) = server.accept()
        threading.Thread(target=serve, args=(connection, caller)).start()
"""
COUNT = f"""
import itertools, socket, sys, time
with socket.create_connection((sys.argv[2], {PORT})) as connection:
    for number in itertools.count():
        connection.sendall(b"%d" % number)
        print(connection.recv(100).decode(), flush=True)
        time.sleep(0.001)
"""


def test_a_connection_is_silent_while_it_is_cut_and_misses_nothing_after_the_heal(site: Site) -> None:
    site.serve(ECHO, "server")
    site.python(site.one, COUNT, "client")
    until(lambda: len(site.said("client")) > 10)
    assert site.said("server")[1:] == [f"from {site.one}"]
    both = [(site.one, site.two), (site.two, site.one)]
    assert site.network.probe_reachability(both) == dict.fromkeys(both, True)
    site.network.install_partition(both)
    assert site.network.probe_reachability(both) == dict.fromkeys(both, False)
    assert all(site.network.dropped_packet_counts().values())
    during = len(site.said("client"))
    assert site.network.probe_reachability(both) == dict.fromkeys(both, False)
    assert len(site.said("client")) == during
    site.network.heal_partition(both)
    assert site.network.dropped_packet_counts() == {}
    until(lambda: len(site.said("client")) > during + 10)
    assert site.said("client") == [str(number) for number in range(len(site.said("client")))]


CHAT = f"""
import socket, sys, threading, time
def speak(connection):
    while True:
        connection.sendall(b".")
        time.sleep(0.001)
def hear(connection):
    while connection.recv(100):
        print("heard", flush=True)
with socket.socket() as connection:
    if sys.argv[3:]:
        connection.connect((sys.argv[2], {PORT}))
    else:
        server = socket.create_server((sys.argv[2], {PORT}))
        print("listening", flush=True)
        connection, _ = server.accept()
    threading.Thread(target=speak, args=(connection,), daemon=True).start()
    hear(connection)
"""


def test_one_direction_can_be_cut(site: Site) -> None:
    site.serve(CHAT, "server")
    site.start(site.one, [sys.executable, "-I", "-S", "-c", CHAT, site.one, site.two, "dial"], "client")
    until(lambda: len(site.said("client")) > 10 and len(site.said("server")) > 10)
    site.network.install_partition([(site.one, site.two)])
    pairs = [(site.one, site.two), (site.two, site.one)]
    assert site.network.probe_reachability(pairs) == {pairs[0]: False, pairs[1]: True}
    server, client = len(site.said("server")), len(site.said("client"))
    until(lambda: len(site.said("client")) > client + 10)
    assert len(site.said("server")) == server
    assert site.network.can_connect(*pairs[1], PORT) is False  # its answer would not arrive
    site.network.heal_partition([(site.one, site.two)])
    until(lambda: len(site.said("server")) > server + 10)


DIAL = f"""
import socket, sys
print("dials", flush=True)
try:
    connection = socket.create_connection((sys.argv[2], {PORT}))
except OSError as error:
    print(error.strerror)
else:
    connection.sendall(b"hello")
    print(connection.recv(100).decode())
"""


def test_who_connects_gets_no_answer_during_a_cut_and_one_after_the_heal(site: Site) -> None:
    site.serve(ECHO, "server")
    assert site.network.can_connect(site.one, site.two, PORT) is None  # nothing is at the first address yet
    site.network.install_partition([(site.two, site.one)])
    client = site.python(site.one, DIAL, "client")
    until(lambda: site.network.dropped_packet_counts()[site.two, site.one])
    assert site.network.can_connect(site.one, site.two, PORT) is False
    assert site.said("client") == ["dials"]
    assert site.said("server") == ["listening"]
    site.network.heal_partition([(site.two, site.one)])
    assert client.wait(PATIENCE) == 0
    assert site.said("client") == ["dials", "hello"]
    assert site.network.can_connect(site.one, site.two, PORT) is True


def test_a_port_on_which_nobody_listens_refuses(site: Site) -> None:
    assert site.python(site.one, DIAL, "client").wait(PATIENCE) == 0
    assert site.said("client") == ["dials", "Connection refused"]
    site.start(site.two, ["true"])
    assert site.network.can_connect(site.one, site.two, PORT) is False
    site.serve(ECHO, "server")  # and a relay that has refused once does not go on with it
    assert site.network.can_connect(site.one, site.two, PORT) is True


AGAIN = f"""
import ctypes, socket, struct, sys
place = struct.pack("=H", socket.AF_INET) + struct.pack(">H", {PORT}) + socket.inet_aton(sys.argv[2]) + bytes(8)
kept = ctypes.create_string_buffer(place, 16)
libc = ctypes.CDLL(None)
for _ in range(3):
    with socket.socket() as connection:
        assert libc.connect(connection.fileno(), kept, 16) == 0
        connection.sendall(b"hello")
        print(connection.recv(100).decode())
print(kept.raw == place)
"""


def test_a_program_may_connect_again_with_the_memory_that_was_changed(site: Site) -> None:
    site.serve(ECHO, "server")
    assert site.python(site.one, AGAIN, "client").wait(PATIENCE) == 0
    assert site.said("client") == ["hello", "hello", "hello", "False"]


def test_delays_count_in_each_direction(site: Site) -> None:
    site.serve(ECHO, "server")
    site.python(site.one, COUNT, "client")
    until(lambda: site.said("client"))
    there, back = (site.one, site.two), (site.two, site.one)
    site.network.add_impairment([there], {"delay": 0.03, "jitter": 0.01})
    site.network.add_impairment([there, back], {"delay": 0.02, "jitter": 0})
    took = site.network.probe_latencies_ms([there, back], PATIENCE)
    assert took[there] >= 50
    assert took[back] >= 20
    assert site.network.probe_reachability([there, back]) == {there: True, back: True}
    began, before = time.monotonic(), len(site.said("client"))
    until(lambda: len(site.said("client")) > before + 4)
    assert time.monotonic() - began > 3 * 0.07
    site.network.remove_impairment([there], {"delay": 0.03, "jitter": 0.01})
    site.network.remove_impairment([there, back], {"delay": 0.02, "jitter": 0})
    assert min(site.network.probe_latencies_ms([there], PATIENCE)[there] for _ in range(5)) < 20


SELF = f"""
import socket, sys
server = socket.create_server((sys.argv[1], {PORT}))
other = socket.create_server(("127.0.0.1", 0))
for place in (server.getsockname(), other.getsockname()):
    with socket.create_connection(place) as connection:
        assert connection.getpeername() == place
datagrams = [socket.socket(type=socket.SOCK_DGRAM) for _ in range(2)]
datagrams[0].bind((sys.argv[2], 0))
datagrams[1].connect(datagrams[0].getsockname())
datagrams[1].send(b"passes")
print(datagrams[0].recv(100).decode())
with socket.socket(socket.AF_UNIX) as missing:
    print(missing.connect_ex("/no/such/socket"))
"""


def test_what_does_not_go_to_another_node_by_tcp_is_left_alone(site: Site) -> None:
    assert site.python(site.one, SELF, "self").wait(PATIENCE) == 0, site.said("self")
    assert site.said("self") == ["passes", "2"]


JAVA = f"""
import java.net.*;
import java.nio.channels.*;

class Dial {{
    public static void main(String[] arguments) throws Exception {{
        InetSocketAddress place = new InetSocketAddress(arguments[0], {PORT});
        try (Socket socket = new Socket()) {{
            socket.connect(place, 10_000);
            socket.getOutputStream().write(65);
            System.out.println(socket.getInputStream().read());
        }}
        try (SocketChannel channel = SocketChannel.open(); Selector selector = Selector.open()) {{
            channel.configureBlocking(false);
            channel.register(selector, SelectionKey.OP_CONNECT);
            if (!channel.connect(place)) selector.select();
            System.out.println(channel.finishConnect());
        }}
    }}
}}
"""


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("java") is None, reason="there is no Java here")
def test_java_dials_from_sockets_of_ipv6(site: Site) -> None:
    site.serve(ECHO, "server")
    (site.folder / "Dial.java").write_text(JAVA)
    assert site.start(site.one, ["java", "Dial.java", site.two], "client").wait(PATIENCE) == 0, site.said("client")
    assert site.said("client") == ["65", "true"]
    assert site.said("server")[1:] == [f"from {site.one}"] * 2


def test_two_grounds_do_not_meet(site: Site, tmp_path: Path) -> None:
    (tmp_path / "other").mkdir()
    other = Site(tmp_path / "other")
    try:
        assert {site.one, site.two}.isdisjoint({other.one, other.two})
        for each in (site, other):
            each.serve(ECHO, "server")
            each.start(each.one, ["true"])
        site.network.install_partition([(site.one, site.two)])
        assert site.network.can_connect(site.one, site.two, PORT) is False
        assert other.network.can_connect(other.one, other.two, PORT) is True
    finally:
        other.ground.close()


def test_probes_say_nothing_of_an_address_where_nothing_was_started(site: Site) -> None:
    home = site.ground.address(FIRST_CLIENT_OCTET)
    site.start(site.one, ["true"])
    assert site.network.probe_reachability([(site.one, home), (home, site.one)]) == {}
    site.start(home, ["true"])
    assert site.network.probe_reachability([(site.one, home)]) == {(site.one, home): True}


def test_exit_statuses_and_signals(site: Site) -> None:
    assert site.start(site.one, ["sh", "-c", "exit 7"]).wait(PATIENCE) == 7
    group = site.start(site.one, ["sh", "-c", "sleep 1000 & echo $!; wait"], "child")
    until(lambda: site.said("child"))
    child = int(site.said("child")[0])
    assert os.getsid(child) == group.pid
    assert group.poll() is None
    assert group.wait(0.01) is None
    tree.signal_tree(group.pid, signal.SIGKILL)
    assert group.wait(PATIENCE) == group.poll() == -9
    until(lambda: not is_there(child))


def test_a_signal_reaches_what_has_left_the_group(site: Site) -> None:
    """As the servers of PostgreSQL do."""
    group = site.start(site.one, ["sh", "-c", "setsid sh -c 'echo $$; sleep 1000' & wait"], "grandchild")
    until(lambda: site.said("grandchild"))
    child = int(site.said("grandchild")[0])
    assert os.getsid(child) != group.pid
    tree.signal_tree(group.pid, signal.SIGKILL)
    assert group.wait(PATIENCE) == -9
    until(lambda: not is_there(child))


def is_there(pid: int) -> bool:
    return Path(f"/proc/{pid}").exists()


def test_what_cannot_be_started_is_named(site: Site) -> None:
    with pytest.raises(HostError, match=r"^/no/such cannot be started: No such file or directory$"):
        site.start(site.one, ["/no/such", "--option"])
    site.folder = Path("/no/folder")
    with pytest.raises(HostError, match=r"^true cannot be started: No such file or directory \(/no/folder\)$"):
        site.start(site.one, ["true"])


DAEMON = f"""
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


def test_daemons_are_redirected_and_end_with_the_ground(site: Site) -> None:
    site.serve(ECHO, "server")
    assert site.python(site.one, DAEMON, "daemon").wait(PATIENCE) == 0
    until(lambda: site.said("daemon"))
    until(lambda: site.said("server")[1:] == [f"from {site.one}"])
    daemon = int(site.said("daemon")[0])
    assert is_there(daemon)
    site.ground.close()
    assert not is_there(daemon)
    site.ground.close()
    with pytest.raises(HostError, match="the keeper of the relays between local nodes has ended"):
        site.start(site.one, ["true"])


def parent_of(pid: int) -> int:
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


def test_the_death_of_the_relays_is_heard_of_and_ends_everything(tmp_path: Path) -> None:
    site = Site(tmp_path)
    site.serve(ECHO, "server")
    site.python(site.one, DAEMON, "daemon")
    sleeping = site.start(site.one, ["sleep", "1000"])
    until(lambda: site.said("daemon"))
    os.kill(parent_of(sleeping.pid), signal.SIGKILL)
    until(lambda: site.broken)
    assert "the keeper of the relays between local nodes has ended (exit status -9)" in str(site.broken[0])
    assert sleeping.wait(PATIENCE) == -9
    assert not is_there(int(site.said("daemon")[0]))
    site.ground.close()


def test_the_death_of_relays_that_had_stopped_is_heard_of(tmp_path: Path) -> None:
    """Their socket is reset if they leave a call unread."""
    site = Site(tmp_path)
    sleeping = site.start(site.one, ["sleep", "1000"])
    relays = parent_of(sleeping.pid)
    os.kill(relays, signal.SIGSTOP)
    with ThreadPoolExecutor(1) as pool:
        cut = pool.submit(site.network.install_partition, [(site.one, site.two)])
        until(lambda: Path(f"/proc/{relays}/stat").read_text().rpartition(")")[2].split()[0] == "T")
        time.sleep(0.1)  # for the call to be sent
        os.kill(relays, signal.SIGKILL)
        with pytest.raises(HostError, match="the keeper of the relays between local nodes has ended"):
            cut.result(PATIENCE)
    assert site.broken
    site.ground.close()


NESTED = """
import sys
from splitbrain.harness.net.local_network import RedirectedNetwork
RedirectedNetwork(sys.stderr.buffer, print)
"""


def test_a_kernel_that_refuses_is_quoted(site: Site) -> None:
    """It allows one filter of this kind to a process, and this one has it from the ground on which it runs."""
    nested = site.start(site.one, [sys.executable, "-P", "-c", NESTED], "nested")
    assert nested.wait(PATIENCE) == 1
    assert site.said("nested")[-1].endswith(
        "HostError: the kernel does not let connections be redirected (seccomp user notification):"
        " Device or resource busy"
    )


HARNESS = f"""
import os, sys
from pathlib import Path
from splitbrain.harness.net.local_network import RedirectedNetwork
ground = RedirectedNetwork(sys.stderr.buffer, print)
one, two = ground.address(11), ground.address(12)
null = os.open(os.devnull, os.O_RDWR)
def start(address, *command):
    return ground.start(address, command, os.environ, Path("/"), (null, 1, 2))
start(two, sys.executable, "-I", "-S", "-c", {ECHO!r}, one, two)
sys.stdin.readline()
start(one, sys.executable, "-I", "-S", "-c", {DAEMON!r}, one, two)
print(start(one, "sleep", "1000").pid, flush=True)
sys.stdin.readline()
"""


def test_nothing_is_left_of_a_harness_that_was_killed() -> None:
    with subprocess.Popen(
        [sys.executable, "-P", "-c", HARNESS], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as harness:
        assert harness.stdin is not None
        assert harness.stdout is not None
        assert harness.stdout.readline() == "listening\n"
        harness.stdin.write("go on\n")
        harness.stdin.flush()
        pids = []
        while len(pids) < 2:
            line = harness.stdout.readline()
            pids += [int(line)] if line.strip().isdecimal() else []
        harness.kill()
        harness.wait()
        until(lambda: not any(map(is_there, pids)))
        harness.stdout.read()  # which returns when the last that could write to it has ended


IN_CONTAINER = f"""
import os, sys, time
from pathlib import Path
from splitbrain.harness.net.local_network import RedirectedNetwork
broken = []
ground = RedirectedNetwork(sys.stderr.buffer, broken.append)
one, two = ground.address(11), ground.address(12)
null = os.open(os.devnull, os.O_RDWR)
def start(address, program):
    heard, said = os.pipe()
    process = ground.start(address, [sys.executable, "-c", program, one, two], os.environ, Path("/"), (null, said, 2))
    os.close(said)
    return process, os.fdopen(heard)
_, server = start(two, {ECHO!r})
server.readline()
ground.network.cut([(one, two)])
client, answers = start(one, {DIAL!r})
while not ground.network.dropped()[one, two]:
    pass
print(ground.network.connects(one, two, {PORT}), client.poll())
ground.network.heal([(one, two)])
print(answers.read().split(), server.readline().split()[1] == one, broken)
_, answers = start(one, "import ctypes; ctypes.CDLL(None).prctl(4, 0, 0, 0, 0)" + {DIAL!r})
refused, end = answers.read().splitlines(), time.monotonic() + 60
while not broken and time.monotonic() < end:  # the program hears of it before the harness does
    time.sleep(0.01)
print(refused, *broken)
ground.close()
"""


@pytest.mark.docker
@pytest.mark.thorough
@pytest.mark.parametrize("user", ["0:0", "65534:65534"])
def test_a_default_container_can_do_all_this(engine: Any, user: str) -> None:
    said = engine.containers.run(
        ensure_node_image(PROJECT_ROOT, print, engine),
        ["-P", "-c", IN_CONTAINER],
        entrypoint="python3",
        user=user,
        environment={"PYTHONPATH": "/splitbrain/libraries:/beside", "XDG_CACHE_HOME": "/tmp"},
        volumes={str(PROJECT_ROOT / "harness"): {"bind": "/beside/splitbrain/harness", "mode": "ro"}},
        labels=labels_for_run("test"),
        remove=True,
        stderr=True,
    )
    held, arrived, closed = said.decode().splitlines()
    assert held == "False None"
    assert arrived == "['dials', 'hello'] True []"
    assert closed.startswith("['dials', 'Permission denied'] a program at 127.0.77.11 cannot be redirected")

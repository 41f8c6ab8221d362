# /// script
# dependencies = ["kazoo>=2.10"]
# ///
"""ZooKeeper, asked through kazoo: registers with compare-and-set, and lists as numbered children.

Updates go through the leader, and any server answers reads from what it has.
"""

from __future__ import annotations

import socket
import threading
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from kazoo.client import KazooClient, TransactionRequest
from kazoo.exceptions import BadVersionError, NodeExistsError, NoNodeError, RolledBackError

from splitbrain.harness.adapters.api import LINEARIZABLE, SEQUENTIAL, Node, System
from splitbrain.harness.util.errors import UsageError

LOGGER_JAR = "/usr/share/java/slf4j-simple.jar"
JARS = f"/usr/share/java/zookeeper.jar:{LOGGER_JAR}"
FLAGS = (
    "-Xmx128m",
    "-Dorg.slf4j.simpleLogger.showDateTime=true",
    # Faults restart servers all the time, and these make a start cheaper.
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-XX:-UsePerfData",
    "-Dzookeeper.jmx.log4j.disable=true",
)
SESSION_SECONDS = 4.0
PROBE_INTERVAL_SECONDS = 0.1
PROBE_LOCKS: defaultdict[str, threading.Lock] = defaultdict(threading.Lock)  # by the server's address
DELETIONS = "/deletions"  # has a child for each register, whose version counts the deletions of that register
DEFAULTS: Mapping[str, Any] = {
    "home": "",  # the folder of an unpacked release or Debian package; "": the installed one
    "snap_count": 100_000,  # a server takes a snapshot and starts a new log after half to all of so many transactions
    "prealloc_kb": 65_536,  # a log grows in steps of this size
    "snapshot_size_factor": 0.33,  # a follower gets a snapshot if the log that it lacks is larger; -1: always
    "snapshot_compression": ("none", "gz"),
    # Above 0, a server also removes all but three snapshots, and their logs, when it starts. Chaos leaves this off:
    # ZooKeeper does not sync its periodic snapshots, so with a small `snap_count` a power cut can take all three.
    "purge_hours": 0,
}
CONFIG_KEYS = {
    "snap_count": "snapCount",
    "prealloc_kb": "preAllocSize",
    "snapshot_size_factor": "snapshotSizeFactor",
    "snapshot_compression": "snapshot.compression.method",
    "purge_hours": "autopurge.purgeInterval",
}


def class_path_of(home: Path) -> str:
    """Returns the class path of an unpacked release. Raises `UsageError` if the folder holds none."""
    if any(home.glob("lib/zookeeper-*.jar")):  # Apache's binary release
        return f"{home}/lib/*"
    for folder in (home / "usr/share/java", home):
        if (folder / "zookeeper.jar").is_file():
            # The manifest of Debian's zookeeper.jar names the installed zookeeper-jute.jar, so this one goes first.
            return f"{folder}/zookeeper-jute.jar:{folder}/zookeeper.jar:{LOGGER_JAR}"
    raise UsageError(f"--set home: {home} has no lib/zookeeper-*.jar, usr/share/java/zookeeper.jar or zookeeper.jar")


def read_status(node: Node) -> dict[str, str]:
    """Returns the fields of `srvr`. A server that is not part of a quorum reports none."""
    with socket.create_connection((node.host, node.port), node.seconds) as connection:
        connection.sendall(b"srvr")
        return dict(line.rstrip("\n").split(": ", 1) for line in connection.makefile() if ": " in line)


def await_quorum(node: Node, deadline: float) -> None:
    """Waits until the server accepts sessions. Raises `TimeoutError`.

    Clients take turns to ask. If each of them tried to open a session, the refusals would slow down the server's start.
    """
    lock = PROBE_LOCKS[node.address]
    if lock.acquire(timeout=node.seconds):
        try:
            while time.monotonic() < deadline:
                with suppress(OSError):
                    if "Mode" in read_status(node):
                        return
                time.sleep(PROBE_INTERVAL_SECONDS)
        finally:
            lock.release()
    raise TimeoutError


def commit(transaction: TransactionRequest) -> None:
    """Raises the error that made a transaction fail, which kazoo returns among the results."""
    for result in transaction.commit():
        if isinstance(result, Exception) and not isinstance(result, RolledBackError):
            raise result


def count_deletions(client: KazooClient, key: str) -> int:
    """Returns how often a register has been deleted. Creates its counter if there is none."""
    path = f"{DELETIONS}/{key}"
    while (state := client.exists(path)) is None:
        client.ensure_path(path)
    return int(state.version)


class ZooKeeperClient(KazooClient):  # type: ignore[misc]
    """A client that has seen what any client beside the same server has seen: servers that lack some of it refuse its session.

    kazoo keeps to that when it reconnects by itself, but after a failure the harness makes a new client.
    """

    newest = 0

    @property
    def last_zxid(self) -> int:
        return ZooKeeperClient.newest

    @last_zxid.setter
    def last_zxid(self, number: int) -> None:
        ZooKeeperClient.newest = max(ZooKeeperClient.newest, number)


class ZooKeeper(System):
    """Updates are linearizable; reads may be old, but what a client sees never goes back."""

    port = 2181
    packages = ("libzookeeper-java", "libslf4j-java", "default-jre-headless")
    promises = SEQUENTIAL
    tempo = 1.5  # servers wait two seconds for each other
    moves = False
    settings = DEFAULTS
    varied: Mapping[str, Sequence[Any]] = {
        "snap_count": (10, 20, 50, 100, 1000),
        "prealloc_kb": (8, 64, 1024),
        "snapshot_size_factor": (0.33, -1.0, 10.0),
        "snapshot_compression": ("none", "none", "gz"),
    }

    @property
    def class_path(self) -> str:
        return str(self.settings.get("class_path", JARS))

    def prepare(self) -> Mapping[str, Any]:
        home = self.settings.get("home")
        return {"class_path": class_path_of(Path(home).expanduser().absolute())} if home else {}

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        chosen = {key: self.settings.get(name, "none") for name, key in CONFIG_KEYS.items()}
        settings = [
            f"dataDir={node.data}",
            "tickTime=500",
            "initLimit=10",
            "syncLimit=4",
            "admin.enableServer=false",
            "standaloneEnabled=false",  # a single server runs the same protocol, and is its own leader
            *[f"{key}={value}" for key, value in chosen.items() if value != "none"],
            *[f"server.{each.number}={each.host}:2888:3888;{self.port}" for each in nodes],
        ]
        (node.data / "zoo.cfg").write_text("\n".join(settings))
        (node.data / "myid").write_text(str(node.number))
        main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        return ["java", *FLAGS, "-cp", self.class_path, main, node.data / "zoo.cfg"]

    def version(self) -> Sequence[object]:
        return ["java", "-cp", self.class_path, "org.apache.zookeeper.version.VersionInfoMain"]

    def leads(self, node: Node) -> int:
        status = read_status(node)
        leads = status.get("Mode") == "leader"
        return int(status["Zxid"], 16) >> 32 if leads else 0  # the upper half of a number is the leader's epoch

    def connect(self, node: Node, nodes: Sequence[Node]) -> KazooClient:
        deadline = time.monotonic() + node.seconds
        await_quorum(node, deadline)
        client = ZooKeeperClient(node.address, timeout=SESSION_SECONDS, connection_retry={"max_tries": 0})
        client.start(max(deadline - time.monotonic(), PROBE_INTERVAL_SECONDS))
        return client

    def disconnect(self, client: KazooClient) -> None:
        client.stop()
        client.close()

    def read(self, client: KazooClient, key: str) -> str | None:
        try:
            value, _ = client.get(f"/{key}")
        except NoNodeError:
            return None
        return str(value.decode())

    def write(self, client: KazooClient, key: str, value: str) -> None:
        while True:  # other clients may create and delete the znode meanwhile
            with suppress(NoNodeError):
                client.set(f"/{key}", value.encode())
                return
            with suppress(NodeExistsError):
                client.create(f"/{key}", value.encode())
                return

    def delete(self, client: KazooClient, key: str) -> None:
        count_deletions(client, key)  # creates the counter
        transaction = client.transaction()
        transaction.delete(f"/{key}")
        transaction.set_data(f"{DELETIONS}/{key}", b"")
        with suppress(NoNodeError):
            commit(transaction)

    def cas(self, client: KazooClient, key: str, expected: str, value: str) -> bool:
        """A znode that is created again starts at version 0, so the number of deletions must be unchanged, too."""
        try:
            client.sync(f"/{key}")  # a server that lags behind would refuse what is right
            deletions = count_deletions(client, key)
            current, state = client.get(f"/{key}")
            if current.decode() != expected:
                return False
            transaction = client.transaction()
            transaction.check(f"{DELETIONS}/{key}", deletions)
            transaction.set_data(f"/{key}", value.encode(), state.version)
            commit(transaction)
        except (NoNodeError, BadVersionError):
            return False
        return True

    def append(self, client: KazooClient, key: str, element: str) -> None:
        """Creates a child, to whose name the server adds a number."""
        client.create(f"/{key}/{element}-", sequence=True, makepath=True)

    def elements(self, client: KazooClient, key: str) -> list[str]:
        try:
            children = [child.split("-") for child in client.get_children(f"/{key}")]
        except NoNodeError:
            return []
        return [element for element, _ in sorted(children, key=lambda child: int(child[1]))]

    def local_state(self, node: Node) -> dict[str, Any]:
        """A server responds to all reads from its own copy."""
        client = self.connect(node, [node])
        try:
            state: dict[str, Any] = {}
            for key in set(client.get_children("/")) - {"zookeeper", DELETIONS.removeprefix("/")}:
                value, _ = client.get(f"/{key}")
                state[key] = value or ZooKeeper.elements(self, client, key)  # without the sync of a subclass
            return state
        finally:
            self.disconnect(client)


class ZooKeeperUnsynced(ZooKeeper):
    """The same, judged as if reads were always current, which ZooKeeper does not promise."""

    promises = LINEARIZABLE


class ZooKeeperLazyDisk(ZooKeeper):
    """With `forceSync` off: it answers before its disk has what it promises, and a power cut shows that."""

    environment: Mapping[str, str] = {"JAVA_TOOL_OPTIONS": "-Dzookeeper.forceSync=no"}


class ZooKeeperSync(ZooKeeper):
    """With a `sync` before each read, reads are current as well, as long as no two servers take themselves for the leader."""

    promises = LINEARIZABLE

    def read(self, client: KazooClient, key: str) -> str | None:
        client.sync(f"/{key}")
        return super().read(client, key)

    def elements(self, client: KazooClient, key: str) -> list[str]:
        client.sync(f"/{key}")
        return super().elements(client, key)

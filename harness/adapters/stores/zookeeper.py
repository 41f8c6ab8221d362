# /// script
# dependencies = ["kazoo>=2.11"]
# ///
"""The adapter for ZooKeeper, through kazoo: registers with compare-and-set, and lists as sequential child znodes.

Updates go through the leader, and every server serves reads from its local state.

The adapter starts the release that `--set home` names, or the one whose `zkServer.sh` is in PATH, or else Debian's.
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
from splitbrain.harness.adapters.preparation.executable import find_installation_prefix
from splitbrain.harness.adapters.protocols.administration import SupportsLocalState
from splitbrain.harness.util.errors import UsageError

LOGGER_JAR = "/usr/share/java/slf4j-simple.jar"
JARS = f"/usr/share/java/zookeeper.jar:{LOGGER_JAR}"
FLAGS = (
    "-Xmx128m",
    "-Dorg.slf4j.simpleLogger.showDateTime=true",
    # The following flags make the JVM start faster, which matters because faults restart servers often.
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-XX:-UsePerfData",
    "-Dzookeeper.jmx.log4j.disable=true",
)
SESSION_SECONDS = 4.0
PROBE_INTERVAL_SECONDS = 0.1
# There is one lock for each server address, so that only one client at a time polls that server's status.
PROBE_LOCKS: defaultdict[str, threading.Lock] = defaultdict(threading.Lock)
# `cas` must notice if a register was deleted and recreated, so deletions are counted under this path. Each deletion of
# KEY also writes to the znode /deletions/KEY. That znode's version number is then the count.
DELETIONS = "/deletions"
DEFAULTS: Mapping[str, Any] = {
    "home": "",  # This is the folder of an unpacked release or Debian package. "" selects the installed ZooKeeper.
    # A server takes a snapshot and starts a new log after a random number of transactions between `snap_count` / 2 and
    # `snap_count`.
    "snap_count": 100_000,
    "prealloc_kb": 65_536,  # A transaction log grows in steps of this size.
    # This setting decides whether a lagging follower catches up from the log or from a snapshot. With 0.33, the leader
    # sends a snapshot if the missing log entries take more than a third of the snapshot's size. With -1, it always
    # sends a snapshot.
    "snapshot_size_factor": 0.33,
    "snapshot_compression": ("none", "gz"),
    # If `purge_hours` is above 0, ZooKeeper keeps only its three newest snapshots, and deletes older snapshots and
    # logs. It does so periodically and at each start.
    #
    # The harness never picks a random value for `purge_hours`, because purging can lose data. ZooKeeper does not fsync
    # its periodic snapshots. If they are frequent (a small `snap_count`), one power cut can destroy all three.
    "purge_hours": 0,
}
CONFIG_KEYS = {
    "snap_count": "snapCount",
    "prealloc_kb": "preAllocSize",
    "snapshot_size_factor": "snapshotSizeFactor",
    "snapshot_compression": "snapshot.compression.method",
    "purge_hours": "autopurge.purgeInterval",
}


def is_apache_release(home: Path) -> bool:
    return any(home.glob("lib/zookeeper-*.jar"))


def class_path_of(home: Path) -> str:
    """Returns the Java class path for the ZooKeeper release that is unpacked in a folder.

    Raises `UsageError` if the folder does not contain a release.
    """
    if is_apache_release(home):
        return f"{home}/lib/*"
    for folder in (home / "usr/share/java", home):
        if (folder / "zookeeper.jar").is_file():
            # Put this folder's zookeeper-jute.jar first. Otherwise, the manifest of Debian's zookeeper.jar would load
            # the system-wide copy.
            return f"{folder}/zookeeper-jute.jar:{folder}/zookeeper.jar:{LOGGER_JAR}"
    raise UsageError(f"--set home: {home} has no lib/zookeeper-*.jar, usr/share/java/zookeeper.jar or zookeeper.jar")


def read_status(node: Node) -> dict[str, str]:
    """Returns the fields that ZooKeeper's status command `srvr` prints, or {} if the server is not in a quorum."""
    with socket.create_connection((node.host, node.port), node.seconds) as connection:
        connection.sendall(b"srvr")
        return dict(line.rstrip("\n").split(": ", 1) for line in connection.makefile() if ": " in line)


def await_quorum(node: Node, deadline: float) -> None:
    """Waits until a ZooKeeper server has joined a quorum and accepts sessions. Raises `TimeoutError` after `deadline`.

    Only one client at a time polls the server's status. If all clients kept trying to open sessions, they would slow
    down the server's startup.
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
    """Commits a transaction, and raises an exception if it fails.

    kazoo's own `commit` does not raise in that case. It puts the exception in the list of results.
    """
    for result in transaction.commit():
        if isinstance(result, Exception) and not isinstance(result, RolledBackError):
            raise result


def count_deletions(client: KazooClient, key: str) -> int:
    """Returns how many times a register has been deleted. Creates the znode that holds this count if it is missing."""
    path = f"{DELETIONS}/{key}"
    while (state := client.exists(path)) is None:
        client.ensure_path(path)
    return int(state.version)


class ZooKeeperClient(KazooClient):  # type: ignore[misc]
    """A ZooKeeper client that never reads an older state than before, even after reconnecting to another server.

    ZooKeeper provides this guarantee as follows: a connecting client sends the highest transaction id (zxid) that it
    has seen, and a server that has not reached that zxid refuses the connection.

    The client library, kazoo, stores the zxid in the attribute `last_zxid` of each client object. But the harness
    replaces the client object after each failure. The new object would forget the zxid, and a lagging server would
    accept its connection. So this class stores `last_zxid` in a class variable, which all clients in the process share.
    """

    newest = 0

    @property
    def last_zxid(self) -> int:
        return ZooKeeperClient.newest

    @last_zxid.setter
    def last_zxid(self, number: int) -> None:
        ZooKeeperClient.newest = max(ZooKeeperClient.newest, number)


class ZooKeeper(System, SupportsLocalState):
    """ZooKeeper's updates are linearizable. Reads may be stale, but a client never sees an older state than before."""

    port = 2181
    survives_minority_loss = True
    packages: Sequence[str] = ("libzookeeper-java", "libslf4j-java", "default-jre-headless")
    consistency_model = SEQUENTIAL
    # Lengthen the harness's waits, because ZooKeeper takes two seconds to notice an unresponsive peer.
    time_scale = 1.5
    tries_other_nodes = False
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
        if home := self.settings.get("home"):
            return {"class_path": class_path_of(Path(home).expanduser().absolute())}
        prefix = find_installation_prefix("zkServer.sh", self.settings)
        if prefix and is_apache_release(prefix):
            return {"class_path": class_path_of(prefix)}
        return {}

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        configured = {key: self.settings.get(name, "none") for name, key in CONFIG_KEYS.items()}
        settings = [
            f"dataDir={node.data}",
            "tickTime=500",
            "initLimit=10",
            "syncLimit=4",
            "admin.enableServer=false",
            "standaloneEnabled=false",  # Even a single server then runs the quorum protocol, as its own leader.
            *[f"{key}={value}" for key, value in configured.items() if value != "none"],
            *[f"server.{member.number}={member.host}:2888:3888;{self.port}" for member in nodes],
        ]
        (node.data / "zoo.cfg").write_text("\n".join(settings))
        (node.data / "myid").write_text(str(node.number))
        main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
        return ["java", *FLAGS, "-cp", self.class_path, main, node.data / "zoo.cfg"]

    def version(self) -> Sequence[object]:
        return ["java", "-cp", self.class_path, "org.apache.zookeeper.version.VersionInfoMain"]

    def is_leader(self, node: Node) -> int:
        status = read_status(node)
        if status.get("Mode") != "leader":
            return 0
        return int(status["Zxid"], 16) >> 32  # The upper 32 bits of a zxid are the leader's epoch.

    def connect(self, node: Node, nodes: Sequence[Node]) -> KazooClient:
        deadline = time.monotonic() + node.seconds
        await_quorum(node, deadline)
        # The first attempt counts. With further ones, kazoo would queue requests without a timeout.
        client = ZooKeeperClient(node.address, timeout=SESSION_SECONDS, connection_retry={"max_tries": 1})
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
        # `set` fails if the znode is missing, and `create` fails if it exists. Other clients may create or delete it
        # between the two calls, so repeat until one succeeds.
        while True:
            with suppress(NoNodeError):
                client.set(f"/{key}", value.encode())
                return
            with suppress(NodeExistsError):
                client.create(f"/{key}", value.encode())
                return

    def delete(self, client: KazooClient, key: str) -> None:
        # The transaction below increments this key's count of deletions by writing to a counter znode. That znode must
        # exist, and this call creates it if necessary.
        count_deletions(client, key)
        transaction = client.transaction()
        transaction.delete(f"/{key}")
        transaction.set_data(f"{DELETIONS}/{key}", b"")
        with suppress(NoNodeError):
            commit(transaction)

    def cas(self, client: KazooClient, key: str, expected: str, value: str) -> bool:
        """Reads the register, compares its value, and writes the new value if the znode's version is still the same.

        The version alone is not enough, because a znode that is deleted and recreated starts at version 0 again. So the
        adapter also counts each register's deletions, and the write requires that this count is unchanged too.
        """
        try:
            # Sync first. Otherwise, a lagging server could return an old value, and the comparison would wrongly fail.
            client.sync(f"/{key}")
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
        """Appends to a list by creating a sequential child znode. The sequence numbers give the list's order."""
        client.create(f"/{key}/{element}-", sequence=True, makepath=True)

    def elements(self, client: KazooClient, key: str) -> list[str]:
        try:
            children = [child.split("-") for child in client.get_children(f"/{key}")]
        except NoNodeError:
            return []
        return [element for element, _ in sorted(children, key=lambda child: int(child[1]))]

    def local_state(self, node: Node) -> dict[str, Any]:
        """Returns all keys and values in one server's local copy of the data."""
        client = self.connect(node, [node])
        try:
            state: dict[str, Any] = {}
            for key in set(client.get_children("/")) - {"zookeeper", DELETIONS.removeprefix("/")}:
                value, _ = client.get(f"/{key}")
                # Call `ZooKeeper.elements` directly to get a local read. A subclass's override may sync with the leader
                # first.
                state[key] = value or ZooKeeper.elements(self, client, key)
            return state
        finally:
            self.disconnect(client)


class ZooKeeperUnsynced(ZooKeeper):
    """Checks ZooKeeper's plain reads for linearizability. Violations are expected, since these reads may be stale."""

    consistency_model = LINEARIZABLE


class ZooKeeperLazyDisk(ZooKeeper):
    """ZooKeeper with `forceSync` off. It acknowledges writes before they are on disk, so a power cut loses them."""

    environment: Mapping[str, str] = {"JAVA_TOOL_OPTIONS": "-Dzookeeper.forceSync=no"}


class ZooKeeperSync(ZooKeeper):
    """ZooKeeper with a `sync` before each read. Reads are then linearizable, unless two servers both act as leader."""

    consistency_model = LINEARIZABLE

    def read(self, client: KazooClient, key: str) -> str | None:
        client.sync(f"/{key}")
        return super().read(client, key)

    def elements(self, client: KazooClient, key: str) -> list[str]:
        client.sync(f"/{key}")
        return super().elements(client, key)

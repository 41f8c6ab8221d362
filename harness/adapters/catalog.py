"""The stores that can be tested: those that ship, by name, and whatever a user's own file has an adapter for."""

from __future__ import annotations

import hashlib
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.adapters.builtin.builds import commits_of_node, resolve_build
from splitbrain.harness.adapters.consistency_levels import promise_named
from splitbrain.harness.adapters.dependencies import Say, libraries_of
from splitbrain.harness.adapters.fingerprint import programs_of
from splitbrain.harness.adapters.git_builds import Repository, made
from splitbrain.harness.adapters.image import id_inside, image_named, image_of, said_inside
from splitbrain.harness.adapters.loader import MISUSED, AdapterChoice, Offer, Ready, ready
from splitbrain.harness.adapters.search_path import add_sbin_to_path
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers.images import Image
from splitbrain.harness.util.errors import UsageError, known

FOLDER = Path(__file__).resolve().parent
OWN = "splitbrain"
USUAL = "current"  # the build that is meant where none is named
VERSION_SECONDS = 10.0


class Shipped(msgspec.Struct, frozen=True):
    """An adapter of ours."""

    file: str
    adapter: str  # the class
    says: str
    needs: Mapping[str, str] = {}  # programs and files that it starts nodes with -> the Debian package that brings each
    takes: str = ""  # what stands behind its name and a colon; the adapter finds its words in `settings` as `arguments`


NEEDS = {  # of the adapters in each file: programs and files that nodes start with, and the Debian packages that bring them
    "stores/etcd.py": "etcd etcd-server",
    "stores/mariadb.py": """mariadbd mariadb-server  mariabackup mariadb-backup  socat socat
        /usr/lib/galera/libgalera_smm.so galera-4""",
    "stores/nats_jetstream.py": "nats-server nats-server",
    "stores/ovsdb.py": "ovsdb-server openvswitch-common",
    "stores/patroni.py": "patroni patroni  /usr/lib/postgresql postgresql  etcd etcd-server",
    "stores/rabbitmq.py": "rabbitmq-server rabbitmq-server",
    "stores/redis_sentinel.py": "redis-server redis-server  redis-sentinel redis-sentinel",
    "stores/zookeeper.py": """java default-jre-headless  /usr/share/java/zookeeper.jar libzookeeper-java
        /usr/share/java/slf4j-simple.jar libslf4j-java""",
}
TABLE = """
splitbrain           builtin/adapter.py         Splitbrain         the built-in Raft store: registers, lists and pairs, and planted bugs
etcd                 stores/etcd.py             Etcd               registers and lists
etcd-serializable    stores/etcd.py             EtcdSerializable   as etcd, with serializable reads: each node answers from its own state
etcd-lock            stores/etcd.py             EtcdLock           lists written under etcd's lock, without fencing
mariadb              stores/mariadb.py          MariaDB            registers, lists and transactions, with Galera
nats-kv              stores/nats_jetstream.py   NatsKv             registers in a bucket of JetStream
nats-stream          stores/nats_jetstream.py   NatsStream         lists in a stream of JetStream
ovsdb                stores/ovsdb.py            Ovsdb              the database of Open vSwitch, clustered: registers, lists, sets and counters
patroni              stores/patroni.py          Patroni            PostgreSQL with failover: registers, lists and transactions
rabbitmq             stores/rabbitmq.py         RabbitMQ           quorum queues
redis                stores/redis_sentinel.py   RedisSentinel      registers and lists, with failover by Sentinel
redis-min-replicas   stores/redis_sentinel.py   RedisMinReplicas   as redis, but a primary refuses updates while no replica answers
zookeeper            stores/zookeeper.py        ZooKeeper          registers and lists; clients read from one server
zookeeper-unsynced   stores/zookeeper.py        ZooKeeperUnsynced  as zookeeper, but reads have to be linearizable
zookeeper-lazy-disk  stores/zookeeper.py        ZooKeeperLazyDisk  as zookeeper, but servers answer before they sync to disk
zookeeper-sync       stores/zookeeper.py        ZooKeeperSync      registers and lists, with a sync before each read
pysyncobj            stores/pysyncobj_store.py  PySyncObj          registers and lists in a Python object; each node reads its own copy
pysyncobj-logged     stores/pysyncobj_store.py  PySyncObjLogged    as pysyncobj, with reads through the log
maelstrom            maelstrom/adapter.py       Maelstrom          any program that speaks Maelstrom's protocol: maelstrom:./node
"""


def _shipped(file: str, adapter: str, says: str) -> Shipped:
    words = NEEDS.get(file, "").split()
    needs = dict(zip(words[::2], words[1::2], strict=True))
    return Shipped(file, adapter, says, needs, "COMMAND" if adapter == "Maelstrom" else "")


SYSTEMS = {name: _shipped(*row) for name, *row in (line.split(maxsplit=3) for line in TABLE.strip().splitlines())}


class Adapter(msgspec.Struct, frozen=True):
    """An adapter that is ready for a run."""

    text: str  # as the user named it
    chosen: AdapterChoice
    offer: Offer
    version: list[str]  # the command that says which version of the store this is
    digest: str  # of its file, and of what that imports from the same folder
    image: Image | None = None  # what its nodes run in, if they are containers
    other: Adapter | None = None  # with another build, to which nodes may change

    @property
    def facts(self) -> dict[str, Any]:
        """What is kept with the run: its settings, and what `prepare` wants to be kept."""
        settings = {"settings": self.offer.settings} if self.offer.settings else {}
        return {**settings, **self.chosen.settings.get("facts", {})}

    def told(self, **settings: Any) -> Adapter:
        """The same, whose companions know more of the run."""
        chosen = msgspec.structs.replace(self.chosen, settings={**self.chosen.settings, **settings})
        other = self.other.told(**settings) if self.other else None
        return msgspec.structs.replace(self, chosen=chosen, other=other)

    def describe(self) -> dict[str, Any]:
        """What is kept with a run."""
        return {
            "name": self.text,
            "adapter": self.offer.name,
            "digest": self.digest,
            "promises": self.offer.promises,
            "version": self._said_version(),
            **({"image": self.image.id} if self.image else {}),
        }

    def _said_version(self) -> str:
        """What the store's own program says, if it is there and answers in time."""
        if self.version and self.image and not self.image.folders:
            return next(iter(said_inside(self.image.id, tuple(self.version), VERSION_SECONDS).strip().splitlines()), "")
        if not self.version or shutil.which(self.version[0]) is None:
            return ""
        environment = {**os.environ, **self.offer.environment}
        try:
            done = subprocess.run(
                self.version,
                capture_output=True,
                text=True,
                errors="replace",
                timeout=VERSION_SECONDS,
                env=environment,
                check=False,
            )
        except (OSError, subprocess.TimeoutExpired):
            return ""
        return next(iter((done.stdout or done.stderr).strip().splitlines()), "")


def missing(name: str) -> dict[str, str]:
    """Maps each program or file that a shipped adapter needs and this machine lacks to its Debian package."""
    add_sbin_to_path()
    return {
        what: package
        for what, package in SYSTEMS[name].needs.items()
        if not (Path(what).exists() if Path(what).is_absolute() else shutil.which(what))
    }


def find(text: str) -> AdapterChoice:
    """The adapter that a user named: one of ours, perhaps with what it takes, or FILE.py, or FILE.py:Class. Raises `UsageError`."""
    word, _, argument = text.partition(":")
    shipped = SYSTEMS.get(word)
    if shipped and bool(shipped.takes) == bool(argument):
        return AdapterChoice(str(FOLDER / shipped.file), shipped.adapter, settings={"arguments": _words(argument)})
    if shipped and shipped.takes:
        raise UsageError(f"--system {word} needs the command that starts a node: {word}:{shipped.takes}")
    file, _, name = text.partition(":") if ".py:" in text else (text, "", "")
    if not file.endswith(".py"):
        if Path(f"{file}.py").is_file():
            raise UsageError(f"unknown system {text!r}; did you mean {file}.py?")
        known("system", text, [*SYSTEMS, "the path of an adapter, which ends in .py"])
    path = Path(file)
    if not path.is_file():
        raise UsageError(f"there is no adapter {file}: a Python file is expected, or one of {', '.join(SYSTEMS)}")
    return AdapterChoice(str(path.resolve()), name)


def _words(command: str) -> list[str]:
    """Raises `UsageError` for a command with a quotation mark too few."""
    try:
        return shlex.split(command)
    except ValueError as error:
        raise UsageError(f"{command!r} is not a command: {error}") from error


def digest_of(text: str, build: str, cluster: str, say: Say, options: tuple[str, ...] = ()) -> str:
    """Names the code that a campaign tests: of our own node its modules, else the adapter, what it imports, and the store's programs.

    Raises what finding it raises.
    """
    if text == OWN:
        return str(resolve_build(build, cluster).facts["digest"])
    image = id_inside(named) if (named := image_named(build, cluster)) else ""
    chosen, found = _loaded(text, build, {"cluster": cluster, "seed": 1}, image, say, options)
    chosen = msgspec.structs.replace(chosen, settings={"run": "digest", "workloads": [], **found.settings})
    if not image:  # what git does not track may be a log that this campaign writes
        image = str(found.settings.get("facts", {}).get("digest", "")).partition("+")[0]
        found.sources.extend(programs_of(chosen, found.offer.port))
    return _digest(found.sources, image)


def make_ready(
    text: str,
    build: str,
    settings: dict[str, Any],
    say: Say,
    options: tuple[str, ...] = (),
    varied_options: tuple[str, ...] | None = (),
) -> Adapter:
    """Finds an adapter, installs its libraries, and lets it prepare the build. `options`: NAME=VALUE for each of its settings that changes.

    `varied_options` has the values of varied settings in the same form. With None, they are chosen by the seed.

    Raises `ClusterError` with the adapter's words where it fails, or, of our own node, whatever its builds raise.
    """
    named = "" if text == OWN else image_named(build, settings["cluster"])
    chosen, found = _loaded(text, build, settings, named, say, options, varied_options)
    for note in found.offer.notes:
        say(note)
    chosen = msgspec.structs.replace(chosen, settings=found.settings)
    offer = msgspec.structs.replace(found.offer, promises=promise_named(found.offer.promises))
    image = image_of(chosen, offer, named, say) if settings["cluster"] == "docker" else None
    return Adapter(text, chosen, offer, found.version, _digest(found.sources), image)


def _digest(files: Iterable[str], image: str = "") -> str:
    digest = hashlib.sha256()
    for file in files:
        with Path(file).open("rb") as opened:
            while piece := opened.read(1 << 20):
                digest.update(piece)
    digest.update(image.encode())
    return digest.hexdigest()[:12]


def _loaded(
    text: str,
    build: str,
    settings: dict[str, Any],
    image: str,
    say: Say,
    options: tuple[str, ...],
    varied_options: tuple[str, ...] | None = (),
) -> tuple[AdapterChoice, Ready]:
    """An adapter, and what it says of itself once it has prepared its build; `image`: the build is one."""
    chosen = find(text)
    settings = {**chosen.settings, **settings}
    chosen = msgspec.structs.replace(
        chosen, build=build, settings=settings, options=options, varied_options=varied_options
    )
    if text == OWN:
        return chosen, ready(chosen)  # here and now: it is ours
    add_sbin_to_path()
    its_own = "" if image or build == USUAL else build
    chosen = msgspec.structs.replace(chosen, build=its_own, libraries=libraries_of(Path(chosen.file), say))
    found = _asked(chosen)
    looked_at = "self.source" if found.offer.repository and its_own.startswith("git:") else "self.build"
    if its_own and not any(looked_at[4:].encode() in Path(source).read_bytes() for source in found.sources):
        raise UsageError(f"the adapter {text} has no build {its_own!r}: it never looks at {looked_at}")
    if found.offer.repository:
        sources = made(_sources_of(found.offer, text), its_own, () if image else found.offer.make, say)
        chosen = msgspec.structs.replace(chosen, source=str(sources.folder))
        found = _asked(chosen)
        found.settings["facts"] = {**sources.facts, **found.settings.get("facts", {})}
    return chosen, found


def _sources_of(offer: Offer, text: str) -> Repository:
    """The repository that an adapter names. Raises `UsageError` if there is no such folder."""
    if not Path(offer.repository).is_dir():
        raise UsageError(f"`repository` of the adapter {text} is {offer.repository}, and there is no such folder")
    return Repository(Path(offer.repository), f"the store of {text}")


def commits_between(text: str, good: str, bad: str, say: Say) -> list[tuple[str, str]]:
    """See `Repository.commits`. Raises `UsageError` also if the adapter names no repository."""
    if text == OWN:
        return commits_of_node(good, bad)
    chosen = find(text)
    offer = _asked(msgspec.structs.replace(chosen, libraries=libraries_of(Path(chosen.file), say))).offer
    if not offer.repository:
        raise UsageError(
            f"the adapter {text} does not say where the sources of its store are: give it `repository`, and `make` if"
            " they have to be built (docs/systems.md)"
        )
    return _sources_of(offer, text).commits(good, bad)


def _asked(chosen: AdapterChoice) -> Ready:
    """What a process of its own answers: nobody else's code runs in this one."""
    done = subprocess.run(
        [sys.executable, "-P", "-m", "splitbrain.harness.adapters.loader"],
        input=msgspec.json.encode(chosen),
        stdout=subprocess.PIPE,
        check=False,
    )
    if done.returncode not in {0, MISUSED} or not done.stdout:
        raise ClusterError(f"the adapter {chosen.file} ended the process that loads it (exit {done.returncode})")
    found = msgspec.json.decode(done.stdout, type=Ready | str)
    if isinstance(found, str):
        raise (UsageError if done.returncode == MISUSED else ClusterError)(found)
    return found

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

from splitbrain.harness.adapters.builtin.builds import list_node_commits, resolve_build
from splitbrain.harness.adapters.consistency_levels import parse_consistency_model
from splitbrain.harness.adapters.container_image import (
    ensure_system_image,
    image_name_in_build,
    run_in_system_image,
    system_image_id,
)
from splitbrain.harness.adapters.dependencies import LogMessage, install_adapter_libraries
from splitbrain.harness.adapters.git_builds import Repository, build_sources
from splitbrain.harness.adapters.loader import MISUSED, AdapterCapabilities, AdapterChoice, LoadResult, load_and_prepare
from splitbrain.harness.adapters.node_programs import find_node_programs
from splitbrain.harness.adapters.sbin_path import add_sbin_to_path
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers.images import Image
from splitbrain.harness.util.errors import UsageError, require_known_name

ADAPTERS_FOLDER = Path(__file__).resolve().parent
BUILTIN = "splitbrain"
DEFAULT_BUILD = "current"  # the build that is meant where none is named
VERSION_SECONDS = 10.0


class ShippedAdapter(msgspec.Struct, frozen=True):
    """An adapter of ours."""

    file: str
    class_name: str  # the class
    description: str
    required_packages: Mapping[
        str, str
    ] = {}  # programs and files that it starts nodes with -> the Debian package that brings each
    argument_name: str = (
        ""  # what stands behind its name and a colon; the adapter finds its words in `settings` as `arguments`
    )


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


def _shipped(file: str, adapter: str, says: str) -> ShippedAdapter:
    words = NEEDS.get(file, "").split()
    needs = dict(zip(words[::2], words[1::2], strict=True))
    return ShippedAdapter(file, adapter, says, needs, "COMMAND" if adapter == "Maelstrom" else "")


SHIPPED_ADAPTERS = {
    name: _shipped(*row) for name, *row in (line.split(maxsplit=3) for line in TABLE.strip().splitlines())
}


class PreparedAdapter(msgspec.Struct, frozen=True):
    """An adapter that is ready for a run."""

    name: str  # as the user named it
    choice: AdapterChoice
    capabilities: AdapterCapabilities
    version_command: list[str]  # the command that says which version of the store this is
    digest: str  # of its file, and of what that imports from the same folder
    image: Image | None = None  # what its nodes run in, if they are containers
    other_build: PreparedAdapter | None = None  # with another build, to which nodes may change

    @property
    def metadata(self) -> dict[str, Any]:
        """What is kept with the run: its settings, and what `prepare` wants to be kept."""
        settings = {"settings": self.capabilities.settings} if self.capabilities.settings else {}
        return {**settings, **self.choice.settings.get("facts", {})}

    def with_settings(self, **settings: Any) -> PreparedAdapter:
        """The same, whose companions know more of the run."""
        chosen = msgspec.structs.replace(self.choice, settings={**self.choice.settings, **settings})
        other = self.other_build.with_settings(**settings) if self.other_build else None
        return msgspec.structs.replace(self, choice=chosen, other_build=other)

    def describe_system(self) -> dict[str, Any]:
        """What is kept with a run."""
        return {
            "name": self.name,
            "adapter": self.capabilities.name,
            "digest": self.digest,
            "promises": self.capabilities.consistency_model,
            "version": self._said_version(),
            **({"image": self.image.id} if self.image else {}),
        }

    def _said_version(self) -> str:
        """What the store's own program says, if it is there and answers in time."""
        if self.version_command and self.image and not self.image.folders:
            return next(
                iter(
                    run_in_system_image(self.image.id, tuple(self.version_command), VERSION_SECONDS)
                    .strip()
                    .splitlines()
                ),
                "",
            )
        if not self.version_command or shutil.which(self.version_command[0]) is None:
            return ""
        environment = {**os.environ, **self.capabilities.environment}
        try:
            done = subprocess.run(
                self.version_command,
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


def find_missing_programs(name: str) -> dict[str, str]:
    """Maps each program or file that a shipped adapter needs and this machine lacks to its Debian package."""
    add_sbin_to_path()
    return {
        what: package
        for what, package in SHIPPED_ADAPTERS[name].required_packages.items()
        if not (Path(what).exists() if Path(what).is_absolute() else shutil.which(what))
    }


def find_adapter(text: str) -> AdapterChoice:
    """The adapter that a user named: one of ours, perhaps with what it takes, or FILE.py, or FILE.py:Class. Raises `UsageError`."""
    word, _, argument = text.partition(":")
    shipped = SHIPPED_ADAPTERS.get(word)
    if shipped and bool(shipped.argument_name) == bool(argument):
        return AdapterChoice(
            str(ADAPTERS_FOLDER / shipped.file), shipped.class_name, settings={"arguments": _words(argument)}
        )
    if shipped and shipped.argument_name:
        raise UsageError(f"--system {word} needs the command that starts a node: {word}:{shipped.argument_name}")
    file, _, name = text.partition(":") if ".py:" in text else (text, "", "")
    if not file.endswith(".py"):
        if Path(f"{file}.py").is_file():
            raise UsageError(f"unknown system {text!r}; did you mean {file}.py?")
        require_known_name("system", text, [*SHIPPED_ADAPTERS, "the path of an adapter, which ends in .py"])
    path = Path(file)
    if not path.is_file():
        raise UsageError(
            f"there is no adapter {file}: a Python file is expected, or one of {', '.join(SHIPPED_ADAPTERS)}"
        )
    return AdapterChoice(str(path.resolve()), name)


def _words(command: str) -> list[str]:
    """Raises `UsageError` for a command with a quotation mark too few."""
    try:
        return shlex.split(command)
    except ValueError as error:
        raise UsageError(f"{command!r} is not a command: {error}") from error


def compute_store_digest(text: str, build: str, cluster: str, say: LogMessage, options: tuple[str, ...] = ()) -> str:
    """Names the code that a campaign tests: of our own node its modules, else the adapter, what it imports, and the store's programs.

    Raises what finding it raises.
    """
    if text == BUILTIN:
        return str(resolve_build(build, cluster).facts["digest"])
    image = system_image_id(named) if (named := image_name_in_build(build, cluster)) else ""
    chosen, found = _loaded(text, build, {"cluster": cluster, "seed": 1}, image, say, options)
    chosen = msgspec.structs.replace(chosen, settings={"run": "digest", "workloads": [], **found.settings})
    if not image:  # what git does not track may be a log that this campaign writes
        image = str(found.settings.get("facts", {}).get("digest", "")).partition("+")[0]
        found.sources.extend(find_node_programs(chosen, found.capabilities.port))
    return _digest(found.sources, image)


def prepare_adapter(
    text: str,
    build: str,
    settings: dict[str, Any],
    say: LogMessage,
    options: tuple[str, ...] = (),
    varied_options: tuple[str, ...] | None = (),
) -> PreparedAdapter:
    """Finds an adapter, installs its libraries, and lets it prepare the build. `options`: NAME=VALUE for each of its settings that changes.

    `varied_options` has the values of varied settings in the same form. With None, they are chosen by the seed.

    Raises `ClusterError` with the adapter's words where it fails, or, of our own node, whatever its builds raise.
    """
    named = "" if text == BUILTIN else image_name_in_build(build, settings["cluster"])
    chosen, found = _loaded(text, build, settings, named, say, options, varied_options)
    for note in found.capabilities.notes:
        say(note)
    chosen = msgspec.structs.replace(chosen, settings=found.settings)
    offer = msgspec.structs.replace(
        found.capabilities, consistency_model=parse_consistency_model(found.capabilities.consistency_model)
    )
    image = ensure_system_image(chosen, offer, named, say) if settings["cluster"] == "docker" else None
    return PreparedAdapter(text, chosen, offer, found.version_command, _digest(found.sources), image)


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
    say: LogMessage,
    options: tuple[str, ...],
    varied_options: tuple[str, ...] | None = (),
) -> tuple[AdapterChoice, LoadResult]:
    """An adapter, and what it says of itself once it has prepared its build; `image`: the build is one."""
    chosen = find_adapter(text)
    settings = {**chosen.settings, **settings}
    chosen = msgspec.structs.replace(
        chosen, build=build, settings=settings, options=options, varied_options=varied_options
    )
    if text == BUILTIN:
        return chosen, load_and_prepare(chosen)  # here and now: it is ours
    add_sbin_to_path()
    its_own = "" if image or build == DEFAULT_BUILD else build
    chosen = msgspec.structs.replace(chosen, build=its_own, libraries=install_adapter_libraries(Path(chosen.file), say))
    found = _asked(chosen)
    looked_at = "self.source" if found.capabilities.repository and its_own.startswith("git:") else "self.build"
    if its_own and not any(looked_at[4:].encode() in Path(source).read_bytes() for source in found.sources):
        raise UsageError(f"the adapter {text} has no build {its_own!r}: it never looks at {looked_at}")
    if found.capabilities.repository:
        sources = build_sources(
            _sources_of(found.capabilities, text), its_own, () if image else found.capabilities.make, say
        )
        chosen = msgspec.structs.replace(chosen, source=str(sources.folder))
        found = _asked(chosen)
        found.settings["facts"] = {**sources.metadata, **found.settings.get("facts", {})}
    return chosen, found


def _sources_of(offer: AdapterCapabilities, text: str) -> Repository:
    """The repository that an adapter names. Raises `UsageError` if there is no such folder."""
    if not Path(offer.repository).is_dir():
        raise UsageError(f"`repository` of the adapter {text} is {offer.repository}, and there is no such folder")
    return Repository(Path(offer.repository), f"the store of {text}")


def list_store_commits(text: str, good: str, bad: str, say: LogMessage) -> list[tuple[str, str]]:
    """See `Repository.commits`. Raises `UsageError` also if the adapter names no repository."""
    if text == BUILTIN:
        return list_node_commits(good, bad)
    chosen = find_adapter(text)
    offer = _asked(
        msgspec.structs.replace(chosen, libraries=install_adapter_libraries(Path(chosen.file), say))
    ).capabilities
    if not offer.repository:
        raise UsageError(
            f"the adapter {text} does not say where the sources of its store are: give it `repository`, and `make` if"
            " they have to be built (docs/systems.md)"
        )
    return _sources_of(offer, text).list_commits(good, bad)


def _asked(chosen: AdapterChoice) -> LoadResult:
    """What a process of its own answers: nobody else's code runs in this one."""
    done = subprocess.run(
        [sys.executable, "-P", "-m", "splitbrain.harness.adapters.loader"],
        input=msgspec.json.encode(chosen),
        stdout=subprocess.PIPE,
        check=False,
    )
    if done.returncode not in {0, MISUSED} or not done.stdout:
        raise ClusterError(f"the adapter {chosen.file} ended the process that loads it (exit {done.returncode})")
    found = msgspec.json.decode(done.stdout, type=LoadResult | str)
    if isinstance(found, str):
        raise (UsageError if done.returncode == MISUSED else ClusterError)(found)
    return found

"""Builds of our own node, found by the name that a user gives them.

`current` (this tree), `git:<rev>` (the node alone from that revision, the rest from this tree), `bug:<name>` (this tree
with a planted bug) and `image:<tag>` (a container image that holds a node). How a node is started or an image is made is
for the clusters; here is only where its code lies and how to call it.
"""

from __future__ import annotations

import hashlib
import os
import platform
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.adapters.container_image import image_name_in_build, run_in_system_image, system_image_id
from splitbrain.harness.adapters.git_builds import Repository
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.process.orphans import cache_folder
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.files import rename_folder_unless_exists
from splitbrain.raftnode.bugs import BUGS, Bug
from splitbrain.raftnode.build import CURRENT
from splitbrain.raftnode.messages import Limits

PROJECT_ROOT = Path(__file__).resolve().parents[3]
NODE_PARTS = ("raftnode", "requirements")  # what a revision gives: the node, and the pins of its libraries
# The versions of what crosses between the harness and a node, the newest one last. A revision may have frames and files of its
# own, since all nodes of one run come from one build.
SPOKEN = {"cli": (1, 2), "http": (1,), "events": (1,)}
# A node whose command line is of version 2 has to be asked for events; one of version 1 writes them unasked.
ASKS_FOR_EVENTS = ("--events", "/dev/stdout")
# What a simulated run is made by, beside its scenario and the node.
SIMULATOR_PARTS = (
    *(
        "harness/sim",
        "harness/driver/scenario.py",
        "harness/config/sim_chaos.py",
        "harness/adapters/builtin/requests.py",
        "harness/cluster.py",
    ),
    *("harness/driver/loop.py", "harness/faults", "harness/driver/worker.py", "workloads"),
)
SYSTEMS = {"Darwin": "macOS"}  # as their users call them
# The variable that names the revision whose node this process has in the place of this tree's.
LOADED_REVISION_VARIABLE = "SPLITBRAIN_LOADED"
UNDER_TEST = {"RAFTNODE_POINTS": "1"}  # it may be set off at points of its work
KINDS = (CURRENT.name, "git", "bug", "image")
FORMATS_SECONDS = 30


def planted_bugs() -> Collection[Bug]:
    """The bugs that can be planted into the node of this tree."""
    return BUGS.values()


def is_valid_build_name(text: str) -> bool:
    """Whether a text names a build that there may be: revisions and images are not looked for."""
    kind, _, name = text.partition(":")
    return kind in KINDS and bool(name) != (kind == CURRENT.name) and (kind != "bug" or name in BUGS)


def require_simulator_build(build: str) -> None:
    """The simulator runs nodes in its own process, so they must be of our own code. Raises `UsageError` for another one."""
    kind, _, name = build.partition(":")
    if kind == "bug":
        require_known_name("bug", name, BUGS)
    elif kind == "git" and name:
        _clone().resolve_commit(name)
    elif build != CURRENT.name:
        raise UsageError(
            f"simulated time takes the builds current, bug:<name> and git:<rev>; {build} needs another --cluster"
        )


def prepared(text: str, settings: Mapping[str, Any]) -> dict[str, Any]:
    """What the adapter of our node needs to know of a build. `settings`: `cluster`, and perhaps `limits`, as for --limits.

    Raises what `resolve_build` and `under_limits` raise.
    """
    build = resolve_build(text, settings["cluster"])
    if limits := settings.get("limits"):
        build = apply_limits(build, msgspec.convert(limits, Limits))
    program = build.argv if settings["cluster"] == "local" else ("python3", "-m", "raftnode", *build.node_options)
    return {
        "program": [*program, *build.events],
        "environment": {**(build.env if settings["cluster"] == "local" else {}), **UNDER_TEST},
        "image": build.image,
        "source": str(build.source or ""),
        "facts": build.facts,
    }


def _clone() -> Repository:
    """This tree. A repository around it is the user's own, with other revisions."""
    return Repository(PROJECT_ROOT, "Splitbrain", must_be_top_level=True)


class NodeBuild(msgspec.Struct, frozen=True):
    """One build, ready to be started: `[*argv, "--id", "n1", ...]` with `env` on top of the environment."""

    text: str  # as the user named it
    argv: tuple[str, ...]  # the start of a node's command line on this machine; empty for an image
    env: dict[str, str]
    source: Path | None  # the folder with raftnode/ (and requirements/, where the revision has it); None: an image
    node_options: tuple[str, ...]  # options of the node that belong to the build; argv has them at its end, too
    image: str  # the id of the image, "" where it has to be made from `source`
    # What is kept with a run: `name`, `digest` of the node's code, git `revision`, and whether the tree is `dirty`.
    # For `git:<rev>` the revision is that of the node; an image has no revision, and its id for a digest.
    facts: dict[str, Any]
    events: tuple[str, ...] = ASKS_FOR_EVENTS  # the options with which a node writes its events to standard output


def resolve_build(text: str, cluster: str) -> NodeBuild:
    """The build that a user named, for a cluster of a kind (`local` or `docker`).

    Raises:
        UsageError: there is no such build, bug or revision, or the cluster cannot run it.
        ClusterError: this system has no such clusters, git, the engine or the image is missing, or the node speaks other
            formats than this harness.
    """
    if cluster != "sim" and (system := platform.system()) != "Linux":
        raise ClusterError(
            f"clusters of processes and containers need Linux, and this is {SYSTEMS.get(system, system)}: start Splitbrain in a"
            " Linux machine or container, or use --cluster sim, which works here with the built-in Raft store"
        )
    kind, _, name = text.partition(":")
    require_known_name("build", kind, KINDS)
    if kind == "current" and name:
        raise UsageError(f"the build `current` takes no name, {text!r} has one")
    if kind != "current" and not name:
        raise UsageError(f"the build {text!r} lacks a name; expected git:<rev>, bug:<name> or image:<tag>")
    if kind == "image":
        return _image(text, name, cluster)
    return _revision(text, name) if kind == "git" else _this_tree(text, name)


def _this_tree(text: str, name: str) -> NodeBuild:
    if name:
        require_known_name("bug", name, BUGS)
    return _from_source(
        text,
        PROJECT_ROOT,
        ("--build", text) if name else (),
        {**working_tree_state(), "digest": source_digest(PROJECT_ROOT)},
    )


def _image(text: str, name: str, cluster: str) -> NodeBuild:
    image_name_in_build(text, cluster)  # refused where nodes are no containers
    image = system_image_id(name)
    events = _agree_on_formats(text, run_in_system_image(image, ("", "--formats"), FORMATS_SECONDS))
    facts = {"name": text, "revision": None, "dirty": None, "digest": image.removeprefix("sha256:")[:12]}
    # By its id and not its tag: what was looked at is what will run, wherever the tag moves meanwhile.
    return NodeBuild(text=text, argv=(), env={}, source=None, node_options=(), image=image, facts=facts, events=events)


def _revision(text: str, name: str) -> NodeBuild:
    commit = _clone().resolve_commit(name)
    present = _clone().run_git("ls-tree", "--name-only", commit, "--", *NODE_PARTS).stdout.split()
    if "raftnode" not in present:
        raise UsageError(f"revision {name!r} ({commit[:12]}) has no Raft store: it lacks the folder raftnode/")
    trees = [_clone().run_git("rev-parse", f"{commit}:{part}").stdout.strip() for part in present]
    folder = cache_folder() / "builds" / "-".join(tree[:20] for tree in trees)
    if not folder.is_dir():
        _unpack(commit, present, folder)
    facts = {"revision": commit, "dirty": False, "digest": source_digest(folder)}
    build = _from_source(text, folder, (), facts)
    return msgspec.structs.replace(build, events=_agree_on_formats(text, _said_by_process(build)))


def _from_source(text: str, source: Path, node_options: tuple[str, ...], facts: dict[str, Any]) -> NodeBuild:
    # -P keeps the working directory off the module path, so that the node comes from `source` wherever we stand.
    argv = (sys.executable, "-P", "-m", "raftnode", *node_options)
    return NodeBuild(
        text=text,
        argv=argv,
        env={"PYTHONPATH": str(source), "PYTHONDONTWRITEBYTECODE": ""},  # as the set-up does
        source=source,
        node_options=node_options,
        image="",
        facts={"name": text, **facts},
    )


def source_digest(source: Path, parts: Sequence[str] = ("raftnode",)) -> str:
    """Twelve hexadecimal digits of the names and contents of the modules in `parts`: by default the node's."""
    digest = hashlib.sha256()
    for path in sorted(path for part in parts for path in _modules(source / part)):
        content = path.read_bytes()
        digest.update(f"{path.relative_to(source).as_posix()} {len(content)}\n".encode())
        digest.update(content)
    return digest.hexdigest()[:12]


def _modules(part: Path) -> Iterator[Path]:
    return part.rglob("*.py") if part.is_dir() else iter((part,))


def simulator_digest() -> str:
    """The same of what decides, beside the node and the scenario, which way a simulated run goes."""
    return source_digest(PROJECT_ROOT, SIMULATOR_PARTS)


def apply_limits(build: NodeBuild, limits: Limits) -> NodeBuild:
    """The build with these limits on its nodes' command lines; those that a planted bug brings for its own sake stay.

    Raises:
        ClusterError: the node of that revision takes no limits.
    """
    own = BUGS[build.text.removeprefix("bug:")].build.limits if build.text.startswith("bug:") else Limits()
    usual = Limits()
    changed = {
        name: value
        for name in Limits.__struct_fields__
        if (value := getattr(limits, name)) != getattr(usual, name) and getattr(own, name) == getattr(usual, name)
    }
    if not changed:
        return build
    if build.text.startswith("git:") and "--limits" not in _said_by_process(build, "--help"):
        raise ClusterError(
            f"the node of {build.text} does not take the limits of this scenario ({', '.join(changed)}): replay it on a later build"
        )
    words = ("--limits", ",".join(f"{name}={str(value).lower()}" for name, value in changed.items()))
    argv = (*build.argv, *words) if build.argv else ()
    return msgspec.structs.replace(build, argv=argv, node_options=(*build.node_options, *words))


def working_tree_state() -> dict[str, Any]:
    """Revision and dirtiness of this tree; both None where it is no clone or git is missing."""
    state = (
        {}
        if shutil.which("git") is None or _clone().explain_missing_clone()
        else _clone().describe_working_tree(NODE_PARTS)
    )
    return {name: state.get(name) for name in ("revision", "dirty")}


def list_node_commits(good: str, bad: str) -> list[tuple[str, str]]:
    """See `Repository.commits`."""
    return _clone().list_commits(good, bad, NODE_PARTS)


def _unpack(commit: str, parts: list[str], folder: Path) -> None:
    """Writes parts of a commit into `folder`, which appears whole or not at all."""
    try:
        folder.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=".new-", dir=folder.parent) as draft:
            packed, unpacked = Path(draft, "packed.zip"), Path(draft, "unpacked")
            _clone().run_git("archive", f"--output={packed}", commit, "--", *parts)
            shutil.unpack_archive(packed, unpacked)
            rename_folder_unless_exists(unpacked, folder)
    except OSError as error:
        raise ClusterError(f"cannot keep the node of {commit[:12]} in {folder}: {error.strerror}") from error


def _said_by_process(build: NodeBuild, option: str = "--formats") -> str:
    """What the build's node answers to an option; "" if it does not in time."""
    try:
        return subprocess.run(
            [*build.argv, option],
            env={**os.environ, **build.env},
            capture_output=True,
            text=True,
            timeout=FORMATS_SECONDS,
            check=False,
        ).stdout
    except subprocess.TimeoutExpired:
        return ""


def _agree_on_formats(text: str, said: str) -> tuple[str, ...]:
    """How a build's node is asked for events, by what it said of its formats.

    Raises:
        ClusterError: it does not speak this harness's command line, HTTP and events.
    """
    try:
        spoken = msgspec.json.decode(said, type=dict[str, int])
    except msgspec.DecodeError as error:
        raise ClusterError(
            f"the node of {text} does not answer --formats, so it is no build of the built-in Raft store;"
            " to test another store, name its adapter with --system"
        ) from error
    for name, versions in SPOKEN.items():
        if spoken.get(name) not in versions:
            raise ClusterError(
                f"the node of {text} speaks version {spoken.get(name, 'none')} of the {name} format,"
                f" this Splitbrain version {versions[-1]}; check out a Splitbrain of that time to test it"
            )
    return ASKS_FOR_EVENTS if spoken["cli"] > 1 else ()

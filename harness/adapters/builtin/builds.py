"""Finds the code and the start command for the version of the built-in store that the user chose with `--build`.

Such a version is called a build:

| value of `--build` | the nodes run |
|---|---|
| `current` | the code in this working tree |
| `bug:<name>` | the code in this working tree, with a deliberate bug turned on |
| `git:<rev>` | the code of a git revision; the harness still comes from this working tree |
| `image:<tag>` | a container image |

This module neither starts nodes nor builds images. The cluster classes do that.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.adapters.builtin.project import (
    NODE_FOLDERS,
    PROJECT_ROOT,
    open_project_repository,
    read_git_revision_and_dirty_flag,
)
from splitbrain.harness.adapters.preparation.git.checkout import BorrowingClone
from splitbrain.harness.adapters.preparation.image import (
    look_up_image_id,
    parse_image_build_option,
    run_in_store_image,
)
from splitbrain.harness.cache_directory import cache_folder, select_unused
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.util.build_blame import BuildStage, blame_build
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.files import rename_folder_unless_exists
from splitbrain.harness.util.operating_system import explain_why_real_clusters_cannot_run
from splitbrain.raftnode.bugs import BUGS, Bug
from splitbrain.raftnode.build import CURRENT
from splitbrain.raftnode.messages import Limits

BUILD_KINDS = (CURRENT.name, "git", "bug", "image")
# The harness can test old revisions of the node, as long as it supports their command line, HTTP API and event format.
# These are the supported versions of each, newest last. The node-to-node protocol and the disk format are not listed,
# because all nodes of a run use the same code.
SUPPORTED_FORMAT_VERSIONS = {"cli": (1, 2), "http": (1,), "events": (1,)}
# These options make a node print its Raft events. Old revisions of the node (command line version 1) always print the
# events, and need no options.
EVENT_OPTIONS = ("--events", "/dev/stdout")
# The simulator's own source code is in these paths. A change to it can change the outcome of a simulated run.
SIMULATOR_SOURCE_PATHS = (
    "harness/sim",
    "harness/simenv",
    "harness/driver",
    "harness/faults",
    "harness/config/random_sim_run.py",
    "harness/adapters/builtin/operation_http_requests.py",
    "harness/cluster.py",
    "workloads",
)
# To simulate an old revision of the node, the harness starts a subprocess that imports that revision of `raftnode`.
# This environment variable tells the subprocess which revision that is, as "git:REV".
LOADED_REVISION_VARIABLE = "SPLITBRAIN_LOADED"
FAILPOINT_ENVIRONMENT = {"RAFTNODE_POINTS": "1"}  # This variable enables the node's failpoints.
NODE_QUERY_TIMEOUT_SECONDS = 30
DIGEST_LENGTH = 12


class BrokenNodeError(ClusterError):
    """A build's node fails before it has read its options."""


class NodeBuild(msgspec.Struct, frozen=True):
    """A version of the built-in store's node, with everything that is needed to start it.

    To start a node, run `[*argv, "--id", "n1", ...]` with `env` added to the environment.
    """

    name: str  # `name` is the name that the user gave, such as "bug:vote-twice".
    # The command that starts a node on this machine, without per-node options such as `--id`. It is empty if the build
    # is a container image.
    argv: tuple[str, ...]
    env: dict[str, str]
    source: Path | None  # `source` is the folder that contains raftnode/, or None for an image.
    # The command line options that select the node's behaviour, such as `--build bug:vote-twice` for a deliberate bug.
    # They are also part of `argv`. They are kept here separately for nodes in containers, which do not use `argv`.
    node_options: tuple[str, ...]
    image: str  # This is the id of the container image, or "" if no image has been built from `source` yet.
    # `facts` is saved with each run, to record which code was tested. It holds the build's `name`, a hash of the node's
    # code (`digest`), the git `revision`, and whether there were uncommitted changes (`dirty`). For a container image,
    # `digest` is the image id, and there is no revision.
    facts: dict[str, Any]
    event_options: tuple[str, ...] = EVENT_OPTIONS  # These options make a node write its events to standard output.


def list_planted_bugs() -> Collection[Bug]:
    """Returns the deliberate bugs that `--build bug:NAME` can turn on in the built-in store."""
    return BUGS.values()


def is_valid_build_option_value(text: str) -> bool:
    """Returns whether `text` is a well-formed build name. It does not check that a revision or an image exists."""
    kind, _, name = text.partition(":")
    if kind == CURRENT.name:
        return not name
    if kind == "bug":
        return name in BUGS
    return kind in BUILD_KINDS and bool(name)


def validate_build_for_simulator(build: str) -> None:
    """Raises `UsageError` unless the simulator can import the code of this build into its own process."""
    kind, _, name = build.partition(":")
    if kind == "bug":
        require_known_name("bug", name, BUGS)
    elif kind == "git" and name:
        open_project_repository().resolve_commit(name)
    elif build != CURRENT.name:
        raise UsageError(
            f"simulated time takes the builds current, bug:<name> and git:<rev>; {build} needs another --cluster"
        )


def get_simulator_overrides_for_bug(build: str) -> dict[str, Any]:
    """Returns the simulator parameters that must be pinned to test a deliberate bug (`--build bug:NAME`).

    A simulated chaos run normally picks parameters such as the clock drift at random. The returned values override
    those choices.
    """
    bug = BUGS.get(build.removeprefix("bug:"))
    overrides: dict[str, Any] = {}
    if bug is None:
        return overrides
    if bug.build.limits.lease_drift:
        # This bug's nodes use leader leases, which assume a maximum clock drift. Keep the simulated drift within that
        # bound. With more drift, even a correct node could serve stale reads, so a failing run would not prove that the
        # bug was detected.
        overrides["lease_drift"] = bug.build.limits.lease_drift
    if bug.build.limits.snapshot_entries != Limits().snapshot_entries:
        overrides["compacts"] = True
    return overrides


def build_node_launch_settings(build_name: str, settings: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the command line, environment and container image for starting the built-in store's nodes.

    `settings["cluster"]` names the kind of cluster. The optional `settings["limits"]` holds Raft settings such as
    timeouts. Errors from `resolve_build` and `add_raft_settings_to_command_line` propagate.
    """
    build = resolve_build(build_name, settings["cluster"])
    if limits := settings.get("limits"):
        build = add_raft_settings_to_command_line(build, msgspec.convert(limits, Limits))
    if settings["cluster"] == "local":
        program, environment = build.argv, build.env
    else:
        program, environment = ("python3", "-m", "raftnode", *build.node_options), {}
    return {
        "program": [*program, *build.event_options],
        "environment": {**environment, **FAILPOINT_ENVIRONMENT},
        "image": build.image,
        "source": str(build.source or ""),
        "facts": build.facts,
    }


def resolve_build(text: str, cluster: str) -> NodeBuild:
    """Returns the code and the start command of the build that the user has named with `--build`.

    Raises:
        UsageError: There is no such build, bug or revision, or the cluster cannot run it.
        ClusterError: This operating system cannot run the cluster; git, Docker or the image is missing; or the node
            uses interface versions that this harness does not support.
    """
    if cluster != "sim" and (explanation := explain_why_real_clusters_cannot_run()):
        raise ClusterError(explanation)
    kind, _, name = text.partition(":")
    require_known_name("build", kind, BUILD_KINDS)
    if kind == "current" and name:
        raise UsageError(f"the build `current` takes no name, {text!r} has one")
    if kind != "current" and not name:
        raise UsageError(f"the build {text!r} lacks a name; expected git:<rev>, bug:<name> or image:<tag>")
    if kind == "image":
        return _resolve_image_build(text, name, cluster)
    if kind == "git":
        return _resolve_git_build(text, name)
    return _resolve_working_tree_build(text, name)


def _resolve_working_tree_build(build_name: str, bug_name: str) -> NodeBuild:
    node_options: tuple[str, ...] = ()
    if bug_name:
        require_known_name("bug", bug_name, BUGS)
        node_options = ("--build", build_name)
    metadata = {**read_git_revision_and_dirty_flag(), "digest": hash_source_files(PROJECT_ROOT)}
    return _build_from_source_folder(build_name, PROJECT_ROOT, node_options, metadata)


def _resolve_image_build(build_name: str, tag: str, cluster: str) -> NodeBuild:
    # This call raises `UsageError` if the cluster does not use containers.
    parse_image_build_option(build_name, cluster)
    # Use the image's id instead of its tag. The tag could move to another image before the nodes start.
    image_id = look_up_image_id(tag)
    formats_output = run_in_store_image(image_id, ("", "--formats"), NODE_QUERY_TIMEOUT_SECONDS)
    digest = image_id.removeprefix("sha256:")[:DIGEST_LENGTH]
    return NodeBuild(
        name=build_name,
        argv=(),
        env={},
        source=None,
        node_options=(),
        image=image_id,
        facts={"name": build_name, "revision": None, "dirty": None, "digest": digest},
        event_options=_negotiate_event_options(build_name, formats_output),
    )


def _resolve_git_build(build_name: str, revision: str) -> NodeBuild:
    repository = open_project_repository()
    commit = repository.resolve_commit(revision)
    folders = repository.run_git("ls-tree", "--name-only", commit, "--", *NODE_FOLDERS).stdout.split()
    if "raftnode" not in folders:
        raise UsageError(f"revision {revision!r} ({commit[:12]}) has no Raft store: it lacks the folder raftnode/")
    # Name the cache folder after git's tree hashes instead of the commit. Commits in which the node's source code is
    # identical then share one folder.
    tree_ids = [repository.run_git("rev-parse", f"{commit}:{folder}").stdout.strip() for folder in folders]
    source = cache_folder() / "builds" / "-".join(tree_id[:20] for tree_id in tree_ids)
    if not source.is_dir():
        _unpack_commit(commit, folders, source)
        for unused in select_unused(source.parent.iterdir()):
            shutil.rmtree(unused, ignore_errors=True)
    with contextlib.suppress(OSError):  # The cache may be read-only.
        os.utime(source)
    metadata = {"revision": commit, "dirty": False, "digest": hash_source_files(source)}
    build = _build_from_source_folder(build_name, source, (), metadata)
    event_options = _negotiate_event_options(build_name, _query_node_program(build, "--formats"))
    return msgspec.structs.replace(build, event_options=event_options)


def _build_from_source_folder(
    build_name: str, source: Path, node_options: tuple[str, ...], metadata: dict[str, Any]
) -> NodeBuild:
    return NodeBuild(
        name=build_name,
        # -P keeps the working directory off the module path, so that the node is always imported from `source`.
        argv=(sys.executable, "-P", "-m", "raftnode", *node_options),
        # Clear PYTHONDONTWRITEBYTECODE in case the user has set it. Nodes restart often, and without cached bytecode
        # each start would compile the code again.
        env={"PYTHONPATH": str(source), "PYTHONDONTWRITEBYTECODE": ""},
        source=source,
        node_options=node_options,
        image="",
        facts={"name": build_name, **metadata},
    )


def hash_source_files(source: Path, parts: Sequence[str] = ("raftnode",)) -> str:
    """Returns a short hash of the names and contents of the Python files in `parts`, which are paths below `source`."""
    digest = hashlib.sha256()
    for path in sorted(path for part in parts for path in _list_python_files(source / part)):
        content = path.read_bytes()
        digest.update(f"{path.relative_to(source).as_posix()} {len(content)}\n".encode())
        digest.update(content)
    return digest.hexdigest()[:DIGEST_LENGTH]


def _list_python_files(path: Path) -> list[Path]:
    return list(path.rglob("*.py")) if path.is_dir() else [path]


def hash_simulator_sources() -> str:
    """Returns a short hash of the simulator's source code, excluding the code of the Raft node."""
    return hash_source_files(PROJECT_ROOT, SIMULATOR_SOURCE_PATHS)


def add_raft_settings_to_command_line(build: NodeBuild, limits: Limits) -> NodeBuild:
    """Adds the option `--limits`, which sets timeouts and sizes such as the snapshot interval, to a node's command.

    `build` describes how to start the node, and an updated copy is returned. If the node has a deliberate bug that
    needs a particular value for some setting, that setting is left unchanged.

    Raises:
        ClusterError: The build is a git revision whose node does not have the option --limits.
    """
    defaults = bug_limits = Limits()
    if build.name.startswith("bug:"):
        bug_limits = BUGS[build.name.removeprefix("bug:")].build.limits
    changed = {
        name: getattr(limits, name)
        for name in Limits.__struct_fields__
        if getattr(limits, name) != getattr(defaults, name) and getattr(bug_limits, name) == getattr(defaults, name)
    }
    if not changed:
        return build
    if build.name.startswith("git:") and "--limits" not in _query_node_program(build, "--help"):
        raise ClusterError(
            f"the node of {build.name} does not take the limits of this scenario ({', '.join(changed)}):"
            " replay it on a later build"
        )
    options = ("--limits", ",".join(f"{name}={str(value).lower()}" for name, value in changed.items()))
    argv = (*build.argv, *options) if build.argv else ()
    return msgspec.structs.replace(build, argv=argv, node_options=(*build.node_options, *options))


def _unpack_commit(commit: str, paths: list[str], folder: Path) -> None:
    """Extracts some paths of a commit into `folder`, which is created atomically."""
    try:
        folder.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=".new-", dir=folder.parent) as temporary_folder:
            archive, unpacked = Path(temporary_folder, "packed.zip"), Path(temporary_folder, "unpacked")
            # A partial clone lacks the files of older commits, and only another clone may fetch them.
            clone = BorrowingClone(open_project_repository(), Path(temporary_folder, "clone"))
            clone.run_git("archive", f"--output={archive}", commit, "--", *paths)
            shutil.unpack_archive(archive, unpacked)
            rename_folder_unless_exists(unpacked, folder)
    except OSError as error:
        raise ClusterError(f"cannot keep the node of {commit[:12]} in {folder}: {error.strerror}") from error


def _query_node_program(build: NodeBuild, option: str) -> str:
    """Runs the build's node with one option, such as --help. Returns its output, or "" if it does not exit in time."""
    try:
        process = subprocess.run(
            [*build.argv, option],
            env={**os.environ, **build.env},
            capture_output=True,
            text=True,
            timeout=NODE_QUERY_TIMEOUT_SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return ""
    if process.returncode and process.stderr.startswith("Traceback"):
        raise blame_build(
            BrokenNodeError(f"the node of {build.name} does not start: {process.stderr.splitlines()[-1]}"),
            BuildStage.START,
        )
    return process.stdout


def _negotiate_event_options(build_name: str, formats_output: str) -> tuple[str, ...]:
    """Checks that the harness supports a node's interface versions, given the output of the node's `--formats`.

    Returns the command line options that make this node print its Raft events.

    Raises:
        ClusterError: The harness does not support the node's command line, HTTP API or event format.
    """
    try:
        node_versions = msgspec.json.decode(formats_output, type=dict[str, int])
    except msgspec.DecodeError as error:
        raise ClusterError(
            f"the node of {build_name} does not support --formats, so it is not a build of the built-in Raft store;"
            " to test another store, name its adapter with --system"
        ) from error
    for interface, supported in SUPPORTED_FORMAT_VERSIONS.items():
        if node_versions.get(interface) not in supported:
            raise ClusterError(
                f"the node of {build_name} speaks version {node_versions.get(interface, 'none')} of the {interface}"
                f" format, this Splitbrain version {supported[-1]}; check out a Splitbrain of that time to test it"
            )
    return EVENT_OPTIONS if node_versions["cli"] > 1 else ()

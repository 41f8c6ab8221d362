"""Caches the results of the adapter check, so that each version of an adapter is checked once, before its first run.

A version is the adapter with what it imports from its folder, the programs that start its nodes, and the check's own
code. The check is about the adapter, so its result holds for as many runs as possible:

| result | holds for |
|---|---|
| no warnings, on several nodes | all settings and numbers of nodes; all revisions of the adapter's `repository` |
| warnings, or a single node | all settings, with this build and this number of nodes |
| the store crashed or did not respond | these settings, with this build and this number of nodes |
| the adapter is wrong | nothing: the next run checks it again |

Cached warnings are printed before each run.
"""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import Callable, Iterable
from enum import Enum, auto
from pathlib import Path

import msgspec

from splitbrain.harness.adapter_check.run_checks import AdapterCheckResult, ClusterOpener, run_adapter_check
from splitbrain.harness.adapters.catalog import SHIPPED_ADAPTERS, PreparedAdapter
from splitbrain.harness.process.orphans import cache_folder
from splitbrain.harness.util.files import write_atomically


class Scope(Enum):
    """The runs for which a result holds, from the narrowest to the widest."""

    THESE_SETTINGS = auto()
    THIS_NODE_COUNT = auto()
    ANY_CLUSTER = auto()


class PassedCheck(msgspec.Struct, frozen=True):
    """A trial after which runs may begin."""

    trial: AdapterCheckResult
    programs: dict[str, str]  # path -> digest


def check_if_needed(
    adapter: PreparedAdapter, opened: ClusterOpener, say: Callable[[str], None], node_count: int
) -> AdapterCheckResult | None:
    """Returns the cached result, or else checks the adapter. Returns None for shipped adapters, which need no check.

    Raises `ClusterError` if the nodes do not start.
    """
    if adapter.name.partition(":")[0] in SHIPPED_ADAPTERS:
        return None
    for scope in Scope:
        if cached := _read(_cache_file(adapter, node_count, scope)):
            result = _name_other_settings(cached, adapter.choice.options)
            notes = []
            break
    else:
        result = check_and_cache(adapter, opened, say, node_count)
        notes = result.notes
    for warning in result.warnings:
        say(warning.message)
    for note in notes:
        say(note)
    return result


def check_and_cache(
    adapter: PreparedAdapter, opened: ClusterOpener, say: Callable[[str], None], node_count: int
) -> AdapterCheckResult:
    """Checks the adapter, and replaces what the cache says about it. Raises `ClusterError` if the nodes do not start."""
    result = run_adapter_check(adapter, opened, say, node_count=node_count)
    for outdated in Scope:
        _cache_file(adapter, node_count, outdated).unlink(missing_ok=True)
    if result.findings:
        return result
    scope = _scope_of(result)
    programs = [] if _covers_all_revisions(adapter, scope) else _programs(result.command)
    entry = PassedCheck(result, {str(file): _digest(file) for file in programs})
    path = _cache_file(adapter, node_count, scope)
    path.parent.mkdir(parents=True, exist_ok=True)
    write_atomically(path, msgspec.json.encode(entry).decode())
    return result


def _scope_of(result: AdapterCheckResult) -> Scope:
    if not result.is_complete:
        return Scope.THESE_SETTINGS
    if result.warnings or result.nodes == 1:
        return Scope.THIS_NODE_COUNT
    return Scope.ANY_CLUSTER


def _covers_all_revisions(adapter: PreparedAdapter, scope: Scope) -> bool:
    return scope is Scope.ANY_CLUSTER and bool(adapter.choice.source)


def _name_other_settings(result: AdapterCheckResult, settings: tuple[str, ...]) -> AdapterCheckResult:
    """Adds to each warning the settings with which it was found, unless they are those of this run."""
    if set(result.settings) == set(settings):
        return result
    origin = " ".join(f"--set {setting}" for setting in result.settings) or "the default settings"
    warnings = [
        msgspec.structs.replace(warning, problem=f"{warning.problem} (seen with {origin})")
        for warning in result.warnings
    ]
    return msgspec.structs.replace(result, warnings=warnings)


def _cache_file(adapter: PreparedAdapter, node_count: int, scope: Scope) -> Path:
    """Returns a path whose name is a hash of everything that the result depends on, except the store's programs."""
    chosen = adapter.choice
    key = [scope.name, adapter.digest, adapter.capabilities.name, chosen.libraries]
    key += [_digest(file) for file in sorted(Path(__file__).parent.glob("*.py"))]
    if _covers_all_revisions(adapter, scope):
        key.append(f"in containers: {bool(adapter.image)}")
    else:
        key += [chosen.build, repr(adapter.image)]
    if scope is not Scope.ANY_CLUSTER:
        key.append(str(node_count))
    if scope is Scope.THESE_SETTINGS:
        key += sorted(chosen.options)
    name = hashlib.sha256("\n".join(key).encode()).hexdigest()[:20]
    return cache_folder() / "trials" / f"{name}.json"


def _read(path: Path) -> AdapterCheckResult | None:
    """What was kept, if the store's programs are still the same."""
    try:
        kept = msgspec.json.decode(path.read_bytes(), type=PassedCheck)
        same = all(_digest(Path(program)) == digest for program, digest in kept.programs.items())
    except (OSError, msgspec.DecodeError):
        return None
    return kept.trial if same else None


def _programs(command: Iterable[str]) -> list[Path]:
    """The files of programs that a command line names, also within a shell's command."""
    pieces = {piece.strip("'\"") for word in command for piece in word.split()}
    found = {Path(path) for piece in pieces if (path := shutil.which(piece) or piece) and Path(path).is_file()}
    return sorted(found)


def _digest(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()

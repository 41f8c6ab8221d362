"""Caches the result of testing an adapter for mistakes, so that the test need not be repeated before every run.

The adapter is tested again when any of these change:

- The adapter's file, or a module that it imports from its folder.
- The programs that start the nodes (with one exception, below).
- The code of the test itself, including the checks that workloads declare.

A clean result is reused more widely than a doubtful one:

| result of the test | later runs reuse the result if they have the same ... |
|---|---|
| passed on several nodes, without warnings | store version |
| passed with warnings, or on a single node | store version and number of nodes |
| incomplete, for example because the store crashed | store version, number of nodes and settings |

The exception is a store that is built from a git repository: a result in the first row covers all its revisions.

A result that shows a bug in the adapter is never cached. Cached warnings are printed before each run.
"""

from __future__ import annotations

import hashlib
import inspect
import shutil
from collections.abc import Callable, Iterable, Sequence
from enum import Enum, auto
from pathlib import Path

import msgspec

from splitbrain.harness.adapter_check.conformance import AdapterCheckResult, ClusterOpener, run_adapter_check
from splitbrain.harness.adapter_check.step_catalog import CheckStep, list_steps_before_run
from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.adapters.shipped import SHIPPED_ADAPTERS
from splitbrain.harness.cache_directory import cache_folder
from splitbrain.harness.config.user_workloads import workload_source_file
from splitbrain.harness.util.files import write_atomically
from splitbrain.harness.util.secrets.masking import mask_secrets
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.workload import Workload


class CacheScope(Enum):
    """Says which later runs may reuse a cached result of the adapter check.

    From narrowest to widest: runs with the same settings, runs with the same number of nodes, or all runs.
    """

    THESE_SETTINGS = auto()
    THIS_NODE_COUNT = auto()
    ANY_CLUSTER = auto()


class CacheEntry(msgspec.Struct, frozen=True):
    """A cached result of the adapter check. A result that proves a bug in the adapter is never cached."""

    result: AdapterCheckResult = msgspec.field(name="trial")
    program_digests: dict[str, str] = msgspec.field(name="programs")
    """The hash of each program in the command line of a node, by path."""


def check_adapter_unless_cached(
    adapter: PreparedAdapter, open_cluster: ClusterOpener, print_message: Callable[[str], None], node_count: int
) -> AdapterCheckResult | None:
    """Returns the result of the adapter check, and runs the check only if no result is cached.

    Returns None if all of the adapter's code comes with Splitbrain. Raises `ClusterError` if the nodes do not start.
    """
    steps = list_steps_before_run(adapter.capabilities)
    if adapter.name.partition(":")[0] in SHIPPED_ADAPTERS or not steps:
        return None
    for scope in CacheScope:
        if cached := _read_cache_entry(_cache_file_path(adapter, node_count, scope)):
            result = _add_settings_to_warnings(cached, adapter.choice.options)
            notes = [] if result.is_complete else result.notes
            break
    else:
        result = check_adapter_and_cache_result(adapter, open_cluster, print_message, node_count, steps)
        notes = result.notes
    for message in result.warning_messages:
        print_message(message)
    for note in notes:
        print_message(note)
    return result


def check_adapter_and_cache_result(
    adapter: PreparedAdapter,
    open_cluster: ClusterOpener,
    print_message: Callable[[str], None],
    node_count: int,
    steps: Sequence[CheckStep] | None = None,
) -> AdapterCheckResult:
    """Checks the adapter, and replaces its cached result. Raises `ClusterError` if the nodes do not start."""
    result = run_adapter_check(adapter, open_cluster, print_message, steps=steps, node_count=node_count)
    command = result.command
    result = msgspec.structs.replace(result, command=list(map(mask_secrets, command)))
    for outdated in CacheScope:
        _cache_file_path(adapter, node_count, outdated).unlink(missing_ok=True)
    if result.findings:
        return result
    scope = _choose_cache_scope(result)
    programs = [] if _covers_all_revisions(adapter, scope) else _find_programs_in_command(command)
    entry = CacheEntry(result, {str(file): _hash_file(file) for file in programs})
    path = _cache_file_path(adapter, node_count, scope)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.parent.chmod(0o700)  # The command may hold a password that the adapter took from the environment.
    write_atomically(path, msgspec.json.encode(entry).decode()).chmod(0o600)
    return result


def _choose_cache_scope(result: AdapterCheckResult) -> CacheScope:
    if not result.is_complete:
        return CacheScope.THESE_SETTINGS
    if result.warnings or result.nodes == 1:
        return CacheScope.THIS_NODE_COUNT
    return CacheScope.ANY_CLUSTER


def _covers_all_revisions(adapter: PreparedAdapter, scope: CacheScope) -> bool:
    return scope is CacheScope.ANY_CLUSTER and bool(adapter.choice.source)


def _add_settings_to_warnings(result: AdapterCheckResult, settings: tuple[str, ...]) -> AdapterCheckResult:
    """Appends "(seen with --set ...)" to each cached warning that came from a run with different settings.

    This tells the user that the warning may not apply to the current run.
    """
    if set(result.settings) == set(settings):
        return result
    origin = " ".join(f"--set {setting}" for setting in result.settings) or "the default settings"
    warnings = [
        msgspec.structs.replace(warning, problem=f"{warning.problem} (seen with {origin})")
        for warning in result.warnings
    ]
    return msgspec.structs.replace(result, warnings=warnings)


def _list_check_sources() -> list[Path]:
    files = {*Path(__file__).parent.glob("*.py"), *Path(inspect.getfile(Workload)).parent.glob("*.py")}
    for name, workload in WORKLOADS.items():
        if (workload.adapter_scripts or workload.adapter_checks) and (file := workload_source_file(name)):
            files.add(Path(file))
    return sorted(filter(Path.is_file, files))


def _cache_file_path(adapter: PreparedAdapter, node_count: int, scope: CacheScope) -> Path:
    """Returns the path of the file that caches the result of checking this adapter.

    The file name is a hash of the check's inputs. The store's executables are not part of this hash.
    """
    choice = adapter.choice
    key = [scope.name, adapter.digest, adapter.capabilities.name, choice.libraries, repr(choice.library_versions)]
    key += [_hash_file(file) for file in _list_check_sources()]
    if _covers_all_revisions(adapter, scope):
        key.append(f"in containers: {bool(adapter.image)}")
    else:
        key += [choice.build, repr(adapter.image)]
    if scope is not CacheScope.ANY_CLUSTER:
        key.append(str(node_count))
    if scope is CacheScope.THESE_SETTINGS:
        key += sorted(choice.options)
    name = hashlib.sha256("\n".join(key).encode()).hexdigest()[:20]
    return cache_folder() / "trials" / f"{name}.json"


def _read_cache_entry(path: Path) -> AdapterCheckResult | None:
    """Returns a cached result, or None if it is missing or unreadable, or if the store's programs have changed."""
    try:
        entry = msgspec.json.decode(path.read_bytes(), type=CacheEntry)
        if all(_hash_file(Path(program)) == digest for program, digest in entry.program_digests.items()):
            return entry.result
    except (OSError, msgspec.DecodeError):
        return None
    return None


def _find_programs_in_command(command: Iterable[str]) -> list[Path]:
    """Returns the existing files that a command line names, including those inside a quoted shell command."""
    tokens = {token.strip("'\"") for word in command for token in word.split()}
    paths = {Path(shutil.which(token) or token) for token in tokens}
    return sorted(path for path in paths if path.is_file())


def _hash_file(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()

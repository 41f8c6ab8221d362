"""Implements `splitbrain doctor`, which tries each type of cluster and fault to see which work on this machine."""

from __future__ import annotations

import platform
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path

import msgspec
import typer
from msgspec.structs import replace
from rich.markup import escape
from rich.table import Table

from splitbrain.checker.scheduling.machine_limits import describe_machine_limits
from splitbrain.harness.adapters.catalog import find_and_set_up_adapter, find_missing_programs
from splitbrain.harness.adapters.shipped import SHIPPED_ADAPTERS
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.crash_stacks import TURNED_OFF, CrashStacks
from splitbrain.harness.clusters.real_cluster import RealCluster
from splitbrain.harness.commands.declarations.doctor import DoctorArgs
from splitbrain.harness.commands.terminal_output import make_stdout_console, print_json, print_plain
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.defaults import BUILTIN
from splitbrain.harness.diagnosis.findings import EXIT_STATUS
from splitbrain.harness.faults.catalog import FAULT_TYPES, POWER_CUTTING_TYPES, SCHEDULABLE_TYPES
from splitbrain.harness.faults.crashes.crash import CRASH
from splitbrain.harness.faults.fault_type import NOT_SIMULATED
from splitbrain.harness.faults.process.hold import HOLD
from splitbrain.harness.faults.storage.power import POWER
from splitbrain.harness.nodes.cluster_node import PRIMARY_BUILD
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.process.ledger import temp_folder_prefix
from splitbrain.harness.runner.real_cluster_session import CLUSTER_OPENERS
from splitbrain.harness.stacks.stack_file import DEMANGLER
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress, make_progress_reporter
from splitbrain.harness.util.signals import defer_interrupts


class DoctorCheck(msgspec.Struct, frozen=True):
    """The result of trying one program, store, cluster or fault."""

    subject: str = msgspec.field(name="what")
    works: bool
    message: str = msgspec.field(name="says")
    # `cluster` and `fault_type` are set only if the check injected a fault into a cluster.
    cluster: str = ""
    fault_type: str = msgspec.field(default="", name="family")


def diagnose_machine_support(args: DoctorArgs) -> None:
    progress = SilentProgress() if args.json else make_progress_reporter()
    checks = [
        DoctorCheck("python", works=True, message=f"{platform.python_version()}, {describe_machine_limits()}"),
        _check_program_on_path("git", "needed for --build git:REVISION"),
        _check_program_on_path(DEMANGLER, "from binutils, needed for C++ and Rust names in crash stacks"),
        _check_program_on_path("chromium", "needed only for Splitbrain's own tests"),
    ]
    for fault_type in SCHEDULABLE_TYPES:
        is_simulated = FAULT_TYPES[fault_type].simulated is not NOT_SIMULATED
        checks.append(_make_fault_check("sim", fault_type, None if is_simulated else "it needs real nodes"))
    for cluster_type in CLUSTER_OPENERS:
        checks += _check_cluster_and_its_faults(cluster_type, progress)
    checks += [_check_store_installed(name) for name in _list_stores_that_need_packages()]
    works = _can_run_with_defaults(checks)
    if args.json:
        print_json({"works": works, "findings": checks})
    else:
        _print_general_checks([check for check in checks if not check.fault_type])
        _print_fault_checks([check for check in checks if check.fault_type])
        conclusion = "works on this machine"
        if not works:
            conclusion = "does not work on this machine: the lines for local that say `no` have the reason"
        print_plain(f"\n`{PROGRAM} run` {conclusion}.")
    raise typer.Exit(0 if works else EXIT_STATUS[Outcome.INFRASTRUCTURE])


def _list_stores_that_need_packages() -> list[str]:
    """Returns the supported stores that need OS packages. Stores that share an adapter file are listed only once."""
    name_by_file = {store.file: name for name, store in reversed(SHIPPED_ADAPTERS.items()) if store.required_packages}
    return list(reversed(name_by_file.values()))


def _can_run_with_defaults(checks: Sequence[DoctorCheck]) -> bool:
    """Returns whether `splitbrain run` would work on this machine with its default cluster and faults."""
    plan = Plan()
    required = {f"{plan.cluster} {part}" for part in ("cluster", *plan.faults)}
    return all(check.works for check in checks if check.subject in required)


def _format_yes_or_no(check: DoctorCheck) -> str:
    return "[green]yes[/]" if check.works else "[red]no[/]"


def _print_general_checks(checks: Sequence[DoctorCheck]) -> None:
    table = Table(box=None, pad_edge=False, show_header=False, padding=(0, 3, 0, 0))
    for check in checks:
        table.add_row(check.subject, _format_yes_or_no(check), escape(check.message))
    make_stdout_console().print(table)


def _print_fault_checks(checks: Sequence[DoctorCheck]) -> None:
    """Prints a table of which faults work on which type of cluster, such as local or Docker, and why others do not."""
    cells = {(check.fault_type, check.cluster): _format_yes_or_no(check) for check in checks}
    clusters = list(dict.fromkeys(check.cluster for check in checks))
    table = Table("faults", *clusters, box=None, pad_edge=False, padding=(0, 3, 0, 0))
    for fault_type in SCHEDULABLE_TYPES:
        table.add_row(fault_type, *(cells.get((fault_type, cluster), "") for cluster in clusters))
    print_plain()
    make_stdout_console().print(table)
    types_by_reason: dict[tuple[str, str], list[str]] = {}
    for check in checks:
        if not check.works:
            types_by_reason.setdefault((check.cluster, check.message), []).append(check.fault_type)
    for (cluster, reason), types in types_by_reason.items():
        print_plain(f"{', '.join(types)} on {cluster}: {reason}")
    print_plain(f"{HOLD.name} applies only to stores that are written in Go")


def _check_program_on_path(name: str, purpose: str) -> DoctorCheck:
    path = shutil.which(name)
    return DoctorCheck(name, works=path is not None, message=f"{purpose}: {path or 'not on PATH'}")


def _check_store_installed(name: str) -> DoctorCheck:
    """Checks that a supported store's programs are installed, so that its nodes can run as local processes."""
    missing = find_missing_programs(name)
    message = f"installed: {', '.join(SHIPPED_ADAPTERS[name].required_packages)}"
    if missing:
        message = f"{', '.join(missing)} missing: on Debian and Ubuntu, type `apt install {' '.join(missing.values())}`"
    return DoctorCheck(f"--system {name}", works=not missing, message=message)


def _make_fault_check(cluster_type: str, fault_type: str, unsupported_reason: str | None) -> DoctorCheck:
    return DoctorCheck(
        f"{cluster_type} {fault_type}",
        works=unsupported_reason is None,
        message=unsupported_reason or "works",
        cluster=cluster_type,
        fault_type=fault_type,
    )


def _find_unsupported_reason(cluster: RealCluster, fault_type: str) -> str | None:
    if fault_type == HOLD.name:  # The built-in store is not written in Go, but shows whether nodes can be traced.
        return cluster.tracer.untraceable_reason(cluster.nodes["n1"].runtime.process_ids())
    if unsupported := cluster.check_fault_support(fault_type):
        return unsupported.reason
    try:
        cluster.prepare_faults([fault_type])
    except ClusterError as error:
        return str(error)
    return None


def _try_power_cut(cluster: RealCluster) -> str | None:
    """Returns why an unsynced file survives it, or None. The node stays down."""
    node, disks = cluster.nodes["n3"], cluster.context.disks
    unsynced = node.folder / "data/unsynced"
    try:
        disks.prepare_power_cut(node.name)
        node.retire()
        unsynced.write_bytes(b"x")
        disks.cut_power(node.name, 0)
    except (HostError, OSError) as error:
        return f"a power cut has failed: {error}"
    return "a power cut has kept unsynced data" if unsynced.exists() and unsynced.read_bytes() else None


def _check_crash_stacks(cluster_type: str, cluster: RealCluster) -> DoctorCheck:
    """Replaces a node's program by one that crashes."""
    node, program = cluster.nodes["n1"], cluster.build_program("n1", PRIMARY_BUILD)
    node.retire()
    with closing(CrashStacks(is_on_by_default=True)) as crash_stacks:
        stack = TURNED_OFF
        if stack_file := crash_stacks.create_file(program):
            node.runtime.set_program(replace(program, command=("sh", "-c", "kill -SEGV $$"), stack_file=stack_file))
            node.runtime.start()
            node.await_exit()
            stack = stack_file.read_stack()
    message = stack.missing or "a crashed program got its stack"
    return DoctorCheck(f"{cluster_type} crash stacks", works=bool(stack.frames), message=message)


def _check_cluster_and_its_faults(cluster_type: str, progress: ProgressReporter) -> Iterator[DoctorCheck]:
    """Starts a small cluster of the built-in store, and checks whether it supports each type of fault."""
    cluster: RealCluster | None = None
    with tempfile.TemporaryDirectory(prefix=temp_folder_prefix()) as folder:
        try:
            adapter = find_and_set_up_adapter(
                BUILTIN, "current", {"cluster": cluster_type, "seed": 1}, progress.print_message
            )
            cluster = CLUSTER_OPENERS[cluster_type](
                node_ids=("n1", "n2", "n3"),
                adapter=replace(adapter, other_build=adapter),
                folder=Path(folder),
                workers=3,
                say=progress.print_message,
                families=SCHEDULABLE_TYPES,
            )
            yield DoctorCheck(f"{cluster_type} cluster", works=True, message="three nodes responded")
            reasons = {name: _find_unsupported_reason(cluster, name) for name in SCHEDULABLE_TYPES}
            if not reasons[POWER.name] and (reason := _try_power_cut(cluster)):
                reasons.update(dict.fromkeys((*POWER_CUTTING_TYPES, CRASH.name), reason))
            yield from (_make_fault_check(cluster_type, name, reason) for name, reason in reasons.items())
            yield _check_crash_stacks(cluster_type, cluster)
        except ClusterError as error:
            yield DoctorCheck(f"{cluster_type} cluster", works=False, message=str(error))
        finally:
            if cluster is not None:
                with defer_interrupts():
                    cluster.close()

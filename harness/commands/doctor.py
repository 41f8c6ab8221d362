"""`splitbrain doctor`: what this machine can do, cluster by cluster and fault by fault, found by trying."""

from __future__ import annotations

import os
import platform
import shutil
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import msgspec
import typer
from rich.markup import escape
from rich.table import Table

from splitbrain.harness.adapters.catalog import BUILTIN, SHIPPED_ADAPTERS, find_missing_programs, prepare_adapter
from splitbrain.harness.cluster import Cluster, ClusterError
from splitbrain.harness.commands.output import Json, as_json, console
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES
from splitbrain.harness.process.orphans import temp_folder_prefix
from splitbrain.harness.runner.cluster_lifecycle import CLUSTER_OPENERS
from splitbrain.harness.util.program import PROGRAM
from splitbrain.harness.util.progress import SilentProgress, make_progress_reporter
from splitbrain.harness.util.signals import defer_interrupts

HELP = """Show which clusters and faults work on this machine.

It starts three nodes on each kind of cluster, tries every family of faults on them, and removes everything again. Where something does not work, it says why.

Exit status: 0 if `splitbrain run` works here without options, else 4.

Examples:
  splitbrain doctor
  splitbrain doctor --json
"""

INFRASTRUCTURE = 4


class DoctorCheck(msgspec.Struct, frozen=True):
    """One thing that was tried."""

    what: str
    works: bool
    message: str = msgspec.field(name="says")
    cluster: str = ""  # of a family of faults there
    family: str = ""


def command(json: Json = False) -> None:
    say = (SilentProgress() if json else make_progress_reporter()).print_message
    findings = [
        DoctorCheck("python", works=True, message=f"{platform.python_version()}, {os.cpu_count()} processors"),
        _program("git", "needed for --build git:REVISION"),
        _program("chromium", "needed only for Splitbrain's own tests"),
        *(
            DoctorCheck(f"sim {family}", works=True, message="works", cluster="sim", family=family)
            for family in SCHEDULABLE_TYPES
        ),
        *(finding for name in CLUSTER_OPENERS for finding in _cluster(name, say)),
    ]
    stores = {
        each.file: name for name, each in reversed(SHIPPED_ADAPTERS.items()) if each.required_packages
    }  # one for each file
    findings += [_store(name) for name in reversed(stores.values())]
    works = _can_run_with_defaults(findings)
    if json:
        as_json({"works": works, "findings": findings})
    else:
        table = Table(box=None, pad_edge=False, show_header=False, padding=(0, 3, 0, 0))
        for finding in findings:
            if not finding.family:
                table.add_row(finding.what, _word(works=finding.works), escape(finding.message))
        console().print(table)
        _print_faults([finding for finding in findings if finding.family])
        works_not = "does not work on this machine: the lines for local that say `no` have the reason"
        console().print(f"\n`{PROGRAM} run` {'works on this machine' if works else works_not}.")
    raise typer.Exit(0 if works else INFRASTRUCTURE)


def _can_run_with_defaults(findings: Sequence[DoctorCheck]) -> bool:
    """Ignores faults that a run uses only on request: a machine without namespaces lacks some of them."""
    plan = Plan()
    required = {f"{plan.cluster} {part}" for part in ("cluster", *plan.faults)}
    return all(finding.works for finding in findings if finding.what in required)


def _word(*, works: bool) -> str:
    return "[green]yes[/]" if works else "[red]no[/]"


def _print_faults(findings: Sequence[DoctorCheck]) -> None:
    """A table of faults and clusters, and the reason for each `no`."""
    cells = {(finding.family, finding.cluster): _word(works=finding.works) for finding in findings}
    clusters = list(dict.fromkeys(finding.cluster for finding in findings))
    table = Table("faults", *clusters, box=None, pad_edge=False, padding=(0, 3, 0, 0))
    for family in SCHEDULABLE_TYPES:
        table.add_row(family, *(cells.get((family, cluster), "") for cluster in clusters))
    console().print()
    console().print(table)
    for finding in findings:
        if not finding.works:
            console().print(f"{finding.family} on {finding.cluster}: {escape(finding.message)}", soft_wrap=True)


def _program(name: str, purpose: str) -> DoctorCheck:
    found = shutil.which(name)
    return DoctorCheck(name, works=found is not None, message=f"{purpose}: {found or 'not on PATH'}")


def _store(name: str) -> DoctorCheck:
    """Whether nodes of another store can be started as processes."""
    lacking = find_missing_programs(name)
    says = f"installed: {', '.join(SHIPPED_ADAPTERS[name].required_packages)}"
    if lacking:
        says = f"{', '.join(lacking)} missing: on Debian and Ubuntu, type `apt install {' '.join(lacking.values())}`"
    return DoctorCheck(f"--system {name}", works=not lacking, message=says)


def _cluster(name: str, say: Callable[[str], None]) -> Iterator[DoctorCheck]:
    """Starts a small cluster and asks it for each family of faults."""
    cluster: Cluster | None = None
    with tempfile.TemporaryDirectory(prefix=temp_folder_prefix()) as folder:
        try:
            adapter = prepare_adapter(BUILTIN, "current", {"cluster": name, "seed": 1}, say)
            cluster = CLUSTER_OPENERS[name](
                node_ids=("n1", "n2", "n3"),
                adapter=msgspec.structs.replace(adapter, other_build=adapter),
                folder=Path(folder),
                workers=3,
                say=say,
                families=SCHEDULABLE_TYPES,
            )
            yield DoctorCheck(f"{name} cluster", works=True, message="three nodes answered")
            for family in SCHEDULABLE_TYPES:
                refusal = cluster.check_fault_support(family)
                says = refusal.reason if refusal else "works"
                yield DoctorCheck(f"{name} {family}", refusal is None, says, cluster=name, family=family)
        except ClusterError as error:
            yield DoctorCheck(f"{name} cluster", works=False, message=str(error))
        finally:
            if cluster is not None:
                with defer_interrupts():
                    cluster.close()

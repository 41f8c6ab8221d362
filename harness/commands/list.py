"""Implements `splitbrain list`, which lists the available stores, workloads, faults, planted bugs and models."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from rich.markup import escape
from rich.table import Column, Table

from splitbrain.checker import MODELS
from splitbrain.harness.adapters.builtin.builds import list_planted_bugs
from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.adapters.protocol_clients.base import NOT_IN_CLIENT
from splitbrain.harness.adapters.shipped import SHIPPED_ADAPTERS
from splitbrain.harness.campaigns.bug_detection_stats import (
    COLUMN_HEADINGS,
    format_bug_detection_row,
    format_date_range_and_python_versions,
    read_bug_detection_stats,
)
from splitbrain.harness.commands.declarations.list import ListArgs
from splitbrain.harness.commands.terminal_output import make_stdout_console, print_json
from splitbrain.harness.config.chaos_strategies import STRATEGIES
from splitbrain.harness.config.plan import make_plan
from splitbrain.harness.config.spec import CHAOS, RunSpec
from splitbrain.harness.config.store_defaults import fit_to_store
from splitbrain.harness.faults.catalog import FAULT_TYPES, SCHEDULABLE_TYPES, list_all_fault_variants
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.progress import make_progress_reporter
from splitbrain.workloads.catalog import WORKLOADS

CHAOS_DESCRIPTION = (
    "combines all types of fault, and on real nodes starts with those that it has tried least; with --cluster sim, the"
    " seed also chooses the cluster, the load and the environment; `chaos,-kill` leaves out a type"
)

AIMED_FAULTS_NOTE = """\
To aim a fault at a role or a node, write TYPE:ROLE or TYPE:NODE, and optionally a kind: kill:cache, pause:n2,
kill:db:leader. partition:app/cache cuts the links between two roles or nodes."""

MIN_TABLE_WIDTH = 160  # In a narrower terminal, the table of measurements would split most of its words.

ListEntry = dict[str, str | list[str]]
"""One item that `splitbrain list` prints. Its keys serve as JSON keys with `--json`, and otherwise as labels."""


def print_available_choices(args: ListArgs) -> None:
    if not args.category:
        raise UsageError(f"choose a list: {', '.join(LISTERS)}")
    if args.measured and args.category != "bugs":
        raise UsageError(f"--measured works only with bugs, not with {args.category}")
    if args.system and args.category != "requests":
        raise UsageError(f"--system works only with requests, not with {args.category}")
    if args.measured:
        _print_detection_table(json=args.json)
        return
    entries = (
        _list_adapter_requests(args.system)
        if args.system
        else LISTERS[require_known_name("list", args.category, LISTERS)]()
    )
    if args.json:
        print_json({args.category: entries})
        return
    unsent = [str(entry["name"]) for entry in entries if entry.get("off") == NOT_IN_CLIENT]
    for entry in entries:
        if entry["name"] not in unsent:
            _print_list_entry(entry)
    if unsent:
        make_stdout_console().print(f"\n{NOT_IN_CLIENT}: {', '.join(unsent)}")
    if args.category == "faults":
        make_stdout_console().print(f"\n{AIMED_FAULTS_NOTE}")


def _print_list_entry(entry: ListEntry) -> None:
    labels = Column(style="dim", min_width=9)
    table = Table(labels, "", box=None, show_header=False, pad_edge=False, padding=(0, 2, 0, 0))
    for key, value in entry.items():
        if key not in {"name", "command"} and value:
            text = ", ".join(value) if isinstance(value, list) else str(value)
            table.add_row(f"  {key.replace('_', ' ')}", escape(text))
    console = make_stdout_console()
    console.print(f"[bold]{entry['name']}[/]")
    console.print(table)
    if command := entry.get("command"):
        # The first part of a wrapped command would be a valid command that tests something else.
        console.print(f"[dim]  command    [/]{escape(str(command))}")


def _print_detection_table(*, json: bool) -> None:
    detections = read_bug_detection_stats()
    if json:
        print_json({"bugs": detections})
        return
    rows = [format_bug_detection_row(detection) for detection in detections]
    console = make_stdout_console()
    if console.width < MIN_TABLE_WIDTH:
        for name, *cells in rows:
            _print_list_entry({"name": name, **dict(zip(COLUMN_HEADINGS[1:], cells, strict=True))})
    else:
        columns = [Column(heading, overflow="fold") for heading in COLUMN_HEADINGS]
        table = Table(*columns, box=None, pad_edge=False, padding=(0, 2, 0, 0))
        table.columns[0].no_wrap = True
        for row in rows:
            table.add_row(*map(escape, row))
        console.print(table)
    method = "medians of several searches in the simulator, each on one core"
    console.print(f"Measured {format_date_range_and_python_versions(detections)}; {method}.", style="dim")


def _list_systems() -> list[ListEntry]:
    return [
        {"name": name, "says": store.description, "adapter": store.file} for name, store in SHIPPED_ADAPTERS.items()
    ]


def _list_workloads() -> list[ListEntry]:
    return [
        {"name": workload.name, "says": workload.description, "model": workload.model}
        for workload in WORKLOADS.values()
    ]


def _list_requests(workloads: Iterable[str] = WORKLOADS) -> list[ListEntry]:
    workloads_by_kind: dict[str, list[str]] = {}
    descriptions: dict[str, str] = {}
    for name in workloads:
        descriptions = {**WORKLOADS[name].request_kinds, **descriptions}
        for kind in WORKLOADS[name].list_request_kinds():
            workloads_by_kind.setdefault(kind, []).append(name)
    return [
        {
            "name": kind,
            "says": descriptions.get(kind, ""),
            "optional_in": [name for name in names if WORKLOADS[name].can_skip(kind)],
            "needed_by": [name for name in names if not WORKLOADS[name].can_skip(kind)],
        }
        for kind, names in sorted(workloads_by_kind.items())
    ]


def _list_adapter_requests(system: str) -> list[ListEntry]:
    """Lists the kinds of request of a store's default workloads, and those of its adapter."""
    spec = RunSpec(system=system, faults=())
    settings = {"cluster": spec.cluster, "seed": spec.seed, "node_count": spec.nodes}
    adapter = find_and_set_up_adapter(system, spec.build, settings, make_progress_reporter().print_message)
    plan = make_plan(spec, fit_to_store(spec, adapter.capabilities))
    entries = _list_requests(plan.workloads)
    entries += [{"name": kind, "says": text} for kind, text in adapter.capabilities.request_kinds.items()]
    reasons = plan.disabled_requests
    for entry in entries:
        kind = str(entry["name"])
        entry["off"] = reasons.get(kind) or reasons.get(kind.partition(":")[0], "")
    return entries


def _list_faults() -> list[ListEntry]:
    """Lists the fault types that the user can pass to --faults, including `chaos`, which is a random mix.

    The list ends with the types that cannot be selected by name and occur only as part of `chaos`.
    """
    entries: list[ListEntry] = []
    for fault_type in sorted(FAULT_TYPES.values(), key=lambda fault_type: fault_type.schedule_policy is None):
        description = fault_type.description
        if not fault_type.schedule_policy:
            description = f"only with --cluster sim --faults chaos: {description}"
        kinds = list(list_all_fault_variants(fault_type.name) or [fault_type.name])
        entries.append({"name": fault_type.name, "says": description, "kinds": kinds})
    entries.insert(len(SCHEDULABLE_TYPES), {"name": CHAOS, "says": CHAOS_DESCRIPTION, "kinds": list(STRATEGIES)})
    return entries


def _list_planted_bugs() -> list[ListEntry]:
    """Lists the deliberate bugs of the built-in store, starting with those that ordinary test runs can find."""
    return [
        {
            "name": bug.name,
            "breaks": bug.breaks,
            "caught_by": bug.caught_by,
            "resembles": bug.source,
            "shown_by": "ordinary runs on real processes"
            if bug.bare
            else "the simulator, or a run that is made for it",
            "command": bug.command.replace("./splitbrain", PROGRAM),
        }
        for bug in sorted(list_planted_bugs(), key=lambda bug: not bug.bare)
    ]


def _list_models() -> list[ListEntry]:
    return [{"name": name, "says": (model.__doc__ or "").splitlines()[0]} for name, model in MODELS.items()]


LISTERS: dict[str, Callable[[], list[ListEntry]]] = {
    "systems": _list_systems,
    "workloads": _list_workloads,
    "requests": _list_requests,
    "faults": _list_faults,
    "bugs": _list_planted_bugs,
    "models": _list_models,
}

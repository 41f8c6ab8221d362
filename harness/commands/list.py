"""`splitbrain list`: systems, workloads, faults, bugs and models by name."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any

import typer
from rich.markup import escape
from rich.table import Column, Table

from splitbrain.checker import MODELS
from splitbrain.harness.adapters.builtin.builds import planted_bugs
from splitbrain.harness.adapters.catalog import SHIPPED_ADAPTERS
from splitbrain.harness.campaigns.detection_table import (
    COLUMN_HEADINGS,
    describe_measurement_dates,
    format_detection_row,
    read_detections,
)
from splitbrain.harness.commands.output import Json, as_json, console
from splitbrain.harness.config.chaos_strategies import STRATEGIES
from splitbrain.harness.config.plan import CHAOS
from splitbrain.harness.faults.catalog import FAULT_TYPES, SCHEDULABLE_TYPES, all_variants_of
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.program import PROGRAM
from splitbrain.workloads.catalog import WORKLOADS

HELP = """List systems, workloads, faults, planted bugs or models.

Faults have kinds, which you can choose one by one: `run --faults isolate-leader,kill:all`. Planted bugs are in the built-in Raft store; those that ordinary runs show come first.

Examples:
  splitbrain list bugs
  splitbrain list bugs --measured
  splitbrain list faults --json
"""

CHAOS_SAYS = (
    "combines all families, and on real nodes tries first what it has tried least; with --cluster sim the seed also"
    " draws the cluster, the load and the environment; `chaos,-kill` leaves out a family"
)


def command(
    what: Annotated[
        str, typer.Argument(metavar="LIST", help="systems, workloads, faults, bugs or models.", show_default=False)
    ] = "",
    measured: Annotated[
        bool, typer.Option("--measured", help="With bugs: how soon the simulator finds each one.")
    ] = False,
    json: Json = False,
) -> None:
    if not what:
        raise UsageError(f"choose a list: {', '.join(TABLES)}")
    if measured and what != "bugs":
        raise UsageError(f"--measured works only with bugs, not with {what}")
    if measured:
        _detections(json=json)
        return
    rows = TABLES[require_known_name("list", what, TABLES)]()
    if json:
        as_json({what: rows})
        return
    screen = console()
    for row in rows:
        table = Table(
            Column(style="dim", min_width=9), "", box=None, show_header=False, pad_edge=False, padding=(0, 2, 0, 0)
        )
        screen.print(f"[bold]{row['name']}[/]")
        for name, value in row.items():
            if name != "name" and value:
                text = ", ".join(value) if isinstance(value, list) else str(value)
                table.add_row(f"  {name.replace('_', ' ')}", escape(text))
        screen.print(table)


def _detections(*, json: bool) -> None:
    rows = read_detections()
    if json:
        as_json({"bugs": rows})
        return
    screen = console()
    table = Table(*COLUMN_HEADINGS, box=None, pad_edge=False, padding=(0, 2, 0, 0))
    table.columns[0].no_wrap = True
    for row in rows:
        table.add_row(*(escape(cell) for cell in format_detection_row(row)))
    screen.print(table)
    how = "medians of several searches in the simulator, each on one core"
    screen.print(f"Measured {describe_measurement_dates(rows)}; {how}.", style="dim")


def _faults() -> list[dict[str, Any]]:
    """Those that can be asked for by name, `chaos`, and what it alone has."""
    families = sorted(FAULT_TYPES.values(), key=lambda family: family.schedule_policy is None)
    rows = [
        {
            "name": family.name,
            "says": family.description
            if family.schedule_policy
            else f"only with --cluster sim --faults chaos: {family.description}",
            "kinds": list(all_variants_of(family.name) or [family.name]),
        }
        for family in families
    ]
    rows.insert(len(SCHEDULABLE_TYPES), {"name": CHAOS, "says": CHAOS_SAYS, "kinds": list(STRATEGIES)})
    return rows


def _bugs() -> list[dict[str, Any]]:
    """Those that ordinary runs show come first."""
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
        for bug in sorted(planted_bugs(), key=lambda bug: not bug.bare)
    ]


TABLES: dict[str, Callable[[], list[dict[str, Any]]]] = {
    "systems": lambda: [
        {"name": name, "says": each.description, "adapter": each.file} for name, each in SHIPPED_ADAPTERS.items()
    ],
    "workloads": lambda: [{"name": each.name, "says": each.says, "model": each.model} for each in WORKLOADS.values()],
    "faults": _faults,
    "bugs": _bugs,
    "models": lambda: [{"name": name, "says": (each.__doc__ or "").splitlines()[0]} for name, each in MODELS.items()],
}

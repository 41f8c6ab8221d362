"""Declares the help text and the options of `splitbrain shrink`."""

from typing import Annotated, NamedTuple

import typer

from splitbrain.harness.commands.terminal_output import FailingRunArgument, JsonOption

HELP = """Reduce a failing run to a minimal scenario with the same failure.

On real nodes, the command brings the failure back as `replay --budget` does. It then makes many short runs with fewer
faults, clients, nodes and operations. The smallest scenario that still fails often is written to a folder that you can
share. That folder has a scenario for `replay`, a test for pytest, a report, and the text for an issue.

For a simulated run (`run --cluster sim`), the command removes everything that the failure does not need, and prints the
scenario step by step. A smaller scenario is accepted only if it fails in the same way, and at least as often as the
original when delays, disks, clocks and timeouts vary.

Exit status: 0 shrunk, 2 usage error or the run did not fail, 3 interrupted (the smallest scenario so far is written).

Examples:
  splitbrain shrink latest-violation
  splitbrain shrink latest-violation --out tests/lost-update --budget 300
  splitbrain shrink figure-8.json --budget 600 --json
"""


class ShrinkArgs(NamedTuple):
    run: FailingRunArgument
    out: Annotated[
        str,
        typer.Option(
            metavar="PLACE",
            help="The folder or file to write. Default: a new folder next to the adapter or, for a simulated run,"
            " shrunk.json in the run's folder.",
        ),
    ] = ""
    budget: Annotated[
        str | None,
        typer.Option(
            metavar="DURATION",
            help="Stop after this time, such as 90 (seconds) or 5m, with the smallest scenario so far."
            " A simulated scenario's failure rate is measured afterwards, which takes extra time."
            " Default: 10m, or 2m for a simulated run.",
            show_default=False,
        ),
    ] = None
    results: Annotated[str, typer.Option(help="The folder with all results.")] = "results"
    json: JsonOption = False

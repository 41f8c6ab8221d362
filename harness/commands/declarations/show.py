"""Declares the help text and the options of `splitbrain show`."""

from typing import NamedTuple

from splitbrain.harness.commands.terminal_output import JsonOption, ResultsOption, RunArgument

HELP = """Print a summary of a run.

For a violation, the summary has the failure, what happened before it, the operations that show it, and the next
commands.

Examples:
  splitbrain show
  splitbrain show latest-violation
  splitbrain show results/sample --json
"""


class ShowArgs(NamedTuple):
    run: RunArgument = "latest"
    out: ResultsOption = "results"
    json: JsonOption = False

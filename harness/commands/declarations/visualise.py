"""Declares the help text and the options of `splitbrain visualise`."""

from typing import NamedTuple

from splitbrain.harness.commands.terminal_output import JsonOption, ResultsOption, RunArgument

HELP = """Write a page that plays a run step by step, forward and back.

Each step shows the state of the nodes, the messages that they sent, and one sentence of explanation: how a leader was
elected, what happened to a log entry, or where a rule was broken. The page of a violation opens at the step that broke
the rule.

Examples:
  splitbrain visualise
  splitbrain visualise latest-violation
  splitbrain visualise results/sample
"""


class VisualiseArgs(NamedTuple):
    run: RunArgument = "latest"
    out: ResultsOption = "results"
    json: JsonOption = False

"""Declares the help text and the options of `splitbrain lessons`."""

from typing import NamedTuple

from splitbrain.harness.commands.terminal_output import JsonOption, ResultsOption

HELP = """Write a page that shows how Raft works, in eight short lessons.

The page plays automatically. Each lesson shows a simulated run: an election with a split vote, the life of a write, the
repair of a log, a snapshot, a membership change, two simultaneous withdrawals from one account (with the correct build
and with a planted bug), and a stale read.

Examples:
  splitbrain lessons
  splitbrain lessons --out my-results
"""


class LessonsArgs(NamedTuple):
    out: ResultsOption = "results"
    json: JsonOption = False

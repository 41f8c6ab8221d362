"""Declares the help text and the options of `splitbrain doctor`."""

from typing import NamedTuple

from splitbrain.harness.commands.terminal_output import JsonOption

HELP = """Show which clusters and faults work on this machine.

The command starts three nodes on each type of cluster, probes what each fault needs, and removes everything again.
It gives the reason and the remedy for anything that does not work.

Exit status: 0 if `splitbrain run` works here without options, otherwise 4.

Examples:
  splitbrain doctor
  splitbrain doctor --json
"""


class DoctorArgs(NamedTuple):
    json: JsonOption = False

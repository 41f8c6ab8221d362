"""Declares the help text and the options of `splitbrain triage`."""

from typing import Annotated, NamedTuple

import typer

from splitbrain.harness.commands.terminal_output import JsonOption, ResultsOption

HELP = """List the failures of a campaign, and mark them as known or fixed.

The marks are written to known.toml next to the campaign's file, or to the working directory if that folder no longer
exists. You can edit this file, and should commit it. A known failure does not make a campaign fail. A failure that was
marked as fixed makes a campaign fail if it comes back.

A mark covers only its conditions: the settings that you fixed, and what runs have shown the failure to need. Marking
again narrows it when there is new evidence, and widens it if the failure has appeared outside it. A known failure that
becomes several times as frequent fails the campaign, until you give its id to --known.

Examples:
  splitbrain triage
  splitbrain triage nightly --known 52b768,5cd43d --note "issue 12"
  splitbrain triage nightly --fixed 52b768
  splitbrain triage nightly --known all
"""


class TriageArgs(NamedTuple):
    campaign: Annotated[
        str, typer.Argument(metavar="CAMPAIGN", help="The name or folder of a campaign. Default: the latest one.")
    ] = ""
    known_: Annotated[
        str | None, typer.Option("--known", metavar="ID,...|all", help="Mark these failures as known.")
    ] = None
    fixed: Annotated[str | None, typer.Option(metavar="ID,...|all", help="Mark these failures as fixed.")] = None
    note: Annotated[
        str, typer.Option(help="With --known or --fixed: a note for the file, such as the URL of an issue.")
    ] = ""
    results: ResultsOption = "results"
    json: JsonOption = False

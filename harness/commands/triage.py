"""`splitbrain triage`: the failures of a campaign, grouped by cause, and which of them are known."""

from __future__ import annotations

import datetime as dt
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import msgspec
import typer
from rich.markup import escape

from splitbrain.harness.campaigns.failure_groups import (
    METADATA_FILE,
    NEW,
    SUMMARY_FILE,
    CampaignOutline,
    CampaignSummary,
    GroupSummary,
    folders_of,
    note_on,
    read_campaign_outline,
    read_campaign_summary,
    share,
    status_in,
)
from splitbrain.harness.campaigns.known_failures import (
    KnownFailure,
    Status,
    id_of,
    misspelt,
    read_known_failures,
    write_known_failures,
)
from splitbrain.harness.commands.output import Json, Results, as_json, console, say, split
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.program import PROGRAM
from splitbrain.harness.util.text import format_count

HELP = """Group the failures of a campaign by cause, and mark groups as known or fixed.

The marks go into known.toml beside the campaign's file, or where you are if that folder is gone; edit and commit it. Known failures do not make a campaign fail. A failure that was marked as fixed does if it comes back.

Examples:
  splitbrain triage
  splitbrain triage nightly --known 52b768,5cd43d --note "issue 12"
  splitbrain triage nightly --fixed 52b768
  splitbrain triage nightly --known all
"""
ALL = "all"


def command(
    campaign: Annotated[
        str, typer.Argument(metavar="CAMPAIGN", help="The name or folder of a campaign. Default: the last one.")
    ] = "",
    known_: Annotated[
        str | None, typer.Option("--known", metavar="ID,...|all", help="Mark these groups as known.")
    ] = None,
    fixed: Annotated[str | None, typer.Option(metavar="ID,...|all", help="Mark these groups as fixed.")] = None,
    note: Annotated[
        str, typer.Option(help="With --known or --fixed: a note for the file, such as the address of an issue.")
    ] = "",
    results: Results = "results",
    json: Json = False,
) -> None:
    folder = find_campaign(Path(results), campaign)
    night, place = _ended(folder), Path(_facts(folder).known)
    groups = night.groups
    if not place.parent.is_dir():  # the campaign ran on another machine, or its file has moved
        place = Path(place.name).absolute()
    listed = read_known_failures(place)
    marks = [*_marked(groups, known_, "known", note, listed), *_marked(groups, fixed, "fixed", note, listed)]
    if note and not marks:
        raise UsageError("--note stands beside a mark: add --known ID or --fixed ID")
    if twice := {each.signature for each in marks if each.status == "known"} & {
        each.signature for each in marks if each.status == "fixed"
    }:
        raise UsageError(f"{id_of(min(twice))} cannot be both known and fixed: give it to one of --known and --fixed")
    if marks:
        write_known_failures(place, marks)
        listed = read_known_failures(place)
    for sentence in misspelt(listed):
        say(sentence)
    groups = [_as_listed(listed, each) for each in groups]
    if json:
        as_json({"campaign": str(folder), "known": str(place), "groups": groups})
        return
    for line in night.worse:
        console().print(f"[red]compared[/]  {escape(line)}")
    if not groups and not night.worse:
        unknown = f", but {format_count(night.without_result, 'run')} of {night.runs:,} gave no result: {night.why}"
        console().print(escape(f"{folder.name}: nothing failed{unknown if night.without_result else ''}"))
    _tell(folder, place, groups, marked=len(marks))


def find_campaign(results: Path, text: str) -> Path:
    """The folder of a campaign that a user named; "": the last one that began.

    Raises:
        UsageError: there is none, or it is of a version that did not group failures.
    """
    if text:
        # A campaign may have a name that something else has among the results.
        last = folders_of(results, text)[-1:] if results.is_dir() else []
        places = [place for place in (Path(text), results / text, *last) if (place / METADATA_FILE).is_file()]
    else:
        found = (path.parent for path in results.glob(f"*/{METADATA_FILE}") if not path.parent.is_symlink())
        places = sorted(found, key=lambda place: _facts(place).began)[-1:]
    if not places:
        names = {path.parent.name for path in results.glob(f"*/{METADATA_FILE}")}
        if text and names:
            require_known_name("campaign", text, names)
        raise UsageError(
            f"there is no campaign in {results}: run one with `{PROGRAM} campaign`, or name another folder with --results"
        )
    folder = places[0].resolve()
    if not _facts(folder).known:
        raise UsageError(f"{folder} is of an earlier version, which did not group failures: run the campaign again")
    return folder


def _facts(folder: Path) -> CampaignOutline:
    try:
        return read_campaign_outline(folder)
    except (OSError, msgspec.DecodeError) as error:
        raise UsageError(f"{folder / METADATA_FILE} cannot be read: {error}") from error


def _ended(folder: Path) -> CampaignSummary:
    try:
        return read_campaign_summary(folder)
    except FileNotFoundError as error:
        raise UsageError(f"{folder} has not ended yet: the same `{PROGRAM} campaign` command continues it") from error
    except msgspec.DecodeError as error:
        raise UsageError(f"{folder / SUMMARY_FILE} cannot be read: {error}") from error


def _marked(
    groups: list[GroupSummary], text: str | None, status: Status, note: str, listed: Sequence[KnownFailure]
) -> list[KnownFailure]:
    """The entries for the failures that were named; a note that one has stays until there is another one."""
    if text is None:
        return []
    ids = {each.id: each for each in groups}
    chosen = list(ids) if text == ALL else [require_known_name("failure", each, ids) for each in split(text)]
    if not chosen:
        raise UsageError(f"--{status} names no failure: {', '.join(ids) or 'there is none'}")
    marks = [_mark(ids[each], status, note) for each in chosen]
    notes = [next((old.note for old in listed if old.note and mark.replaces(old)), "") for mark in marks]
    return [msgspec.structs.replace(mark, note=note or old) for mark, old in zip(marks, notes, strict=True)]


def _mark(group: GroupSummary, status: Status, note: str) -> KnownFailure:
    return KnownFailure(
        signature=group.signature,
        also=tuple(group.also),
        planted=tuple(group.builds) if all(build.startswith("bug:") for build in group.builds) else (),
        status=status,
        since=dt.datetime.now(dt.UTC).date(),
        note=note,
        example=f"splitbrain {group.command.partition(' ')[2]}",  # wherever a reader has it
    )


def _as_listed(listed: Sequence[KnownFailure], group: GroupSummary) -> GroupSummary:
    """As the next night will see it."""
    every = [(build, signature) for build in group.builds for signature in (group.signature, *group.also)]
    shown = group.shown or every
    return msgspec.structs.replace(group, status=status_in(listed, shown), note=note_on(listed, shown))


def _tell(folder: Path, place: Path, groups: list[GroupSummary], *, marked: int) -> None:
    screen = console()
    for each in groups:
        screen.print(f"{each.status:<6} [bold]{each.id}[/]  {escape(each.title)}")
        builds = ", ".join(f"{build} ({count})" for build, count in each.builds.items())
        screen.print(
            escape(
                f"       {format_count(each.runs, 'run')}, {share(each.rate)}, of {builds}; there since {each.first_seen}"
            )
        )
        screen.print(escape(f"       {each.command}"))
        if each.note:
            screen.print(escape(f"       note: {each.note}"))
    if marked:
        screen.print(f"{format_count(marked, 'mark')} written to {escape(str(place))}: commit it")
    elif any(each.status == NEW for each in groups):
        screen.print(
            f"mark them   {PROGRAM} triage {escape(relative_to_cwd(folder))} --known {next(each.id for each in groups if each.status == NEW)}"
        )

"""Implements `splitbrain triage`, which lists a campaign's groups of failures, and marks them as known or fixed."""

from __future__ import annotations

import contextlib
import shlex
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path

import msgspec
from msgspec.structs import replace
from rich.markup import escape

from splitbrain.harness.adapters.declarations.varied_settings import extract_option_names
from splitbrain.harness.campaigns.bisection.record import Bisection, read_bisections
from splitbrain.harness.campaigns.covered_crashes import add_covered_crashes
from splitbrain.harness.campaigns.failure_groups import (
    METADATA_FILE,
    SUMMARY_FILE,
    CampaignOutline,
    CampaignSummary,
    GroupSummary,
    judge_group,
    list_campaign_folders,
    read_basic_campaign_info,
    read_campaign_summary,
)
from splitbrain.harness.campaigns.history.lives import Life
from splitbrain.harness.campaigns.history.nights import read_earlier_nights, read_night
from splitbrain.harness.campaigns.history.states import FailureState, State, list_failures
from splitbrain.harness.campaigns.history.tonight import derive_lives_until
from splitbrain.harness.campaigns.known_failures import (
    compute_failure_group_id,
    read_known_failures,
    write_known_failures,
)
from splitbrain.harness.campaigns.mark_typos import find_typos_by_runs, find_typos_in_signatures
from splitbrain.harness.campaigns.marking import Marker, narrow_entry
from splitbrain.harness.campaigns.observations import TargetObservations, read_earlier_observations, read_observations
from splitbrain.harness.campaigns.output.examples import suggest_steps
from splitbrain.harness.campaigns.output.failure_pages import name_failure_page, write_failure_pages
from splitbrain.harness.campaigns.output.nights_page import render_nights_page
from splitbrain.harness.campaigns.rates import Sample, describe_counts, describe_strays
from splitbrain.harness.campaigns.samples import read_samples
from splitbrain.harness.campaigns.sightings import GroupStatus
from splitbrain.harness.commands.declarations.triage import TriageArgs
from splitbrain.harness.commands.night_output import print_absent_failures, print_broken_builds
from splitbrain.harness.commands.terminal_output import (
    make_stdout_console,
    print_json,
    print_lines_with_label,
    print_notice,
    print_plain,
    split_comma_option,
)
from splitbrain.harness.diagnosis.marks import (
    KnownFailure,
    TriageStatus,
    add_current_signatures,
    list_lookalikes,
)
from splitbrain.harness.reports.run_index import find_nights_page
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.files import write_atomically
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.text import format_count, join_with_and


def list_or_mark_campaign_failures(args: TriageArgs) -> None:
    folder = find_campaign_folder(Path(args.results), args.campaign)
    summary = _read_summary_of_ended_campaign(folder)
    outline = _read_outline_or_fail(folder)
    known_file = Path(outline.known_failures_file)
    if not known_file.parent.is_dir():
        # The folder of the known-failures file does not exist: the campaign ran on another machine, or the folder has
        # moved. Use a file with the same name in the current directory.
        known_file = Path(known_file.name).absolute()
    renamed = [pair for group in summary.groups for pair in group.renamed_signatures]
    tonight = read_observations(folder)
    nights = [*read_earlier_observations(folder, outline.campaign), *tonight]
    targets = [each.target for each in tonight]
    marker = Marker(add_current_signatures(read_known_failures(known_file), renamed), nights, args.note, targets)
    if args.note and args.known_ is None and args.fixed is None:
        raise UsageError("--note needs a mark: add --known ID or --fixed ID")
    _mark_groups(marker, summary.groups, read_earlier_nights(folder, outline.campaign), args.known_, args.fixed)
    samples = read_samples(folder)
    marker.learn_rates(samples)
    if marker.has_changes:
        write_known_failures(known_file, [marker.entries.get(index) for index in range(max(marker.entries) + 1)])
    known = list(marker.entries.values())
    for warning in (*find_typos_in_signatures(known), *find_typos_by_runs(known, nights)):
        print_notice(warning)
    groups = [_update_group_status(group, known, samples) for group in summary.groups]
    groups = add_covered_crashes(groups, read_earlier_nights(folder, outline.campaign), known)
    bisections = read_bisections(folder)
    lives = derive_lives_until(folder, outline.campaign, replace(summary, groups=groups), known)
    failures = [each for each in list_failures(lives.values()) if each.is_news]
    pages = [folder.parent / name_failure_page(outline.campaign, key) for key in lives]
    if marker.has_changes or any(_is_outdated(page, known_file) for page in pages):
        _update_pages(folder, outline.campaign, lives, known)
    mark_lines = list(_describe_marks(marker, nights))
    if args.json:
        lists = {
            "excused_crashes": summary.excused_crashes,
            "new_symptoms": summary.new_symptoms,
            "marks": mark_lines,
            "not_run": summary.not_run,
            "bisections": bisections,
            "gone": [each.life.id for each in failures if each.state is State.GONE],
        }
        print_json({"campaign": str(folder), "known": str(known_file), "groups": groups, **lists})
        return
    _print_campaign_failures(summary, failures, folder, outline.campaign, bisections)
    print_absent_failures(failures)
    print_broken_builds(summary.broken_builds)
    print_lines_with_label("not run", *summary.not_run)
    _print_new_symptoms(summary)
    _print_excused_crashes(summary, folder)
    for line in mark_lines:
        print_plain(line)
    _print_next_steps(groups, folder, marker, known_file)


def _print_next_steps(groups: Sequence[GroupSummary], folder: Path, marker: Marker, known_file: Path) -> None:
    for group in groups:
        if group.status == GroupStatus.RISEN:
            print_plain(f"to accept the new rate: {PROGRAM} triage {relative_to_cwd(folder)} --known {group.id}")
    new_groups = [group for group in groups if group.status == GroupStatus.NEW]
    if marker.has_changes:
        for entry in (entry for position, entry in marker.entries.items() if position in marker.marked):
            print_plain(f"marked as {entry.status}: {entry.signature}")
        print_plain(f"{format_count(len(marker.marked), 'mark')} written to {known_file}: commit it")
    elif marker.marked:
        print_plain(f"{known_file} has these marks already, and is unchanged")
    elif new_groups:
        print_lines_with_label("mark one", f"{PROGRAM} triage {relative_to_cwd(folder)} --known {new_groups[0].id}")


def _is_outdated(page: Path, known_file: Path) -> bool:
    """The marks may have been edited, or pulled."""
    return not page.exists() or (known_file.exists() and known_file.stat().st_mtime > page.stat().st_mtime)


def _update_pages(folder: Path, campaign: str, lives: dict[str, Life], known: Sequence[KnownFailure]) -> None:
    """`lives` end with the night in `folder`, but the pages show the latest state."""
    results = folder.parent
    nights = (read_night(each) for each in reversed(list_campaign_folders(results, campaign)))
    latest = next((night for night in nights if night and night.ended), None)
    if latest and latest.folder != folder.name:
        lives = derive_lives_until(results / latest.folder, campaign, latest, known)
    with contextlib.suppress(OSError):  # The results may belong to another user.
        write_failure_pages(results, campaign, lives.values(), only_news=False)
        write_atomically(find_nights_page(results), render_nights_page(results))


def find_campaign_folder(results: Path, name: str) -> Path:
    """Returns the folder of the campaign with this name or path, or of the latest campaign if `name` is empty.

    Raises:
        UsageError: There is no such campaign, or it was run by an old Splitbrain release that did not group failures.
    """
    all_folders = [path.parent for path in results.glob(f"*/{METADATA_FILE}")]
    if name:
        # `results/NAME` is normally a symlink to the campaign's newest folder. The symlink is missing if a file or
        # folder already had that name, so the newest folder is also looked up directly.
        latest = list_campaign_folders(results, name)[-1:] if results.is_dir() else []
        candidates = [path for path in (Path(name), results / name, *latest) if (path / METADATA_FILE).is_file()]
    else:
        real_folders = [path for path in all_folders if not path.is_symlink()]
        candidates = sorted(real_folders, key=lambda path: (_read_outline_or_fail(path).began, path.name))[-1:]
    if not candidates:
        if name and all_folders:
            require_known_name("campaign", name, {path.name for path in all_folders})
        raise UsageError(
            f"there is no campaign in {results}: run one with `{PROGRAM} campaign`,"
            " or name another folder with --results"
        )
    folder = candidates[0].resolve()
    if not _read_outline_or_fail(folder).known_failures_file:
        raise UsageError(f"{folder} is from an earlier version, which did not group failures: run the campaign again")
    return folder


def _read_outline_or_fail(folder: Path) -> CampaignOutline:
    try:
        return read_basic_campaign_info(folder)
    except (OSError, msgspec.DecodeError) as error:
        raise UsageError(f"{folder / METADATA_FILE} cannot be read: {error}") from error


def _read_summary_of_ended_campaign(folder: Path) -> CampaignSummary:
    try:
        return read_campaign_summary(folder)
    except FileNotFoundError as error:
        raise UsageError(f"{folder} has not ended yet: the same `{PROGRAM} campaign` command continues it") from error
    except msgspec.DecodeError as error:
        raise UsageError(f"{folder / SUMMARY_FILE} cannot be read: {error}") from error


def _mark_groups(
    marker: Marker,
    groups: list[GroupSummary],
    earlier: Iterable[CampaignSummary],
    known_ids: str | None,
    fixed_ids: str | None,
) -> None:
    # A night without the failure is evidence too.
    only_narrows = known_ids == "all" and not groups and any(each.is_provisional for each in marker.entries.values())
    groups_by_id = {group.id: group for group in groups}
    earlier = list(earlier) if known_ids or fixed_ids else []
    _reject_ids_of_earlier_nights(set(split_comma_option(known_ids or "")) - set(groups_by_id), earlier)
    known = [] if only_narrows else _select_ids(groups_by_id, known_ids, TriageStatus.KNOWN)
    entry_ids: dict[int, str] = {}  # by position, of the marks whose failure no night has
    if fixed_ids not in {None, "all"}:  # After a fix, only earlier nights have the failure, or only its mark.
        for campaign in earlier:
            for group in campaign.groups:
                groups_by_id.setdefault(group.id, group)
        for position, entry in marker.entries.items():
            if (entry_id := compute_failure_group_id(entry.signature)) not in groups_by_id and not entry.planted:
                entry_ids[position] = entry_id
    fixed = _select_ids(dict.fromkeys([*groups_by_id, *entry_ids.values()]), fixed_ids, TriageStatus.FIXED)
    if conflicts := [group_id for group_id in known if group_id in fixed]:
        raise UsageError(f"{conflicts[0]} cannot be both known and fixed: give it to one of --known and --fixed")
    _mark_entries_as_fixed(marker, entry_ids, fixed)
    for group in groups_by_id.values():
        if group.id in fixed:
            marker.mark_group(group, TriageStatus.FIXED, is_named=False)
    for group_id in known:
        marker.mark_group(groups_by_id[group_id], TriageStatus.KNOWN, is_named=known_ids != "all")
    marker.narrow_marks(include_unmarked=known_ids == "all")


def _reject_ids_of_earlier_nights(ids: Collection[str], earlier: Sequence[CampaignSummary]) -> None:
    """A mark takes its usual rate from a night that had the failure."""
    for night in earlier:
        for group in night.groups:
            if group.id in ids:
                command = f"{PROGRAM} triage {night.folder} --known {group.id}"
                raise UsageError(f"--known: this night did not have {group.id}; mark it in one that did: `{command}`")


def _mark_entries_as_fixed(marker: Marker, ids_by_position: dict[int, str], fixed_ids: Sequence[str]) -> None:
    for group_id in fixed_ids:
        positions = [position for position, entry_id in ids_by_position.items() if entry_id == group_id]
        if len(positions) > 1:
            raise UsageError(
                f"--fixed: {len(positions)} marks have the id {group_id}, and no stored night says which one you mean:"
                ' set its `status` to "fixed" in the file of known failures'
            )
        if positions:
            marker.mark_entry_as_fixed(positions[0])


def _select_ids(choices: Collection[str], ids_option: str | None, status: TriageStatus) -> list[str]:
    if ids_option is None:
        return []
    ids = list(choices if ids_option == "all" else split_comma_option(ids_option))
    if not ids:
        raise UsageError(f"--{status} names no failure: {', '.join(choices) or 'there is none'}")
    for group_id in ids:
        if group_id not in choices:
            hint = f"choose from {', '.join(choices)}" if choices else "this campaign had no failure"
            raise UsageError(f"--{status}: no failure has the id {group_id!r}; {hint}")
    return [group_id for group_id in choices if group_id in ids]


def _describe_marks(marker: Marker, nights: Sequence[TargetObservations]) -> Iterator[str]:
    """Says what the marks just made cover, and which others the evidence would narrow."""
    for position, entry in marker.entries.items():
        if entry.status == TriageStatus.FIXED or entry.planted:
            continue
        subject = f'the mark "{entry.signature}"'
        if position not in marker.marked:
            if (narrowed := narrow_entry(entry, nights)) != entry:
                yield f"{subject} can now be narrowed to runs with {narrowed.conditions.describe()}: mark it again"
            continue
        yield f"{subject} covers {f'runs with {entry.conditions.describe()}' if entry.conditions else 'all runs'}"
        if entry.unexplained:
            yield "  as long as the failure is unexplained: a run that proves a violation makes it new"
        if entry.nodes:
            yield f"  on clusters with nodes = {list(entry.nodes)}"
        for rate in entry.rates:
            if rate.failed:
                yield f"  its usual rate{describe_strays(rate)} is {describe_counts(rate)} ({rate.setup})"
        for name in sorted(set(entry.any_value) - extract_option_names(entry.settings)):
            yield f"  it covers any value of {name}, which has changed between nights: to limit it, edit `settings`"
        if entry.is_unconditional:
            yield "  it has no conditions, and `all` leaves it so: to limit it, give the failure's id to --known"
        elif entry.awaits_evidence:
            yield "  it stays broad, and can hide another bug: too few runs show which faults or requests it needs"
            yield '  mark it again after more nights, best with faults = ["chaos"], or add conditions to its entry'
        elif entry.lacks_evidence and not (entry.requests or entry.faults):
            yield "  it stays broad: to limit it further, add conditions to its entry"


def _update_group_status(
    stored: GroupSummary, known: Sequence[KnownFailure], samples: Sequence[Sample]
) -> GroupSummary:
    group = judge_group(stored, known, samples)
    if group.status == GroupStatus.BACK and stored.status != GroupStatus.BACK:  # These runs came before the mark.
        return replace(group, status=GroupStatus.FIXED)
    if group.status == GroupStatus.NEW and not group.differences:
        return replace(group, earlier_entries=list_lookalikes(known, group.signature))
    return group


def _print_new_symptoms(summary: CampaignSummary) -> None:
    if summary.new_symptoms:
        print_plain("also new, but probably part of another failure in their runs:")
    for symptom in summary.new_symptoms:
        print_plain(f"  {symptom.title}")
        for line in (*symptom.reason.splitlines(), symptom.command):
            print_plain(f"       {line}")


def _print_excused_crashes(summary: CampaignSummary, folder: Path) -> None:
    if summary.excused_crashes:
        print_plain("expected crashes, which do not fail the campaign:")
    for group in summary.excused_crashes:
        print_plain(f"  {group.title}")
        print_plain(f"       {group.example.describe()}")
        print_plain(f"       {PROGRAM} show {shlex.quote(str(relative_to_cwd(folder / group.run)))}")


def _print_campaign_failures(
    summary: CampaignSummary, failures: list[FailureState], folder: Path, campaign: str, bisections: Sequence[Bisection]
) -> None:
    console = make_stdout_console()
    seen = [each for each in failures if each.life.is_seen_tonight(each.period)]
    groups = [each.group for each in seen]
    for comparison in summary.failed_comparisons:
        console.print(f"[red]compared[/]  {escape(comparison)}")
    for bisection in bisections:
        if not any(bisection.signature in group.all_signatures for group in groups):
            print_lines_with_label(
                "bisected", *filter(None, [f"{bisection.name}: {bisection.describe()}", bisection.command])
            )
    if not groups and not summary.failed_comparisons and not summary.broken_builds:
        message = f"{summary.folder}: nothing failed"
        if summary.runs_without_result:
            runs = f"{format_count(summary.runs_without_result, 'run')} of {summary.runs:,}"
            message += f", but {runs} gave no result: {summary.first_no_result_reason}"
        elif summary.not_run:
            message += ", but not everything ran"
        print_plain(message)
    elif summary.runs_without_result:
        runs = f"{format_count(summary.runs_without_result, 'run')} of {summary.runs:,}"
        print_lines_with_label("not tested", f"{runs}, such as: {summary.first_no_result_reason}")
    culprits = Counter(each.culprit.label for each in seen if each.state.fails_night and each.culprit)
    for label, count in culprits.items():
        if count > 1:
            print_plain(f"{count} of these began with one commit, and may be one bug: {label}")
    for failure in seen:
        _print_failure(failure, folder, campaign)


def _print_failure(failure: FailureState, folder: Path, campaign: str) -> None:
    group, is_known = failure.group, failure.state is State.KNOWN
    make_stdout_console().print(
        f"{GroupStatus.KNOWN if is_known else group.status:<6} [bold]{group.id}[/]  {escape(group.title)}"
    )
    start = failure.describe_start()
    lines = [f"{failure.count_tonight()}, of {join_with_and(list(group.builds))}; {start[0]}"]
    lines += [line for line in failure.describe_origin() if line != start[0] and not (is_known and line in start)]
    lines += [line for line in group.remarks if not (is_known and line in group.differences)]
    lines += f"conditions: {group.cause}".splitlines() if group.cause else []
    next_commands = [step.command for step in suggest_steps(folder, failure)[:1]]
    lines += dict.fromkeys(filter(None, [group.command, *next_commands]))
    lines += (
        f'the known "{entry}" does not cover it; an earlier release may have called it that'
        for entry in group.earlier_entries
    )
    if group.note:
        lines.append(f"note: {group.note}")
    lines.append(f"page: {relative_to_cwd(folder.parent / name_failure_page(campaign, group.id))}")
    for line in lines:
        print_plain(f"       {line}")

"""Defines and reads the stored summary of a campaign, with one group of failures for each cause.

Later campaigns, `splitbrain triage` and the web pages read this summary.
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Sequence
from pathlib import Path
from typing import TypeVar

import msgspec
from msgspec.structs import replace

from splitbrain.harness.campaigns.excused_groups import ExcusedGroup
from splitbrain.harness.campaigns.history.commits import CommitRange
from splitbrain.harness.campaigns.history.records import BrokenBuild, CombinationRuns, ComparedBuilds
from splitbrain.harness.campaigns.rates import Sample, find_rises, list_setups_without_rate
from splitbrain.harness.campaigns.sightings import GroupStatus, TargetSighting, are_unexplained, judge_sightings
from splitbrain.harness.diagnosis.conditions import ConditionSet, select_settings
from splitbrain.harness.diagnosis.failure import name_failure
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.diagnosis.signatures import parse_signature
from splitbrain.harness.faults.crashes.records import AFTER_FIRST_START_KILL, FIRST_START_RULE
from splitbrain.harness.migrations.decoding import decode_versioned
from splitbrain.harness.migrations.nights import upgrade_summary
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.text.findings import describe_failure_signature
from splitbrain.harness.run_dir import CAMPAIGN_SUMMARY_FILE
from splitbrain.harness.util.stats import Estimate
from splitbrain.harness.util.text import format_count, join_with_and

METADATA_FILE = "campaign.json"
JOURNAL_FILE = "runs.jsonl"
SUMMARY_FILE = CAMPAIGN_SUMMARY_FILE
SUMMARY_VERSION = 2
COMPARISONS_FOLDER = "compared"
NIGHT_FOLDER = re.compile(r"(.+)-\d{8}T\d{6}Z(?:-\d+)*")  # with the name of its campaign
MAX_TITLE_LENGTH = 200
MAX_LAST_WORDS = 8

Part = TypeVar("Part")


class CampaignOutline(msgspec.Struct, frozen=True):
    """The fields of campaign.json that `splitbrain triage` and the web pages need.

    Files in the old format (version 1) lack these fields, so each field has a default. `ended` defaults to True,
    because a campaign in that format can never be resumed.
    """

    known_failures_file: str = msgspec.field(default="", name="known")
    campaign: str = ""
    began: str = ""
    planned_jobs: int = msgspec.field(default=0, name="asked")
    budget_seconds: float = msgspec.field(default=0.0, name="seconds")
    ended: bool = True


def read_basic_campaign_info(folder: Path) -> CampaignOutline:
    """Reads the basic facts about a campaign from its campaign.json.

    Raises `OSError` if the file cannot be read, and `msgspec.DecodeError` if it is malformed.
    """
    return msgspec.json.decode((folder / METADATA_FILE).read_bytes(), type=CampaignOutline)


class GroupSummary(msgspec.Struct, frozen=True):
    """The stored description of a group of failures with the same cause, and of one example run."""

    id: str
    signature: str
    other_signatures: list[str] = msgspec.field(name="also")
    status: GroupStatus
    runs: int
    rate: Estimate  # among the judged runs of the configurations in which the failure occurred
    builds: dict[str, int]
    cells: list[str]
    reason: str
    # The faults that were active when the example run had its violation. Only programs see them: they are no cause.
    active_faults: list[str] = msgspec.field(name="during")
    command: str
    run: str = ""  # The folder of a run that shows this failure, relative to the results folder.
    # The file with a minimal scenario that reproduces this failure, relative to the results folder, or "" if none
    # exists.
    scenario: str = ""
    story: tuple[str, ...] = ()
    # The start and the build of the first night in its period; see history/periods.py.
    first_seen: str = ""
    last_without: str = ""  # the same, of the last one before it that ran its combinations on another build
    # The number of earlier campaigns in that period.
    earlier_campaigns: int = msgspec.field(default=0, name="nights")
    build_signatures: list[tuple[str, str]] = msgspec.field(default_factory=list, name="shown")
    note: str = ""  # The user's note from the list of known failures.
    cause: str = ""  # what an experiment has shown, or else a clue, such as the fault step before the failure
    earlier_entries: list[str] = []  # known signatures that may have meant this new failure; `triage` sets them
    renamed_signatures: list[tuple[str, str]] = []  # see `add_current_signatures`
    sightings: list[TargetSighting] = []  # the distinct ones, the example's first
    sighting_counts: list[dict[str, int]] = []  # for each of those, its runs by combination
    kept_scenario: str = ""  # the file of a scenario of the campaign that has shown it
    needs: ConditionSet = ConditionSet()
    evidence: list[str] = []  # for `needs`
    stated_evidence: list[str] = []  # those lines whose need `cause` states too, perhaps with other counts
    differences: list[str] = []  # from the marks that have its anomaly, but do not cover it or its rate
    warnings: list[str] = []  # about the marks that cover it
    last_words: list[str] = []  # the distinct ones of a crash that is not identified, and of all that its mark covers
    kept_cause: str = ""  # what the latest experiment that decided has shown, in this night or an earlier one
    kept_needs: ConditionSet = ConditionSet()  # that it states
    is_replay: bool = False  # whether `command` replays the run, instead of running its seed
    is_simulated: bool = False  # whether that run is
    is_primary: bool = True  # whether the report of `run` is about this failure
    is_unexplained: bool = False  # whether the runs that give it its status prove no violation
    combinations: list[str] = []  # in which it occurred, as the history names them
    follows_first_start_kill: bool = False  # whether all its sightings do
    example_combination: str = ""  # that of `run`
    since: list[str] = []  # what the history says about its beginning, the first sighting first
    commit_range: tuple[str, str] | None = None  # a commit whose nights lacked it, and the first one that had it

    @property
    def remarks(self) -> list[str]:
        evidence = [line for line in self.evidence if line not in self.stated_evidence]
        distinct = _drop_near_repeats(self.last_words)[:MAX_LAST_WORDS]
        words = [f"last words: {each}" for each in distinct]
        if len(self.last_words) > len(distinct):
            words.append(f"{len(self.last_words) - len(distinct)} more last words are in `triage --json`")
        if words:
            words.insert(0, "not identified: no function of the store is known, so this may be several bugs")
        is_open = self.is_unexplained and self.status in {GroupStatus.NEW, GroupStatus.BACK}
        advice = [advise_on_unexplained(self.id)] if is_open else []
        return [*advice, *self.differences, *evidence, *words, *(f"warning: {warning}" for warning in self.warnings)]

    @property
    def title(self) -> str:
        title = textwrap.shorten(describe_failure_signature(self.signature), MAX_TITLE_LENGTH, placeholder=" ...")
        if self.follows_first_start_kill and parse_signature(self.signature).detail != FIRST_START_RULE:
            title = f"{title}, {AFTER_FIRST_START_KILL}"
        return name_failure(title, is_unexplained=self.is_unexplained)

    @property
    def all_signatures(self) -> list[str]:
        return [self.signature, *self.other_signatures]


def _drop_near_repeats(last_words: Sequence[str]) -> list[str]:
    """Leaves out those whose lines an earlier one has too, as when a crash has come a little sooner."""
    kept: list[str] = []
    for words in sorted(last_words, key=len, reverse=True):
        if not any({*words.split(" / ")} <= {*other.split(" / ")} for other in kept):
            kept.append(words)
    return [words for words in last_words if words in kept]


def advise_on_unexplained(group_id: str) -> str:
    return f"the store may be the reason, but nothing proves it: fix it, or mark it with triage --known {group_id}"


class SymptomSummary(msgspec.Struct, frozen=True):
    """A failure that the campaign has seen only as a symptom of others, and that no earlier campaign had."""

    signature: str
    runs: int
    reason: str
    command: str

    @property
    def title(self) -> str:
        return f"{self.signature}, in {format_count(self.runs, 'run')}"


class CampaignSummary(msgspec.Struct, frozen=True):
    """The contents of findings.json, which a campaign writes when it ends."""

    began: str
    revision: str
    runs: int
    groups: list[GroupSummary]
    folder: str = ""
    # These two fields describe the runs with neither a verdict nor a failure: how many there were, and what went wrong
    # in the first one.
    runs_without_result: int = msgspec.field(default=0, name="without_result")
    first_no_result_reason: str = msgspec.field(default="", name="why")
    failed_comparisons: list[str] = msgspec.field(default_factory=list, name="worse")
    excused_crashes: list[ExcusedGroup] = []
    symptoms: list[str] = []  # their signatures
    new_symptoms: list[SymptomSummary] = []
    not_run: list[str] = []
    # Release 1.2 and earlier did not store the rest. history/nights.py derives it from their other files.
    outcome: Outcome | None = None
    is_only_slower: bool = False  # whether nothing but the limits of comparisons failed it
    headline: str = ""
    duration_seconds: float = 0.0
    combinations: list[CombinationRuns] = []
    comparisons: list[ComparedBuilds] = []
    commit_ranges: list[CommitRange] = []  # from the builds of the night before
    broken_builds: list[BrokenBuild] = []
    ended: bool = True  # If not, this was derived from the night's journal, and has no groups.
    version: int = SUMMARY_VERSION


def read_campaign_summary(folder: Path) -> CampaignSummary:
    """Raises `OSError` if the file cannot be read, and `msgspec.DecodeError` if it is malformed."""
    return replace(read_summary_file(folder, CampaignSummary), folder=folder.name)


def read_summary_file(folder: Path, part: type[Part]) -> Part:
    """Reads a part of the findings.json of any release. Raises the same errors."""
    return decode_versioned((folder / SUMMARY_FILE).read_bytes(), part, SUMMARY_VERSION, upgrade_summary)


def judge_group(group: GroupSummary, known: Sequence[KnownFailure], samples: Sequence[Sample] = ()) -> GroupSummary:
    """Returns the group with all that depends on the marks."""
    entries = dict.fromkeys(entry for sighting in group.sightings for entry in sighting.find_entries(known))
    notes = (entry.note for entry in entries)
    forms = {sighting.failure.signature for sighting in group.sightings}
    rises = [rise for rise in find_rises(entries, samples) if rise.signatures & forms]
    status, is_unexplained = judge_sightings(known, group.sightings), are_unexplained(known, group.sightings)
    if rises and status == GroupStatus.KNOWN:
        status, is_unexplained = GroupStatus.RISEN, all(rise.is_unexplained for rise in rises)
    differences = (sighting.describe_difference(known) for sighting in group.sightings)
    warnings = []
    if unnamed := sorted({setting for each in group.sightings for setting in _list_unnamed_settings(each, known)}):
        warnings.append(
            f"its mark also covers {join_with_and(unnamed)}, which it does not name, and may hide another bug there;"
            " add `settings` to its entry"
        )
    if setups := dict.fromkeys(setup for entry in entries for setup in list_setups_without_rate(entry, samples)):
        effect = "they are held to its nearest one" if any(entry.rates for entry in entries) else "a rise would pass"
        warnings.append(
            f"its mark has no usual rate for these runs ({'; '.join(setups)}), so {effect};"
            f" `triage --known {group.id}` learns it"
        )
    return replace(
        group,
        status=status,
        is_unexplained=is_unexplained,
        note="; ".join(dict.fromkeys(filter(None, notes))),
        differences=[*dict.fromkeys(filter(None, differences)), *(rise.describe() for rise in rises)],
        warnings=warnings,
    )


def _list_unnamed_settings(sighting: TargetSighting, known: Sequence[KnownFailure]) -> set[str]:
    """Returns the fixed settings under which it counts as known, although nobody has marked it there."""
    entries = sighting.find_entries(known)
    is_deliberate = not all(entry.is_unconditional or entry.is_provisional for entry in entries)
    if is_deliberate or sighting.judge(known) != GroupStatus.KNOWN:
        return set()
    settings = sighting.target.settings
    left_out = select_settings(settings, {name for entry in entries for name in entry.any_value})
    return set(settings).difference(left_out, *(entry.seen_with.settings for entry in entries))


def list_campaign_folders(results: Path, name: str) -> list[Path]:
    """Returns the folders of all campaigns with this name, the oldest one first."""
    folders = [path for path in results.iterdir() if (match := NIGHT_FOLDER.fullmatch(path.name)) and match[1] == name]
    return sorted(folders, key=lambda path: [int(part) for part in re.findall(r"\d+", path.name.removeprefix(name))])


def list_earlier_campaign_folders(folder: Path, name: str) -> list[Path]:
    folders = list_campaign_folders(folder.parent, name)
    return folders[: folders.index(folder)] if folder in folders else []

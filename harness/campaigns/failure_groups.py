"""What a campaign has found, as later nights, `triage` and the pages read it: a group of failures for each cause."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from splitbrain.harness.analysis.legacy import upgrade_signature, upgrade_signatures
from splitbrain.harness.campaigns.known_failures import KnownFailure, lookup_known_status
from splitbrain.harness.reports.format_findings import describe_signature
from splitbrain.harness.util.stats import Estimate

METADATA_FILE = "campaign.json"  # what a campaign is; `journal.py` writes it
JOURNAL_FILE = "runs.jsonl"  # a line for each errand that has come to its end
SUMMARY_FILE = "findings.json"  # what later nights read of this one
COMPARISONS_FOLDER = "compared"  # the folder of its comparisons with other builds
MOST_NIGHTS = 60  # that are looked back on
NEW, KNOWN, BACK = "new", "known", "back"


class CampaignOutline(msgspec.Struct, frozen=True):
    """What others read of a campaign's own file. Those of version 1 had none of this: they are over, or begin anew."""

    known: str = ""  # the file of known failures
    began: str = ""
    planned_jobs: int = msgspec.field(default=0, name="asked")
    budget_seconds: float = msgspec.field(default=0.0, name="seconds")
    ended: bool = True


def read_campaign_outline(folder: Path) -> CampaignOutline:
    """Raises OSError or msgspec.DecodeError where it cannot be read."""
    return msgspec.json.decode((folder / METADATA_FILE).read_bytes(), type=CampaignOutline)


class GroupSummary(msgspec.Struct, frozen=True):
    """A group as the pages, `triage` and later nights see it."""

    id: str
    signature: str
    also: list[str]  # signatures of other ways in which it shows
    status: str  # new, known, or back: it was marked as fixed
    runs: int
    rate: Estimate  # of the runs of the cells in which it was seen
    builds: dict[str, int]
    cells: list[str]
    reason: str  # of the example
    during: list[str]  # the faults that stood when that broke
    command: str
    run: str = ""  # the example's folder, relative to the results
    scenario: str = ""  # the file with the smallest example, likewise
    story: tuple[str, ...] = ()
    first_seen: str = ""  # the night, with its revision, since which it was there each time
    last_without: str = ""  # and the one before that
    nights: int = 0  # before this one, in which it was there each time
    shown: list[tuple[str, str]] = []  # builds with the signatures that each had
    note: str = ""  # what people have written on it in the list of known failures

    @property
    def title(self) -> str:
        """What the failure is called."""
        during = f", during {' and '.join(self.during)}" if self.during else ""
        return f"{describe_signature(self.signature)}{during}"


class CampaignSummary(msgspec.Struct, frozen=True):
    """What is read of a campaign that has ended."""

    began: str
    revision: str
    runs: int
    groups: list[GroupSummary]
    folder: str = ""
    without_result: int = 0  # runs that were inconclusive or could not be made, and the first reason for that
    why: str = ""
    worse: list[str] = []  # comparisons with other builds that failed, a line each


def read_campaign_summary(folder: Path) -> CampaignSummary:
    """What a campaign has found, with signatures as they are written now. Raises OSError or msgspec.DecodeError."""
    found = msgspec.json.decode((folder / SUMMARY_FILE).read_bytes(), type=CampaignSummary)
    groups = []
    for each in found.groups:
        signature, *also = upgrade_signatures([each.signature, *each.also])
        shown = [(build, upgrade_signature(name)) for build, name in each.shown]
        groups.append(msgspec.structs.replace(each, signature=signature, also=also, shown=shown))
    return msgspec.structs.replace(found, groups=groups, folder=folder.name)


def status_in(known: Sequence[KnownFailure], shown: Sequence[tuple[str, str]]) -> str:
    """Whether a failure that was shown so is new, known or back. One that shows in a new way is new, whatever its cause may be."""
    said = {lookup_known_status(known, signature, build) for build, signature in shown}
    return BACK if "fixed" in said else NEW if None in said else KNOWN


def note_on(known: Sequence[KnownFailure], shown: Sequence[tuple[str, str]]) -> str:
    """The notes of the entries that say anything of a failure that was shown so."""
    found = [
        each.note for each in known if any(lookup_known_status([each], signature, build) for build, signature in shown)
    ]
    return "; ".join(dict.fromkeys(filter(None, found)))


def when(began: str, revision: str) -> str:
    """A night in a few words."""
    return f"{began[:10]} ({revision[:12]})" if revision else began[:10]


def folders_of(results: Path, name: str) -> list[Path]:
    """Those of the campaigns with this name, the first one first."""
    pattern = re.compile(rf"{re.escape(name)}-(\d{{8}}T\d{{6}}Z(?:-\d+)*)")
    found = [each for each in results.iterdir() if pattern.fullmatch(each.name)]
    return sorted(found, key=lambda each: [int(part) for part in re.findall(r"\d+", each.name.removeprefix(name))])


def earlier(folder: Path, name: str) -> Iterator[CampaignSummary]:
    """Campaigns of this name that ended before the one in `folder` began, the last one first."""
    names = [each.name for each in folders_of(folder.parent, name)]
    for each in names[: names.index(folder.name)][::-1][:MOST_NIGHTS]:
        try:
            found = read_campaign_summary(folder.parent / each)
        except (OSError, msgspec.DecodeError):
            continue  # it was stopped, or is of a version that kept no such file
        yield found


def share(rate: Estimate) -> str:
    """A probability with its interval."""
    if rate.value is None or rate.low is None or rate.high is None:
        return "-"
    value, low, high = (
        f"{100 * share:.0f}" if share > 0.1 else f"{100 * share:.2g}" for share in (rate.value, rate.low, rate.high)
    )
    return f"{value} % [{low}, {high}]"

"""Runs a night's bisections after its comparisons, and says how much of the budget to reserve for them.

They only explain a night: their runs count nowhere else, and nothing that goes wrong here changes its outcome. Each
gets all the time that is left, since it is better to finish some than to begin all.
"""

from __future__ import annotations

import contextlib
import logging
import time
from collections.abc import Hashable, Sequence
from pathlib import Path

from msgspec.structs import replace

from splitbrain.harness.campaigns.bisection.night_search import UNFINISHED_REASON, HasTime, NightSearch
from splitbrain.harness.campaigns.bisection.record import write_bisections
from splitbrain.harness.campaigns.bisection.subjects import URGENT_SIGHTINGS, Subject, SubjectFinder
from splitbrain.harness.campaigns.campaign_outcome import CampaignReport
from splitbrain.harness.campaigns.commit_log import CommitLog
from splitbrain.harness.campaigns.history.night_counts import summarize_comparisons
from splitbrain.harness.campaigns.progress_journal import CampaignMetadata
from splitbrain.harness.campaigns.tallies import CampaignResults
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.run_dir import ResultsWriteError
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.signals import interrupt_after

logger = logging.getLogger("splitbrain")

# A long night does not reserve its whole third, which a quick answer would waste.
RESERVED_RUNS = 200  # enough for a failure in a tenth of the runs
ANSWER_RUNS = 100  # as in a usual bisection: a suspect's parent alone must pass 22 to 45, and builds take time too
MIN_RESERVED_SECONDS = 600.0  # Revisions must be built, however short the runs are.
SLOWDOWN_SECONDS = 1_200.0
OVERTIME_SECONDS = 600.0  # Then a build or a run is taken to hang.


class NightBisections:
    def __init__(
        self,
        folder: Path,
        metadata: CampaignMetadata,
        commit_log: CommitLog,
        progress: ProgressReporter,
        *,
        max_jobs: int,
        has_workers: bool,
    ) -> None:
        self._folder = folder
        self._metadata = metadata
        self._progress = progress
        self._max_jobs = max_jobs
        self._finder = SubjectFinder(folder, metadata, commit_log, has_workers=has_workers)
        self._estimated_run_count = -1
        self._trigger_keys: Hashable = None
        self._open_subjects: list[Subject] = []

    def print_warnings(self) -> None:
        with contextlib.suppress(UsageError, ClusterError):  # The runs report what is wrong with the clone.
            for warning in self._finder.list_warnings():
                self._progress.print_message(warning)

    def estimate_seconds(self, results: CampaignResults, known: Sequence[KnownFailure]) -> float:
        """Returns how long the bisections would like to have. A slowdown shows only once the runs are over."""
        # The dispatcher asks several times a second, but the subjects seldom change.
        if results.run_count != self._estimated_run_count:
            self._estimated_run_count = results.run_count
            try:
                self._update_subjects(results, known)
            except Exception:  # The runs must go on.
                logger.exception("the bisections of %s cannot be planned", self._folder)
        seconds = SLOWDOWN_SECONDS * sum(map(self._finder.may_bisect_slowdown, self._metadata.cells))
        for subject in self._open_subjects:
            seconds += max(MIN_RESERVED_SECONDS, RESERVED_RUNS * _estimate_run_seconds(results, subject))
        return seconds

    def estimate_urgent_seconds(self, results: CampaignResults) -> float:
        """Returns the time for one answer, if the night is red anyway. Further runs would mostly repeat its failure."""
        run_seconds = [_estimate_run_seconds(results, each) for each in self._open_subjects if each.is_urgent]
        jobs = sum(tally.wall_seconds for tally in results.tallies) / max(1.0, results.elapsed_seconds)
        return ANSWER_RUNS * max(run_seconds, default=0.0) / max(1.0, jobs)

    def run_all(self, report: CampaignReport, seconds: float, spare_seconds: float) -> None:
        """Leaves `spare_seconds` of that time once it has found a failure's commit. Ctrl-C stops only this."""
        deadline = time.monotonic() + seconds

        def has_time_for(run_seconds: float) -> bool:
            has_answer = any(each.bisection.signature and each.bisection.culprit for each in open_searches)
            return time.monotonic() + run_seconds + (spare_seconds if has_answer else 0) < deadline

        try:
            comparisons = summarize_comparisons(report.metadata, report.compared)
            subjects = self._finder.find_subjects(report.results, report.known, comparisons)
            searches = [
                NightSearch(subject, self._folder, self._metadata, history)
                for subject in subjects
                if (history := self._finder.open_history(self._metadata.cells[subject.cell]))
            ]
            open_searches = [each for each in searches if each.bisection.is_open]
            if searches:
                with interrupt_after(max(0.0, seconds) + OVERTIME_SECONDS):
                    self._advance_searches(searches, has_time_for)
        except KeyboardInterrupt:
            self._progress.print_message("interrupted: the next night continues the bisections")
        except Exception:  # Nothing may keep the campaign from reporting the failure itself.
            logger.exception("the bisections of %s have ended with an error", self._folder)

    def _update_subjects(self, results: CampaignResults, known: Sequence[KnownFailure]) -> None:
        """Clean runs can show that a failure is gone, so it looks again whenever their number has doubled."""
        buckets = ((key, each.status, min(each.runs, URGENT_SIGHTINGS)) for key, each in results.buckets.items())
        keys = results.run_count.bit_length(), frozenset(buckets)
        if keys != self._trigger_keys:
            self._trigger_keys = keys
            self._open_subjects = [
                each for each in self._finder.find_subjects(results, known) if each.bisection.is_open
            ]

    def _advance_searches(self, searches: Sequence[NightSearch], has_time_for: HasTime) -> None:
        def save() -> None:
            write_bisections(self._folder, [each.bisection for each in searches])

        save()
        for search in searches:
            if search.bisection.is_open and has_time_for(0):
                self._progress.print_message(f"bisecting {search.bisection.name}")
                found = (each.bisection.culprit for each in searches if each.bisection.signature)
                culprits = frozenset(culprit.commit for culprit in found if culprit)
                try:
                    search.advance(has_time_for, self._max_jobs, culprits, self._progress, save)
                except ResultsWriteError as error:
                    search.bisection = replace(search.bisection, reason=f"{error}; {UNFINISHED_REASON}")
                except Exception as error:  # The other searches must go on.
                    logger.exception("the bisection of %s has ended with an error", search.bisection.name)
                    problem = f"{type(error).__name__}: {error}".partition("\n")[0]
                    search.bisection = replace(search.bisection, reason=f"{problem}; {UNFINISHED_REASON}")
                finally:
                    save()


def _estimate_run_seconds(results: CampaignResults, subject: Subject) -> float:
    tally = results.tallies[subject.cell]
    return tally.wall_seconds / max(1, tally.run_count)

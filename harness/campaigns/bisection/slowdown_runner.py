"""Makes the pairs of runs that a search for a slowdown asks for: `compare`'s, of the good end and one commit.

Only one pair runs at a time, since another would disturb its figures. All builds are clean, even if the adapter allows
reuse: no confirmation follows that would notice another revision's program.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection

from msgspec.structs import replace

from splitbrain.harness.adapters.catalog import inspect_code_under_test
from splitbrain.harness.adapters.preparation.git_builds import FullDiskError
from splitbrain.harness.campaigns.bisection.reproducers import delete_runs_without_failure
from splitbrain.harness.campaigns.bisection.slowdown_search import SlowdownSearch
from splitbrain.harness.campaigns.compare.comparison_result import PairedRuns
from splitbrain.harness.campaigns.compare.metrics import RunMetrics
from splitbrain.harness.campaigns.compare.paired_runs import (
    ComparisonSpec,
    run_pair,
    should_alternate_load_between_builds,
    validate_builds_and_make_run_plan,
)
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import COMPARISON_SIDES
from splitbrain.harness.defaults import MIN_RUN_SECONDS
from splitbrain.harness.diagnosis.failure import identify
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress

PAIRS_FOLDER = "pairs"
FIGURES_UNDER_FAULTS = frozenset({"availability", "failover"})


def make_comparison_plan(plan: Plan) -> Plan:
    """Leaves the length of the runs to the comparison, and their rate too if it measures the throughput."""
    return replace(plan, seconds=0.0, rate=0.0 if should_alternate_load_between_builds(plan) else plan.rate, block=1)


def _drop_unmeasured_faults(plan: Plan, figures: Collection[str]) -> Plan:
    """Most figures come from the period before the faults. A run that needs no other can end with it."""
    if not should_alternate_load_between_builds(plan) or not FIGURES_UNDER_FAULTS.isdisjoint(figures):
        return plan
    explicit_fields = tuple(sorted({*plan.explicit_fields, "faults"}))
    seconds = plan.seconds or MIN_RUN_SECONDS
    return replace(plan, faults=(), seconds=seconds, explicit_fields=explicit_fields)


class SlowdownRunner:
    def __init__(
        self, search: SlowdownSearch, plan: Plan, progress: ProgressReporter, *, keeps_passes: bool = True
    ) -> None:
        """`plan` is as in a `ComparisonSpec`."""
        self._search = search
        self._plan = replace(_drop_unmeasured_faults(plan, search.limits), name=PAIRS_FOLDER)
        self._progress = progress
        self._keeps_passes = keeps_passes
        self._plans: dict[str, Plan] = {}  # of the commits that have been built
        self._runs: list[tuple[str, RunMetrics]] = []

    def run_search(self, has_time_for: Callable[[float], bool] = lambda _seconds: True) -> None:
        """Returns when the search or its time has ended. Raises `KeyboardInterrupt` at Ctrl-C."""
        pair_seconds = 0.0
        while not self._search.is_finished and has_time_for(pair_seconds):
            index = self._search.choose_commit()
            if self._build_commit(0) and self._build_commit(index):
                started = time.monotonic()
                self._measure_commit(index)
                pair_seconds = time.monotonic() - started

    def _make_spec(self, index: int) -> ComparisonSpec:
        commits = self._search.commits
        return ComparisonSpec(self._plan, f"git:{commits[0].commit}", f"git:{commits[index].commit}")

    def _build_commit(self, index: int) -> bool:
        """Returns False if that has changed the range. The cache may have dropped the build since its last pair."""
        plan, commits = self._plan, self._search.commits
        commit = commits[index].commit
        try:
            build, print_message = f"git:{commit}", self._progress.print_message
            code = inspect_code_under_test(plan.system, build, plan.cluster, print_message, plan.options, clean=True)
            if commit not in self._plans:
                self._plans[commit] = validate_builds_and_make_run_plan(self._make_spec(index), self._progress)
        except FullDiskError:
            raise
        except (ClusterError, UsageError) as error:
            self._search.skip_commit(index, str(error))
            self._progress.print_message(self._search.describe_step(index, ""))
            return False
        self._search.record_build(commit, code.outputs_digest)
        return len(self._search.commits) == len(commits)

    def _measure_commit(self, index: int) -> None:
        search, spec = self._search, self._make_spec(index)
        plan = self._plans[search.commits[index].commit]
        # The adapter is the same for all revisions, and the bad end's pairs have checked it.
        plan = replace(plan, skip_adapter_check=plan.skip_adapter_check or index != search.bad_end)
        seed = search.run_count // 2 + 1
        good, tested = run_pair(plan, spec, PairedRuns(spec.a, spec.b, self._runs), seed, SilentProgress())
        records = (tested.record, good.record)
        search.other_failures.update(
            identify(finding).signature for record in records for finding in record.findings if finding.is_store_failure
        )
        if not self._keeps_passes:
            delete_runs_without_failure(records)
        if any(record.is_interrupted for record in records):
            raise KeyboardInterrupt
        self._runs += zip(COMPARISON_SIDES, (good, tested), strict=True)
        problem = next((each.headline for each in records if each.outcome != Outcome.PASS), "the runs lack that figure")
        shown = search.record_pair(index, good.metrics, tested.metrics, problem)
        self._progress.print_message(search.describe_step(index, shown))

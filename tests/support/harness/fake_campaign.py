"""Runs campaigns without clusters: a fake runner decides each run's findings, and writes a minimal folder for it."""

from __future__ import annotations

import datetime as dt
from collections.abc import Callable, Sequence
from functools import cache, partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import msgspec
from msgspec.structs import replace

from splitbrain.harness.adapters.builtin.builds import hash_source_files
from splitbrain.harness.campaigns.campaign import run_campaign
from splitbrain.harness.campaigns.campaign_outcome import CampaignReport
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.jobs import PlanRunner, run_job
from splitbrain.harness.campaigns.matrix import Cell, expand_campaign
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.rerun_command import format_rerun_command_outside_campaign
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.findings import Finding, worst_outcome
from splitbrain.harness.diagnosis.marks import KnownFailure, TriageStatus, find_deciding_entries
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.text.findings import format_findings_as_lines
from splitbrain.harness.runner.run_result import RunResult, make_run_result
from splitbrain.harness.util.progress import ProgressReporter, SilentProgress
from tests.support.harness.aliases import make_aliases
from tests.support.harness.inline_pool import InlinePool

SMALL_CAMPAIGN = Campaign(
    "small", (Matrix(seeds="1..2", builds=("current", "bug:no-dedup"), workloads=("register",), faults=("none",)),)
)
# The evidence contains characters that XML and HTML must escape.
GENERIC_VIOLATION = Finding(Outcome.VIOLATION, Check.INVARIANT, "form", evidence="because of <violation> \x00 & more")
SHALLOW = Finding(Outcome.INCONCLUSIVE, Check.PASS_CRITERION, subject="operations", is_about_depth=True)
INCONCLUSIVE_CHECK = Finding(Outcome.INCONCLUSIVE, Check.UNDECIDED, subject="register", evidence="out of time")
INFRASTRUCTURE_PROBLEM = Finding(Outcome.INFRASTRUCTURE, Check.INFRASTRUCTURE_ERROR, evidence="no free port")
INTERRUPTION = Finding(Outcome.INCONCLUSIVE, Check.INTERRUPTED)
STALE_FOLLOWER_READ = Finding(
    Outcome.VIOLATION, Check.HISTORY, "stale-read", "follower", "register", "linearizable", evidence="it lacks a"
)
VIOLATION_BY_BUG = {
    "bug:vote-twice": Finding(Outcome.VIOLATION, Check.INVARIANT, "one-vote-a-term", evidence="n2 voted twice"),
    "bug:quorum-half": Finding(Outcome.VIOLATION, Check.INVARIANT, "vote-quorum", evidence="n3 leads with 2 votes"),
    "bug:no-dedup": Finding(Outcome.VIOLATION, Check.INVARIANT, "exactly-once", evidence="n1 applied a retry"),
}

# Hashing the harness takes longer than the rest of a fake campaign.
hash_source_files_once = cache(hash_source_files)


def make_result_with_findings(plan: Plan, *findings: Finding) -> RunResult:
    """Returns a result whose outcome and reasons follow from the findings. Without findings, it is a pass."""
    if not findings:
        return replace(make_run_result(plan, Outcome.PASS, []), reasons=["fine"])
    outcome = worst_outcome(finding.outcome for finding in findings)
    return replace(
        make_run_result(plan, outcome, []), reasons=format_findings_as_lines(findings), findings=list(findings)
    )


class FakeRunner:
    """Replaces real runs. `choose_findings` returns the findings of each run, and None or [] for a pass."""

    def __init__(self, choose_findings: Callable[[Plan], Finding | list[Finding] | None] = lambda _plan: None) -> None:
        self.runs: list[tuple[str, int]] = []  # Each entry is the build and the seed of a run.
        self._choose_findings = choose_findings

    def __call__(self, plan: Plan, _progress: ProgressReporter, _argv: list[str] | None) -> RunResult:
        self.runs.append((plan.build, plan.seed))
        chosen = self._choose_findings(plan) or []
        findings = chosen if isinstance(chosen, list) else [chosen]
        folder = Path(plan.out, plan.name, f"{dt.datetime.now(dt.UTC):%Y%m%dT%H%M%S.%f}Z-{plan.build}-{plan.seed}")
        folder.mkdir(parents=True)
        record = replace(
            make_result_with_findings(plan, *findings),
            run=str(folder),
            operations={"ok": 100, "fail": 1, "info": 2},
            wall_seconds=15.5,
            command=format_rerun_command_outside_campaign(plan),
        )
        build = {"name": plan.build, "revision": "0123456789abcdef", "dirty": True}
        run_json = {**msgspec.to_builtins(record), "build": build, "plan": plan}
        (folder / "run.json").write_bytes(msgspec.json.encode(run_json))
        (folder / "history.jsonl").write_bytes(b"x" * 1000)
        return record

    @property
    def seeds(self) -> list[int]:
        return [seed for _, seed in self.runs]


def run_fake_campaign(
    out: Path,
    runner: PlanRunner,
    campaign: Campaign = SMALL_CAMPAIGN,
    *,
    fresh: bool = False,
    file_folder: Path | None = None,
) -> CampaignReport:
    """Runs a campaign in this process. Its list of known failures is in `file_folder`, which defaults to `out`."""
    pool = InlinePool(partial(run_job, runner=runner))
    file = (file_folder or out) / f"{campaign.name}.toml"
    with patch("splitbrain.harness.campaigns.campaign.hash_source_files", hash_source_files_once):
        return run_campaign(campaign, file, out, SilentProgress(), fresh=fresh, pool=pool)


def run_nightly_campaign(
    folder: Path, *failing_builds: str, runner: FakeRunner | None = None, **fields: Any
) -> CampaignReport:
    """Runs three fresh seeds of `current` and of each planted bug in `failing_builds`, which fails in every run.

    The campaign is called "nightly". Its files are in `folder`, and its results in `folder / "results"`.
    """
    runner = runner or FakeRunner(lambda plan: VIOLATION_BY_BUG.get(plan.build))
    campaign = Campaign("nightly", (Matrix(seeds="fresh 3", builds=("current", *failing_builds)),), **fields)
    return run_fake_campaign(folder / "results", runner, campaign, file_folder=folder)


def run_campaign_with_findings(folder: Path, *findings_per_run: list[Finding]) -> CampaignReport:
    """Runs a campaign like `run_nightly_campaign`, but with one run of `current` for each list of findings."""
    campaign = Campaign("nightly", (Matrix(seeds=f"1..{len(findings_per_run)}"),))
    runner = FakeRunner(lambda plan: findings_per_run[plan.seed - 1])
    return run_fake_campaign(folder / "results", runner, campaign, file_folder=folder)


def expand_to_cells(campaign: Campaign) -> tuple[Cell, ...]:
    return expand_campaign(campaign, Path("/nowhere/campaign.toml"), campaign.name)


def find_mark_status(
    known: Sequence[KnownFailure], signature: str, build: str, former: tuple[str, ...] = ()
) -> TriageStatus | None:
    entries = find_deciding_entries(known, Failure(signature, aliases=make_aliases("1.1", *former)), build)
    return entries[0].status if entries else None

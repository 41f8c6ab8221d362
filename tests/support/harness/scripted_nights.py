"""Plays nights of a campaign whose builds and failures a test chooses, for tests of the history and its pages."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path

import pyarrow.parquet as pq
from msgspec.structs import replace

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.campaigns.campaign_outcome import CampaignReport, derive_night_lives, summarize_failure_groups
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.history.states import FailureState, list_failures
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import ProgressReporter
from tests.support.harness.fake_campaign import STALE_FOLLOWER_READ, FakeRunner, run_fake_campaign
from tests.support.harness.run_file_edits import update_json_file

COMMIT_A, COMMIT_B, COMMIT_C = (letter * 40 for letter in "abc")


def play_night(
    folder: Path,
    commit: str,
    failures: int | Sequence[Finding] = 0,
    *,
    runs: int = 6,
    faults: str = "partition",
    dirty: bool = False,
) -> CampaignReport:
    """The first seeds have the `failures`, or that many stale reads. The results are in `folder / "results"`."""
    findings = [STALE_FOLLOWER_READ] * failures if isinstance(failures, int) else failures
    fake = FakeRunner(lambda plan: list(findings[plan.seed - 1 : plan.seed]))

    def run_on_commit(plan: Plan, progress: ProgressReporter, argv: list[str] | None) -> RunResult:
        record = fake(plan, progress, argv)
        update_json_file(Path(record.run, "run.json"), build={"name": plan.build, "revision": commit, "dirty": dirty})
        return replace(record, build_identity=BuildIdentity(commit=commit, dirty=dirty))

    campaign = Campaign("nightly", (Matrix(seeds=f"1..{runs}", faults=(faults,)),), bisect=False)
    return run_fake_campaign(folder / "results", run_on_commit, campaign, file_folder=folder)


def convert_to_release_1_2(night: Path) -> None:
    """Removes what release 1.2 did not store."""
    jobs = [json.loads(line) for line in (night / "runs.jsonl").read_text().splitlines()]
    update_json_file(
        night / "campaign.json", revision=jobs[0]["record"]["build_identity"].get("commit", ""), dirty=False
    )
    for job in jobs:
        del job["record"]["build_identity"]
    (night / "runs.jsonl").write_text("".join(f"{json.dumps(job)}\n" for job in jobs))
    summary = json.loads((night / "findings.json").read_text())
    for key in ("outcome", "is_only_slower", "headline", "duration_seconds", "combinations", "comparisons", "ended"):
        del summary[key]
    (night / "findings.json").write_text(json.dumps(summary))
    table = pq.read_table(night / "runs.parquet")
    pq.write_table(
        table.drop_columns(["signature", "build_id", "commit", "dirty", "combination"]), night / "runs.parquet"
    )


def list_night_failures(report: CampaignReport) -> list[FailureState]:
    """Returns those about which the night has news."""
    lives = derive_night_lives(report, summarize_failure_groups(report))
    return [each for each in list_failures(lives.values()) if each.is_news]

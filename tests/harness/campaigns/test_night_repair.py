"""Tests that the next night works, whatever the last one has left behind, and that it says what was lost."""

import shutil
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from splitbrain.harness.adapters.catalog import CodeUnderTest
from splitbrain.harness.campaigns import campaign as campaign_module
from splitbrain.harness.campaigns.config import Campaign, Matrix, Retention
from splitbrain.harness.campaigns.failure_groups import read_campaign_summary
from splitbrain.harness.campaigns.progress_journal import write_campaign_metadata
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.run_dir import MIB, MIN_FREE_BYTES, ResultsWriteError
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.fake_campaign import GENERIC_VIOLATION, INTERRUPTION, FakeRunner, run_fake_campaign

CAMPAIGN = Campaign("nightly", (Matrix(seeds="1..4"),))
CHANGED = replace(CAMPAIGN, matrix=(Matrix(seeds="5..6"),))


def play(out, findings=(), campaign=CAMPAIGN, **options):
    """`findings` are those of the seeds from 1 on."""
    by_seed = dict(enumerate(findings, 1))
    return run_fake_campaign(out, FakeRunner(lambda plan: by_seed.get(plan.seed)), campaign, **options)


def read_page(report):
    return (report.folder / "summary.md").read_text()


def cut(path):
    path.write_bytes(path.read_bytes()[: path.stat().st_size // 2])


@pytest.mark.parametrize("campaign, fresh", [(CHANGED, False), (CAMPAIGN, True)])
def test_abandoned_night_is_closed_and_its_failure_can_be_marked(tmp_path, splitbrain, campaign, fresh):
    first = play(tmp_path, [GENERIC_VIOLATION, INTERRUPTION])
    second = play(tmp_path, campaign=campaign, fresh=fresh)
    assert (first.ended, second.outcome) == (False, Outcome.PASS)
    assert f"The interrupted night {first.folder.name} has 1 failure without a mark" in read_page(second)
    assert read_campaign_summary(first.folder).outcome == Outcome.VIOLATION
    splitbrain("triage", str(first.folder), "--known", "all")
    assert 'status = "known"' in (tmp_path / "known.toml").read_text()
    assert not play(tmp_path).metadata.repairs


def test_abandoned_night_without_a_failure_is_no_pass(tmp_path):
    first = play(tmp_path, [None, INTERRUPTION])
    assert not play(tmp_path, campaign=CHANGED).metadata.repairs
    assert read_campaign_summary(first.folder).outcome == Outcome.INCONCLUSIVE
    assert "Not finished" in read_page(first)
    assert "the campaign has not ended" in (first.folder / "junit.xml").read_text()


def test_night_that_cannot_be_closed_is_named_and_stops_nothing(tmp_path):
    journal = play(tmp_path, [None, INTERRUPTION]).folder / "runs.jsonl"
    journal.unlink()
    journal.mkdir()
    second = play(tmp_path, campaign=CHANGED)
    assert second.outcome == Outcome.PASS
    assert f"The night {journal.parent.name} could not be closed" in read_page(second)


def test_running_night_is_not_closed_by_a_fresh_one(tmp_path):
    def start_another(plan):
        if plan.seed == 2:
            play(tmp_path, fresh=True)
            assert not (tmp_path / plan.name / "findings.json").exists()

    assert run_fake_campaign(tmp_path, FakeRunner(start_another), CAMPAIGN).outcome == Outcome.PASS


def test_second_night_is_refused_before_it_builds_a_new_commit(tmp_path, monkeypatch):
    builds = []

    def build(*_):
        builds.append(len(builds))
        if len(builds) == 1:
            with pytest.raises(UsageError, match="already running"):
                play(tmp_path)
        return CodeUnderTest(str(builds))

    monkeypatch.setattr(campaign_module, "inspect_code_under_test", build)
    assert (play(tmp_path).outcome, builds) == (Outcome.PASS, [0])


def test_cut_summary_is_rebuilt_so_that_its_failure_keeps_its_first_sighting(tmp_path):
    first = play(tmp_path, [GENERIC_VIOLATION])
    for name in ("findings.json", "runs.jsonl"):
        cut(first.folder / name)
    second = play(tmp_path, [GENERIC_VIOLATION])
    assert f"{first.folder.name}/findings.json was damaged" in read_page(second)
    assert read_campaign_summary(second.folder).groups[0].earlier_campaigns == 1
    assert read_campaign_summary(first.folder).runs == 4


@pytest.mark.parametrize("name", ["{night}/bisections.json", "{night}/campaign.json", ".search/store.json"])
def test_cut_file_is_set_aside_and_named_once(tmp_path, name):
    path = tmp_path / name.format(night=play(tmp_path).folder.name)
    path.parent.mkdir(exist_ok=True)
    path.write_text('{"runs": [')
    second = play(tmp_path)
    (kept,) = path.parent.glob(f"{path.name}.*.damaged")
    assert (second.outcome, kept.read_text()) == (Outcome.PASS, '{"runs": [')
    assert kept.name in read_page(second)
    assert not play(tmp_path).metadata.repairs


def add_logs(report):
    """Returns them in the order of the seeds."""
    logs = [run / "nodes/n1/stderr.log" for run in sorted(report.folder.glob("*Z-*"))]
    for log in logs:
        log.parent.mkdir(parents=True)
        log.write_text("x" * 1000)
    return logs


def shrink_disk(monkeypatch, logs, spare_logs):
    """The disk has plenty of space once only so many of these logs are left, and too little for a run before."""

    def measure(_path):
        is_full = sum(log.exists() for log in logs) > spare_logs
        return SimpleNamespace(total=1000 * MIB, free=MIN_FREE_BYTES // 2 if is_full else 500 * MIB)

    monkeypatch.setattr(shutil, "disk_usage", measure)


@pytest.mark.parametrize("spare_logs, kept", [(4, [1, 2, 3, 4]), (3, [1, 2, 4]), (2, [1, 2])])
def test_full_disk_costs_only_as_many_logs_of_passes_as_it_must(tmp_path, monkeypatch, spare_logs, kept):
    first = play(tmp_path, [GENERIC_VIOLATION, GENERIC_VIOLATION])
    logs = add_logs(first)
    shrink_disk(monkeypatch, logs, spare_logs)
    second = play(tmp_path)
    assert [seed for seed, log in enumerate(logs, 1) if log.exists()] == kept
    assert ("The disk was nearly full" in read_page(second)) == (spare_logs < 4)
    assert len(list(first.folder.glob("*/history.jsonl"))) == 4


def test_full_disk_spares_the_example_and_the_last_run_of_a_failure(tmp_path, monkeypatch):
    first = play(tmp_path, [GENERIC_VIOLATION] * 4)
    logs = add_logs(first)
    shrink_disk(monkeypatch, logs, 0)
    with pytest.raises(ResultsWriteError, match="are free"):
        play(tmp_path)
    assert [log.exists() for log in logs] == [True, False, False, True]


@pytest.mark.parametrize("keep", [Retention(), Retention(gigabytes=1e-9)])
def test_runs_of_an_earlier_release_are_deleted_only_by_keep(tmp_path, monkeypatch, keep):
    first = play(tmp_path)
    write_campaign_metadata(first.folder, replace(first.metadata, ended=True, may_be_pruned=False))
    logs = add_logs(first)
    shrink_disk(monkeypatch, logs, 0)
    if keep.gigabytes:
        assert play(tmp_path, campaign=replace(CAMPAIGN, keep=keep)).outcome == Outcome.PASS
    else:
        with pytest.raises(ResultsWriteError, match="are free"):
            play(tmp_path)
    assert sum(log.exists() for log in logs) == (0 if keep.gigabytes else 4)


def test_killed_run_keeps_no_more_than_another(tmp_path, monkeypatch):
    monkeypatch.setattr("splitbrain.harness.run_pruning.MAX_NODE_FILES_BYTES", 100)

    def leave_killed_run(plan):
        data = tmp_path / plan.name / f"20270101T000000.000Z-killed-{plan.seed}/nodes/n1/data"
        data.mkdir(parents=True)
        (data / "large").write_text("x" * 1000)
        (data.parents[2] / "run.json").write_text("{")

    night = run_fake_campaign(tmp_path, FakeRunner(leave_killed_run), CAMPAIGN).folder
    assert (len(list(night.glob("*/nodes/left-out.txt"))), list(night.rglob("large"))) == (4, [])


def test_flood_of_a_run_that_was_killed_after_its_verdict_stops_no_night(tmp_path, monkeypatch):
    (log, *_) = add_logs(play(tmp_path, [GENERIC_VIOLATION]))
    monkeypatch.setattr("splitbrain.harness.run_pruning.MAX_NODE_FILES_BYTES", 100)
    shrink_disk(monkeypatch, [log], 0)
    assert "the nodes' files of killed runs were cut" in read_page(play(tmp_path))
    assert (log.parents[1] / "left-out.txt").exists()

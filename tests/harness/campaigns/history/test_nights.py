"""Tests the reader of the history, and the table of every seed, on nights of this and of an earlier release."""

import json
import re
import shutil

import pandas as pd
import pyarrow.parquet as pq
import pytest
from msgspec.structs import replace

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.campaigns.compare.comparison_result import Comparison
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.failure_groups import JOURNAL_FILE
from splitbrain.harness.campaigns.history import nights
from splitbrain.harness.campaigns.history.night_counts import NightBuilds, summarize_comparisons
from splitbrain.harness.campaigns.history.nights import read_earlier_nights, read_night, read_nights
from splitbrain.harness.campaigns.history.records import name_combinations
from splitbrain.harness.campaigns.history.seed_table import OPTIONAL_COLUMNS
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.campaigns.night_table import RunRow
from splitbrain.harness.campaigns.progress_journal import CampaignMetadata, write_campaign_metadata
from splitbrain.harness.campaigns.tallies import CampaignResults
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.observation import Observation
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.classification import Classification
from splitbrain.runs import runs
from tests.support.harness.fake_campaign import (
    INFRASTRUCTURE_PROBLEM,
    STALE_FOLLOWER_READ,
    FakeRunner,
    expand_to_cells,
    make_result_with_findings,
    run_fake_campaign,
)
from tests.support.harness.run_file_edits import update_json_file
from tests.support.harness.scripted_nights import COMMIT_A, COMMIT_B, convert_to_release_1_2, play_night


def count_failures_by_build(table: pd.DataFrame) -> dict[str, tuple[int, int]]:
    return {build: (int((rows.signature != "").sum()), len(rows)) for build, rows in table.groupby("build_id")}


@pytest.mark.parametrize("is_earlier_release", [False, True])
def test_every_seed_has_a_row_although_folders_were_deleted(tmp_path, is_earlier_release):
    first, second = play_night(tmp_path, COMMIT_A), play_night(tmp_path, COMMIT_B, 2)
    for report in (first, second):
        if is_earlier_release:
            convert_to_release_1_2(report.folder)
        for record in report.results.records[1:]:
            shutil.rmtree(record.run)
    results = tmp_path / "results"
    plain, seeds = runs(results), runs(results, every_seed=True)

    assert count_failures_by_build(plain) == {COMMIT_A[:12]: (0, 1), COMMIT_B[:12]: (1, 1)}
    assert set(seeds) - set(plain) == {"combination", "simulated_seconds"}
    assert sorted(seeds.run[seeds.run != ""]) == sorted(plain.run)
    failed = seeds[:2]
    assert (sorted(failed.seed), set(failed.signature), set(failed.kind)) == ([1, 2], *[{"stale-read/follower"}] * 2)
    assert count_failures_by_build(seeds) == {COMMIT_A[:12]: (0, 6), COMMIT_B[:12]: (2, 6)}


def test_night_of_an_earlier_release_reads_like_a_new_one_and_stays_unchanged(tmp_path):
    folder = play_night(tmp_path, COMMIT_A, [STALE_FOLLOWER_READ, INFRASTRUCTURE_PROBLEM]).folder
    new = read_night(folder)
    (combination,) = new.combinations
    assert (combination.runs, combination.judged, combination.failed) == (6, 5, 1)
    assert (combination.count_failed(["stale-read/follower"]), combination.count_failed(["lost-update"])) == (1, 0)
    convert_to_release_1_2(folder)
    files = {path: path.stat().st_mtime_ns for path in folder.iterdir()}
    old = read_night(folder)
    assert (old.combinations, old.outcome, old.groups) == (new.combinations, new.outcome, new.groups)
    assert files == {path: path.stat().st_mtime_ns for path in folder.iterdir()}


def test_named_faults_of_an_earlier_release_keep_their_schedule_version(tmp_path):
    folder = play_night(tmp_path, COMMIT_A, 1, faults="kill").folder
    (new,) = read_night(folder).combinations
    convert_to_release_1_2(folder)
    metadata = folder / "campaign.json"
    metadata.write_text(re.sub(r',"schedule_version":\d', "", metadata.read_text()))
    update_json_file(metadata, version=2)
    assert read_night(folder).combinations[0].combination == f"{new.combination}, schedule version 1"


def test_byte_that_is_no_text_costs_only_its_line_of_the_journal(tmp_path):
    folder = play_night(tmp_path, COMMIT_A).folder
    convert_to_release_1_2(folder)
    journal = folder / "runs.jsonl"
    journal.write_bytes(journal.read_bytes().replace(b'"current"', b'"cur\xffent"', 1))
    assert read_night(folder).combinations[0].runs == 5


def test_cache_is_used_and_may_be_damaged_or_impossible(tmp_path, monkeypatch):
    convert_to_release_1_2(play_night(tmp_path, COMMIT_A).folder)
    results = tmp_path / "results"
    expected = runs(results, every_seed=True)
    with monkeypatch.context() as patched:
        patched.delattr(nights, "read_journal")
        assert runs(results, every_seed=True).equals(expected)
    next(results.glob(".history/*/*.parquet")).write_text("torn")
    assert runs(results, every_seed=True).equals(expected)
    shutil.rmtree(results / ".history")
    (results / ".history").write_text("not a folder")
    assert runs(results, every_seed=True).equals(expected)


def test_night_that_has_not_ended_is_listed_but_is_no_earlier_night(tmp_path):
    killed = play_night(tmp_path, COMMIT_A, 1)
    later = play_night(tmp_path, COMMIT_B)
    assert [night.folder for night in read_earlier_nights(later.folder, "nightly")] == [killed.folder.name]
    for name in ("findings.json", "runs.parquet"):
        (killed.folder / name).unlink()
    write_campaign_metadata(killed.folder, replace(killed.metadata, ended=False))
    assert list(read_earlier_nights(later.folder, "nightly")) == []
    listed, unreadable = read_nights(tmp_path / "results")
    assert ([(night.ended, night.runs) for night in listed], unreadable) == ([(True, 6), (False, 6)], [])
    assert len(runs(tmp_path / "results", every_seed=True)) == 12


def test_summary_alone_serves_the_history_and_its_missing_seeds_are_announced(tmp_path):
    folder = play_night(tmp_path, COMMIT_A).folder
    cached = tmp_path / "ci" / folder.name
    cached.mkdir(parents=True)
    shutil.copy(folder / "findings.json", cached)
    assert read_night(cached).combinations == read_night(folder).combinations
    with pytest.warns(UserWarning, match=folder.name):
        assert runs(cached.parent, every_seed=True).empty
    (cached / "findings.json").write_text("{")
    assert read_nights(cached.parent) == ([], [cached])


def test_build_that_changes_during_a_night_is_counted_apart(tmp_path):
    def run_on_moving_branch(plan, progress, argv):
        identity = BuildIdentity(commit=COMMIT_A if plan.seed == 1 else COMMIT_B)
        return replace(FakeRunner()(plan, progress, argv), build_identity=identity)

    report = run_fake_campaign(tmp_path, run_on_moving_branch, Campaign("x", (Matrix(seeds="1..3"),)))
    assert [(each.identity.commit, each.runs) for each in report.combinations] == [(COMMIT_A, 1), (COMMIT_B, 2)]


@pytest.mark.parametrize("versions, label", [(["v1", "v1"], "v1"), (["v1", "v2"], ""), ([], "")])
def test_run_without_an_identity_gets_that_of_the_others_only_if_they_agree(tmp_path, versions, label):
    cells = (Cell(Plan(system="etcd"), 3),)
    results = CampaignResults(cells, tmp_path)
    for version in versions:
        results.tallies[0].add_runs(RunRow(Classification.of(Outcome.PASS), BuildIdentity(version=version)), [1])
    builds = NightBuilds(CampaignMetadata(2, "x", "", "", "", cells, 3, revision=COMMIT_A), results)
    assert builds.identify(0, BuildIdentity()).label == label


def test_comparison_of_another_store_has_the_identities_of_both_builds():
    cell = Cell(Plan(system="etcd"), 1, against="git:v1")
    sides = {"git:v1": COMMIT_A, "current": COMMIT_B}
    records = [
        replace(make_result_with_findings(replace(cell.plan, build=build)), build_identity=BuildIdentity(commit))
        for build, commit in sides.items()
    ]
    comparison = Comparison(Outcome.PASS, "same", *sides, [1], [], [], True, False, [], records, "compare-1", 1.0)
    (compared,) = summarize_comparisons(CampaignMetadata(2, "x", "", "", "", (cell,), 1), [comparison])
    assert (compared.baseline_identity.commit, compared.identity.commit) == (COMMIT_A, COMMIT_B)


def test_name_of_a_commit_is_part_of_a_combination_only_if_it_tells_builds_apart():
    (cell,) = expand_to_cells(Campaign("x", (Matrix(seeds="1"),)))
    old, new, planted = (replace(cell, plan=replace(cell.plan, build=name)) for name in ("git:a", "git:b", "bug:x"))
    assert name_combinations([old]) == name_combinations([new]) == name_combinations([cell])
    assert name_combinations([planted]) != name_combinations([cell])
    assert len(set(name_combinations([old, new, cell, replace(cell, regression=True)]))) == 4


@pytest.mark.parametrize("is_of_earlier_release", [False, True])
def test_seeds_have_their_settings_pause_and_caveats(tmp_path, is_of_earlier_release):
    def run(*arguments):
        observation = Observation("run", ConditionSet(settings=("password=***", "snapshot=5")))
        return replace(FakeRunner()(*arguments), observation=observation, longest_pause_seconds=1.5, caveats=["a", "b"])

    folder = run_fake_campaign(tmp_path, run, Campaign("nightly", (Matrix(seeds="1"),))).folder
    if is_of_earlier_release:
        pq.write_table(pq.read_table(folder / "runs.parquet").drop_columns(OPTIONAL_COLUMNS), folder / "runs.parquet")
        (folder / JOURNAL_FILE).unlink()
    details = runs(tmp_path, every_seed=True)[list(OPTIONAL_COLUMNS)]
    assert details.dropna().to_numpy().tolist() == ([] if is_of_earlier_release else [["snapshot=5", 1.5, "a\nb"]])
    assert len(details) == 1


def test_folder_of_a_run_has_its_settings_pause_and_caveats(tmp_path):
    observation = {"run": "r", "conditions": {"settings": ["snapshot=5"]}}
    (tmp_path / "runs/r").mkdir(parents=True)
    stored = {"observation": observation, "longest_pause_seconds": 1.5, "caveats": ["a"]}
    (tmp_path / "runs/r/run.json").write_text(json.dumps(stored))
    assert runs(tmp_path)[list(OPTIONAL_COLUMNS)].to_numpy().tolist() == [["snapshot=5", 1.5, "a"]]

"""Tests the expansion of a campaign's matrices into cells with seeds."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.harness.adapters.loader import AdapterCapabilities
from splitbrain.harness.campaigns import matrix as matrix_module
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.matrix import expand_campaign, format_campaign_configuration_label
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.failures.scenario_paths import rebase_file_paths
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.fake_campaign import FakeRunner, expand_to_cells, run_fake_campaign, run_nightly_campaign
from tests.support.harness.plans import fit_plan_to_adapter


def test_each_entry_of_settings_becomes_one_cell_whose_name_shows_them() -> None:
    settings = ("", "flush=1", "peers=a,b, flush=2")
    cells = expand_to_cells(Campaign("x", (Matrix(seeds="1", systems=("etcd",), settings=settings),)))
    assert [cell.plan.options for cell in cells] == [(), ("flush=1",), ("peers=a,b", "flush=2")]
    assert [cell.plan.target_name for cell in cells] == ["etcd", "etcd flush=1", "etcd peers=a,b flush=2"]


@pytest.mark.parametrize("name", ["external", "elsewhere"])
def test_both_names_of_the_external_cluster_are_recognized(name: str) -> None:
    with pytest.raises(UsageError, match="needs --at"):
        expand_to_cells(Campaign("x", (Matrix(seeds="1", systems=("etcd",), clusters=(name,), faults=("none",)),)))


@pytest.mark.parametrize("is_explicit", [True, False])
def test_explicit_workloads_and_faults_are_not_fitted_to_the_adapter(*, is_explicit: bool) -> None:
    """The explicit values equal the defaults, and must still count as the user's choice."""
    fields = {"workloads": ("register,append",), "faults": ("partition,kill",)} if is_explicit else {}
    (cell,) = expand_to_cells(Campaign("x", (Matrix(seeds="1", systems=("etcd",), **fields),)))
    methods = ("read", "write", "cas", "append", "elements", "transact")
    capabilities = AdapterCapabilities(
        "Store", 8000, "linearizable", 1.0, (), "", "", {}, False, False, False, True, methods
    )
    plan = fit_plan_to_adapter(cell.plan, capabilities)
    assert (plan.workloads == ("register", "append")) == is_explicit
    assert (plan.faults == ("partition", "kill")) == is_explicit
    assert ("register+append" in format_campaign_configuration_label(cell.plan)) == is_explicit


def test_chaos_varies_only_the_fields_that_the_matrix_leaves_open() -> None:
    matrix = Matrix(seeds="1..9", clusters=("sim",), faults=("chaos",), workloads=("register,append",), nodes=5)
    (cell,) = expand_to_cells(Campaign("x", (matrix,)))
    plans = [generate_scenario(cell.make_plan_for_seed(seed)).plan for seed in cell.all_seeds]
    assert {(plan.nodes, plan.workloads) for plan in plans} == {(5, ("register", "append"))}
    assert len({plan.concurrency for plan in plans}) > 1


def test_adapter_paths_are_relative_to_the_campaign_file_or_else_to_the_working_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A timer can start a campaign from anywhere, but files of earlier releases have paths from the user's folder."""
    (tmp_path / "ci").mkdir()
    for name in ("ci/store.py", "ci/node", "old.py", "node.py"):
        (tmp_path / name).write_text("")
    monkeypatch.chdir(tmp_path)
    systems = ("store.py:Fast", "maelstrom:./node --fast", "old.py", "etcd", "maelstrom:python3 node.py")
    cells = expand_campaign(Campaign("x", (Matrix(seeds=(1,), systems=systems),)), Path("ci/x.toml"), "x")
    expected = ["ci/store.py:Fast", "maelstrom:ci/node --fast", "old.py", "etcd", "maelstrom:python3 node.py"]
    assert [cell.plan.system for cell in cells] == expected
    assert [rebase_file_paths(system, Path(), Path("ci")) for system in expected[:2]] == [*systems[:2]]


def test_fresh_seeds_differ_between_campaigns_and_are_stored_in_their_metadata(tmp_path: Path) -> None:
    runners = [FakeRunner(), FakeRunner()]
    reports = [run_nightly_campaign(tmp_path, runner=runner) for runner in runners]
    assert len({*runners[0].seeds, *runners[1].seeds}) == 6
    assert [report.metadata.cells[0].plan.seed for report in reports] == [runner.seeds[0] for runner in runners]


def test_long_ranges_of_seeds_are_compared_without_listing_them():
    first = Matrix(seeds="1..10000000000", block=1_000_000, clusters=("sim",), faults=("chaos",))
    adjacent, overlapping = (replace(first, seeds=f"{seed}..{seed + 1}") for seed in (10**10 + 1, 10**10))
    assert len(expand_to_cells(Campaign("long", (first, adjacent)))) == 2
    with pytest.raises(UsageError, match=r"same run twice.*seed 10000000000"):
        expand_to_cells(Campaign("long", (overlapping, first)))


@pytest.mark.parametrize(
    "matrix, message",
    [
        (Matrix(seeds=(1,), builds=("bug:no-dedupe",)), "did you mean no-dedup"),
        (Matrix(seeds=(1,), workloads=("registers",)), "did you mean register"),
        (Matrix(seeds=(1,), faults=("partitions",)), "did you mean partition"),
        (Matrix(seeds=(1, 1)), "has the same run twice"),
        (Matrix(seeds="5..1"), "seeds must be A..B"),
        (Matrix(seeds=()), "has no runs"),
        (Matrix(seeds="1..99999999999999"), "has more than 50 runs"),
        (Matrix(seeds=(1,), time=1.0), "--time must be between"),
        (Matrix(seeds="fresh"), r"would never end: give it a budget \(time = .6h.*seeds = .fresh 20"),
    ],
)
def test_invalid_matrix_is_rejected_before_anything_is_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, matrix: Matrix, message: str
) -> None:
    monkeypatch.setattr(matrix_module, "MAX_JOBS", 50)
    runner = FakeRunner()
    with pytest.raises(UsageError, match=message):
        run_fake_campaign(tmp_path / "out", runner, Campaign("wrong", (matrix,)))
    assert runner.runs == []
    assert not (tmp_path / "out").exists()

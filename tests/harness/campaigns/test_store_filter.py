"""Tests `campaign --system` and `campaign --jobs`, which run a part of a campaign, and several runs at a time."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from splitbrain.harness.campaigns.config import Campaign, Matrix, ScenarioEntry
from splitbrain.harness.campaigns.store_filter import restrict_campaign_to_systems
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.cli import RunCli

CAMPAIGN = Campaign(
    "hunt",
    (Matrix("fresh", systems=("etcd", "etcd-lock", "../examples/shop/shop.py")), Matrix("fresh", systems=("redis",))),
    scenario=(ScenarioEntry("other.json"),),
    regressions="regressions.toml",
)
TWO_SYSTEMS = """
name = "two"
[[matrix]]
seeds = [1, 2]
clusters = ["sim"]
faults = ["none"]
time = 10
rate = 50
[[matrix]]
systems = ["missing.py"]
seeds = [1]
"""


def test_only_the_named_systems_remain_under_a_name_of_their_own() -> None:
    expected = Campaign("hunt-etcd-shop", (Matrix("fresh", systems=("etcd", "../examples/shop/shop.py")),))
    assert restrict_campaign_to_systems(CAMPAIGN, ["shop", "etcd"]) == expected
    assert restrict_campaign_to_systems(CAMPAIGN, ["../examples/shop/shop.py", "etcd"]) == expected


@pytest.mark.parametrize("system", ["/home/ann/.pyenv/shop.py", "tests.python/shop.py:Shop"])
def test_the_folders_of_an_adapter_do_not_change_its_name(system: str) -> None:
    campaign = Campaign("hunt", (Matrix("fresh", systems=(system,)),))
    assert restrict_campaign_to_systems(campaign, ["shop"]).matrix == campaign.matrix


@pytest.mark.parametrize("names", [["etcd", "zookeeper"], [""]])
def test_a_system_that_the_file_lacks_is_refused(names: list[str]) -> None:
    with pytest.raises(UsageError, match="unknown system"):
        restrict_campaign_to_systems(CAMPAIGN, names)


@pytest.mark.thorough
@pytest.mark.slow
@pytest.mark.usefixtures("without_reports")
def test_the_other_systems_need_not_be_installed(splitbrain: RunCli, tmp_path: Path) -> None:
    file = tmp_path / "two.toml"
    file.write_text(TWO_SYSTEMS)
    options = ("--system", "splitbrain", "--jobs", "2", "--out", str(tmp_path), "--json")
    process = splitbrain("campaign", str(file), *options)
    assert process.returncode == 0, process.stderr
    assert json.loads(process.stdout)["seeds"] == 2
    assert (tmp_path / "two-splitbrain" / "summary.md").is_file()

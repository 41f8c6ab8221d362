"""Tests that campaigns/hunt.toml gives every store the same time."""

from __future__ import annotations

from collections import Counter

from splitbrain.harness.campaigns.config import read_campaign
from splitbrain.harness.campaigns.matrix import expand_campaign
from tests.support.source_tree import ROOT


def test_each_store_gets_an_hour_besides_its_watches() -> None:
    file = ROOT / "campaigns" / "hunt.toml"
    seconds_by_store: Counter[str] = Counter()
    for cell in expand_campaign(read_campaign(file), file, "hunt"):
        store = "nats" if cell.plan.system.startswith("nats-") else cell.plan.system
        if cell.plan.workloads != ("watch",):
            seconds_by_store[store] += cell.budget_seconds
    assert len(seconds_by_store) >= 8
    assert set(seconds_by_store.values()) == {3600}

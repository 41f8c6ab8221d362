"""Partitions and delays where the network does not do as it should; it is played here."""

from __future__ import annotations

import itertools
from collections.abc import Collection

import pytest

from splitbrain.harness.faults.network_delay import PROBES_BEFORE
from splitbrain.harness.net.interface import AddressPair
from splitbrain.harness.util.errors import HostError
from tests.support.harness.fault_fixture import FaultFixture

EDGES = [("n1", "n2"), ("n2", "n1")]
WHOLE = ["installed", "bitten", "healed", "heal-shown"]


def cut(stage: FaultFixture) -> None:
    stage.run_fault("partition", edges=EDGES)


def slow(stage: FaultFixture) -> None:
    stage.run_fault("delay", edges=EDGES, delay_ms=60, jitter_ms=0)


def test_a_partition_on_the_stage_bites_and_heals(stage: FaultFixture) -> None:
    cut(stage)
    assert stage.phases == WHOLE
    assert stage.progress[-1][1] == {"probes_passed": 6}


def test_on_a_kernel_that_counts_nothing_the_probes_show_a_partition(
    stage: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stage.network, "dropped", dict)
    cut(stage)
    assert stage.phases == WHOLE
    assert stage.progress[1][1]["packets_dropped"] == "not counted by this kernel: it is older than 5.7"


def test_a_cut_that_was_made_though_its_answer_was_late_is_taken_back(
    stage: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In a long run one node was mute for nine minutes, by a partition that had failed."""

    def late(pairs: Collection[AddressPair]) -> None:
        stage.network.blocked_pairs |= set(pairs)
        raise HostError("no answer in time")

    monkeypatch.setattr(stage.network, "cut", late)
    cut(stage)
    assert stage.progress == [("failed", {"reason": "no answer in time"})]
    assert stage.network.blocked_pairs == set()


def test_a_cut_whose_fault_fails_is_healed(stage: FaultFixture) -> None:
    stage.network.probe_error = HostError("no probe today")
    cut(stage)
    assert stage.progress[-1] == ("failed", {"reason": "no probe today"})
    assert stage.phases == ["installed", "failed"]
    assert stage.network.blocked_pairs == set()


def test_a_heal_that_fails_is_told_as_such(stage: FaultFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    def refused(_pairs: Collection[AddressPair]) -> None:
        raise HostError("no heal today")

    monkeypatch.setattr(stage.network, "heal", refused)
    cut(stage)
    assert stage.phases == ["installed", "bitten", "heal-failed"]
    assert stage.progress[-1][1] == {"reason": "no heal today"}


def test_a_heal_that_fails_is_told_with_what_it_was_healed_for(
    stage: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refused(_pairs: Collection[AddressPair]) -> None:
        raise HostError("no heal today")

    monkeypatch.setattr(stage.network, "heal", refused)
    stage.network.probe_error = HostError("no probe today")
    cut(stage)
    assert stage.progress[-1] == (
        "heal-failed",
        {"reason": "no heal today; it was to be healed because of: no probe today"},
    )


def test_a_probe_that_fails_after_the_heal_leaves_it_not_shown(
    stage: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def healed(pairs: Collection[AddressPair]) -> None:
        stage.network.probe_error = HostError("no probe today")
        stage.network.blocked_pairs -= set(pairs)

    monkeypatch.setattr(stage.network, "heal", healed)
    cut(stage)
    assert stage.phases == ["installed", "bitten", "healed", "heal-not-shown"]


def test_a_heal_of_which_no_pair_is_free_is_not_shown(stage: FaultFixture) -> None:
    """Another fault cuts them all: that nothing was probed shows nothing."""
    stage.shorten_timeouts()
    stage.cuts.install_partition(stage.cuts.edges_to_address_pairs(EDGES))
    cut(stage)
    assert stage.phases == ["installed", "bitten", "healed", "heal-not-shown"]
    assert stage.progress[-1][1]["probes_passed"] == 0


def test_cuts_of_several_faults_end_one_by_one(stage: FaultFixture) -> None:
    first, second = stage.cuts.edges_to_address_pairs(EDGES[:1]), stage.cuts.edges_to_address_pairs(EDGES)
    stage.cuts.install_partition(first)
    stage.cuts.install_partition(second)
    stage.cuts.heal_partition(second)
    assert stage.network.blocked_pairs == set(first)
    stage.cuts.heal_partition(first)
    assert stage.network.blocked_pairs == set()


def test_pairs_whose_ends_stay_down_are_left_out_of_a_heal_and_named(stage: FaultFixture) -> None:
    stage.shorten_timeouts()
    stage.network.absent_addresses.add("clients of n1")
    cut(stage)
    assert stage.progress[-1] == (
        "heal-shown",
        {
            "probes_passed": 4,
            "left_out_with_an_end_down": [("address of n2", "clients of n1"), ("clients of n1", "address of n2")],
        },
    )


@pytest.mark.parametrize("away", [{"clients of n1"}, {"clients of n1", "clients of n2", "address of n1"}])
def test_a_bite_and_a_heal_wait_for_the_ends_that_are_down(
    stage: FaultFixture, monkeypatch: pytest.MonkeyPatch, away: set[str]
) -> None:
    """In the second case nothing can be probed at first: a cut that is asked to end holds on until it has bitten."""
    passing, looks = stage.network.probe_reachability, itertools.count(1)

    def comes_back(pairs: Collection[AddressPair]) -> dict[AddressPair, bool]:
        if next(looks) == 10:
            stage.network.absent_addresses.clear()
        return passing(pairs)

    stage.network.absent_addresses |= away
    monkeypatch.setattr(stage.network, "passing", comes_back)
    cut(stage)
    assert stage.phases == WHOLE
    assert stage.progress[-1] == ("heal-shown", {"probes_passed": 6})
    assert next(looks) > 10


def test_a_pair_that_stays_blocked_keeps_the_heal_from_being_shown(stage: FaultFixture) -> None:
    stage.shorten_timeouts()
    stage.network.ignores_heal = True
    cut(stage)
    assert stage.phases[-1] == "heal-not-shown"


def test_a_delay_on_the_stage_bites_and_heals(stage: FaultFixture) -> None:
    slow(stage)
    assert stage.phases == WHOLE
    assert stage.progress[1][1] == {
        "probes": 6,
        "median_ms_before": 1.0,
        "median_ms_during": 61.0,
        "least_ms_during": 61.0,
    }
    assert stage.progress[-1][1] == {"probes": 6, "median_ms_after": 1.0}


def test_a_delay_takes_effect_on_links_that_another_fault_held_when_it_began(
    stage: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    times, looks = stage.network.probe_latencies_ms, itertools.count(1)

    def held_at_first(pairs: Collection[AddressPair], seconds: float) -> dict[AddressPair, float]:
        return {
            pair: ms + 200 * (next(looks) <= PROBES_BEFORE * len(pairs)) for pair, ms in times(pairs, seconds).items()
        }

    monkeypatch.setattr(stage.network, "times", held_at_first)
    slow(stage)
    assert stage.phases == WHOLE
    assert stage.progress[1][1]["median_ms_before"] == 201.0


def test_a_delay_that_does_nothing_has_not_bitten(stage: FaultFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    stage.shorten_timeouts()
    for name in ("spoil", "mend"):
        monkeypatch.setattr(stage.network, name, lambda *_: None)
    slow(stage)
    assert stage.phases == ["installed", "not-bitten", "healed", "heal-shown"]
    assert "slowed by 60 ms, took 1.0 ms" in stage.cuts.check_delay_support()


def test_a_delay_whose_fault_fails_is_taken_away(stage: FaultFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    take = stage.network.add_impairment

    def then_refuse(*delay: object) -> None:
        take(*delay)  # type: ignore[arg-type]
        stage.network.probe_error = HostError("no probe today")

    monkeypatch.setattr(stage.network, "spoil", then_refuse)
    slow(stage)
    assert stage.phases == ["installed", "failed"]
    assert stage.network.delays == []


def test_links_that_stay_slow_keep_the_heal_from_being_shown(
    stage: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    stage.shorten_timeouts()
    monkeypatch.setattr(stage.network, "mend", lambda *_: None)
    slow(stage)
    assert stage.phases == ["installed", "bitten", "healed", "heal-not-shown"]


def test_partitions_are_refused_where_packets_do_not_pass_again(stage: FaultFixture) -> None:
    assert stage.cuts.check_partition_support() == ""
    stage.network.ignores_heal = True
    assert "do not pass again after the end of: played" in stage.cuts.check_partition_support()

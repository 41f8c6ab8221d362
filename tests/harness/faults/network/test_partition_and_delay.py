"""Tests partitions and delays on a fake network that fails in various ways."""

from __future__ import annotations

import itertools
from collections.abc import Collection

import pytest

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.network.delay import BASELINE_PROBE_COUNT
from splitbrain.harness.net.network_fault_interface import AddressPair
from splitbrain.harness.util.errors import HostError
from tests.support.harness.fault_fixture import FaultFixture

EDGES = [("n1", "n2"), ("n2", "n1")]
SUCCESSFUL_PHASES = [FaultPhase.INSTALLED, FaultPhase.TOOK_EFFECT, FaultPhase.HEALED, FaultPhase.HEAL_CONFIRMED]


def run_partition(fake_nodes: FaultFixture) -> None:
    fake_nodes.run_fault("partition", edges=EDGES)


def run_delay(fake_nodes: FaultFixture) -> None:
    fake_nodes.run_fault("delay", edges=EDGES, delay_ms=60, jitter_ms=0)


def test_partition_takes_effect_and_heals(fake_nodes: FaultFixture) -> None:
    run_partition(fake_nodes)
    assert fake_nodes.phases == SUCCESSFUL_PHASES
    assert fake_nodes.progress[-1][1] == {"probes_passed": 6}


def test_partition_that_blocks_nothing_reports_no_effect(
    fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    fake_nodes.shorten_timeouts()
    for name in ("install_partition", "heal_partition"):
        monkeypatch.setattr(fake_nodes.network, name, lambda *_: None)
    run_partition(fake_nodes)
    assert fake_nodes.phases[:2] == [FaultPhase.INSTALLED, FaultPhase.NO_EFFECT]
    assert FaultPhase.TOOK_EFFECT not in fake_nodes.phases


def test_probes_alone_confirm_partition_if_kernel_counts_no_drops(
    fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fake_nodes.network, "dropped_packet_counts", dict)
    run_partition(fake_nodes)
    assert fake_nodes.phases == SUCCESSFUL_PHASES
    assert fake_nodes.progress[1][1]["packets_dropped"] == "not counted by this kernel: it is older than 5.7"


def test_partition_is_rolled_back_if_its_installation_times_out(
    fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Covers a regression in which a failed partition left one node cut off for nine minutes."""

    def install_then_time_out(pairs: Collection[AddressPair]) -> None:
        fake_nodes.network.blocked_pairs |= set(pairs)
        raise HostError("no answer in time")

    monkeypatch.setattr(fake_nodes.network, "install_partition", install_then_time_out)
    run_partition(fake_nodes)
    assert fake_nodes.progress == [(FaultPhase.FAILED, {"reason": "no answer in time"})]
    assert fake_nodes.network.blocked_pairs == set()


def test_partition_is_healed_if_its_probe_fails(fake_nodes: FaultFixture) -> None:
    fake_nodes.network.probe_error = HostError("no probe today")
    run_partition(fake_nodes)
    assert fake_nodes.progress[-1] == (FaultPhase.FAILED, {"reason": "no probe today"})
    assert fake_nodes.phases == [FaultPhase.INSTALLED, FaultPhase.FAILED]
    assert fake_nodes.network.blocked_pairs == set()


def test_error_while_healing_is_reported_as_failed_heal(
    fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_to_heal(_pairs: Collection[AddressPair]) -> None:
        raise HostError("no heal today")

    monkeypatch.setattr(fake_nodes.network, "heal_partition", fail_to_heal)
    run_partition(fake_nodes)
    assert fake_nodes.phases == [FaultPhase.INSTALLED, FaultPhase.TOOK_EFFECT, FaultPhase.HEAL_FAILED]
    assert fake_nodes.progress[-1][1] == {"reason": "no heal today"}


def test_failed_heal_also_reports_the_error_that_caused_the_heal(
    fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_to_heal(_pairs: Collection[AddressPair]) -> None:
        raise HostError("no heal today")

    monkeypatch.setattr(fake_nodes.network, "heal_partition", fail_to_heal)
    fake_nodes.network.probe_error = HostError("no probe today")
    run_partition(fake_nodes)
    assert fake_nodes.progress[-1] == (
        FaultPhase.HEAL_FAILED,
        {"reason": "no heal today; the fault was being healed because of: no probe today"},
    )


def test_probe_error_after_heal_leaves_heal_unconfirmed(
    fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def heal_then_break_probes(pairs: Collection[AddressPair]) -> None:
        fake_nodes.network.probe_error = HostError("no probe today")
        fake_nodes.network.blocked_pairs -= set(pairs)

    monkeypatch.setattr(fake_nodes.network, "heal_partition", heal_then_break_probes)
    run_partition(fake_nodes)
    assert fake_nodes.phases == [
        FaultPhase.INSTALLED,
        FaultPhase.TOOK_EFFECT,
        FaultPhase.HEALED,
        FaultPhase.HEAL_UNCONFIRMED,
    ]


def test_heal_is_unconfirmed_if_another_fault_blocks_every_pair(fake_nodes: FaultFixture) -> None:
    """Checks that a heal is not confirmed by default when there is no pair left to probe."""
    fake_nodes.shorten_timeouts()
    fake_nodes.context.partitions.install_partition(fake_nodes.context.partitions.edges_to_address_pairs(EDGES))
    run_partition(fake_nodes)
    assert fake_nodes.phases == [
        FaultPhase.INSTALLED,
        FaultPhase.TOOK_EFFECT,
        FaultPhase.HEALED,
        FaultPhase.HEAL_UNCONFIRMED,
    ]
    assert fake_nodes.progress[-1][1]["probes_passed"] == 0


def test_overlapping_partitions_heal_independently(fake_nodes: FaultFixture) -> None:
    first, second = (
        fake_nodes.context.partitions.edges_to_address_pairs(EDGES[:1]),
        fake_nodes.context.partitions.edges_to_address_pairs(EDGES),
    )
    fake_nodes.context.partitions.install_partition(first)
    fake_nodes.context.partitions.install_partition(second)
    fake_nodes.context.partitions.heal_partition(second)
    assert fake_nodes.network.blocked_pairs == set(first)
    fake_nodes.context.partitions.heal_partition(first)
    assert fake_nodes.network.blocked_pairs == set()


def test_heal_lists_and_skips_pairs_whose_endpoints_stay_down(fake_nodes: FaultFixture) -> None:
    fake_nodes.shorten_timeouts()
    fake_nodes.network.absent_addresses.add("clients of n1")
    run_partition(fake_nodes)
    assert fake_nodes.progress[-1] == (
        FaultPhase.HEAL_CONFIRMED,
        {
            "probes_passed": 4,
            "left_out_with_an_end_down": [("address of n2", "clients of n1"), ("clients of n1", "address of n2")],
        },
    )


@pytest.mark.parametrize("absent_addresses", [{"clients of n1"}, {"clients of n1", "clients of n2", "address of n1"}])
def test_partition_waits_for_down_endpoints_to_confirm_effect_and_heal(
    fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch, absent_addresses: set[str]
) -> None:
    """Includes a case in which no pair can be probed at first, so the partition must use its grace period."""
    probe_reachability, probe_numbers = fake_nodes.network.probe_reachability, itertools.count(1)

    def probe_with_returning_endpoints(pairs: Collection[AddressPair]) -> dict[AddressPair, bool]:
        if next(probe_numbers) == 10:
            fake_nodes.network.absent_addresses.clear()
        return probe_reachability(pairs)

    fake_nodes.network.absent_addresses |= absent_addresses
    monkeypatch.setattr(fake_nodes.network, "probe_reachability", probe_with_returning_endpoints)
    run_partition(fake_nodes)
    assert fake_nodes.phases == SUCCESSFUL_PHASES
    assert fake_nodes.progress[-1] == (FaultPhase.HEAL_CONFIRMED, {"probes_passed": 6})
    assert next(probe_numbers) > 10


def test_heal_is_unconfirmed_if_a_pair_stays_blocked(fake_nodes: FaultFixture) -> None:
    fake_nodes.shorten_timeouts()
    fake_nodes.network.ignores_heal = True
    run_partition(fake_nodes)
    assert fake_nodes.phases[-1] == FaultPhase.HEAL_UNCONFIRMED


def test_delay_takes_effect_and_heals(fake_nodes: FaultFixture) -> None:
    run_delay(fake_nodes)
    assert fake_nodes.phases == SUCCESSFUL_PHASES
    assert fake_nodes.progress[1][1] == {
        "probes": 6,
        "median_ms_before": 1.0,
        "median_ms_during": 61.0,
        "least_ms_during": 61.0,
    }
    assert fake_nodes.progress[-1][1] == {"probes": 6, "median_ms_after": 1.0}


def test_delay_takes_effect_on_links_that_were_already_slow(
    fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    probe_latencies_ms, probe_numbers = fake_nodes.network.probe_latencies_ms, itertools.count(1)

    def probe_with_slow_baseline(pairs: Collection[AddressPair], seconds: float) -> dict[AddressPair, float]:
        return {
            pair: ms + 200 * (next(probe_numbers) <= BASELINE_PROBE_COUNT * len(pairs))
            for pair, ms in probe_latencies_ms(pairs, seconds).items()
        }

    monkeypatch.setattr(fake_nodes.network, "probe_latencies_ms", probe_with_slow_baseline)
    run_delay(fake_nodes)
    assert fake_nodes.phases == SUCCESSFUL_PHASES
    assert fake_nodes.progress[1][1]["median_ms_before"] == 201.0


def test_delay_that_slows_nothing_reports_no_effect(fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    fake_nodes.shorten_timeouts()
    for name in ("add_impairment", "remove_impairment"):
        monkeypatch.setattr(fake_nodes.network, name, lambda *_: None)
    run_delay(fake_nodes)
    assert fake_nodes.phases == [
        FaultPhase.INSTALLED,
        FaultPhase.NO_EFFECT,
        FaultPhase.HEALED,
        FaultPhase.HEAL_CONFIRMED,
    ]
    assert "slowed by 60 ms, took 1.0 ms" in fake_nodes.context.partitions.check_delay_support()


def test_delay_is_removed_if_its_probe_fails(fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    add_impairment = fake_nodes.network.add_impairment

    def add_impairment_then_break_probes(*delay: object) -> None:
        add_impairment(*delay)  # type: ignore[arg-type]
        fake_nodes.network.probe_error = HostError("no probe today")

    monkeypatch.setattr(fake_nodes.network, "add_impairment", add_impairment_then_break_probes)
    run_delay(fake_nodes)
    assert fake_nodes.phases == [FaultPhase.INSTALLED, FaultPhase.FAILED]
    assert fake_nodes.network.delays == []


def test_heal_is_unconfirmed_if_links_stay_slow(fake_nodes: FaultFixture, monkeypatch: pytest.MonkeyPatch) -> None:
    fake_nodes.shorten_timeouts()
    monkeypatch.setattr(fake_nodes.network, "remove_impairment", lambda *_: None)
    run_delay(fake_nodes)
    assert fake_nodes.phases == [
        FaultPhase.INSTALLED,
        FaultPhase.TOOK_EFFECT,
        FaultPhase.HEALED,
        FaultPhase.HEAL_UNCONFIRMED,
    ]


def test_partitions_are_unsupported_if_healed_link_stays_blocked(fake_nodes: FaultFixture) -> None:
    assert fake_nodes.context.partitions.check_partition_support() is None
    fake_nodes.network.ignores_heal = True
    assert "do not pass again" in str(fake_nodes.context.partitions.check_partition_support())

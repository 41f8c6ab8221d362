"""Tests `lease` and `expiry` in simulated time: the generators, their load, their faults and the analysis."""

from __future__ import annotations

import zlib
from collections import defaultdict
from itertools import pairwise

import pytest
from msgspec.structs import replace

from splitbrain.checker import Verdict
from splitbrain.harness.adapters.declarations.consistency_levels import explain_why_workload_is_unsupported
from splitbrain.harness.analysis.consistency import check_history_with_step_budget, check_workload_history
from splitbrain.harness.analysis.history_findings import convert_verdict_to_findings
from splitbrain.harness.cluster import REAL_TIME, Fault, FaultProgress
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
from splitbrain.harness.driver.clock_faults import measure_seconds_since_clock_fault
from splitbrain.harness.driver.loop import _create_generated_load, _create_mix
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.record.fault_history import is_clock_fault
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.search.allowed_faults import format_fault_type_and_variant
from splitbrain.harness.search.chaos_planner import plan_chaos_schedule
from splitbrain.harness.search.history import SearchHistory
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import GENERATOR_VERSION
from splitbrain.workloads.load import MILLISECOND, SECOND, GeneratedLoad, TimeoutSampler
from splitbrain.workloads.mix import WorkloadMix
from splitbrain.workloads.timed_load import TimedLoad, choose_reserved_workers
from tests.support.harness.timer_store import TimerRun
from tests.support.sampling import seeds, tiered_params


def check_run(workload: str, run: TimerRun) -> Verdict:
    return check_workload_history(workload, run.record_history(), "linearizable", check_history_with_step_budget)


@pytest.mark.parametrize("workload", ["lease", "expiry"])
@pytest.mark.parametrize("part", tiered_params(range(4), gate=[0]))
def test_correct_store_is_never_accused(workload: str, part: int) -> None:
    for seed in seeds(100)[part::4]:
        verdict = check_run(workload, TimerRun(workload, seed))
        assert verdict.verdict == "valid", (seed, verdict.explanation)
        assert not any("early expiry" in warning for warning in verdict.warnings)


@pytest.mark.parametrize(
    "workload, bug, signature",
    [
        *((workload, "ignores-renewals", "expired-early") for workload in ("lease", "expiry")),
        *((workload, "keeps-timer", "permanent-key-gone") for workload in ("lease", "expiry")),
        *((workload, "never-expires", "liveness/never-expired") for workload in ("lease", "expiry")),
        ("lease", "ignores-revocations", "survived-revocation"),
    ],
)
def test_bug_is_found(workload: str, bug: str, signature: str) -> None:
    log = create_empty_run_log(Plan(workloads=(workload,)), ())
    verdicts = [check_run(workload, TimerRun(workload, seed, bug)) for seed in range(3)]
    findings = [finding for verdict in verdicts for finding in convert_verdict_to_findings(log, workload, verdict)]
    assert signature in compute_violation_signatures(findings)
    assert all(finding.node and finding.at_ns and finding.headline for finding in findings)


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize(
    "workload, bug, rule",
    [
        *(
            ("expiry", f"{f} sees expired", "expired-key-came-back")
            for f in ("write:if-absent", "write:if-exists", "add:timed", "delete:timed", "read:exists", "expire")
        ),
        ("expiry", "scan:timed sees unread expired", "never-expired"),
        ("expiry", "addition-drops-timer", "never-expired"),
        ("expiry", "loses-second-lock", "expired-early"),
        ("lease", "read:exists sees expired", "expired-key-came-back"),
        ("lease", "loses-second-lock", "expired-early"),
    ],
)
def test_requests_meet_expired_keys(workload: str, bug: str, rule: str) -> None:
    tries = 1 if workload == "expiry" else 5
    assert any(rule in check_run(workload, TimerRun(workload, seed, bug)).anomalies for seed in range(tries))


@pytest.mark.parametrize("workload, checksum", [("lease", 1199473969), ("expiry", 940556791)])
def test_earlier_scenarios_get_the_same_requests(workload: str, checksum: int) -> None:
    mix, sent = WorkloadMix([WORKLOADS[workload]], 1, generator_version=3), []
    for now in range(0, 20 * SECOND, 100 * MILLISECOND):
        while op := mix.next_op(now, 1):
            mix.observe(replace(op, type="ok"))
            sent.append((now, op.f, op.key, op.value))
    assert zlib.crc32(repr(sent).encode()) == checksum


@pytest.mark.parametrize("until_seconds, is_checked", [(50, True), (1000, False)])
def test_new_leaders_may_restart_the_timers(until_seconds: int, *, is_checked: bool) -> None:
    verdict = check_run("lease", TimerRun("lease", 1, elections_until_seconds=until_seconds))
    assert verdict.verdict == "valid"
    assert any("expire in the end was not checked" in warning for warning in verdict.warnings) != is_checked


@pytest.mark.parametrize("rate", [0.1, 1000])
def test_renewals_are_in_time_although_all_other_clients_hang(rate: float) -> None:
    timeouts, free = TimeoutSampler(1, 1000, 500), list(range(12))
    others = GeneratedLoad(WorkloadMix([WORKLOADS["register"]], 1), timeouts, rate, 1, len(free))
    mixes = {"lease": WorkloadMix([WORKLOADS["lease"]], 1)}
    load = TimedLoad(mixes, others, choose_reserved_workers(len(free), 3), 3, timeouts, 1)
    times, nodes, now = defaultdict(list), set(), 0
    while now < 20 * SECOND:
        while invocation := load.next_invocation(now, free):
            op = invocation.op
            if op.workload != "lease":
                free.remove(invocation.worker)
                continue
            load.observe(replace(op, type="ok"))
            if op.f == "renew":
                times[op.key].append(now)
                nodes.add(invocation.worker % 3)
        now = max(now + MILLISECOND, load.next_due_ns(free))
    gaps = [later - earlier for renewals in times.values() for earlier, later in pairwise(renewals)]
    assert len(gaps) > 100
    assert max(gaps) < 1.4 * SECOND
    assert nodes == {0, 1, 2}


def list_long_faults(workload: str, *faults: str) -> set[str]:
    plans = [Plan(workloads=(workload,), faults=faults, seed=seed) for seed in range(14)]
    return {
        format_fault_type_and_variant(fault)
        for plan in plans
        for fault in plan_chaos_schedule(plan, SearchHistory())
        if isinstance(fault.at, int) and isinstance(fault.until, int)
        if fault.parameters.get("slow_ns", fault.until - fault.at) > 5 * SECOND
    }


def test_chaos_outlasts_the_timers_with_the_allowed_faults() -> None:
    expected = {"stall:leader", "pause:leader", "partition:isolate-leader"}
    assert expected <= list_long_faults("lease", "chaos")
    assert "pause:leader" not in list_long_faults("lease", "chaos", "-pause")
    assert not expected & list_long_faults("register", "chaos")


@pytest.mark.parametrize(
    "family, kind, expected",
    [("clock", "jump", [0, 2]), ("compound", "clock-rollback", [0, 2]), ("compound", "paused-leader", [None, None])],
)
def test_clock_faults_last_until_their_end_is_confirmed(family: str, kind: str, expected: list[object]) -> None:
    log = create_empty_run_log(Plan(), (Fault("f", family, kind, ("one",), {}, SECOND, 2 * SECOND),))
    assert measure_seconds_since_clock_fault(log, (), 0) is None
    for phase, seconds in zip((FaultPhase.REQUESTED, FaultPhase.HEAL_CONFIRMED), expected, strict=True):
        log.faults.steps.append(FaultProgress("f", phase, 3 * SECOND, {}))
        assert measure_seconds_since_clock_fault(log, (), 5 * SECOND) == seconds


@pytest.mark.parametrize(
    "workload, added, expected",
    [("lease", (), 2), ("register", (), 6), ("lease", ("clock",), 6), ("lease", ("-clock",), 0)],
)
def test_most_runs_with_timers_have_no_clock_fault(workload: str, added: tuple[str, ...], expected: int) -> None:
    plans = [Plan(workloads=(workload,), faults=("chaos", *added), seed=seed, seconds=200) for seed in range(6)]
    assert sum(any(map(is_clock_fault, plan_chaos_schedule(plan, SearchHistory()))) for plan in plans) == expected


def test_stale_reads_cannot_test_timers() -> None:
    assert explain_why_workload_is_unsupported(WORKLOADS["expiry"], "stale reads")
    assert not explain_why_workload_is_unsupported(WORKLOADS["expiry"], "linearizable")


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("workload", tiered_params(["lease", "expiry"], gate=["lease"]))
@pytest.mark.parametrize("others, rate", [((), 30), (("read-write",), 50), (("read-write",), 100)])
def test_timers_count_towards_the_rate(workload: str, others: tuple[str, ...], rate: int) -> None:
    plan = Plan(workloads=(workload, *others), rate=rate)
    mix, timeouts = _create_mix(plan, others, GENERATOR_VERSION), TimeoutSampler(1, 1000, 500)
    load = _create_generated_load(plan, mix, REAL_TIME, timeouts, GENERATOR_VERSION, plan.faults_end_ns)
    count = 0
    for now in range(0, 60 * SECOND, 10 * MILLISECOND):
        while invocation := load.next_invocation(now, range(plan.concurrency)):
            load.observe(replace(invocation.op, type="ok"))
            count += 1
    assert count / 60 == pytest.approx(rate, rel=0.2)

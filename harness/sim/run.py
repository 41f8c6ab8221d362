"""Runs one simulated scenario in memory, without writing a file or reading a real clock.

Searching for a failing seed or shrinking a failure needs thousands of these runs. `harness/runner/run.py` performs the
same simulation, but also writes a result folder and a report.
"""

from __future__ import annotations

from typing import Any

import msgspec

from splitbrain.harness.analysis.analyze import RunAnalysis, analyze_run
from splitbrain.harness.diagnosis.findings import FailedCheck, Finding
from splitbrain.harness.driver.loop import create_run_loop_state, run_all_test_phases
from splitbrain.harness.driver.loop_state import LoopState
from splitbrain.harness.driver.recorder import MemoryRecording
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import RunLog, create_empty_run_log
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.sim.cluster_factory import create_simulated_cluster
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.simenv.host import StepObserver
from splitbrain.harness.util.progress import SilentProgress


class SimulatedRun(msgspec.Struct, frozen=True):
    """Holds the result of a simulated run. `event_count` is the number of events that the scheduler has run."""

    log: RunLog
    analysis: RunAnalysis
    event_count: int

    @property
    def outcome(self) -> Outcome:
        return self.analysis.outcome

    @property
    def failure(self) -> FailedCheck | None:
        """Returns the run's first failure, which a replay must reproduce, or None if there was no violation."""
        return next(iter(self.analysis.failures), None)

    @property
    def history(self) -> list[dict[str, Any]]:
        """Returns the invocations and completions of all operations, in order."""
        return self.log.history


def simulate(
    scenario: Scenario, observer: StepObserver | None = None, coverage: Coverage | None = None
) -> SimulatedRun:
    """Simulates a scenario and analyzes the result.

    `observer` is called each time a node handles an input. The default observer checks Raft's invariants, unless
    `scenario.black_box` is set. The nodes' event logs are checked in any case, as in a run with a folder: some rules
    exist only there, and a seed must have one verdict.

    Raises:
        ClusterError: The build cannot be simulated.
    """
    event_logs: dict[str, bytes] = {}
    cluster = create_simulated_cluster(scenario, event_logs.__setitem__, observer, coverage)
    log = create_empty_run_log(scenario.plan, scenario.faults, scenario.periods)
    recording = MemoryRecording()
    loop = create_run_loop_state(
        scenario.plan, cluster, recording, log, SilentProgress(), scenario.operations, scenario.generator_version
    )
    drive_simulated_run(loop, cluster, scenario)
    cluster.close()
    log.history = recording.events
    log.nodes.events = event_logs
    return SimulatedRun(log, analyze_run(log), cluster.scheduler.event_count)


def drive_simulated_run(loop: LoopState, cluster: SimulatedCluster, scenario: Scenario) -> None:
    """Runs a test on a simulated cluster, then does the final invariant checks and records any violation.

    In black-box mode, the nodes' internal state is not checked against Raft's invariants.
    """
    loop.introspection = None if scenario.black_box else cluster
    log = loop.log
    try:
        run_all_test_phases(loop)
    finally:
        log.ending.trace_hash = cluster.trace_hash
        log.times.simulated_ns = cluster.simulated_ns
    violation = cluster.run_final_checks()
    if violation is not None:
        finding = Finding(
            Outcome.VIOLATION,
            Check.INVARIANT,
            violation.rule,
            violation.cause,
            node=violation.node,
            evidence=violation.message,
        )
        log.findings.append(finding)

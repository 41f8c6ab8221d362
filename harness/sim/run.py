"""One simulated run in memory: a scenario in, its result out. No file is written, no clock read.

`harness/runner/run.py` makes the same run with a folder, tables and a report around it; hunts, shrinking and replays make
thousands of these.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from splitbrain.harness.analysis.analyze import RunAnalysis, analyze_run
from splitbrain.harness.analysis.findings import Failure, Finding, extract_failures
from splitbrain.harness.analysis.run_log import RunLog, create_run_log
from splitbrain.harness.driver.loop import LoopState, create_loop, run_loop
from splitbrain.harness.driver.recorder import MemoryRecording
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.env.host import StepObserver
from splitbrain.harness.sim.setup import create_simulated_cluster
from splitbrain.harness.util.progress import SilentProgress


class SimulatedRun(msgspec.Struct, frozen=True):
    """What a simulated run came to."""

    log: RunLog
    judgement: RunAnalysis
    event_count: int  # of the simulation

    @property
    def outcome(self) -> str:
        return self.judgement.outcome

    @property
    def failure(self) -> Failure | None:
        """What a replay must come to again."""
        return next(iter(extract_failures(self.judgement.findings)), None)

    @property
    def history(self) -> list[dict[str, Any]]:
        """Its events, in order."""
        return self.log.history


def simulate(
    scenario: Scenario,
    observer: StepObserver | None = None,
    coverage: Coverage | None = None,
    save_events: Callable[[str, bytes], None] | None = None,
) -> SimulatedRun:
    """Runs a scenario and judges it. `watch` None: with all invariants; `keep` is told each node's event lines at the end.

    Raises:
        ClusterError: the build cannot be simulated.
    """
    lines: dict[str, bytes] = {}

    def told(node: str, text: bytes) -> None:
        lines[node] = text
        if save_events is not None:
            save_events(node, text)

    cluster = create_simulated_cluster(scenario, told if scenario.black_box else save_events, observer, coverage)
    log, memory = create_run_log(scenario.plan, scenario.faults, scenario.periods), MemoryRecording()
    drive_simulated(
        create_loop(scenario.plan, cluster, memory, log, SilentProgress(), scenario.operations), cluster, scenario
    )
    cluster.close()
    log.history, log.node_events = memory.events, lines
    return SimulatedRun(log, analyze_run(log), cluster.scheduler.event_count)


def drive_simulated(loop: LoopState, cluster: SimulatedCluster, scenario: Scenario) -> None:
    """The whole run on a simulated cluster, and a last look at everything. What is judged by lines cannot be looked into."""
    loop.introspection = None if scenario.black_box else cluster
    log = loop.log
    try:
        run_loop(loop)
    finally:
        log.trace_hash, log.simulated_ns = cluster.trace_hash, cluster.simulated_ns
    if broken := cluster.run_final_checks():
        evidence = broken.message
        log.findings.append(
            Finding("violation", "invariant", broken.rule, broken.cause, node=broken.node, evidence=evidence)
        )

"""One simulated run in memory: a scenario in, its result out. No file is written, no clock read.

`harness/runner/run.py` makes the same run with a folder, tables and a report around it; hunts, shrinking and replays make
thousands of these.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from splitbrain.harness.analysis.analyze import Judgement, judge
from splitbrain.harness.analysis.findings import Failure, Finding, failures_of
from splitbrain.harness.analysis.run_log import RunLog, new_log
from splitbrain.harness.driver.loop import Loop, drive, new_loop
from splitbrain.harness.driver.recorder import Memory
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.env.host import Watching
from splitbrain.harness.sim.setup import open_scenario
from splitbrain.harness.util.progress import Quiet


class SimulatedRun(msgspec.Struct, frozen=True):
    """What a simulated run came to."""

    log: RunLog
    judgement: Judgement
    events: int  # of the simulation

    @property
    def outcome(self) -> str:
        return self.judgement.outcome

    @property
    def failure(self) -> Failure | None:
        """What a replay must come to again."""
        return next(iter(failures_of(self.judgement.findings)), None)

    @property
    def history(self) -> list[dict[str, Any]]:
        """Its events, in order."""
        return self.log.history


def simulate(
    scenario: Scenario,
    watch: Watching | None = None,
    coverage: Coverage | None = None,
    keep: Callable[[str, bytes], None] | None = None,
) -> SimulatedRun:
    """Runs a scenario and judges it. `watch` None: with all invariants; `keep` is told each node's event lines at the end.

    Raises:
        ClusterError: the build cannot be simulated.
    """
    lines: dict[str, bytes] = {}

    def told(node: str, text: bytes) -> None:
        lines[node] = text
        if keep is not None:
            keep(node, text)

    cluster = open_scenario(scenario, told if scenario.by_lines else keep, watch, coverage)
    log, memory = new_log(scenario.plan, scenario.faults, scenario.periods), Memory()
    drive_simulated(new_loop(scenario.plan, cluster, memory, log, Quiet(), scenario.operations), cluster, scenario)
    cluster.close()
    log.history, log.lines = memory.events, lines
    return SimulatedRun(log, judge(log), cluster.world.events)


def drive_simulated(loop: Loop, cluster: SimulatedCluster, scenario: Scenario) -> None:
    """The whole run on a simulated cluster, and a last look at everything. What is judged by lines cannot be looked into."""
    loop.insight = None if scenario.by_lines else cluster
    log = loop.log
    try:
        drive(loop)
    finally:
        log.trace_hash, log.simulated_ns = cluster.digest, cluster.simulated
    if broken := cluster.last_look():
        evidence = broken.sentence
        log.findings.append(
            Finding("violation", "invariant", broken.name, broken.cause, node=broken.node, evidence=evidence)
        )

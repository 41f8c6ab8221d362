"""Opens the simulated cluster of a run; what it is made of lives in `harness/sim/`."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

from splitbrain.harness.adapters.builtin.builds import LOADED_REVISION_VARIABLE
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.env.host import StepObserver
from splitbrain.harness.sim.invariants.step_checks import InvariantChecker
from splitbrain.raftnode.bugs import BUGS
from splitbrain.raftnode.build import CURRENT, Build
from splitbrain.raftnode.log import Log

CLOSED_LOOP = (
    "--rate 0: each client asks again as soon as it is answered, which is thousands of times per simulated second and may"
    " take long; use a higher --rate to limit the load, or a shorter --time"
)


def resolve_build(text: str) -> Build:
    """The node of that name, from the code that this process has loaded. Raises ClusterError for one that it has not."""
    if text.startswith("bug:"):
        return BUGS[text.removeprefix("bug:")].build
    if text not in {CURRENT.name, os.environ.get(LOADED_REVISION_VARIABLE)}:
        raise ClusterError(
            f"this simulator runs the node of this tree, not {text}: `run` and `replay` take revisions, too"
        )
    return CURRENT


def open_simulated_cluster(scenario: Scenario, folder: Path, log_message: Callable[[str], None]) -> SimulatedCluster:
    """A cluster that keeps its nodes' events in the run's folder."""
    log_message("simulated time: everything depends on the seed alone")
    if scenario.operations is None and not scenario.plan.rate:
        log_message(CLOSED_LOOP)

    def keep(node: str, lines: bytes) -> None:
        place = folder / "nodes" / node
        place.mkdir(parents=True, exist_ok=True)
        (place / "events.jsonl").write_bytes(lines)

    return create_simulated_cluster(scenario, keep)


def create_simulated_cluster(
    scenario: Scenario,
    save_events: Callable[[str, bytes], None] | None,
    observer: StepObserver | None = None,
    coverage: Coverage | None = None,
) -> SimulatedCluster:
    """The cluster that a scenario runs on. `watch` None: who watches by default, all invariants or, by lines, nobody.

    Raises:
        ClusterError: the build cannot be simulated.
    """
    plan = scenario.plan
    return SimulatedCluster(
        node_ids=plan.node_ids,
        workers=plan.concurrency,
        seed=plan.seed,
        conditions=scenario.conditions,
        build=resolve_build(plan.build),
        observer=observer or (StepObserver() if scenario.black_box else InvariantChecker()),
        salt=scenario.salt,
        save_events=save_events,
        coverage=coverage,
        other_build=resolve_build(plan.other_build) if plan.other_build else None,
    )


def collect_raft_logs(cluster: SimulatedCluster) -> list[Log]:
    """Those of all nodes that ever ran."""
    return [host.core.log for host in cluster.hosts.values() if host.start_count]

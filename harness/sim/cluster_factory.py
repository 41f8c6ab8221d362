"""Creates the simulated cluster for a scenario, and saves its nodes' event logs in the folder of a run."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

from splitbrain.harness.adapters.builtin.builds import LOADED_REVISION_VARIABLE
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.invariants.invariant_checker import InvariantChecker
from splitbrain.harness.simenv.host import StepObserver
from splitbrain.raftnode.bugs import BUGS
from splitbrain.raftnode.build import CURRENT, Build
from splitbrain.raftnode.log import Log

UNLIMITED_RATE_WARNING = (
    "--rate 0: each client sends its next request as soon as it has a response, which is thousands of times per"
    " simulated second and may take long; use a higher --rate to limit the load, or a shorter --time"
)


def look_up_node_build_by_name(name: str) -> Build:
    """Returns the version (build) of the built-in node that has this name.

    Raises `ClusterError` if the name refers to a git revision whose code this process has not imported.
    """
    if name.startswith("bug:"):
        return BUGS[name.removeprefix("bug:")].build
    if name not in {CURRENT.name, os.environ.get(LOADED_REVISION_VARIABLE)}:
        raise ClusterError(
            f"this simulator runs the node of this tree, not {name}: `run` and `replay` take revisions, too"
        )
    return CURRENT


def open_simulated_cluster(scenario: Scenario, folder: Path, log_message: Callable[[str], None]) -> SimulatedCluster:
    """Returns a cluster that writes its nodes' event logs to `folder` when it is closed."""
    log_message("simulated time: everything depends on the seed alone")
    if scenario.operations is None and not scenario.plan.rate:
        log_message(UNLIMITED_RATE_WARNING)

    def write_event_log(node: str, event_log: bytes) -> None:
        node_folder = folder / "nodes" / node
        node_folder.mkdir(parents=True, exist_ok=True)
        (node_folder / "events.jsonl").write_bytes(event_log)

    return create_simulated_cluster(scenario, write_event_log)


def create_simulated_cluster(
    scenario: Scenario,
    save_events: Callable[[str, bytes], None],
    observer: StepObserver | None = None,
    coverage: Coverage | None = None,
) -> SimulatedCluster:
    """Creates the simulated cluster for a scenario.

    By default, Raft's invariants are checked against the nodes' internal state. `scenario.black_box` turns these checks
    off.

    Raises:
        ClusterError: The build cannot be simulated.
    """
    plan = scenario.plan
    if observer is None:
        observer = StepObserver() if scenario.black_box else InvariantChecker()
    return SimulatedCluster(
        node_ids=plan.node_ids,
        workers=plan.concurrency,
        seed=plan.seed,
        conditions=scenario.conditions,
        build=look_up_node_build_by_name(plan.build),
        observer=observer,
        salt=scenario.salt,
        save_events=save_events,
        coverage=coverage,
        other_build=look_up_node_build_by_name(plan.other_build) if plan.other_build else None,
    )


def collect_raft_logs(cluster: SimulatedCluster) -> list[Log]:
    """Returns the Raft log of each node. A node that has never started on its current disk is skipped."""
    return [host.core.log for host in cluster.hosts.values() if host.start_count]

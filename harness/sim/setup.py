"""Opens the simulated cluster of a run; what it is made of lives in `harness/sim/`."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

from splitbrain.harness.adapters.builtin.builds import LOADED
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.sim.coverage.counters import Coverage
from splitbrain.harness.sim.env.host import Watching
from splitbrain.harness.sim.invariants.step import InvariantWatch
from splitbrain.raftnode.bugs import BUGS
from splitbrain.raftnode.build import CURRENT, Build
from splitbrain.raftnode.log import Log

CLOSED_LOOP = (
    "--rate 0: each client asks again as soon as it is answered, which is thousands of times per simulated second and may"
    " take long; use a higher --rate to limit the load, or a shorter --time"
)


def build_named(text: str) -> Build:
    """The node of that name, from the code that this process has loaded. Raises ClusterError for one that it has not."""
    if text.startswith("bug:"):
        return BUGS[text.removeprefix("bug:")].build
    if text not in {CURRENT.name, os.environ.get(LOADED)}:
        raise ClusterError(
            f"this simulator runs the node of this tree, not {text}: `run` and `replay` take revisions, too"
        )
    return CURRENT


def open_simulated(scenario: Scenario, folder: Path, say: Callable[[str], None]) -> SimulatedCluster:
    """A cluster that keeps its nodes' events in the run's folder."""
    say("simulated time: everything depends on the seed alone")
    if scenario.operations is None and not scenario.plan.rate:
        say(CLOSED_LOOP)

    def keep(node: str, lines: bytes) -> None:
        place = folder / "nodes" / node
        place.mkdir(parents=True, exist_ok=True)
        (place / "events.jsonl").write_bytes(lines)

    return open_scenario(scenario, keep)


def open_scenario(
    scenario: Scenario,
    keep: Callable[[str, bytes], None] | None,
    watch: Watching | None = None,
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
        build=build_named(plan.build),
        watch=watch or (Watching() if scenario.by_lines else InvariantWatch()),
        salt=scenario.salt,
        keep=keep,
        coverage=coverage,
        other=build_named(plan.other_build) if plan.other_build else None,
    )


def logs_of(cluster: SimulatedCluster) -> list[Log]:
    """Those of all nodes that ever ran."""
    return [host.core.log for host in cluster.hosts.values() if host.life]

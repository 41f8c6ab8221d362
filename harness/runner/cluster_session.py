"""Defines `ClusterSession`, the steps of a run that depend on the kind of cluster.

`cluster_lifecycle.py` calls these steps in the order in which they are defined here. `real_cluster_session.py`
implements them for real nodes, and `simulated_cluster_session.py` for the simulator.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.cluster import Cluster
from splitbrain.harness.clusters.first_start import FirstStart
from splitbrain.harness.driver.loop_state import LoopState
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.progress import ProgressReporter


@dataclass(frozen=True)
class SessionInputs:
    """The inputs of a `ClusterSession`: what it needs to start a cluster, and where it records its results."""

    scenario: Scenario
    adapter: PreparedAdapter
    folder: Path
    log: RunLog
    progress: ProgressReporter
    first_start: FirstStart
    fault_types: Collection[str]  # all that the run may inject


class ClusterSession(Protocol):
    """The interface through which a run uses its running cluster, whether the cluster is real or simulated."""

    @property
    def cluster(self) -> Cluster:
        """Returns the cluster to which the run loop sends operations and faults."""

    def prepare_faults(self) -> None:
        """Sets up what the scheduled faults need. The run loop calls this just before the clients start."""

    def run_test(self, loop: LoopState) -> None:
        """Runs the clients and the faults until the test ends."""

    def record_state_before_shutdown(self) -> None:
        """Records information that shutting down the nodes would change, such as where each node's log ends."""

    def record_state_after_shutdown(self) -> None:
        """Records information that is final only once the nodes have stopped, such as their number of restarts."""

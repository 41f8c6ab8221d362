"""Implements `ClusterSession` for the simulator."""

from __future__ import annotations

from splitbrain.harness.adapters.builtin.log_dump import write_log_dump
from splitbrain.harness.driver.loop_state import LoopState
from splitbrain.harness.runner.cluster_session import SessionInputs
from splitbrain.harness.sim.cluster_factory import collect_raft_logs, open_simulated_cluster
from splitbrain.harness.sim.run import drive_simulated_run


class SimulatedClusterSession:
    """Runs a test in the simulator, and saves the nodes' event logs and Raft logs in the folder of the run."""

    def __init__(self, inputs: SessionInputs) -> None:
        self._inputs = inputs
        self.cluster = open_simulated_cluster(inputs.scenario, inputs.folder, inputs.progress.print_message)

    def prepare_faults(self) -> None:
        """Does nothing, because simulated faults need no set-up."""

    def run_test(self, loop: LoopState) -> None:
        drive_simulated_run(loop, self.cluster, self._inputs.scenario)

    def record_state_before_shutdown(self) -> None:
        """Does nothing, because simulated nodes write no output when they are shut down."""

    def record_state_after_shutdown(self) -> None:
        """Saves the entries of the nodes' Raft logs, which the visualiser shows."""
        try:
            write_log_dump(self._inputs.folder, collect_raft_logs(self.cluster))
        except OSError as error:
            self._inputs.log.add_infrastructure_error(f"the contents of the logs could not be written: {error}")

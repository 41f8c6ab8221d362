"""A local cluster of one of the stores in `adapters.py`."""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.cluster import Fault
from splitbrain.harness.clusters.local_cluster import open_local_cluster
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.stacks.ptrace import read_status
from tests.support.harness.local_clusters import ClusterObserver, eventually, make_write_request

ADAPTERS = Path(__file__).with_name("adapters.py")
FAULT_TYPES = ("partition", "packets", "pause", "power", "crash", "disk", "clock", "hold")


class StoreCluster(ClusterObserver):
    """Talks to n1, which is the target of all faults."""

    def ask(self, line: str) -> str | None:
        return self.cluster.client_processes.call_adapter("n1", "ask", line, seconds=10)

    def read_process_status(self) -> dict[str, str]:
        (pid,) = self.cluster.nodes["n1"].runtime.process_ids()
        return read_status(pid)

    def write(self) -> None:
        """Writes as a workload does. Some faults wait for such load."""
        self.run_request(make_write_request(0, "n1", value=1, seconds=0.5))

    def write_until(self, fault: Fault, phase: FaultPhase) -> None:
        def write_and_check() -> bool:
            self.write()
            return phase in self.phases(fault)

        eventually(write_and_check, f"the phase {phase} of {fault.id}")

    @contextmanager
    def apply(self, fault: Fault) -> Iterator[None]:
        self.inject_and_await_effect(fault)
        yield
        self.heal_and_await_recovery(fault)


@contextmanager
def open_store(class_name: str, nodes: tuple[str, ...], folder: Path) -> Iterator[StoreCluster]:
    adapter = find_and_set_up_adapter(f"{ADAPTERS}:{class_name}", "current", {"cluster": "local", "seed": 1}, print)
    cluster = open_local_cluster(
        node_ids=nodes, adapter=adapter, folder=folder, workers=len(nodes), say=print, families=FAULT_TYPES
    )
    with closing(cluster):
        cluster.prepare_faults(FAULT_TYPES)
        yield StoreCluster(cluster)

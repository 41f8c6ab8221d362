"""A cluster of nodes that already run, on machines that their owner has named twice; nothing is started here, and nothing ended.

Faults go as far as the adapter has methods for them: kill and start, pause and resume, cut and heal with `hears` to show it.
Whatever they did is undone at the end. Clients are processes of this machine, so no fault cuts them off.
"""

from __future__ import annotations

import signal
import threading
import time
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Any

from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.adapters.loader import AdapterError
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.cleanup_steps import run_cleanup_steps
from splitbrain.harness.clusters.first_start_crash import FirstStart
from splitbrain.harness.clusters.process_node import ChildProcessStarter
from splitbrain.harness.clusters.real_cluster import ClusterBackend, RealCluster
from splitbrain.harness.clusters.report_queue import ReportQueue
from splitbrain.harness.net.interface import FIRST_NODE_OCTET, AddressPair, Impairment, is_port_open
from splitbrain.harness.nodes.cluster_node import NodeProgram, NodeRuntime
from splitbrain.harness.util.errors import HostError

ACT_SECONDS = 60.0  # for a machine elsewhere to do what it is asked
LOOK_SECONDS = 1.0
AGAIN_SECONDS = 0.1
KILLED = -signal.SIGKILL

Ask = Callable[[str, str, Sequence[Any], float], Any]
"""(node, method, arguments, seconds) -> what the adapter's method returned. Raises `ClusterError` with its words."""


class ExternalMachine:
    """A node elsewhere. See `Machine`; its `pid` only tells one life from the next."""

    is_pid_visible = False

    def __init__(self, node: str, address: str, ask: Ask) -> None:
        """`address`: HOST:PORT of its clients."""
        self._node, self._address, self._ask = node, address, ask
        self._killed = self._paused = self._leaving = False  # what was asked for, whether or not the answer came
        self.pid = 0

    def set_program(self, program: NodeProgram) -> None:
        raise ClusterError(f"{program.name} runs elsewhere, where Splitbrain cannot start another program")

    def start(self) -> None:
        """The first time it runs already."""
        if self.pid:
            self._ask(self._node, "start", (), ACT_SECONDS)
        self.pid += 1
        self._killed = self._paused = False

    def send_signal(self, number: signal.Signals) -> None:
        """A node is never ended for good: once it is asked to stop, it is left alone."""
        self._leaving = self._leaving or number == signal.SIGTERM
        if self._leaving or (number == signal.SIGCONT and not self._paused):
            return
        method = {signal.SIGKILL: "kill", signal.SIGSTOP: "pause", signal.SIGCONT: "resume"}[number]
        self._killed = self._killed or number == signal.SIGKILL
        self._paused = self._paused or number == signal.SIGSTOP
        self._ask(self._node, method, (), ACT_SECONDS)
        self._paused = self._paused and number != signal.SIGCONT

    def is_stopped(self) -> bool:
        """Whether it was paused, and gives no answer."""
        if not self._paused:
            return False
        try:
            self._ask(self._node, "leads", (), LOOK_SECONDS)
        except ClusterError:
            return True
        return False

    def process_ids(self) -> set[int]:
        return set()

    def exit_status(self) -> int | None:
        """Killed is who was to be killed and listens no more: the adapter's word alone proves nothing."""
        return KILLED if self._killed and not is_port_open(self._address, LOOK_SECONDS) else None

    def await_exit(self, seconds: float) -> int | None:
        end = time.monotonic() + seconds
        while (code := self.exit_status()) is None and self._killed and time.monotonic() < end:
            time.sleep(AGAIN_SECONDS)
        return code

    def restore(self) -> None:
        """It runs again as it was found."""
        if self._killed:
            self._ask(self._node, "start", (), ACT_SECONDS)
        elif self._paused:
            self._ask(self._node, "resume", (), ACT_SECONDS)


class ExternalNetwork:
    """Cuts between nodes by the adapter's methods. See `Network`."""

    mechanism = "the adapter's method cut"

    def __init__(self, nodes: dict[str, str], ask: Ask) -> None:
        """`nodes`: address -> name; other addresses are those of clients, which are never cut off."""
        self._nodes, self._ask = nodes, ask
        self._cut: set[AddressPair] = set()
        self._lock = threading.Lock()

    def _between_nodes(self, pairs: Collection[AddressPair]) -> list[AddressPair]:
        return [(source, target) for source, target in pairs if source in self._nodes and target in self._nodes]

    def _tell(self, method: str, pairs: Collection[AddressPair]) -> None:
        """Asks for all pairs, whatever comes of one. Raises `HostError` with what was refused."""
        refusals = []
        for source, target in self._between_nodes(pairs):
            with self._lock:
                self._cut.add((source, target))
            try:
                self._ask(self._nodes[target], method, (self._nodes[source],), ACT_SECONDS)
            except ClusterError as error:
                refusals.append(str(error))
            else:
                with self._lock:
                    (self._cut.add if method == "cut" else self._cut.discard)((source, target))
        if refusals:
            raise HostError("; ".join(refusals))

    def install_partition(self, pairs: Collection[AddressPair]) -> None:
        self._tell("cut", pairs)

    def heal_partition(self, pairs: Collection[AddressPair]) -> None:
        self._tell("heal", pairs)

    def dropped_packet_counts(self) -> dict[AddressPair, int]:
        return {}

    def add_impairment(self, pairs: Collection[AddressPair], damage: Impairment) -> None:
        raise HostError("Splitbrain cannot delay messages between nodes that run elsewhere")

    remove_impairment = add_impairment

    def probe_reachability(self, pairs: Collection[AddressPair]) -> dict[AddressPair, bool]:
        """By the word of the adapter's method `hears`; nothing of a node that does not answer."""
        found = {}
        for source, target in self._between_nodes(pairs):
            try:
                hears = self._ask(self._nodes[target], "hears", (self._nodes[source],), LOOK_SECONDS)
            except ClusterError:
                continue
            found[source, target] = bool(hears)
        return found

    def probe_latencies_ms(self, pairs: Collection[AddressPair], seconds: float) -> dict[AddressPair, float]:
        return {}

    def can_connect(self, source: str, target: str, port: int) -> bool | None:
        return is_port_open(target if ":" in target else f"{target}:{port}", LOOK_SECONDS)

    def close(self) -> None:
        with self._lock:
            left = list(self._cut)
        self.heal_partition(left)


class ExternalBackend(ClusterBackend):
    """See `Backend`."""

    starts_nodes = False
    network: ExternalNetwork | None = None
    no_disks_reason = "Splitbrain cannot observe the disks of nodes that run elsewhere"

    def __init__(self, addresses: Sequence[str], adapter: PreparedAdapter, folder: Path) -> None:
        """`addresses`: HOST:PORT of each node."""
        super().__init__(folder)
        self.key_prefix = f"sb{self.run_id}"  # letters and digits only, which every store accepts
        self._addresses = tuple(addresses)
        self._machines: list[ExternalMachine] = []
        self.starter = children = ChildProcessStarter()
        self.cleanup_stack.append(("ending the starter", children.close))
        if missing := {"cut", "heal", "hears"} - set(adapter.capabilities.methods):
            self.no_network_reason = f"the adapter has no method {' or '.join(sorted(missing))}"
        else:
            names = {address: f"n{number}" for number, address in enumerate(addresses, start=1)}
            self.network = ExternalNetwork(names, self._ask)

    def _ask(self, node: str, method: str, arguments: Sequence[Any], seconds: float) -> Any:
        try:
            return self.client_processes.call_adapter(node, method, *arguments, seconds=seconds)
        except AdapterError as error:
            raise ClusterError(f"{method} of {node}: {error}") from error

    def address_of_host(self, last: int) -> str:
        """HOST:PORT of a node; clients have no addresses of their own."""
        place = last - FIRST_NODE_OCTET
        return self._addresses[place] if 0 <= place < len(self._addresses) else f"clients-{last}"

    def create_machine(self, program: NodeProgram) -> NodeRuntime:
        machine = ExternalMachine(program.name, program.address, self._ask)
        self._machines.append(machine)
        return machine

    def restore_external_nodes(self) -> None:
        cuts = [("ending the cuts", self.network.close)] if self.network else []
        run_cleanup_steps([*cuts, *(("starting a node again", each.restore) for each in self._machines)])


def open_external_cluster(
    addresses: Sequence[str],
    *,
    node_ids: tuple[str, ...],
    adapter: PreparedAdapter,
    folder: Path,
    workers: int,
    say: Callable[[str], None],
    families: Collection[str] = (),  # noqa: ARG001 - nothing can be made ready there
    first_start: FirstStart | None = None,
) -> RealCluster:
    """A cluster of nodes that run already. Raises `ClusterError` where one does not answer."""
    say(f"using the nodes that run at {', '.join(addresses)}")
    return RealCluster(
        node_ids, adapter, ExternalBackend(addresses, adapter, folder), ReportQueue(), workers, first_start
    )

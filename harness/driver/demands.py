"""Keeps the faults as they are until the store has met a *demand*: it serves updates, or its nodes pass a check.

In a *check*, the usual load pauses until the nodes hold the same data, if the adapter has `local_state`. Then each node
must serve reads, if all have done so before. Those come later, since a read that goes through the log would end a lag.
Unless the load is quiet, the same then goes for updates.

Scripts make demands (`harness/faults/compound/demands.py`). A search also makes one after some of its episodes, since
the next restart might cure a node that is stuck. That is a *look*.

A healthy store meets a demand within a failover. Otherwise the wait depends on `analysis/obligations.py`:

| an outage would be | the loop waits for | and then |
|---|---|---|
| a caveat | a few failovers; under a sick leader, the recovery timeout | goes on |
| unexplained, or for the final checks to judge | the recovery timeout | ends the load |
| a violation | the recovery timeout, and the overtime if that is only the default | ends the load |

The review does not count the time in which the run waited for a processor. So the loop waits that much longer, up to
twice as long. Beyond that the store was starved, and more time would prove nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from random import Random

import msgspec

from splitbrain.harness.adapters.api import READ_AFTER_WRITE
from splitbrain.harness.analysis.live_rules import (
    MIN_JOINT_ANSWERS,
    Service,
    SlumpDetector,
    find_open_obligation,
    measure_wait_ns,
)
from splitbrain.harness.cluster import FINAL_PHASES, Fault, FaultProgress
from splitbrain.harness.config.load_variation import can_pause_load
from splitbrain.harness.diagnosis.anomalies import LAG
from splitbrain.harness.driver.catch_up import CatchUp
from splitbrain.harness.driver.demanded_load import DemandedLoad
from splitbrain.harness.driver.known_waits import LAG_SYMPTOM, describe_symptom, is_known_wait, record_vain_wait
from splitbrain.harness.driver.replica_comparison import ReplicaComparison
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.compound.catalog import makes_demands, makes_leader_sick, takes_steps
from splitbrain.harness.faults.compound.records import DEMAND_EVIDENCE, CompoundParameters, Demand
from splitbrain.harness.faults.storage.power import POWER
from splitbrain.harness.record.answers import list_proving_updates
from splitbrain.harness.record.calm_periods import has_lost_majority
from splitbrain.harness.record.file_damage import find_corrupted_nodes
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.record.sick_periods import compute_client_margin_ns
from splitbrain.harness.search.step_limits import list_step_types
from splitbrain.harness.util.text import join_with_and
from splitbrain.harness.util.units import MILLISECOND, NEVER_NS, SECOND
from splitbrain.workloads.catalog import WORKLOADS

POLL_NS = 10 * MILLISECOND
OFFER_NS = 150 * MILLISECOND  # for the updates to reach the node's log
PATIENCE_NS = 4 * SECOND  # times `time_scale`; until then, nothing is asked about the stake
REVIEW_INTERVAL_NS = SECOND
LOOK_PROBABILITY = 0.4
MAX_LOOK_SHARE = 0.1  # of the run so far
NOT_COMPARED = "not tested: whether each replica catches up during the run, since some could not be compared in time"
PROBED_LAG = "a replica stayed behind until Splitbrain sent another update, which a new leader may need"
ADVICE_LEADER = "with `is_leader`, it sends none unless the leader is new"
EARLY_CHECK = "not checked: the reads at each node in a check that came before all nodes had been seen to serve reads"
KEPT_DIFFERING = "the replicas kept differing"


def prepare_script(log: RunLog, fault: Fault) -> Fault:
    """Adds what the adapter allows. That stays out of the schedule, so that a replay follows the current adapter."""
    if not makes_demands(fault):
        return fault
    expected, parameters = log.expected, {**fault.parameters, "has_loop": True}
    is_durable = expected.is_durable and log.role_of_fault(fault).durable
    excluded = [] if expected.survives_power_cuts else [POWER.name]
    parameters.setdefault("step_types", list_step_types(log.plan, excluded, is_durable=is_durable))
    if expected.survives_minority_loss is False:  # It may need an operator once it has lost its quorum.
        parameters["spares_majority"] = True
    return msgspec.structs.replace(fault, parameters=parameters)


@dataclass
class _Wait:
    demand: Demand
    fault_id: str  # "" for a look
    start_ns: int  # of the wait, or of its latest progress
    review_ns: int
    missing_updates: int = 0
    earlier_ns: int = 0  # what it had waited before `start_ns`
    catch_up: CatchUp | None = None
    has_compared: bool = False
    has_read: bool = False
    writers: list[str] = field(default_factory=list)  # that have yet to be asked for an update of their own
    writer: str = ""  # the one that is being asked
    has_probed: bool = False
    has_probed_lag: bool = False  # A replica was behind at the probe, and no finding reports that.
    is_announced: bool = False


class Demands:
    """The callbacks come from `LoopState` and the session of the cluster."""

    def __init__(self, log: RunLog, load: DemandedLoad, slumps: SlumpDetector) -> None:
        self.load = load
        self.reply: Callable[[str, bool], None] = lambda _fault_id, _is_met: None
        self.print_message: Callable[[str], None] = lambda _message: None
        self.compare_replicas: Callable[[Sequence[str]], ReplicaComparison] | None = None
        self.now_ns: Callable[[], int] = lambda: 0
        self.record_cpu_waits: Callable[[], None] = lambda: None  # Otherwise the log gets them after the run.
        self._log, self._slumps = log, slumps
        self._wait: _Wait | None = None
        self._is_fault_quiet = False
        self._waited_ns = self._looked_ns = 0
        self._looked_after = ""
        self._extra_read_rounds = 2 * MIN_JOINT_ANSWERS
        self._spared_readers: set[str] = set()  # of which a check has demanded no read while another node was out
        self._rng = Random(f"{log.plan.seed}/nemesis/looks")  # noqa: S311 - not used for security
        self._has_updates = any(list_proving_updates(WORKLOADS[name]) for name in log.plan.workloads)

    @property
    def is_looking(self) -> bool:
        return self._wait is not None and not self._wait.fault_id

    @property
    def _patience_ns(self) -> int:
        return min(round(PATIENCE_NS * self._log.time_scale), self._log.max_outage_ns)

    def measure_waited_ns(self, now_ns: int) -> int:
        return self._waited_ns + (now_ns - self._wait.start_ns if self._wait else 0)

    def next_due_ns(self, now_ns: int) -> int:
        return now_ns + POLL_NS if self._wait or self.load.is_quiet else NEVER_NS

    def record_fault_progress(self, progress: FaultProgress) -> None:
        if self._log.times.load_end_ns is not None:
            return
        if record := progress.evidence.get(DEMAND_EVIDENCE):
            self._begin(msgspec.convert(record, Demand), progress.fault, self.now_ns())
        elif progress.phase == FaultPhase.INSTALLED and takes_steps(fault := self._log.fault_by_id(progress.fault)):
            is_quiet = CompoundParameters.from_fault(fault).is_quiet and can_pause_load(self._log.plan)
            self._is_fault_quiet = self.load.is_quiet = is_quiet and not self._log.expected.replays_operations
        elif progress.phase in {FaultPhase.HEALED, *FINAL_PHASES} and takes_steps(
            self._log.fault_by_id(progress.fault)
        ):
            self._is_fault_quiet = self.load.is_quiet = False

    def begin_look(self, fault_id: str, now_ns: int) -> bool:
        """May do so once after each fault, and returns whether it has. Call this only while no fault is in force."""
        if fault_id == self._looked_after:
            return False
        self._looked_after = fault_id
        has_time = self._looked_ns <= MAX_LOOK_SHARE * now_ns and now_ns < self._log.times.faults_end_ns
        if self._rng.random() < LOOK_PROBABILITY and has_time and not takes_steps(self._log.fault_by_id(fault_id)):
            self._begin(Demand(self._log.plan.node_ids, updates=1, checks_nodes=True), "", now_ns)
        return self.is_looking

    def _begin(self, demand: Demand, fault_id: str, now_ns: int) -> None:
        """The nodes of other roles than the script's must serve too."""
        log, topology = self._log, self._log.plan.topology
        others = [node for role in topology.roles if set(role.nodes).isdisjoint(demand.nodes) for node in role.nodes]
        broken = {*find_corrupted_nodes(log), *log.nodes.abandoned}
        nodes = tuple(node for node in (*demand.nodes, *(() if demand.is_offer else others)) if node not in broken)
        demand = msgspec.structs.replace(demand, nodes=nodes)
        self._wait = _Wait(demand, fault_id, now_ns, now_ns + self._patience_ns, demand.updates)
        if not demand.is_offer and has_lost_majority(log, set(topology.node_ids).difference(nodes)):
            self._end(now_ns, is_met=False)
            return
        self.load.demand_updates(nodes, demand.updates * self._has_updates, now_ns, is_offer=demand.is_offer)

    def advance(self, now_ns: int) -> None:
        if (wait := self._wait) is None:
            return
        if wait.demand.is_offer:
            if now_ns >= wait.start_ns + OFFER_NS:
                self._end(now_ns, is_met=True)
        elif wait.catch_up and wait.catch_up.is_done:
            self._end_catch_up(wait, wait.catch_up, now_ns)
        elif not (wait.catch_up or self.load.missing_updates or self.load.unread_nodes):
            self._begin_next_part(wait, now_ns)
        elif 0 < self.load.missing_updates < wait.missing_updates:
            self._restart(wait, now_ns)
            wait.review_ns = now_ns + self._patience_ns
        elif now_ns >= wait.review_ns:
            wait.review_ns = now_ns + REVIEW_INTERVAL_NS
            self._review(wait, now_ns)

    def _restart(self, wait: _Wait, now_ns: int) -> None:
        wait.earlier_ns += now_ns - wait.start_ns
        wait.start_ns, self._waited_ns = now_ns, self.measure_waited_ns(now_ns)
        wait.missing_updates = self.load.missing_updates

    def _begin_next_part(self, wait: _Wait, now_ns: int) -> None:
        plan, compare, nodes = self._log.plan, self.compare_replicas, wait.demand.nodes
        can_pause = can_pause_load(plan) and not self._log.expected.replays_operations
        if wait.writers:
            self._demand_update_at_next_node(wait, now_ns)
        elif not wait.demand.checks_nodes or wait.has_read:
            self._end(now_ns, is_met=True)
        elif compare and can_pause and plan.promises != READ_AFTER_WRITE and not wait.has_compared:
            groups = [[node for node in role.nodes if node in nodes] for role in plan.topology.roles]
            self.load.is_quiet = True
            wait.catch_up = CatchUp([compare(group) for group in groups if len(group) > 1], self.now_ns)
        else:
            self._demand_reads(wait, now_ns)

    def _demand_reads(self, wait: _Wait, now_ns: int) -> None:
        """A quiet load sends too few reads to show that all nodes serve them, so the first checks send more."""
        nodes = wait.demand.nodes
        readers = list(filter(self._slumps.has_served_reads, nodes))
        is_whole = len(nodes) == len(self._log.plan.node_ids)
        if is_whole and len(readers) < len(nodes) and self._extra_read_rounds:
            self._extra_read_rounds -= 1
        else:
            wait.has_read = True
            wait.writers = self._list_writers(nodes)
        if not is_whole:
            self._spared_readers.update(node for node in nodes if node not in readers)
        self.load.demand_reads(nodes, readers, now_ns)
        self._restart(wait, now_ns)

    def _list_writers(self, nodes: Sequence[str]) -> list[str]:
        """Quiet steps depend on the exact number of updates."""
        if self._is_fault_quiet or not self._has_updates:
            return []
        return [node for node in nodes if self._slumps.has_served(Service(is_read=False, node=node))]

    def _demand_update_at_next_node(self, wait: _Wait, now_ns: int) -> None:
        wait.writer = wait.writers.pop()
        self.load.demand_update_at(wait.writer, now_ns)
        self._restart(wait, now_ns)
        wait.review_ns = now_ns + self._patience_ns

    def _end_catch_up(self, wait: _Wait, catch_up: CatchUp, now_ns: int) -> None:
        """A replica may depend on a node that is out, unless the adapter promises otherwise."""
        log, finding = self._log, catch_up.finding
        if finding is None:
            if not catch_up.is_complete:
                self._add_caveat(NOT_COMPARED)
            wait.catch_up, wait.has_compared, self.load.is_quiet = None, True, self._is_fault_quiet
            return
        if find_open_obligation(log, self._slumps)[0].is_binding:
            log.findings.append(finding)
            wait.has_probed_lag = False
            if finding.part == LAG:
                record_vain_wait(log, LAG_SYMPTOM, now_ns - wait.start_ns)
            log.ending.missed_demand = KEPT_DIFFERING
        self._end(now_ns, is_met=False)

    def _review(self, wait: _Wait, now_ns: int) -> None:
        """Decides whether to go on waiting."""
        if not wait.has_probed and (self.load.unread_nodes or (wait.catch_up and self._may_have_new_leader())):
            self._probe(wait, now_ns)
            return
        log = self._log
        obligation, since_ns = find_open_obligation(log, self._slumps)
        if wait.catch_up:
            if not obligation.is_binding:
                self._end(now_ns, is_met=False)
            self._announce(wait, "the replicas to catch up")
            return
        is_sick = bool(wait.fault_id) and makes_leader_sick(log.fault_by_id(wait.fault_id))
        if not (obligation.can_fail_run or is_sick):
            self._end(now_ns, is_met=False)
            return
        awaited = self._name_awaited(wait)
        self._announce(wait, awaited)
        waited_ns = now_ns - max(wait.start_ns, min(since_ns, wait.start_ns + log.max_outage_ns))
        needed_ns = log.max_outage_ns + compute_client_margin_ns(log)
        if obligation.can_fail_run:
            self.record_cpu_waits()
            needed_ns += min(needed_ns, round(measure_wait_ns(log, now_ns - waited_ns, now_ns)))
        if waited_ns < needed_ns:
            return
        if obligation.needs_overtime:
            symptom = describe_symptom(log, "an outage", now_ns - waited_ns)
            if waited_ns < log.longest_wait_ns and not is_known_wait(log, symptom):
                return
            record_vain_wait(log, symptom, waited_ns)
        if not is_sick:
            log.ending.missed_demand = f"Splitbrain had waited {waited_ns / SECOND:.0f} s for {awaited}"
        self._end(now_ns, is_met=False)

    def _name_awaited(self, wait: _Wait) -> str:
        if not self.load.missing_updates:
            return f"a read at {join_with_and(sorted(self.load.unread_nodes))}"
        return f"an update at {wait.writer}" if wait.writer else "an update"

    def _may_have_new_leader(self) -> bool:
        """Returns whether no update is known to have succeeded since the last election."""
        updated_ns = max(self._log.recovery.last_update_ns.values(), default=0)
        return not self._log.plan.has_leader or any(at_ns > updated_ns for at_ns, *_ in self._log.nodes.elections)

    def _probe(self, wait: _Wait, now_ns: int) -> None:
        """Until its first update, a new leader may refuse reads, and leave earlier entries uncommitted."""
        if wait.catch_up:
            wait.catch_up.stop()
            wait.has_probed_lag = wait.catch_up.has_difference
        wait.has_probed, wait.catch_up = True, None
        self.load.demand_updates(wait.demand.nodes, self._has_updates, now_ns)
        self._restart(wait, now_ns)

    def _add_caveat(self, text: str) -> None:
        if text not in self._log.caveats:
            self._log.caveats.append(text)

    def _announce(self, wait: _Wait, awaited: str) -> None:
        if not wait.is_announced and self._wait:
            wait.is_announced = True
            out = sorted(set(self._log.plan.node_ids).difference(wait.demand.nodes))
            self.print_message(f"waiting for {awaited}{f' without {join_with_and(out)}' if out else ''}")

    def _end(self, now_ns: int, *, is_met: bool) -> None:
        assert self._wait
        wait, self._waited_ns = self._wait, self.measure_waited_ns(now_ns)
        self._cancel()
        if wait.fault_id:
            self.reply(wait.fault_id, is_met)
        else:
            self._looked_ns += wait.earlier_ns + now_ns - wait.start_ns

    def finish(self) -> None:
        self._cancel()
        if any(map(self._slumps.has_served_reads, sorted(self._spared_readers))):
            self._add_caveat(EARLY_CHECK)

    def _cancel(self) -> None:
        if self._wait and self._wait.catch_up:
            self._wait.catch_up.stop()
        if self._wait and self._wait.has_probed_lag:
            self._add_caveat(PROBED_LAG if self._log.plan.has_leader else f"{PROBED_LAG}; {ADVICE_LEADER}")
        self._wait = None
        self.load.missing_updates, self.load.unread_nodes = 0, set()
        self.load.is_quiet = self._is_fault_quiet

"""A simulated cluster to play with: the player lets time pass, cuts links, kills nodes, writes and reads, and then checks whether the
answers are linearizable.
"""

from __future__ import annotations

from typing import Any

import msgspec

from splitbrain.harness.adapters.builtin.log_dump import format_command
from splitbrain.harness.analysis.consistency import LINEARIZABLE, check_with_step_budget, check_workload_history
from splitbrain.harness.cluster import NANOSECONDS, ClusterReport, Completion, Fault, FaultProgress
from splitbrain.harness.driver.worker import Worker, build_request, classify_completion
from splitbrain.harness.reports.visualiser_steps import ClusterStateTracker, VisualiserEvent, VisualiserStep
from splitbrain.harness.sim.cluster import SimulatedCluster
from splitbrain.harness.sim.env.config import MILLISECOND, Conditions, NetworkConditions
from splitbrain.harness.sim.env.host import StepObserver
from splitbrain.harness.sim.setup import resolve_build
from splitbrain.raftnode.bugs import BUGS
from splitbrain.raftnode.build import CURRENT
from splitbrain.workloads.generator import Op

BUILDS = (CURRENT.name, *(f"bug:{name}" for name in BUGS))
WORKLOAD, KEY = "register", "X"
PATIENCE = 3 * NANOSECONDS  # of a client
ATTEMPT = NANOSECONDS
CLIENTS = 8  # beside each node: so many questions can be open there at once
STEP = 10 * MILLISECOND
SLOW = Conditions(network=NetworkConditions(floor=5 * MILLISECOND))  # so that messages can be seen on their way
FOREVER = 10**18


class Asked(msgspec.Struct):
    """A question of the person, and what came of it."""

    node: str  # beside which the client stands
    f: str
    value: Any
    at: int
    end: int | None = None
    type: str = ""  # ok, fail or info
    result: Any = None
    answered_by: str = ""


class Game:
    """One cluster, from its first moment on."""

    def __init__(self, build: str = "current", nodes: int = 5, seed: int = 1) -> None:
        """Raises ClusterError for a build that there is not."""
        self.build = build
        self.ids = tuple(f"n{number + 1}" for number in range(nodes))
        self.asked: list[Asked] = []
        self._cluster = SimulatedCluster(
            node_ids=self.ids,
            workers=nodes * CLIENTS,
            seed=seed,
            conditions=SLOW,
            build=resolve_build(build),
            observer=StepObserver(),
        )
        self._workers = [Worker(number, nodes * CLIENTS) for number in range(nodes * CLIENTS)]
        self._open: dict[int, Asked] = {}  # worker -> its question
        self._labels: dict[int, dict[int, str]] = {}
        self._stage = ClusterStateTracker(self.ids, self._labels)
        self._faults: dict[str, str] = {}  # "cut n1" -> the fault's id
        self._whom: dict[str, str] = {}  # fault -> node
        self._made = 0  # faults so far
        self._events: list[dict[str, Any]] = []

    @property
    def now(self) -> int:
        return self._cluster.now()

    def advance(self, milliseconds: int) -> list[VisualiserStep]:
        """Lets time pass, and tells what happened meanwhile."""
        scenes: list[VisualiserStep] = []
        until = self.now + milliseconds * MILLISECOND
        while self.now < until:
            for report in self._cluster.poll(min(until, self.now + STEP)):
                scenes += self._taken(report)
        return scenes

    def ask(self, node: str, f: str, value: Any = None) -> None:
        """A client of that node writes or reads X. Raises ValueError if all clients there are waiting."""
        place = self.ids.index(node)
        free = [each for each in self._workers[place :: len(self.ids)] if each.open_op is None]
        if not free:
            raise ValueError(f"all clients at {node} are waiting for an answer")
        worker = free[0]
        op = worker.begin_operation(Op(WORKLOAD, f, KEY, value))
        self._record(op, worker)
        self._open[worker.number] = asked = Asked(node, f, value, self.now)
        self.asked.append(asked)
        self._cluster.submit(build_request(worker, node, PATIENCE, ATTEMPT))

    def toggle(self, what: str, node: str) -> None:
        """Cuts a node off or kills it; or, where that has been done, takes it back."""
        name = f"{what} {node}"
        if name in self._faults:
            self._cluster.heal(self._faults.pop(name))
            return
        family, kind = {"cut": ("partition", "isolate"), "kill": ("kill", "kill")}[what]
        self._made += 1
        fault = Fault(f"{family}-{self._made}", family, kind, (node,), {"order": list(self.ids)}, self.now, FOREVER)
        self._faults[name] = fault.id
        self._whom[fault.id] = node
        self._cluster.inject(fault)

    @property
    def troubles(self) -> list[str]:
        """What is cut off or killed now: "cut n1"."""
        return sorted(self._faults)

    def scene(self) -> VisualiserStep:
        """All nodes as they are now."""
        return self._stage.capture_step(VisualiserEvent(self.now, "", "now"), ("", []), 0)

    def verdict(self) -> tuple[str, str]:
        """The verdict on the answers, and its explanation."""
        verdict = check_workload_history(WORKLOAD, self._events, LINEARIZABLE, check_with_step_budget)
        return verdict.verdict, verdict.explanation or verdict.reason

    def _record(self, op: Op, worker: Worker) -> None:
        about = {"i": len(self._events), "t": self.now, "workload": WORKLOAD, "key": KEY, "op": worker.op_id}
        self._events.append({**about, "type": op.type, "process": op.process, "f": op.f, "value": op.value})

    def _taken(self, report: ClusterReport) -> list[VisualiserStep]:
        """The scenes that a report makes."""
        if isinstance(report, Completion):
            self._completed(report)
            return []
        if isinstance(report, FaultProgress):
            told = report.phase in {"installed", "healed"}
            return self._happened(VisualiserEvent(self.now, "", "fault", self._told(report))) if told else []
        if report.kind == "invariant-broken":
            says = f"Here a rule is broken, and the simulation ends: {report.fields['sentence']}"
            return self._happened(VisualiserEvent(report.at, report.node, "broken", {"says": says}))
        self._label()
        return self._happened(VisualiserEvent(report.at, report.node, report.kind, report.fields))

    def _happened(self, happening: VisualiserEvent) -> list[VisualiserStep]:
        said = self._stage.apply_event(happening)
        return [self._stage.capture_step(happening, said, 0)] if said[0] else []

    def _told(self, progress: FaultProgress) -> dict[str, Any]:
        begins = progress.phase == "installed"
        kill = progress.fault.startswith("kill")
        node = self._whom[progress.fault]
        whom = f"{node} is killed." if kill else f"{node} is cut off from all others."
        back = f"{node} is started again." if kill else f"{node} is connected to the others again."
        down = progress.resolved.get("nodes", []) if kill and begins else []
        cut = [] if kill else progress.resolved.get("edges", [])
        return {"fault": progress.fault, "begins": begins, "says": whom if begins else back, "down": down, "cut": cut}

    def _completed(self, completion: Completion) -> None:
        worker, asked = self._workers[completion.worker], self._open.pop(completion.worker)
        assert worker.open_op is not None, "a worker whose question is open has asked"
        done, _ = classify_completion(worker.open_op, completion)
        self._record(done, worker)
        worker.end_operation(done)
        asked.end, asked.type, asked.result = self.now, done.type, done.value
        asked.answered_by = completion.attempts[-1].node if completion.attempts else ""

    def _label(self) -> None:
        """Keeps what the entries at the ends of the logs say, so that scenes can tell it."""
        for host in self._cluster.hosts.values():
            log = host.core.log
            for index in range(log.last_index, log.base, -1):
                entry = log.entry(index)
                terms = self._labels.setdefault(index, {})
                if entry.term in terms:
                    break
                terms[entry.term] = format_command(entry.command)

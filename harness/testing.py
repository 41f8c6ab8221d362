"""A cluster and a history for tests: what the plugin for pytest hands out. See docs/pytest.md.

Every operation of the cluster is recorded, so that a test can ask at its end whether one correct machine could have answered so.
"""

from __future__ import annotations

import itertools
import queue
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from random import Random
from typing import Any

import msgspec

from splitbrain.checker import History, Model, check, make_model
from splitbrain.harness.adapters.api import NotDone
from splitbrain.harness.adapters.catalog import prepare_adapter
from splitbrain.harness.cluster import NANOSECONDS, ClusterError, Completion, FaultProgress
from splitbrain.harness.clusters.node_control import NodeControl, ObservedNode
from splitbrain.harness.clusters.real_cluster import RealCluster
from splitbrain.harness.config.plan import FAULT_NAMES_BY_KIND, Plan, validate_node_count, with_workloads
from splitbrain.harness.driver.loop import FIRST_LEADER_TIMEOUT_SECONDS, RECOVERY_PROBE_KEY
from splitbrain.harness.driver.worker import Worker, build_request, classify_completion
from splitbrain.harness.faults.catalog import FAULT_TYPES, qualify_fault_name
from splitbrain.harness.faults.crash import CRASH
from splitbrain.harness.nodes.node_output import quote_output
from splitbrain.harness.runner.cluster_lifecycle import CLUSTER_OPENERS
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.text import escape_for_terminal, join_with_and
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op, is_read

CLIENTS = 8  # beside each node
LOOK = NANOSECONDS // 50
FAULT_SECONDS = 60.0  # for a fault to take effect, or to recover
LOOK_AROUND_SECONDS = 1.0  # for a node to answer a read while a fault is under way; one that is cut off may not
RECOVERY_SECONDS = 30.0  # for the cluster to respond after a test has started a node
RETRY_SECONDS = 0.1
READ, UNSET = "read", object()  # a read has no value before its answer
OPEN_END = 1 << 62


class Unknown(Exception):
    """Nobody knows whether the operation happened: it may still."""


class Recorder:
    """Records operations in the order in which they happen. Threads may share it; each is a client of its own."""

    def __init__(self) -> None:
        self.events: list[dict[str, Any]] = []
        self._lock = threading.Lock()
        self._processes = itertools.count()
        self._local = threading.local()

    def add(self, **event: Any) -> None:
        with self._lock:
            self.events.append(event)

    @contextmanager
    def call(self, f: str, key: Any = None, value: Any = None) -> Iterator[RecordedCall]:
        """An operation of a client of yours: `with history.call("read", "x") as call: call.result = client.get("x")`.

        If it raises `NotDone`, it certainly did not happen. After any other exception it may have: that is recorded, and the exception goes on.
        """
        process = getattr(self._local, "process", None)
        if process is None:
            process = self._local.process = f"client {next(self._processes)}"
        called, about = (
            RecordedCall(UNSET if f == READ and value is None else value),
            {"process": process, "f": f, "key": key},
        )
        self.add(**about, type="invoke", value=value)
        try:
            yield called
        except NotDone as error:
            self.add(**about, type="fail", value=value, error=str(error))
            raise
        except BaseException as error:
            self._local.process = None  # a client that does not know what it did is never heard of again
            self.add(**about, type="info", value=value, error=type(error).__name__)
            raise
        if called.result is UNSET:
            raise UsageError(f"{f} {key} has no answer: set `result` of the call inside its `with` block")
        self.add(**about, type="ok", value=called.result)

    @property
    def history(self) -> History:
        with self._lock:
            return History.from_events(list(self.events))


class RecordedCall:
    """What became of an operation; `result` is what it was answered."""

    def __init__(self, value: Any) -> None:
        self.result = value


def assert_linearizable(history: Recorder | History | list[dict[str, Any]], model: str | Model = "register") -> None:
    """Fails, in words, unless one correct machine could have given these answers. `model`: a name of `splitbrain list models`, or one of yours."""
    __tracebackhide__ = True  # for pytest: what matters is the line of the test
    history = history.history if isinstance(history, Recorder) else history
    history = history if isinstance(history, History) else History.from_events(history)
    if not len(history):
        raise AssertionError("the history is empty, so it proves nothing")
    verdict = check(history, make_model(model) if isinstance(model, str) else model)
    if verdict.verdict != "valid":
        raise AssertionError(escape_for_terminal(f"{verdict.verdict}: {verdict.explanation or verdict.reason}"))


class ClusterUnderTest:
    """A running cluster. It is driven by a thread of its own; operations may be asked from any thread."""

    def __init__(self, opened: RealCluster, workload: str, record: Recorder) -> None:
        self.nodes = opened.node_ids
        self._cluster, self._workload, self._record = opened, WORKLOADS[workload], record
        self._workers = {node: queue.LifoQueue[Worker]() for node in self.nodes}
        count = CLIENTS * len(self.nodes)
        for number in reversed(range(count)):
            self._workers[self.nodes[number % len(self.nodes)]].put(Worker(number, count))
        self._asked: dict[str, Future[Completion]] = {}
        self._used: list[tuple[str, Any]] = []  # the key and value of each operation
        self._given: dict[str, Any] = {}  # each value that was asked with, by its text
        self._phases: dict[str, set[str]] = {}
        self._led = False
        self._told = threading.Condition()
        self._trouble = ""
        self._numbers = itertools.count(1)
        self._active_faults: set[str] = set()
        self._observed = {name: ObservedNode(opened, name, self._raise_if_broken) for name in self.nodes}
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._drive, name="splitbrain cluster")
        self._thread.start()

    def __getattr__(self, f: str) -> Callable[..., Any]:
        """Each operation of the workload is a method: `cluster.write("x", 1)`, `cluster.read("x", node="n2")`."""
        if f.startswith("_") or f.replace("_", "-") not in self._workload.kinds:
            has_not = f"the workload {self._workload.name} has no operation {f!r}"
            raise AttributeError(f"{has_not}, only {', '.join(self._workload.kinds)}")
        return lambda key, value=None, node="": self.ask(f.replace("_", "-"), key, value, node=node)

    @property
    def model(self) -> Model:
        """The model of the workload, for `assert_linearizable(history, cluster.model)`."""
        return self._workload.judge()

    def node(self, name: str) -> NodeControl:
        """Returns a node that the test can kill, start, and hold at a crash point."""
        return NodeControl(self._observed[require_known_name("node", name, self.nodes)], self._await_recovery)

    def ask(self, f: str, key: str, value: Any = None, *, node: str = "", seconds: float = 2.0) -> Any:
        """Asks an operation as a client that stands beside `node`, and returns the answer.

        Raises:
            NotDone: it certainly did not happen.
            Unknown: it may have happened, or may still.
            ClusterError: a node has ended by itself.
        """
        beside = (
            require_known_name("node", node, self.nodes) if node else self.nodes[next(self._numbers) % len(self.nodes)]
        )
        clients = self._workers[beside]
        if self._trouble:  # nobody takes answers in any more
            raise ClusterError(self._trouble)
        worker, value = clients.get(), self._as_given(value)
        try:
            op = worker.begin_operation(Op(self._workload.name, f, key, value))
            self._used.append((key, value))
            about = {"f": f, "key": key, "process": op.process}
            self._record.add(**about, type="invoke", value=value)
            future = self._asked[worker.op_id] = Future()
            patience = round(seconds * NANOSECONDS)
            if self._trouble:  # since a moment ago
                raise ClusterError(self._trouble)
            self._cluster.submit(build_request(worker, node, patience, patience))
            done, error = classify_completion(op, future.result())
            done = msgspec.structs.replace(done, value=self._as_given(done.value))
            self._record.add(**about, type=done.type, value=done.value, **({"error": error[0]} if error else {}))
            worker.end_operation(done)
        finally:
            clients.put(worker)
        if done.type == "ok":
            return done.value
        message = escape_for_terminal(f"{f} of {key}: {error[0]}: {error[1]}")
        if done.type == "fail":
            raise NotDone(message)
        raise Unknown(message)

    def _as_given(self, value: Any) -> Any:
        """The value that was first asked with in these words: adapters get "5" for 5, and 5 may be an answer for "5"."""
        if isinstance(value, list | tuple):  # lists in it are steps of a transaction
            return [
                [*each[:2], self._as_given(each[2])] if isinstance(each, list | tuple) else self._as_given(each)
                for each in value
            ]
        return value if value is None or isinstance(value, dict) else self._given.setdefault(str(value), value)

    @contextmanager
    def fault(self, name: str) -> Iterator[None]:
        """A fault of `splitbrain list faults` while this lasts: `with cluster.fault("isolate-leader"):`.

        It begins once the fault has taken effect, and ends once all has recovered. Before the fault is ended, what the test has used is read at
        every node: a wrong answer mostly comes from a node that the test itself would no longer have asked.
        """
        family, _, card = qualify_fault_name(name).partition(":")
        require_known_name("fault", family, (*FAULT_TYPES, *FAULT_NAMES_BY_KIND))
        deck = FAULT_TYPES[family].schedule_policy if family in FAULT_TYPES else None
        if deck is None:
            families = " or ".join(FAULT_NAMES_BY_KIND.get(name, ()))
            raise UsageError(f"several fault families have the kind {name!r}: choose {families}")
        number = next(self._numbers)
        order = tuple(Random(number).sample(self.nodes, len(self.nodes)))
        if refusal := self._cluster.check_fault_support(family):
            raise ClusterError(f"{family} faults do not work here: {refusal.reason}")
        fault = deck.build_fault(family, number, card or deck.variants[0], order, Random(number), 0, OPEN_END)
        self._cluster.inject(fault)
        self._active_faults.add(fault.id)
        try:
            self._await(fault.id, "bitten")
            yield
            self._look_around()
        finally:
            self._cluster.heal(fault.id)
            self._active_faults.discard(fault.id)
            self._await(fault.id, "heal-shown")
        self.record_crash_points()  # the fault may have replaced the traps, or cut the power

    def record_crash_points(self) -> None:
        """Records the nodes' crash points and syncs from now on, if the cluster observes their disks."""
        if self._cluster.context.optional_disks is not None:
            for node in self._observed.values():
                node.start_recording()

    def _raise_if_broken(self) -> None:
        __tracebackhide__ = True
        if self._trouble:
            raise ClusterError(self._trouble)

    def _await_recovery(self, node: str) -> None:
        """Waits until a client of a node that was just started gets a response, unless the test may prevent that.

        It reads a key that no test writes, so the history cannot become invalid through this read.
        """
        __tracebackhide__ = True
        if self._active_faults or not all(observed.is_undisturbed for observed in self._observed.values()):
            return
        workload = self._workload
        final_ops = workload.final_ops([(workload.key or RECOVERY_PROBE_KEY, workload.value(1))])
        probe = next((op for op in final_ops if is_read(op.f, op.value)), None)
        seconds = RECOVERY_SECONDS * max(1.0, self._cluster.adapter.capabilities.time_scale)
        deadline = time.monotonic() + seconds
        while probe is not None:
            try:
                self.ask(probe.f, probe.key, probe.value, node=node)
            except (NotDone, Unknown) as error:
                if time.monotonic() > deadline:
                    message = f"no read succeeded within {seconds:g} s after {node} had started: {error}"
                    raise ClusterError(message) from None
                time.sleep(RETRY_SECONDS)
            else:
                return

    def _look_around(self) -> None:
        """Reads what was used at every node, as far as these answer."""
        reads = [op for op in self._workload.final_ops(self._used) if is_read(op.f, op.value)]

        def read_all(node: str) -> None:
            with suppress(NotDone, Unknown):  # one that does not answer a read is asked no other
                for op in reads:
                    self.ask(op.f, op.key, op.value, node=node, seconds=LOOK_AROUND_SECONDS)

        with ThreadPoolExecutor(len(self.nodes)) as readers:
            list(readers.map(read_all, self.nodes))

    def await_leader(self, seconds: float) -> None:
        """Until a node leads: what hits the leader would hit nobody before. Raises `ClusterError` if none does."""
        with self._told:
            self._told.wait_for(lambda: bool(self._trouble or self._led), seconds)
        if not self._led:
            raise ClusterError(self._trouble or f"no leader was elected within {seconds:g} s of the start")

    def close(self) -> None:
        self._closing.set()
        self._thread.join()
        self._cluster.close()

    def _await(self, fault: str, phase: str) -> None:
        """Until a fault has come so far. Raises `ClusterError` if it does not."""
        ends = {phase, "failed", "refused", "not-reached", "not-bitten", "heal-failed"}
        with self._told:
            self._told.wait_for(lambda: bool(self._trouble or ends & self._phases.get(fault, set())), FAULT_SECONDS)
            seen = self._phases.get(fault, set())
        if phase not in seen:
            what = f"{fault} did not take effect" if phase == "bitten" else f"the cluster did not recover from {fault}"
            raise ClusterError(self._trouble or f"{what} (phases seen: {', '.join(sorted(seen)) or 'none'})")

    def _drive(self) -> None:
        """Takes in what happens."""
        try:
            while not self._closing.is_set():
                for report in self._cluster.poll(self._cluster.now() + LOOK):
                    if isinstance(report, Completion):
                        self._asked.pop(report.op).set_result(report)
                    elif isinstance(report, FaultProgress):
                        with self._told:
                            self._phases.setdefault(report.fault, set()).add(report.phase)
                            self._told.notify_all()
                    elif report.kind == "leader-elected":
                        with self._told:
                            self._led = True
                            self._told.notify_all()
                    elif report.kind == "process-exited":
                        last = quote_output(report.fields) or "it wrote nothing"
                        raise ClusterError(f"{report.node} ended by itself; {last}")
        except Exception as error:  # noqa: BLE001 - handed on to whoever waits for an answer
            if isinstance(error, ClusterError):
                error.args = (escape_for_terminal(str(error)),)  # pytest prints it, and it may quote a node
            self._trouble = str(error)
            for future in self._asked.values():
                future.set_exception(error)
            with self._told:
                self._told.notify_all()


class ClusterRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What a test asks for with `@pytest.mark.splitbrain(...)`."""

    system: str = "splitbrain"
    build: str = "current"
    cluster: str = "local"
    nodes: int = 3
    workload: str = "register"  # a name, FILE.py, or FILE.py:NAME
    settings: dict[str, str | bool | int | float] = {}  # as `--set`
    crash_points: bool = False  # whether the nodes' file system calls are intercepted


def _load_workload(text: str) -> str:
    """Returns the name of the workload, after loading its file if it has one. Raises `UsageError`."""
    file, separator, name = text.partition(".py:")
    if separator:
        return require_known_name("workload", name, with_workloads(Plan(), [f"{file}.py"]).workloads)
    names = with_workloads(Plan(), [text]).workloads
    if len(names) > 1:
        raise UsageError(
            f"{text} has the workloads {join_with_and(names)}: choose one, as in {Path(text).name}:{names[0]}"
        )
    return require_known_name("workload", names[0], WORKLOADS)


def _format_setting(name: str, value: object) -> str:
    """Returns the setting as `--set` takes it."""
    if isinstance(value, bool):
        return f"{name}={str(value).lower()}"
    return f"{name}={value}"


@contextmanager
def open_test_cluster(wanted: dict[str, Any], folder: Path, record: Recorder) -> Iterator[ClusterUnderTest]:
    """A cluster that is there for one test, and gone without a trace at its end."""
    try:
        asked = msgspec.convert(wanted, ClusterRequest)
    except msgspec.ValidationError as error:
        raise UsageError(f"{error}; it takes {', '.join(ClusterRequest.__struct_fields__)}") from error
    require_known_name("cluster", asked.cluster, CLUSTER_OPENERS)
    validate_node_count(asked.nodes, "nodes")
    workload = _load_workload(asked.workload)
    options = tuple(_format_setting(name, value) for name, value in asked.settings.items())
    facts = {"cluster": asked.cluster, "seed": 1, "node_count": asked.nodes, "limits": {}}
    said: list[str] = []
    try:
        adapter = prepare_adapter(asked.system, asked.build, facts, said.append, options)
        opened = CLUSTER_OPENERS[asked.cluster](
            node_ids=Plan(nodes=asked.nodes).node_ids,
            adapter=adapter.with_settings(workloads=[workload]),
            folder=folder,
            workers=CLIENTS * asked.nodes,
            say=said.append,
            families=(CRASH.name,) if asked.crash_points else (),
        )
    except ClusterError as error:
        error.args = (escape_for_terminal(str(error)),)  # pytest prints it, and it may quote a node
        raise
    with closing(ClusterUnderTest(opened, workload, record)) as cluster:
        if adapter.capabilities.has_leader:
            cluster.await_leader(FIRST_LEADER_TIMEOUT_SECONDS * max(1.0, adapter.capabilities.time_scale))
        if asked.crash_points:
            if refusal := opened.check_fault_support(CRASH.name):
                raise ClusterError(f"crash points do not work here: {refusal.reason}")
            cluster.record_crash_points()
        yield cluster

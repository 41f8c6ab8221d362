"""Provides the cluster and the history that the pytest plugin gives to tests. docs/pytest.md describes the API.

Every operation on the cluster is recorded, so that a test can check at its end whether the history is linearizable.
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
from typing import Any

import msgspec

from splitbrain.checker import History, Model, check, make_model
from splitbrain.harness.adapters.api import NotDone
from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.cluster import ClusterError, ClusterReport, Completion, Fault, FaultProgress
from splitbrain.harness.clusters.pytest_node_control import NodeControl, ObservedNode
from splitbrain.harness.clusters.real_cluster import RealCluster
from splitbrain.harness.config.custom_fault_names import validate_custom_fault_names
from splitbrain.harness.config.named_faults import build_fault_from_name
from splitbrain.harness.config.node_counts import (
    parse_node_count_per_role,
    parse_node_counts,
    validate_node_counts_against_roles,
)
from splitbrain.harness.config.plan_validation import validate_node_count
from splitbrain.harness.config.spec import RunSpec, copy_spec_with_workloads
from splitbrain.harness.driver.first_leader import FIRST_LEADER_TIMEOUT_SECONDS
from splitbrain.harness.driver.loop_state import RECOVERY_PROBE_KEY
from splitbrain.harness.driver.worker import Worker, build_request, classify_completion
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import FAULT_TYPES, yield_names_to_custom_faults
from splitbrain.harness.faults.compound.catalog import COMPOUND, COMPOUND_FAULTS
from splitbrain.harness.faults.compound.real import DISK_FAULT_TYPES
from splitbrain.harness.faults.crashes.crash import CRASH
from splitbrain.harness.nodes.output import summarize_node_output
from splitbrain.harness.runner.real_cluster_session import CLUSTER_OPENERS, choose_cluster_start_function
from splitbrain.harness.topology import generate_node_names
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.text import escape_for_terminal, join_with_and
from splitbrain.harness.util.units import MILLISECOND, SECOND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op

DEFAULT_NODE_COUNT = 3
CLIENTS_PER_NODE = 8
POLL_INTERVAL_NS = 20 * MILLISECOND
# The timeout for a fault to take effect, and also for the cluster to recover after the fault ends.
FAULT_PHASE_TIMEOUT_SECONDS = 60.0
# Reads during a fault get a short timeout, because a partitioned node may never respond.
READ_DURING_FAULT_TIMEOUT_SECONDS = 1.0
# How long to wait for a restarted node to serve its first successful read.
RECOVERY_TIMEOUT_SECONDS = 30.0
RETRY_INTERVAL_SECONDS = 0.1
# A far-future time that is used as a fault's planned end, so that the fault lasts until the test ends it.
OPEN_END_NS = 1 << 62
# If a fault reaches one of these states, its injection or removal has failed, and the test stops waiting for it.
FAULT_FAILURE_PHASES = frozenset(
    {FaultPhase.FAILED, FaultPhase.UNSUPPORTED, FaultPhase.NOT_REACHED, FaultPhase.NO_EFFECT, FaultPhase.HEAL_FAILED}
)
# NO_RESULT marks a read whose result the test has not set yet. None would be ambiguous: a read may return None.
NO_RESULT = object()


class Unknown(Exception):
    """The outcome of the operation is unknown: it may have taken effect, or may still take effect later."""


class Recorder:
    """Records a test's operations as a history for the checker.

    Threads may share a recorder. Each thread appears in the history as a separate client.
    """

    def __init__(self) -> None:
        self.events: list[dict[str, Any]] = []
        self._lock = threading.Lock()
        self._client_numbers = itertools.count()
        self._thread_state = threading.local()

    def add(self, **event: Any) -> None:
        with self._lock:
            self.events.append(event)

    @contextmanager
    def call(self, f: str, key: Any = None, value: Any = None) -> Iterator[RecordedCall]:
        """Records an operation that the test performs through its own client library.

        Wrap the operation in the `with` block, and store its result:

            with history.call("read", "x") as call:
                call.result = client.get("x")

        If the block raises `NotDone` ("had no effect"), the operation is recorded as failed. After any other exception,
        its outcome is recorded as unknown. The exception propagates in both cases.
        """
        process = getattr(self._thread_state, "process", None)
        if process is None:
            process = self._thread_state.process = f"client {next(self._client_numbers)}"
        call = RecordedCall(NO_RESULT if f == "read" and value is None else value)
        common_fields = {"process": process, "f": f, "key": key}
        self.add(**common_fields, type="invoke", value=value)
        try:
            yield call
        except NotDone as error:
            self.add(**common_fields, type="fail", value=value, error=str(error))
            raise
        except BaseException as error:
            # The operation may still take effect later, so it stays open in the history. A client may have only one
            # open operation. So this thread continues under a new client name, like a crashed process in Jepsen.
            self._thread_state.process = None
            self.add(**common_fields, type="info", value=value, error=type(error).__name__)
            raise
        if call.result is NO_RESULT:
            raise UsageError(f"{f} {key} has no result: set `result` of the call inside its `with` block")
        self.add(**common_fields, type="ok", value=call.result)

    @property
    def history(self) -> History:
        with self._lock:
            return History.from_events(list(self.events))


class RecordedCall:
    """Represents an operation in progress. The test stores the operation's response in `result`."""

    def __init__(self, value: Any) -> None:
        self.result = value


def assert_linearizable(history: Recorder | History | list[dict[str, Any]], model: str | Model = "register") -> None:
    """Raises `AssertionError` with an explanation unless the history is linearizable.

    `model` is a name from `splitbrain list models`, or a model of your own.
    """
    __tracebackhide__ = True  # pytest omits this frame, so that a failure points to the user's test.
    if isinstance(history, Recorder):
        history = history.history
    elif not isinstance(history, History):
        history = History.from_events(history)
    if not len(history):
        raise AssertionError("the history is empty, so it proves nothing")
    verdict = check(history, make_model(model) if isinstance(model, str) else model)
    if verdict.verdict != "valid":
        raise AssertionError(escape_for_terminal(f"{verdict.verdict}: {verdict.explanation or verdict.reason}"))


class ClusterUnderTest:
    """Wraps a running cluster for one test. A background thread polls it, and any thread may run operations."""

    def __init__(self, cluster: RealCluster, workload: str, recorder: Recorder) -> None:
        self.nodes = cluster.node_ids
        self.client_nodes = cluster.topology.client_nodes
        self._cluster = cluster
        self._workload = WORKLOADS[workload]
        self._recorder = recorder
        self._idle_workers = {node: queue.LifoQueue[Worker]() for node in self.client_nodes}
        worker_count = CLIENTS_PER_NODE * len(self.client_nodes)
        for number in reversed(range(worker_count)):
            self._idle_workers[self.client_nodes[number % len(self.client_nodes)]].put(Worker(number, worker_count))
        self._pending_operations: dict[str, Future[Completion]] = {}
        self._used_keys_and_values: list[tuple[str, Any]] = []
        self._original_values_by_text: dict[str, Any] = {}
        self._phases_by_fault: dict[str, set[str]] = {}
        self._failure_reason_by_fault: dict[str, str] = {}
        self._roles_without_leader = {role.name for role in cluster.topology.roles_with_leader}
        self._error_message: str | None = None
        self._state_changed = threading.Condition()
        self._sequence_numbers = itertools.count(1)
        self._active_faults: set[str] = set()
        self._observed_nodes = {name: ObservedNode(cluster, name, self._raise_if_cluster_failed) for name in self.nodes}
        self._closing = threading.Event()
        self._poll_thread = threading.Thread(target=self._poll_until_closed, name="splitbrain cluster")
        self._poll_thread.start()

    def __getattr__(self, f: str) -> Callable[..., Any]:
        """Provides a method for each operation of the workload, as in `cluster.read("x", node="n2")`."""
        if f.startswith("_"):
            raise AttributeError(f)
        operation = f if f in self._workload.kinds else f.replace("_", "-")
        if operation not in self._workload.kinds:
            raise AttributeError(
                f"the workload {self._workload.name} has no operation {f!r}, only {', '.join(self._workload.kinds)}"
            )
        if self._workload.invariants is not None:
            return lambda key, *, node="", **arguments: self.invoke(operation, key, arguments or None, node=node)
        return lambda key, value=None, node="": self.invoke(operation, key, value, node=node)

    @property
    def model(self) -> Model:
        """Returns the workload's model, for `assert_linearizable(history, cluster.model)`."""
        return self._workload.judge()

    def node(self, name: str) -> NodeControl:
        """Returns a handle with which the test can kill a node, start it, or stop it at a chosen file system call."""
        return NodeControl(self._observed_nodes[require_known_name("node", name, self.nodes)], self._await_recovery)

    # --- Operations ---

    def invoke(self, f: str, key: str, value: Any = None, *, node: str = "", seconds: float = 2.0) -> Any:
        """Runs an operation through a client of `node`, with a timeout of `seconds`, and returns its result.

        Raises:
            NotDone: The operation certainly did not take effect.
            Unknown: The operation may have taken effect, or may still take effect later.
            ClusterError: A node has exited unexpectedly.
        """
        if node:
            client_node = require_known_name("node", node, self.client_nodes)
        else:
            client_node = self.client_nodes[next(self._sequence_numbers) % len(self.client_nodes)]
        # Fail now if the cluster has already failed. The background thread that collects responses has then exited, so
        # this operation would wait forever.
        self._raise_if_cluster_failed()
        value = self._restore_original_value(value)
        worker = self._idle_workers[client_node].get()
        try:
            op = worker.begin_operation(Op(self._workload.name, f, key, value))
            self._used_keys_and_values.append((key, value))
            common_fields = {"f": f, "key": key, "process": op.process}
            self._recorder.add(**common_fields, type="invoke", value=value)
            result, error = classify_completion(op, self._submit_and_wait(worker, node, round(seconds * SECOND)))
            result = msgspec.structs.replace(result, value=self._restore_original_value(result.value))
            error_fields = {"error": error[0]} if error else {}
            self._recorder.add(**common_fields, type=result.type, value=result.value, **error_fields)
            worker.end_operation(result)
        finally:
            self._idle_workers[client_node].put(worker)
        if result.type == "ok":
            return result.value
        assert error is not None
        message = escape_for_terminal(f"{f} of {key}: {error[0]}: {error[1]}")
        if result.type == "fail":
            raise NotDone(message)
        raise Unknown(message)

    def _submit_and_wait(self, worker: Worker, preferred_node: str, timeout_ns: int) -> Completion:
        future: Future[Completion] = Future()
        self._pending_operations[worker.op_id] = future
        # The background thread that polls the cluster is the only one that can complete this future. Check that it did
        # not die just before the future was registered, or the wait below would never end.
        self._raise_if_cluster_failed()
        self._cluster.submit(build_request(worker, preferred_node, timeout_ns, timeout_ns))
        return future.result()

    def _restore_original_value(self, value: Any) -> Any:
        """Gives a read result the same type as the value that the test wrote. For example, turns "5" into 5.

        Values pass through adapters as text. Without this conversion, a test could write 5 and read "5", and the
        checker would report a value that nobody wrote. If a test uses both 5 and "5", both become whichever it used
        first.
        """
        if self._workload.invariants is not None:
            # Workloads with user-defined invariants do not pass their values as text, so there is no type to restore.
            return value
        if isinstance(value, list | tuple):
            return [self._restore_original_element(element) for element in value]
        if value is None or isinstance(value, dict):
            return value
        return self._original_values_by_text.setdefault(str(value), value)

    def _restore_original_element(self, element: Any) -> Any:
        if isinstance(element, list | tuple):
            # A nested list is a step of a transaction, of the form [function, key, value].
            return [*element[:2], self._restore_original_value(element[2])]
        return self._restore_original_value(element)

    # --- Faults ---

    @contextmanager
    def fault(self, name: str) -> Iterator[None]:
        """Keeps a fault active during a `with` block, as in `with cluster.fault("isolate-leader"):`.

        `splitbrain list faults` prints the names. Entering the block waits until the fault has taken effect. Leaving
        the block heals the fault, and waits until the cluster has recovered.

        Just before the fault is healed, every key that the test has used is read at every node. This catches wrong
        responses from nodes that the test does not contact itself, such as an isolated old leader.
        """
        fault = self._build_fault(name)
        self._cluster.inject(fault)
        self._active_faults.add(fault.id)
        try:
            self._await_fault_phase(fault.id, FaultPhase.TOOK_EFFECT, f"{fault.id} did not take effect")
            yield
            self._read_used_keys_at_all_nodes()
        finally:
            self._cluster.heal(fault.id)
            self._active_faults.discard(fault.id)
            self._await_fault_phase(fault.id, FaultPhase.HEAL_CONFIRMED, f"the cluster did not recover from {fault.id}")
        # Resume recording the nodes' file system calls, because a crash or a power cut may have stopped the recording.
        # Tests need it to choose a call at which to pause a node.
        self.record_crash_points()

    def _build_fault(self, name: str) -> Fault:
        """Creates a fault by name. The fault lasts until the test ends it.

        Raises `UsageError` for an invalid name, and `ClusterError` if this cluster does not support the fault.
        """
        number, custom_faults = next(self._sequence_numbers), self._cluster.adapter.capabilities.custom_faults
        yield_names_to_custom_faults(custom_faults)
        fault = build_fault_from_name(name, self._cluster.topology, number, 0, OPEN_END_NS, custom_faults)
        if unsupported := self._cluster.check_fault_support(fault.family):
            raise ClusterError(f"{fault.family} faults do not work here: {unsupported.reason}")
        # Some faults, such as power cuts, work by intercepting the nodes' file system calls. The test must have asked
        # for that before the cluster started. `check_fault_support` above does not check this, so check it here.
        if _needs_disk_interception(fault.family, fault.kind) and self._cluster.context.optional_disks is None:
            raise UsageError(
                f"the fault {name!r} must intercept the nodes' file system calls:"
                " add crash_points=True to @pytest.mark.splitbrain(...)"
            )
        return fault

    def _await_fault_phase(self, fault_id: str, phase: FaultPhase, failure_message: str) -> None:
        """Waits until a fault reaches a stage, such as "took effect". Raises `ClusterError` on failure or timeout."""
        final_phases = FAULT_FAILURE_PHASES | {phase}
        with self._state_changed:
            phases = self._phases_by_fault.setdefault(fault_id, set())
            self._state_changed.wait_for(
                lambda: bool(self._error_message or final_phases & phases), FAULT_PHASE_TIMEOUT_SECONDS
            )
        if phase not in phases:
            self._raise_if_cluster_failed()
            if reason := self._failure_reason_by_fault.get(fault_id):
                failure_message += f": {escape_for_terminal(reason)}"
            raise ClusterError(f"{failure_message} (phases seen: {', '.join(sorted(phases)) or 'none'})")

    def _read_used_keys_at_all_nodes(self) -> None:
        reads = [
            op for op in self._workload.final_ops(self._used_keys_and_values) if self._workload.is_read(op.f, op.value)
        ]

        def read_keys_until_first_error(node: str) -> None:
            with suppress(NotDone, Unknown):
                for op in reads:
                    self.invoke(op.f, op.key, op.value, node=node, seconds=READ_DURING_FAULT_TIMEOUT_SECONDS)

        with ThreadPoolExecutor(len(self.client_nodes)) as executor:
            list(executor.map(read_keys_until_first_error, self.client_nodes))

    def record_crash_points(self) -> None:
        """Starts to record each node's file system calls, so that a test can choose one at which to crash the node.

        These calls are the node's "crash points". Syncs are recorded too. Does nothing unless the cluster was started
        with interception of file system calls.
        """
        if self._cluster.context.optional_disks is not None:
            for node in self._observed_nodes.values():
                node.start_recording()

    # --- Waiting for the cluster ---

    def await_leader(self, seconds: float) -> None:
        """Waits for the first election, so that faults can target the leader. Raises `ClusterError` on a timeout."""
        with self._state_changed:
            self._state_changed.wait_for(lambda: bool(self._error_message or not self._roles_without_leader), seconds)
        if self._roles_without_leader:
            self._raise_if_cluster_failed()
            raise ClusterError(f"no leader was elected within {seconds:g} s of the start")

    def _await_recovery(self, node: str) -> None:
        """Waits until a read succeeds at a node that was just started. The read is recorded in the history.

        Returns at once if even a correct store might be unable to serve the read. That is the case while a fault is
        active, or while any node is down or paused at a file system call.
        """
        __tracebackhide__ = True
        if self._active_faults or not all(observed.is_undisturbed for observed in self._observed_nodes.values()):
            return
        workload = self._workload
        # Read a key that no test writes. If the workload supports only one key, read that key instead.
        final_ops = workload.final_ops([(workload.key or RECOVERY_PROBE_KEY, workload.value(1))])
        probe = next((op for op in final_ops if workload.is_read(op.f, op.value)), None)
        if probe is None:
            return
        capabilities = self._cluster.adapter.capabilities
        default_seconds = RECOVERY_TIMEOUT_SECONDS * max(1.0, capabilities.time_scale)
        timeout_seconds = capabilities.recovery_timeout_seconds or default_seconds
        deadline = time.monotonic() + timeout_seconds
        while True:
            try:
                self.invoke(probe.f, probe.key, probe.value, node=node if node in self.client_nodes else "")
            except (NotDone, Unknown) as error:
                if time.monotonic() > deadline:
                    message = f"no read succeeded within {timeout_seconds:g} s after {node} had started: {error}"
                    raise ClusterError(message) from None
                time.sleep(RETRY_INTERVAL_SECONDS)
            else:
                return

    def _raise_if_cluster_failed(self) -> None:
        __tracebackhide__ = True
        if self._error_message:
            raise ClusterError(self._error_message)

    def close(self) -> None:
        self._closing.set()
        self._poll_thread.join()
        self._cluster.close()

    # --- The polling thread ---

    def _poll_until_closed(self) -> None:
        try:
            while not self._closing.is_set():
                for report in self._cluster.poll(self._cluster.now() + POLL_INTERVAL_NS):
                    self._handle_cluster_report(report)
        except Exception as error:  # noqa: BLE001 - Every thread that waits for the cluster raises the error.
            if isinstance(error, ClusterError):
                _escape_error_message(error)
            self._error_message = str(error) or type(error).__name__
            # Iterate over a copy, because other threads may still add operations.
            for future in list(self._pending_operations.values()):
                future.set_exception(error)
            with self._state_changed:
                self._state_changed.notify_all()

    def _handle_cluster_report(self, report: ClusterReport) -> None:
        if isinstance(report, Completion):
            self._pending_operations.pop(report.op).set_result(report)
        elif isinstance(report, FaultProgress):
            with self._state_changed:
                self._phases_by_fault.setdefault(report.fault, set()).add(report.phase)
                if reason := report.evidence.get("reason"):
                    self._failure_reason_by_fault[report.fault] = str(reason)
                self._state_changed.notify_all()
        elif report.kind == EventKind.LEADER_ELECTED:
            with self._state_changed:
                self._roles_without_leader.discard(self._cluster.topology.role_of(report.node).name)
                self._state_changed.notify_all()
        elif report.kind == EventKind.PROCESS_EXITED:
            output = summarize_node_output(report.fields) or "it wrote nothing"
            raise ClusterError(f"{report.node} exited unexpectedly; {output}")


def _needs_disk_interception(fault_type: str, variant: str) -> bool:
    """Returns whether a fault works only on nodes whose file system calls are intercepted, as a power cut does."""
    if fault_type == COMPOUND.name and variant in COMPOUND_FAULTS:
        return bool(COMPOUND_FAULTS[variant].fault_types & DISK_FAULT_TYPES)
    implementation = FAULT_TYPES[fault_type].real
    return implementation is not None and implementation.needs_sync_tracking


def _escape_error_message(error: ClusterError) -> None:
    """Escapes control characters in an error's message before pytest prints it, since it may quote a node's output."""
    error.args = (escape_for_terminal(str(error)),)


class ClusterMarkArguments(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Holds the arguments of `@pytest.mark.splitbrain(...)`, which docs/pytest.md describes."""

    system: str = "splitbrain"
    build: str = "current"
    cluster: str = "local"
    nodes: int | str | None = None
    workload: str = "register"
    settings: dict[str, str | bool | int | float] = {}
    crash_points: bool = False


def _load_workload(name_or_file: str) -> str:
    """Resolves a test's workload argument to a workload name. Raises `UsageError` if it is unknown or ambiguous.

    The argument is either a name such as "register", or a Python file such as "bank.py", which is then loaded. If the
    file defines several workloads, the argument must select one, as in "bank.py:transfers".
    """
    file, separator, name = name_or_file.partition(".py:")
    if separator:
        return require_known_name("workload", name, copy_spec_with_workloads(RunSpec(), [f"{file}.py"]).workloads)
    names = copy_spec_with_workloads(RunSpec(), [name_or_file]).workloads
    if len(names) > 1:
        example = f"{Path(name_or_file).name}:{names[0]}"
        raise UsageError(f"{name_or_file} has the workloads {join_with_and(names)}: choose one, as in {example}")
    return require_known_name("workload", names[0], WORKLOADS)


def _format_setting(name: str, value: object) -> str:
    """Returns the setting in the form NAME=VALUE that `--set` takes."""
    if isinstance(value, bool):
        return f"{name}={str(value).lower()}"
    return f"{name}={value}"


def _discard_message(_message: str) -> None:
    """Ignores a progress message, because a test shows no progress."""


@contextmanager
def start_cluster_from_mark(
    mark_arguments: dict[str, Any], folder: Path, recorder: Recorder
) -> Iterator[ClusterUnderTest]:
    """Starts the cluster that `@pytest.mark.splitbrain(...)` describes, and removes it at the end of the block."""
    try:
        mark = msgspec.convert(mark_arguments, ClusterMarkArguments)
    except msgspec.ValidationError as error:
        raise UsageError(f"{error}; it takes {', '.join(ClusterMarkArguments.__struct_fields__)}") from error
    require_known_name("cluster", mark.cluster, CLUSTER_OPENERS)
    node_counts = parse_node_counts(mark.nodes, "nodes")
    node_count = node_counts.total_or(DEFAULT_NODE_COUNT)
    validate_node_count(node_count, "nodes")
    workload = _load_workload(mark.workload)
    options = tuple(_format_setting(name, value) for name, value in mark.settings.items())
    run_settings = {"cluster": mark.cluster, "seed": 1, "node_count": node_count, "limits": {}}
    try:
        adapter = find_and_set_up_adapter(
            mark.system,
            mark.build,
            run_settings,
            _discard_message,
            options,
            role_counts=parse_node_count_per_role(node_counts.by_role),
        )
        validate_node_counts_against_roles(node_counts, adapter.capabilities.roles, "nodes")
        validate_custom_fault_names(mark.system, adapter.capabilities.custom_faults, ())
        topology = adapter.capabilities.describe_topology(generate_node_names(node_count))
        real_cluster = choose_cluster_start_function(mark.cluster, adapter)(
            node_ids=topology.node_ids,
            adapter=adapter.with_settings(workloads=[workload]),
            folder=folder,
            workers=CLIENTS_PER_NODE * len(topology.client_nodes),
            say=_discard_message,
            families=(CRASH.name,) if mark.crash_points else (),
        )
    except ClusterError as error:
        _escape_error_message(error)
        raise
    with closing(ClusterUnderTest(real_cluster, workload, recorder)) as cluster:
        if adapter.capabilities.has_leader:
            cluster.await_leader(FIRST_LEADER_TIMEOUT_SECONDS * max(1.0, adapter.capabilities.time_scale))
        if mark.crash_points:
            if unsupported := real_cluster.check_fault_support(CRASH.name):
                raise ClusterError(f"crash points do not work here: {unsupported.reason}")
            cluster.record_crash_points()
        yield cluster

"""Defines the parts of a `RunLog`, one for each subject.

A stored log has the fields of all parts side by side (`stored_form.py`), so their stored names must be distinct. Those
names are a format, and a new field needs a default.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.cluster import (
    FaultProgress,
    NodeEvent,
)
from splitbrain.harness.diagnosis.observation import Standstill
from splitbrain.harness.disk.crash_point_coverage import CrashAttempt, PointSummary
from splitbrain.harness.disk.disk_fault_interface import DiskObservations
from splitbrain.harness.holds.place_coverage import PlaceCounts
from splitbrain.harness.holds.places import Place
from splitbrain.harness.net.cut_meter import PeerTraffic
from splitbrain.harness.nodes.assertions.records import Assertion, PropertyStates
from splitbrain.harness.nodes.output import OutputSpan
from splitbrain.harness.record.client_errors import FailedOperation
from splitbrain.harness.record.overruns import Overrun
from splitbrain.harness.util.units import SECOND


class RecordedExit(msgspec.Struct):
    """The end of a process that Splitbrain did not ask for, and what the log knew at that moment."""

    event: NodeEvent
    at_ns: int
    step_count: int
    finding_count: int
    refused_starts: list[str]
    failover_seconds: float

    @property
    def began_ns(self) -> int:
        """A crash handler may keep the process alive for a while."""
        return self.at_ns - int(self.event.fields.get("handler_ns", 0))

    @property
    def timeline_line(self) -> dict[str, Any]:
        return {"t": self.at_ns, "node": self.event.node, "kind": self.event.kind, **self.event.fields}


class NodeLogs(msgspec.Struct, frozen=True):
    """The output of real nodes at the end of a run, and the adapter's rules for finding errors in it."""

    spans: dict[str, list[OutputSpan]]
    # When the run ended, in nanoseconds since the cluster was created. Most other times count from the run's start.
    end_ns: int
    error_patterns: tuple[str, ...] = ()
    ignore_patterns: tuple[str, ...] = ()
    fails_fast: bool = False
    # The errors that each node has logged since it was last started. They are collected only if some node is
    # unresponsive.
    last_errors: dict[str, list[str]] = {}
    expected_patterns: tuple[str, ...] = ()  # the adapter's `expected_crashes`


class Recovery(msgspec.Struct):
    """How the store came back after the last fault."""

    declared_timeout_seconds: float | None = None  # the adapter's `recovery_timeout_seconds`
    start_ns: int = 0  # when the harness began to wait, with all faults healed
    last_update_ns: dict[str, int] = {}  # by workload: when its last successful update was invoked
    last_failed_update_ns: dict[str, int] = {}
    stuck_workloads: list[str] | None = None  # those whose updates did not come back; None if that was not tested
    waited_ns: dict[str, int] = {}  # how long the harness waited for "reads" and "updates"
    outage_ns: dict[str, int] = {}  # for how long the final "reads" were seen to fail, if they came back
    # A step that the nodes provably did not take, such as "commit" in the simulator, and what they showed.
    stuck_step: tuple[str, str] | None = None
    first_start_crash: str = ""  # describes it, if the cluster came up only without it
    has_lacked_probe: bool = False  # Reads lagged after the final restart, and no workload could send an update.
    standstill: Standstill | None = None  # a wait in vain, with or without the overtime


class ClockStep(msgspec.Struct, frozen=True):
    """A step of the host's wall clock, at some moment between two times."""

    after_ns: int
    at_ns: int
    size_ns: int


class Times(msgspec.Struct):
    """When the phases of a run began and ended."""

    # The clients run without any faults until this time. It is 0 with chaos, or with a schedule that starts early.
    baseline_end_ns: int
    faults_end_ns: int
    # The harness may extend a run with extra faults, which moves `faults_end_ns`. This field then keeps the original
    # value. 0 means that the run has not been extended. Setting the field before the run forbids an extension, as
    # `splitbrain shrink` does.
    planned_faults_end_ns: int = 0
    start_ns: int = 0  # on the cluster's clock
    load_end_ns: int | None = None  # None if the run broke off before
    extended_ns: int = 0  # how much longer than planned the clients ran, in order to meet the pass criteria
    extended_for: list[str] = []  # the names of those criteria
    simulated_ns: int = 0  # the virtual time that a simulated run took


class Faults(msgspec.Struct):
    """What became of the scheduled faults."""

    # Each of these must occur at least once for the run to pass.
    types: tuple[str, ...] = msgspec.field(default=(), name="fault_types")
    # The types that `--faults chaos` has left out, and why each does not work here.
    unsupported_types: dict[str, str] = msgspec.field(default_factory=dict, name="unsupported_fault_types")
    inapplicable_types: list[str] = []  # those that are not meant for this store
    steps: list[FaultProgress] = msgspec.field(default_factory=list, name="fault_steps")
    were_delayed: bool = msgspec.field(default=False, name="faults_delayed")  # to let the cluster recover
    disks: DiskObservations = msgspec.field(default_factory=DiskObservations)
    peer_traffic: PeerTraffic | None = None  # None if no link between nodes was cut, or if nothing was counted
    crash_visits: list[CrashAttempt] = []
    # The store's file system calls at which a `crash` fault can kill a node. The list may include calls that were
    # discovered in earlier runs.
    crash_points: list[PointSummary] = []
    stored_places: tuple[Place, ...] = ()  # to which the scenario restricts its holds
    earlier_places: PlaceCounts = msgspec.field(default_factory=PlaceCounts)  # from the search history
    places: PlaceCounts = msgspec.field(default_factory=PlaceCounts)


class Operations(msgspec.Struct):
    """What the clients saw, apart from the values in the history."""

    completions: list[tuple[int, str, str, str]] = []  # (end time, workload, f, type)
    failed: list[FailedOperation] = []
    adapter_failure: tuple[str, str, str] | None = None  # the workload, f and exception that ended the run
    has_answers: bool = False  # whether the history marks them (`answers.py`), which that of release 1.2 does not
    keeps_evidence: bool = False  # whether the load did; see `harness/driver/evidence.py`
    inspections: int = 0  # completed ones; see `harness/driver/inspection.py`
    # The history may name the wrong node for an operation, because a client library can reroute requests. This dict
    # maps the id of each such operation to the node that really responded, or to "" if that node is unknown. It is
    # filled in after the run.
    responders: dict[str, str] = {}


class FinalReads(msgspec.Struct):
    """What the reads of the healed cluster have reached."""

    read_count: int = msgspec.field(default=0, name="final_read_count")
    unread_keys: list[str] = []  # at any node
    unresponsive_nodes: list[tuple[str, str]] = []  # (workload, node), if the node served none of its reads
    # The nodes that answered a final read themselves; "" stands for an unknown one.
    readers: set[str] = msgspec.field(default_factory=set, name="final_readers")
    # Those that refused one, which another node then answered.
    redirectors: set[str] = msgspec.field(default_factory=set, name="final_redirectors")
    compared_replicas: set[str] = set()
    # The adapter's exception, if each read that is missing has failed with one.
    adapter_error: str | None = msgspec.field(default=None, name="final_adapter_error")


class Nodes(msgspec.Struct):
    """What happened to the nodes."""

    elections: list[tuple[int, str, int]] = []  # (time, node, term)
    resignations: list[tuple[int, str]] = []  # (time, leader)
    failover_seconds: float = 0.0  # the longest time that the cluster took to replace an absent leader
    # The nodes that refused to start because their disk was corrupted. Such a refusal is not a violation.
    refused_starts: list[str] = []
    recorded_exits: list[RecordedExit] = []
    startup_failure: str | None = None  # what was seen, if the nodes were launched but the cluster did not come up
    # When the loop stopped restarting each of these; see `harness/analysis/review/failed_starts.py`.
    abandoned: dict[str, int] = msgspec.field(default_factory=dict, name="abandoned_nodes")
    down: list[str] = msgspec.field(default_factory=list, name="down_nodes")  # at the end of the run
    restarts: int = 0
    broken_assertions: list[Assertion] = []
    properties: PropertyStates = {}

    # The following fields are filled in after the run has ended, for the analysis to use.
    logs: NodeLogs | None = msgspec.field(default=None, name="node_logs")
    # Each node's Raft events, as an `EventSource`: a union that msgspec does not allow. It is empty if Raft's
    # invariants are not checked in this run.
    events: Mapping[str, Any] = msgspec.field(default_factory=dict, name="node_events")
    data_dir: Path | None = msgspec.field(default=None, name="node_data_dir")  # It has `<node>/data` for each node.
    # The lines of cluster.jsonl, which include measurements of memory and disk usage. Only the check for leaks needs
    # them.
    resource_samples: list[dict[str, Any]] = []


MIN_STALL_NS = 2 * SECOND


class Shortage(StrEnum):
    OOM_KILL = "oom-kill"
    LOW_MEMORY = "low-memory"
    STALL = "stall"


class CpuWait(msgspec.Struct, frozen=True, array_like=True):
    """A time in which threads were ready to run, but had no processor."""

    start_ns: int
    end_ns: int
    shares: dict[str, float]  # of that time, by node; "" stands for the clients
    own_share: float = 0.0  # of the processor time that the machine has used, which went to the run itself
    narrow: tuple[str, ...] = ()  # the nodes of which only a few threads have waited


class Machine(msgspec.Struct):
    """What was measured on the host."""

    clock_steps: list[ClockStep] = []
    worst_stall_ns: int = 0  # the longest time in which the harness neither ran nor slept as planned
    stalls: list[tuple[int, int]] = []  # (start, end) of those of at least `MIN_STALL_NS`; release 1.2 recorded none
    cpu_waits: list[CpuWait] = []
    was_disk_full: bool = False  # or nearly so, when the run ended
    shortages: list[tuple[int, Shortage]] = []  # with their times
    overrun: Overrun | None = None
    shared_files: dict[str, str] = {}  # by node; see `harness/clusters/shared_files.py`


class Expectations(msgspec.Struct):
    """What the adapter and earlier runs say about the store."""

    survives_power_cuts: bool = True
    is_durable: bool = True
    survives_minority_loss: bool | None = None
    served_absences: list[str] = []  # under which earlier runs were served; see `harness/analysis/majorities.py`
    promised_moves: list[str] = []  # the compound faults under which the adapter forbids an outage
    signatures: set[str] = msgspec.field(default_factory=set, name="expected_signatures")  # of earlier violations
    is_hurried: bool = False  # see `harness/driver/examination.py`
    replays_operations: bool = False
    standstill_errors: tuple[str, ...] = ()  # the symptoms of known waits; see `harness/driver/known_waits.py`
    stops_at_anomaly: bool = False  # as with `--stop-at-violation`, but by the choice of a search
    marked_signatures: tuple[str, ...] = ()  # at which a search does not stop


class Ending(msgspec.Struct):
    """How the run ended."""

    completed: bool = False  # The main loop has gone through all of its phases.
    interrupted: bool = False
    stopped_at_violation: bool = False
    missed_demand: str = ""  # why the load ended early, if a demand was not met; see `harness/driver/demands.py`
    trace_hash: str = ""  # a digest of all events of a simulated run

"""Loads the folder of a run: its metadata, operations, faults, cluster events and checker verdicts.

Any folder with a run.json can be loaded. Missing files count as empty. A corrupt line, such as one that a killed
harness left half written, is skipped and reported in `RunFiles.warnings`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from splitbrain.harness.adapters.clients.responders import RESPONDERS_FILE, Responder
from splitbrain.harness.diagnosis.findings import Finding, sort_root_causes_first
from splitbrain.harness.event_kinds import EXIT_EVENTS, EventKind
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.process.clock import describe_wall_clock_shift
from splitbrain.harness.faults.recording.recorded_fault import FaultPhaseRecord, RecordedFault
from splitbrain.harness.migrations.fault_steps import restore_steps
from splitbrain.harness.migrations.runs import upgrade_cluster_event
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.coverage.grid import CoverageMap, build_fault_coverage_grid
from splitbrain.harness.reports.coverage.properties import PropertyCoverage, summarize_properties
from splitbrain.harness.reports.records import BrokenInvariantAt, NodeInterval, RecordedEvent, RecordedOperation
from splitbrain.harness.reports.stored_run import RUN_FILE_VERSION, StoredRun, read_stored_run
from splitbrain.harness.topology import UNNAMED_ROLE, RoleLayout
from splitbrain.harness.util.files import JSON_DECODE_ERRORS
from splitbrain.harness.util.long_values import LongValues

T = TypeVar("T")

# The names of two special files in a run's checks/ folder, which otherwise has one verdict file per workload. The first
# holds the result of checking Raft's safety properties, and the second the result of comparing the nodes' disks.
RAFT_PROPERTIES_CHECK = "promises"
DISK_COMPARISON_CHECK = "disks"


class RunFiles(msgspec.Struct):
    """The contents of a run's folder. `stored` is run.json, and `checks` are the verdicts in checks/."""

    folder: Path
    stored: StoredRun
    events: list[RecordedEvent]
    operations: list[RecordedOperation]
    faults: list[RecordedFault]
    cluster_events: list[dict[str, Any]]
    checks: list[dict[str, Any]]
    warnings: list[str]
    # The results of checking Raft's safety properties. Early releases of Splitbrain did not record them.
    raft_properties: list[dict[str, Any]] = []
    # Planned faults that never started, because the event that they were waiting for did not occur.
    unreached_faults: list[RecordedFault] = []

    @property
    def findings(self) -> list[Finding]:
        return self.stored.findings

    @property
    def coverage(self) -> CoverageMap | None:
        """Returns which faults have been tried on the store, in this run or earlier, or None if not recorded."""
        if self.stored.coverage:
            return build_fault_coverage_grid(self.stored.coverage, self.stored.crash_points)
        return None

    @property
    def property_coverage(self) -> PropertyCoverage | None:
        """In a search, the earlier runs count too."""
        return summarize_properties([self.stored.properties_so_far])

    @property
    def end_ns(self) -> int:
        """Returns the time of the run's last recorded event. The result is at least 1, to avoid division by zero."""
        times_ns = [1, *(record.at_ns for fault in self.faults for record in fault.phases)]
        if self.events:
            times_ns.append(self.events[-1].t)
        if broken_invariant := self.broken_invariant:
            times_ns.append(broken_invariant.at_ns)
        return max(times_ns)

    @property
    def roles(self) -> list[RoleLayout]:
        """Returns the kinds of node in the store, such as "app" and "db", or [] if the adapter declares none."""
        return list(self.stored.plan.roles)

    @property
    def role_by_node(self) -> dict[str, str]:
        return {node: role.name for role in self.roles for node in role.nodes}

    def role_of(self, node: str) -> str:
        """Returns the node's kind (role), such as "db", or "" if the store has no roles or the node is unknown."""
        return self.role_by_node.get(node, UNNAMED_ROLE)

    @property
    def nodes(self) -> list[str]:
        """Returns the ids of all nodes, sorted first by kind of node (role) and then by node number."""
        if role_by_node := self.role_by_node:
            return list(role_by_node)
        node_ids = {f"n{index + 1}" for index in range(0 if self.stored.imported_from else self.stored.plan.nodes)}
        node_ids |= {str(event["node"]) for event in self.cluster_events if event.get("node")}
        return sorted(node_ids, key=lambda node: (len(node), node))

    @property
    def has_raft_events(self) -> bool:
        """Returns whether the nodes reported Raft events, such as becoming a candidate or a leader.

        Without such events, reports do not show Raft term numbers.
        """
        return any(event.get("kind") == EventKind.ROLE_CHANGED for event in self.cluster_events)

    @property
    def log_clock_start_ns(self) -> int | None:
        """Returns the run's start time on the clock that timestamps the nodes' logs, or None if logs have no times."""
        return next((event["clock"] - event["t"] for event in self.events_of_kind(EventKind.LOG_TIMES_START)), None)

    @property
    def invalid_verdict(self) -> dict[str, Any] | None:
        """Returns the checker's verdict on an invalid history, or None if no history is invalid.

        If several histories are invalid, this returns the verdict that the report mentions first.
        """
        # Keep only the verdicts about client histories. This excludes the verdict on Raft's invariants, which is the
        # only one with a field named "broken".
        verdicts = [check for check in self.checks if check.get("verdict") == "invalid" and "broken" not in check]
        for finding in sort_root_causes_first(self.findings):
            if finding.check == Check.HISTORY:
                verdict = _find_verdict_of_finding(verdicts, finding)
                return self._narrow_verdict(verdict, finding) if verdict else None
        return next(iter(verdicts), None)

    def _narrow_verdict(self, verdict: dict[str, Any], finding: Finding) -> dict[str, Any]:
        """A verdict explains one anomaly of its workload. If the finding is another, its proof takes that place."""
        if not finding.proof or finding.evidence in (verdict.get("explanation") or verdict.get("reason", "")):
            return verdict
        by_index = {op.invocation.i: op for op in self.operations if op.invocation.i in finding.proof}
        core = [_make_core_row(by_index[index]) for index in finding.proof if index in by_index]
        if not core:
            return verdict
        return {
            **verdict,
            "rule": finding.rule,
            "key": core[-1]["key"],
            "reason": finding.evidence,
            "explanation": finding.evidence,
            "core": core,
            "core_is_sufficient": False,
            "first_impossible": core[-1],
            "fate": None,
            "prefix": [],
            "possible_states": [],
        }

    @property
    def broken_invariant(self) -> BrokenInvariantAt | None:
        """Returns the time and the node of the run's first broken invariant, failed assertion or crash.

        Returns None in these cases:

        - The run had no violation.
        - The checker rejected the client history. Reports then show the checker's counterexample instead.
        - No recorded event gives the time of the failure.
        """
        if self.stored.outcome != Outcome.VIOLATION or self.invalid_verdict is not None:
            return None
        violations = [finding for finding in self.findings if finding.outcome == Outcome.VIOLATION]
        crashed_nodes = {finding.node for finding in violations if finding.check == Check.EXIT}
        candidates = (_parse_violation_event(event, crashed_nodes) for event in self.cluster_events)
        return min(filter(None, candidates), key=lambda candidate: candidate.at_ns, default=None)

    def events_of_kind(self, kind: str) -> list[dict[str, Any]]:
        """Returns the cluster events that have this kind, such as `leader-elected`."""
        return [event for event in self.cluster_events if event.get("kind") == kind]


def read_run(folder: Path) -> RunFiles:
    """Loads the folder of a run.

    Raises:
        FileNotFoundError: The folder has no run.json.
        msgspec.DecodeError: run.json is corrupt. Splitbrain writes that file atomically, so another program changed it.
    """
    warnings: list[str] = []
    run = assemble_run(folder, read_stored_run(folder), _read_check_results(folder / "checks", warnings))
    run.warnings += warnings
    return run


def assemble_run(folder: Path, stored: StoredRun, check_results: dict[str, dict[str, Any]]) -> RunFiles:
    """Reads only the recordings: the history, the faults and the timeline."""
    warnings: list[str] = []
    events = _read_jsonl_with_warnings(folder / "history.jsonl", RecordedEvent, warnings)
    _correct_responders(events, _read_jsonl_with_warnings(folder / RESPONDERS_FILE, Responder, warnings))
    checks = [_complete_verdict(name, result) for name, result in sorted(check_results.items())]
    faults = _group_phases_by_fault(_read_jsonl_with_warnings(folder / "faults.jsonl", dict[str, Any], warnings))
    cluster_events = _read_jsonl_with_warnings(folder / "cluster.jsonl", dict[str, Any], warnings)
    property_checks = [check for check in checks if check["workload"] == RAFT_PROPERTIES_CHECK]
    run = RunFiles(
        folder=folder,
        stored=stored,
        events=events,
        operations=_pair_invocations_with_completions(events),
        faults=[fault for fault in faults if fault.phase_time_ns(FaultPhase.NOT_REACHED) is None],
        unreached_faults=[fault for fault in faults if fault.phase_time_ns(FaultPhase.NOT_REACHED) is not None],
        cluster_events=[event for event in cluster_events if isinstance(event.get("t"), int)],
        checks=[check for check in checks if check["workload"] not in {RAFT_PROPERTIES_CHECK, DISK_COMPARISON_CHECK}],
        raft_properties=[raft_property for check in property_checks for raft_property in check["promises"]],
        warnings=warnings,
    )
    if stored.version < RUN_FILE_VERSION:
        run.cluster_events = list(map(upgrade_cluster_event, run.cluster_events))
        restore_steps(faults, run.nodes)
    return run


def list_elections(run: RunFiles, node_group: str | None = None) -> list[NodeInterval]:
    """Returns a run's elections in order. Each is an interval that lasts from that election until the next one.

    Some stores have several groups of nodes that each elect their own leader, such as shards. An interval then ends
    only at the next election in the same group. `node_group` names the group whose elections to return, or is None for
    all groups.
    """
    wins = sorted(run.events_of_kind(EventKind.LEADER_ELECTED), key=lambda event: (event["t"], event.get("term", 0)))
    role_by_node = run.role_by_node
    next_win_ns_by_role: dict[str, int] = {}
    elections = []
    for event in reversed(wins):
        node = str(event["node"])
        winner_role = role_by_node.get(node, UNNAMED_ROLE)
        if node_group in {None, winner_role}:
            elections.append(NodeInterval(node, event["t"], next_win_ns_by_role.get(winner_role), event.get("term", 0)))
        next_win_ns_by_role[winner_role] = event["t"]
    return elections[::-1]


def _make_core_row(operation: RecordedOperation) -> dict[str, Any]:
    invocation, completion = operation.invocation, operation.completion
    return {
        "op": invocation.op,
        "process": invocation.process,
        "f": invocation.f,
        "key": invocation.key,
        "value": invocation.value,
        "result": completion.value if completion else None,
        "type": operation.type,
        "node": operation.node,
        "invoke_index": invocation.i,
        "return_index": completion.i if completion else None,
        "invoke_time": operation.start_ns,
        "return_time": operation.end_ns,
    }


def _find_verdict_of_finding(verdicts: list[dict[str, Any]], finding: Finding) -> dict[str, Any] | None:
    """Returns the checker's full verdict for a finding that reports an invalid history.

    A finding does not say which verdict it came from. So this looks for a verdict with the same explanation. If there
    is none, it takes a verdict about the same workload.
    """
    identifiers = (finding.evidence, finding.subject)
    return max(
        verdicts,
        key=lambda verdict: (verdict.get("explanation") in identifiers, verdict["workload"] in identifiers),
        default=None,
    )


def _parse_violation_event(event: dict[str, Any], crashed_nodes: Collection[str]) -> BrokenInvariantAt | None:
    """Returns the violation that a cluster event reports, or None if the event reports no violation."""
    node = str(event.get("node") or "")
    if event.get("kind") == EventKind.INVARIANT_BROKEN:
        if "evidence" in event:
            return BrokenInvariantAt(event["t"], node, str(event["evidence"]), str(event.get("rule") or ""))
    elif event.get("kind") in EXIT_EVENTS and "excuse" not in event:
        for line in map(str, event.get("last_lines") or []):
            if "assertion failed" in line:
                return BrokenInvariantAt(event["t"], node, line)
        if node in crashed_nodes:
            return BrokenInvariantAt(event["t"], node, f"{node} exited unexpectedly (exit {event.get('code')})")
    return None


def _correct_responders(events: list[RecordedEvent], responders: list[Responder]) -> None:
    """Sets the `node` field of each completion event to the node that really responded, or "" if unknown.

    The history records the node that the harness assigned to the client, but the client may have used another node.
    """
    node_by_op = {responder.op: responder.node for responder in responders}
    for event in events:
        if event.type != "invoke":
            event.node = node_by_op.get(event.op, event.node)


def _read_jsonl_with_warnings(path: Path, record_type: type[T], warnings: list[str]) -> list[T]:
    """Returns the valid lines of a file, and appends a message to `warnings` for each corrupt line."""
    if not path.is_file():
        return []
    decoder = msgspec.json.Decoder(record_type)
    records = []
    long_values = LongValues()
    with path.open("rb") as file:
        for line_number, line in enumerate(file, start=1):
            if line == b"\n":
                continue
            try:
                records.append(record := decoder.decode(line))
            except JSON_DECODE_ERRORS:
                warnings.append(f"{path.name}, line {line_number} is incomplete or damaged, and was skipped")
                continue
            if isinstance(record, RecordedEvent) and isinstance(record.value, str):
                record.value = long_values.share(record.value)
    return records


def _read_check_results(checks_folder: Path, warnings: list[str]) -> dict[str, dict[str, Any]]:
    results = {}
    for path in sorted(checks_folder.glob("*.json")):
        try:
            results[path.stem] = msgspec.json.decode(path.read_bytes(), type=dict[str, Any])
        except JSON_DECODE_ERRORS:
            warnings.append(f"checks/{path.name} is incomplete, and was skipped")
    return results


def _complete_verdict(name: str, result: dict[str, Any]) -> dict[str, Any]:
    # Reports show which key a violation is about. Some verdicts name no key, such as one about a wrong total in the
    # bank workload. In that case, use the key of the first operation that could not be linearized. Transactions are
    # skipped, because they may have several keys.
    verdict: dict[str, Any] = {"workload": name, **result}
    first_impossible = verdict.get("first_impossible") or {}
    if verdict.get("key") is None and first_impossible.get("f") != "txn":
        verdict["key"] = first_impossible.get("key")
    return verdict


def _pair_invocations_with_completions(events: Iterable[RecordedEvent]) -> list[RecordedOperation]:
    """Returns the operations in invocation order. A completion without an invocation is ignored."""
    operations = []
    pending_by_process: dict[int | str, RecordedOperation] = {}
    for event in events:
        if event.type == "invoke":
            operation = RecordedOperation(event)
            pending_by_process[event.process] = operation
            operations.append(operation)
        elif event.process in pending_by_process:
            pending_by_process.pop(event.process).completion = event
    return operations


def _group_phases_by_fault(lines: Iterable[dict[str, Any]]) -> list[RecordedFault]:
    """Combines the lines of faults.jsonl into one record per fault, sorted by start time."""
    faults: dict[str, RecordedFault] = {}
    for line in lines:
        fault_id = str(line.get("fault", "?"))
        kind = str(line.get("kind", ""))
        fault = faults.setdefault(fault_id, RecordedFault(fault_id, str(line.get("family", "")), kind, kind))
        # faults.jsonl has a line for each stage of a fault. The first line is written before the target node has been
        # chosen, so later lines have a more precise description, which replaces the earlier one.
        fault.description = str(line.get("says") or fault.description)
        fault.resolved = {**fault.resolved, **(line.get("resolved") or {})}
        phase, at_ns = str(line.get("phase", "")), int(line.get("t", 0))
        fault.phases.append(FaultPhaseRecord(phase, at_ns, line.get("evidence") or {}))
    for fault in faults.values():
        if seconds := fault.phase_evidence(FaultPhase.INSTALLED).get("wall_clock_ahead_seconds"):
            fault.description += f", {describe_wall_clock_shift(fault.kind, seconds)}"
    return sorted(faults.values(), key=lambda fault: fault.start_ns)

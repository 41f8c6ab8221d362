"""Judges the recorded exits of a run by the rules of `excuses.py`. `exit_findings.py` reports them.

The harness restarts a node that has exited, as a supervisor would, so that the run also shows whether data was lost.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from itertools import takewhile
from typing import Any

import msgspec
from msgspec.structs import replace

from splitbrain.harness.adapters.shipped import get_store_specific_checks
from splitbrain.harness.adapters.store_specific_checks import FailedAssertion
from splitbrain.harness.analysis.aliases import add_exit_aliases
from splitbrain.harness.analysis.crash_signatures import add_crash_details, name_exit, name_gist, name_site
from splitbrain.harness.analysis.crashes import CrashFacts, read_exit
from splitbrain.harness.analysis.review.excuses import NOT_UP, Judgment, Ruling, judge_crash
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.event_kinds import EventKind
from splitbrain.harness.nodes.crashes.record import Crash, CrashKind, Source
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.fault_history import find_removed_nodes
from splitbrain.harness.record.run_log import CRASH_LOOP_EXITS, RunLog
from splitbrain.harness.record.subjects import RecordedExit


class JudgedExit(msgspec.Struct, frozen=True):
    recorded: RecordedExit
    crash: Crash
    facts: CrashFacts
    judgment: Judgment
    assertion: FailedAssertion | None  # as the store's own checks have read it
    is_member: bool  # False if the node was being removed

    @property
    def node(self) -> str:
        return self.facts.node

    @property
    def at_ns(self) -> int:
        return self.recorded.at_ns

    @property
    def name(self) -> str:
        """Is equal for exits with the same cause."""
        return self.facts.name

    @property
    def fields(self) -> Mapping[str, Any]:
        return self.recorded.event.fields

    @property
    def is_violation(self) -> bool:
        return self.judgment.ruling is Ruling.VIOLATION

    @property
    def ends_run(self) -> bool:
        is_final = self.recorded.event.kind == EventKind.PROCESS_EXITED and not self.fields.get("starts_again")
        return is_final or (self.is_violation and self.assertion is not None)

    @property
    def is_reported_as_logged(self) -> bool:
        """At a start or under `fails_fast`, a bug is signed `log/...`, since users have marked it under that name."""
        facts = self.facts
        has_bug_report = facts.kind is CrashKind.ASSERTION or (
            facts.kind is CrashKind.MEMORY_ERROR and facts.fails_fast
        )
        is_in_log = bool(self.crash.message) and self.crash.source <= Source.FATAL_LINE
        may_exit = facts.fails_fast or not facts.has_served
        return self.is_violation and not self.assertion and may_exit and has_bug_report and is_in_log

    @property
    def is_node_crash(self) -> bool:
        """Returns whether this is reported as a violation by itself, and has interrupted the node's service."""
        is_outage = not (self.facts.is_worker or self.facts.is_at_shutdown or self.ends_run)
        return self.is_violation and is_outage and not self.is_reported_as_logged

    @property
    def needs_restart(self) -> bool:
        """A fault answers for the exits that it has allowed, and a node that is no member need not run."""
        is_supervised = self.recorded.event.kind in {EventKind.PROCESS_EXITED, EventKind.FAILED_OPENING}
        return self.is_node_crash or (is_supervised and self.is_member and not self.ends_run)

    @property
    def timeline_line(self) -> dict[str, Any]:
        excuse = self.judgment.excuse
        return {**self.recorded.timeline_line, "excuse": excuse} if excuse else self.recorded.timeline_line


class NodeExits:
    """The judged exits of a run. It follows a log that is still growing, and judges each exit once."""

    def __init__(self, log: RunLog) -> None:
        self.log = log
        self._judged: list[JudgedExit] = []

    def __iter__(self) -> Iterator[JudgedExit]:
        for recorded in self.log.nodes.recorded_exits[len(self._judged) :]:
            self._judged.append(_judge_exit(self.log, recorded))
        return iter(self._judged)

    def list_crash_times(self) -> dict[str, list[int]]:
        """Returns the times of the exits that are violations, for each node that has any."""
        times: dict[str, list[int]] = {}
        for each in self:
            if each.is_node_crash:
                times.setdefault(each.node, []).append(each.at_ns)
        return times

    def find_crash_looping_nodes(self, since_ns: int) -> set[str]:
        if len(self.log.nodes.recorded_exits) < CRASH_LOOP_EXITS:  # The loop asks at each of its turns.
            return set()
        nodes = [each.node for each in self if each.at_ns >= since_ns and each.is_node_crash]
        return {node for node in nodes if nodes.count(node) >= CRASH_LOOP_EXITS}

    def has_ended_run(self) -> bool:
        return any(each.ends_run for each in self)

    def list_restarted(self, node: str) -> list[JudgedExit]:
        return [each for each in self if each.node == node and each.needs_restart]

    def find_lasting_exit(self, node: str) -> JudgedExit | None:
        """Returns the exit that counts if the node stays down, unless it is a violation anyway.

        It is the first of the last exits with one cause, since its time is the best clue to the fault behind them.
        """
        exits = [each for each in self.list_restarted(node) if not each.is_node_crash]
        same = list(takewhile(lambda each: each.name == exits[-1].name, reversed(exits)))
        return same[-1] if same else None


def _judge_exit(log: RunLog, recorded: RecordedExit) -> JudgedExit:
    """Uses only what the log knew at that moment, so that the loop and the analysis agree."""
    past = replace(
        log,
        faults=replace(log.faults, steps=log.faults.steps[: recorded.step_count]),
        nodes=replace(
            log.nodes,
            recorded_exits=list(takewhile(lambda each: each is not recorded, log.nodes.recorded_exits)),
            refused_starts=recorded.refused_starts,
            failover_seconds=recorded.failover_seconds,
        ),
    )
    crash, facts, assertion = read_exit(log, recorded)
    is_member = facts.node not in find_removed_nodes(past.faults.steps)
    judged = JudgedExit(recorded, crash, facts, judge_crash(past, facts), assertion, is_member)
    return _judge_final_exit(log, judged) if judged.ends_run else judged


def _judge_final_exit(log: RunLog, judged: JudgedExit) -> JudgedExit:
    """Nothing explains an exit that ends the run. In the simulator, only the node's own code can have caused it."""
    is_explained = judged.judgment.ruling is Ruling.EXPLAINED
    if not log.capabilities.host_can_kill_nodes:
        return replace(
            judged, judgment=Judgment(Ruling.VIOLATION), assertion=None if is_explained else judged.assertion
        )
    if is_explained:
        return replace(judged, judgment=NOT_UP)
    return judged


def sign_exit(log: RunLog, judged: JudgedExit, evidence: str) -> Finding:
    """Returns the finding that the exit has as a violation."""
    checks = get_store_specific_checks(log.plan.system)

    def sign(crash: Crash) -> Finding:
        check, rule, part = Check.EXIT, "", name_exit(crash, judged.fields.get("code"))
        if assertion := judged.assertion:
            check = Check.ASSERTION
            rule = re.sub(r"\d+", "#", assertion.message) or (name_gist(crash) if "crash" in judged.fields else "")
            part = name_site(crash) if checks.names_assertion_sites else assertion.cause
        return Finding(Outcome.VIOLATION, check, rule, part, node=judged.node, evidence=evidence, at_ns=judged.at_ns)

    finding = sign(judged.crash)
    if not judged.assertion and judged.ends_run and not log.capabilities.host_can_kill_nodes:
        return replace(finding, part="")  # A simulated node has no output to be named after.
    return add_crash_details(add_exit_aliases(log.plan, finding, judged.crash, judged.fields, sign), judged.crash)

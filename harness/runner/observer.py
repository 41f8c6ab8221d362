"""Reads from a finished run on real nodes under which conditions its failures came, and which fault is suspect."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from functools import cached_property
from pathlib import Path

from msgspec.structs import replace

from splitbrain.harness.adapters.declarations.varied_settings import format_setting_as_name_equals_value
from splitbrain.harness.analysis.analyze import RunAnalysis
from splitbrain.harness.analysis.fault_steps import list_logged_steps
from splitbrain.harness.analysis.review.node_exits import NodeExits
from splitbrain.harness.config.load_variation import list_optional_requests
from splitbrain.harness.diagnosis.conditions import KILL, Condition, ConditionKind, ConditionSet
from splitbrain.harness.diagnosis.failure import identify
from splitbrain.harness.diagnosis.findings import Finding, sort_root_causes_first
from splitbrain.harness.diagnosis.gaps import Gap, find_gaps
from splitbrain.harness.diagnosis.links import get_time_ns
from splitbrain.harness.diagnosis.observation import Observation, Sighting
from splitbrain.harness.diagnosis.signatures import compute_finding_signature, select_failures, select_symptoms
from splitbrain.harness.faults.step import RECORDING_DELAY_NS, FaultStep
from splitbrain.harness.outcome import Check
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.reports.causes.suspects import list_suspect_steps
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.stored_run import StoredRun
from splitbrain.harness.runner.analyzed_run import join_analysis
from splitbrain.harness.search.avoidance import collect_avoided
from splitbrain.harness.search.fault_conditions import list_step_conditions
from splitbrain.harness.search.request_coverage import list_sent_requests
from splitbrain.harness.search.run_record import SuspectFault
from splitbrain.harness.util.units import NEVER_NS

logger = logging.getLogger("splitbrain")

MAX_SUSPECT_STEPS = 3


def observe_run(
    folder: Path, log: RunLog, analysis: RunAnalysis, stored: StoredRun
) -> tuple[Observation | None, SuspectFault | None]:
    if log.capabilities.is_deterministic:
        return None, None
    try:
        observer = _Observer(folder, log, analysis, stored)
        return observer.observe(), observer.find_suspect_fault()
    except Exception:  # The run's results have not been written yet, and this must not cost a violation.
        logger.exception("the conditions of the run could not be read")
        return None, None


class _Observer:
    def __init__(self, folder: Path, log: RunLog, analysis: RunAnalysis, stored: StoredRun) -> None:
        self._folder = folder
        self._log = log
        self._analysis = analysis
        self._stored = stored
        self._settings = stored.build.settings
        self._violations = [each for each in sort_root_causes_first(analysis.findings) if each.is_store_failure]
        self._steps = list_logged_steps(log)
        self._requests = list_sent_requests(log.history)

    @cached_property
    def _run(self) -> RunFiles:
        """Only a failure needs the recordings."""
        return join_analysis(self._folder, self._stored, self._log, self._analysis)

    def observe(self) -> Observation:
        log, analysis = self._log, self._analysis
        reported = select_failures(analysis.findings)
        sightings = []
        for signature, example in (reported | select_symptoms(analysis.findings, analysis.symptoms)).items():
            own_findings = [
                finding
                for finding in (*analysis.findings, *analysis.symptoms)
                if finding.is_failure
                and finding.is_unexplained == example.is_unexplained
                and compute_finding_signature(finding) == signature
                # An earlier effect of another bug would refute the conditions of this one.
                and (signature not in reported or finding.explained_by in {"", signature})
            ]
            first = min(own_findings, key=get_time_ns)
            failure = replace(identify(first), conditions=self._select_conditions(first))
            suspects = ConditionSet.of(self._list_suspects(first) if signature in reported else ())
            is_symptom = signature not in reported
            crash_point = "" if is_symptom else self._find_crash_point(first)
            sightings.append(Sighting(failure, suspects, is_symptom, first.check, crash_point))
        gaps = self._find_gaps()
        return Observation(
            self._folder.name,
            self._select_conditions(),
            tuple(sightings),
            is_complete=not gaps,
            avoided=collect_avoided(log.plan),
            standstill=log.recovery.standstill,
            has_stopped_early=log.ending.stopped_at_violation,
            gaps=tuple(sorted(gaps)),
            crash_points=tuple(sorted({step.crash_point for step in self._steps if step.crash_point})),
        )

    def _find_gaps(self) -> set[Gap]:
        log, analysis, ending = self._log, self._analysis, self._log.ending
        ok_count = sum(type_ == "ok" for *_, type_ in log.operations.completions)
        gaps = find_gaps(analysis.outcome, analysis.findings, ok_count)
        if ending.interrupted or ending.stopped_at_violation or log.nodes.abandoned or not ending.completed:
            gaps.add(Gap.CUT_SHORT)
        if any(verdict.verdict == "unknown" for verdict in analysis.verdicts.values()):
            gaps.add(Gap.UNCHECKED)
        return gaps

    def _find_crash_point(self, finding: Finding) -> str:
        suspects = list_suspect_steps(self._run, finding, self._steps)
        return (suspects[0].crash_point or "") if suspects else ""

    def find_suspect_fault(self) -> SuspectFault | None:
        """Returns the fault that the report names first. An error in a log counts only without other violations."""
        violation = min(self._violations, key=lambda finding: finding.check == Check.LOG, default=None)
        if violation is None or not (suspects := list_suspect_steps(self._run, violation, self._steps)):
            return None
        fault = self._log.fault_by_id(suspects[0].fault_id)
        crashes = [step for step in self._steps if step.fault_id == fault.id and step.crash_point is not None]
        return SuspectFault(fault, sum(step.start_ns <= get_time_ns(violation) for step in crashes))

    def _select_conditions(self, finding: Finding | None = None) -> ConditionSet:
        """Returns those before the finding, or else all. A crash in the first start cannot take a client's update."""
        end_ns = get_time_ns(finding) if finding else NEVER_NS
        conditions = [condition for condition, at_ns in self._first_times_ns.items() if at_ns < end_ns]
        if finding is None or finding.check != Check.HISTORY:
            conditions += [
                each for step in self._steps if not step.start_ns for each in self._list_step_conditions(step)
            ]
        return ConditionSet.of(conditions)

    @cached_property
    def _first_times_ns(self) -> dict[Condition, int]:
        times_ns: dict[Condition, int] = {}
        for condition, at_ns in self._list_timed_conditions():
            times_ns[condition] = min(at_ns, times_ns.get(condition, at_ns))
        return times_ns

    def _list_timed_conditions(self) -> Iterator[tuple[Condition, int]]:
        log = self._log
        settings = [format_setting_as_name_equals_value(name, value) for name, value in self._settings.items()]
        for setting in (*settings, *log.plan.options):  # The user may spell a value differently.
            yield Condition(ConditionKind.SETTING, setting), -NEVER_NS
        for request in self._requests.values():
            yield from ((Condition(ConditionKind.REQUEST, kind), request.at_ns - 1) for kind in request.kinds)
        for step in self._steps:
            if step.start_ns:
                yield from ((each, step.start_ns - RECORDING_DELAY_NS) for each in self._list_step_conditions(step))
        for exits_ns in (
            NodeExits(log).list_crash_times().values()
        ):  # For what follows, a node's own crash is as good as a kill.
            yield from ((Condition(ConditionKind.FAULT, KILL), at_ns + RECORDING_DELAY_NS) for at_ns in exits_ns)

    def _list_suspects(self, finding: Finding) -> Iterator[Condition]:
        for step in list_suspect_steps(self._run, finding, self._steps)[:MAX_SUSPECT_STEPS]:
            yield from self._list_step_conditions(step)
        yield from (Condition(ConditionKind.REQUEST, kind) for kind in self._list_suspect_requests(finding))

    def _list_suspect_requests(self, finding: Finding) -> set[str]:
        """A kind that a violation is named after may also have done the damage that later ones show."""
        optional = set(list_optional_requests(self._log.plan))
        if finding.part in optional:
            return {finding.part}
        kinds = {other.part for other in self._violations if get_time_ns(other) <= get_time_ns(finding)}
        for index in (*finding.proof[-1:], finding.update_index):
            if index is not None and index in self._requests:
                kinds.update(self._requests[index].kinds)
        return kinds & optional

    def _list_step_conditions(self, step: FaultStep) -> list[Condition]:
        fault = self._log.fault_by_id(step.fault_id)
        return list_step_conditions(step, fault.family, fault.kind)

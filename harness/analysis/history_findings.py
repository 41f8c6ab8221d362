"""Turns the checker's verdict on a history into findings, one for each distinct problem, the most severe first.

The checker explains only one anomaly, on one key. If a known bug caused that anomaly, a new bug could go unnoticed. So
this module also examines the other keys whose histories are invalid. It also reports stale reads from followers,
deposed leaders and so on separately (`stale_read_roles.py`).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import msgspec

from splitbrain.checker import Verdict, rules
from splitbrain.checker.watches.anomalies import ALGORITHM as WATCH_ALGORITHM
from splitbrain.harness.analysis.consistency import (
    LEVELS_WITH_LINEARIZABLE_UPDATES,
    LINEARIZABLE,
    SESSION_CONSISTENCY_LEVELS,
    explain_other_invalid_keys,
    get_required_consistency_model,
)
from splitbrain.harness.analysis.failure_signature import mask_run_specific_values
from splitbrain.harness.analysis.final_state import LATE_UPDATE, drop_reads_before_heal
from splitbrain.harness.analysis.findings import MISSED_UPDATE, Finding
from splitbrain.harness.analysis.pass_criteria import ADVICE_LOWER_RATE
from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.analysis.stale_read_roles import (
    UNKNOWN_ROLE,
    NodeRoles,
    merge_node_roles_with_same_likely_bug,
)
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.util.text import format_count
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.invariant_checker import INVARIANTS_HOLD, MODEL_NAME
from splitbrain.workloads.watch import WATCH_GUARANTEES


class ServedOperation(NamedTuple):
    """An operation from the history, with the node that responded and the time of the response."""

    invocation: dict[str, Any]
    node: str
    end_ns: int


def convert_verdict_to_findings(log: RunLog, workload: str, verdict: Verdict) -> Iterator[Finding]:
    """Converts the checker's verdict on one workload's history into findings. A valid history yields none."""
    if verdict.verdict == "unknown":
        evidence = verdict.reason
        was_cut_short = log.interrupted or log.findings_of_checks(Check.INFRASTRUCTURE_ERROR)
        if not was_cut_short and verdict.model != MODEL_NAME and verdict.way not in {WATCH_ALGORITHM, LATE_UPDATE}:
            evidence += f"; {ADVICE_LOWER_RATE} or a shorter --time"
        yield Finding(Outcome.INCONCLUSIVE, Check.UNDECIDED, subject=workload, evidence=evidence)
    elif verdict.rule == rules.BROKEN_INVARIANT:
        yield from _broken_invariant_findings(workload, verdict)
    elif verdict.way == WATCH_ALGORITHM:
        yield from _watch_findings(workload, verdict)
    elif verdict.verdict == "invalid":
        yield from _anomaly_findings(log, workload, verdict)


def _broken_invariant_findings(workload: str, verdict: Verdict) -> Iterator[Finding]:
    """Yields a finding for each failed assertion in the user's invariants.

    Each finding is identified by the assertion's message, without the values that differ between runs.
    """
    for assertion in verdict.anomalies[rules.BROKEN_INVARIANT]["assertions"]:
        yield Finding(
            Outcome.VIOLATION,
            Check.HISTORY,
            rule=rules.BROKEN_INVARIANT,
            part=assertion["template"] or mask_run_specific_values(assertion["message"]),
            subject=workload,
            promise=INVARIANTS_HOLD,
            node=assertion["node"],
            evidence=assertion["explanation"],
        )


def _watch_findings(workload: str, verdict: Verdict) -> Iterator[Finding]:
    """Yields a finding for each distinct violation in the store's watch events, earliest first."""
    for rule, summary in verdict.anomalies.items():
        if summary["forbidden"]:
            for cause, example in summary["examples"].items():
                node, evidence = example["node"] or "", example["explanation"]
                yield Finding(Outcome.VIOLATION, Check.HISTORY, rule, cause, workload, WATCH_GUARANTEES, node, evidence)


def _anomaly_findings(log: RunLog, workload: str, verdict: Verdict) -> Iterator[Finding]:
    consistency = get_required_consistency_model(workload, log.plan.promises)
    main_rule, main_evidence = _violated_rule(verdict), verdict.explanation or verdict.reason
    verdict_by_rule: dict[str, Verdict] = {}
    if consistency not in SESSION_CONSISTENCY_LEVELS:
        # Keep the first verdict for each rule. The loop runs backwards, so earlier verdicts overwrite later ones.
        for other in reversed(_verdicts_of_other_keys(log, workload, consistency, verdict)):
            verdict_by_rule[other.rule] = other
    verdict_by_rule[main_rule] = verdict
    first_index_by_rule = {
        rule: (rule_verdict.first_impossible or {}).get("invoke_index")
        for rule, rule_verdict in verdict_by_rule.items()
    }
    stale_indexes = set((verdict.promises.get("stale_reads") or {}).get("events", ()))
    served = _find_served_operations(log.history, workload, {*stale_indexes, *first_index_by_rule.values()})

    def finding_for_rule(rule: str) -> Finding:
        operation = served.get(first_index_by_rule.get(rule))
        node = operation.node if operation else ""
        evidence = ""
        if rule in verdict_by_rule:
            evidence = verdict_by_rule[rule].explanation or main_evidence
        at_ns, key = (operation.end_ns, operation.invocation["key"]) if operation else (None, "")
        return Finding(Outcome.VIOLATION, Check.HISTORY, rule, "", workload, consistency, node, evidence, at_ns, key)

    if consistency in SESSION_CONSISTENCY_LEVELS:
        # These consistency levels allow stale reads, so stale reads are not reported separately.
        yield finding_for_rule(main_rule)
        return
    if consistency in LEVELS_WITH_LINEARIZABLE_UPDATES:
        # Keep only the stale reads from the end of the run, after all faults had healed. This consistency model allows
        # earlier reads to be stale.
        stale_indexes = {index for index in stale_indexes & served.keys() if served[index].invocation.get("final")}
    stale_indexes = stale_indexes or {first_index_by_rule.get(rules.STALE)}
    stale_reads = [served[index] for index in sorted(stale_indexes & served.keys())]
    # Besides the main anomaly, report each other kind of anomaly in the history, because it may come from a separate
    # bug. Skip the catch-all kinds in `rules.GENERAL`. Almost any lost or delayed update causes those as a side effect.
    other_rules = [rule for rule in verdict_by_rule if rule not in {main_rule, *rules.GENERAL}]
    if stale_reads:
        other_rules.append(rules.STALE)
    for rule in dict.fromkeys([main_rule, *sorted(other_rules, key=rules.severity)]):
        if rule == rules.STALE:
            yield from _split_stale_reads_by_role(finding_for_rule(rule), stale_reads, log)
        else:
            yield finding_for_rule(rule)


def _violated_rule(verdict: Verdict) -> str:
    # The transaction checker, which sets `anomalies`, uses Elle's term "lost update". It means that two transactions
    # read the same version of a key and both updated it. Rename that anomaly, so that nobody mistakes it for data loss.
    if verdict.anomalies and verdict.rule == rules.LOST:
        return MISSED_UPDATE
    return verdict.rule or rules.NO_ORDER


def _verdicts_of_other_keys(log: RunLog, workload: str, consistency: str, verdict: Verdict) -> list[Verdict]:
    """Explains why keys other than `verdict.key` have invalid histories, by returning one verdict per key.

    `verdict` explains the anomaly of only one key, but other keys may reveal different bugs. Returns [] if a node has
    violated a Raft invariant, because that violation is assumed to have caused all anomalies.
    """
    if log.findings_of_checks(Check.INVARIANT):
        return []
    events = log.history if consistency == LINEARIZABLE else drop_reads_before_heal(log.history)
    return [
        other
        for other in explain_other_invalid_keys(workload, events, verdict)
        if other.verdict == "invalid" and other.rule
    ]


def _split_stale_reads_by_role(finding: Finding, stale_reads: list[ServedOperation], log: RunLog) -> Iterator[Finding]:
    """Splits a finding about stale reads by the role of the node that served each read, such as leader or follower.

    Stale reads from leaders and from followers usually come from different bugs, so each role gets its own finding. But
    if one bug probably explains two roles, such as follower and deposed leader, only one of them is reported.
    """
    roles = NodeRoles(log)
    read_roles = [roles.role_during(read.node, read.invocation["t"], read.end_ns) for read in stale_reads]
    for index, role in enumerate(merge_node_roles_with_same_likely_bug(read_roles or [UNKNOWN_ROLE])):
        # Each finding needs a message. The first finding gets the checker's explanation of the history, if there is
        # one. Otherwise, the message describes one of the stale reads as an example.
        if index == 0 and finding.evidence:
            yield msgspec.structs.replace(finding, part=role)
            continue
        example = stale_reads[read_roles.index(role)]
        described_role = role
        if (responder := log.responders.get(example.invocation.get("op", ""))) is not None:
            # The client library may have rerouted this read, so name the node that really responded. Do not call that
            # node a leader or a follower in the message, because `role` describes the node to which the read was
            # addressed. Still store `role` in the finding's `part` field, because users' lists of known failures match
            # on that field.
            example, described_role = example._replace(node=responder), UNKNOWN_ROLE
        evidence = _describe_stale_read(example, described_role, read_roles.count(role), is_additional=index > 0)
        yield msgspec.structs.replace(finding, part=role, node=example.node, evidence=evidence)


def _describe_stale_read(read: ServedOperation, role: str, count: int, *, is_additional: bool) -> str:
    invocation = read.invocation
    as_role = f", as {role.replace('-', ' ')}" if role else ""
    too = ", too" if is_additional else ""
    return (
        f"{read.node or 'a node'} was another cause{as_role}: it served the {invocation['f']} of {invocation['key']}"
        f" by process {invocation['process']} at {read.end_ns / SECOND:.3f} s with an old value{too}"
        f" ({format_count(count, 'such read')})"
    )


def _find_served_operations(
    events: Iterable[dict[str, Any]], workload: str, invocation_indexes: set[Any]
) -> dict[Any, ServedOperation]:
    """Looks up the operations whose invocations are at these indexes in the history.

    Returns a dict from index to operation. Operations that got no response are left out.
    """
    open_invocations: dict[Any, dict[str, Any]] = {}  # This maps each process to its open invocation.
    served = {}
    for event in events:
        if event.get("workload") == workload and event["type"] == "invoke":
            open_invocations[event["process"]] = event
            continue
        invocation = open_invocations.pop(event["process"], None)
        if invocation is not None and event["type"] != "info" and invocation.get("i") in invocation_indexes:
            served[invocation["i"]] = ServedOperation(invocation, event.get("node", ""), event["t"])
    return served

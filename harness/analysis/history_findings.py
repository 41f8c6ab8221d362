"""Turns the checker's verdict on a history into findings. `symptoms.py` then reduces them to one for each bug.

The checker explains only one anomaly, on one key. If a known bug caused that anomaly, a new bug could go unnoticed. So
this module also reports the other invalid keys, and the other responses that lack an update.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator

from msgspec.structs import asdict, replace

from splitbrain.checker import History, Verdict, rules
from splitbrain.checker.fate.classifier import Classifier
from splitbrain.checker.fate.description import write_headline
from splitbrain.checker.fate.record import Anomaly
from splitbrain.checker.fate.verdicts import RULE_BY_ANOMALY, classify_invalid_keys
from splitbrain.checker.leases import anomalies as lease_anomalies
from splitbrain.checker.ordered.anomalies import ALGORITHM as ORDERED_ALGORITHM
from splitbrain.checker.ordered.anomalies import IGNORED_CONDITIONS
from splitbrain.checker.verdict import SUPPORTING
from splitbrain.checker.watches.anomalies import ALGORITHM as WATCH_ALGORITHM
from splitbrain.harness.adapters.api import READ_AFTER_WRITE
from splitbrain.harness.analysis.consistency import (
    LEVELS_WITH_FRESH_READS,
    LEVELS_WITH_LINEARIZABLE_UPDATES,
    SESSION_CONSISTENCY_LEVELS,
    Events,
    explain_other_invalid_keys,
    get_required_consistency_model,
    make_workload_model,
)
from splitbrain.harness.analysis.crash_losses import rename_if_due_to_crashes
from splitbrain.harness.analysis.final_state import LATE_UPDATE, drop_reads_before_heal
from splitbrain.harness.analysis.pass_criteria import ADVICE_LOWER_RATE
from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.analysis.stale_read_roles import NodeRoles
from splitbrain.harness.diagnosis.findings import MISSED_UPDATE, Finding
from splitbrain.harness.diagnosis.node_roles import DEPOSED_LEADER, NEW_LEADER, UP_TO_DATE
from splitbrain.harness.diagnosis.signatures import (
    REMOVED_TWICE,
    common_name_for_related_violations,
    mask_run_specific_values,
)
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.util.units import SECOND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.invariant_checker import INVARIANTS_HOLD, MODEL_NAME
from splitbrain.workloads.queues import PILE_MODELS
from splitbrain.workloads.watch import WATCH_GUARANTEES

MAX_SAMPLES = 100  # for each anomaly, node and role
MAX_PROOF_LENGTH = 50


def correct_responding_nodes(log: RunLog) -> Events:
    """Returns the history with the nodes that really responded, where a client library has rerouted requests."""
    if not log.responders:
        return log.history
    return [
        {**event, "node": log.responders[event["op"]] or None}
        if "node" in event and event["op"] in log.responders
        else event
        for event in log.history
    ]


def convert_verdict_to_findings(log: RunLog, workload: str, verdict: Verdict) -> Iterator[Finding]:
    """Converts the checker's verdict on one workload's history into findings. A valid history yields none."""
    if verdict.verdict == "unknown":
        evidence = verdict.reason
        was_cut_short = log.interrupted or log.findings_of_checks(Check.INFRASTRUCTURE_ERROR)
        if log.stopped_at_violation:
            evidence += "; the run was stopped early"
        elif not was_cut_short and verdict.model != MODEL_NAME and verdict.way not in {WATCH_ALGORITHM, LATE_UPDATE}:
            evidence += f"; {ADVICE_LOWER_RATE} or a shorter --time"
        yield Finding(Outcome.INCONCLUSIVE, Check.UNDECIDED, subject=workload, evidence=evidence)
    elif verdict.rule == rules.BROKEN_INVARIANT:
        yield from _broken_invariant_findings(workload, verdict)
    elif verdict.way == WATCH_ALGORITHM:
        yield from _watch_findings(workload, verdict)
    elif verdict.way == ORDERED_ALGORITHM:
        yield from _ordered_findings(log, workload, verdict)
    elif verdict.way == lease_anomalies.ALGORITHM:
        yield from _lease_findings(log, workload, verdict)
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
                yield Finding(
                    Outcome.VIOLATION,
                    Check.HISTORY,
                    rule,
                    cause,
                    workload,
                    WATCH_GUARANTEES,
                    node,
                    evidence,
                    example["time"],
                    proof=_make_proof(example["proof"]),
                )


def _ordered_findings(log: RunLog, workload: str, verdict: Verdict) -> Iterator[Finding]:
    """Yields a finding for each rule and kind of request, worst first."""
    if not verdict.anomalies:
        return
    roles = NodeRoles(log)
    consistency = get_required_consistency_model(workload, log.plan.promises)
    for rule, summary in verdict.anomalies.items():
        for kind, example in summary["examples"].items():
            finding = Finding(
                Outcome.VIOLATION,
                Check.HISTORY,
                rule=rule,
                part=kind,
                subject=workload,
                promise=consistency,
                node=example["node"] or "",
                evidence=example["explanation"],
                at_ns=example["time"],
                key=example["key"],
                headline=example["headline"],
                proof=_make_proof(example["proof"]),
                update_index=example["update_index"],
                occurs_without_loss=rule in IGNORED_CONDITIONS and not example["loss_windows"],
            )
            finding = _add_role(finding, example["invoke_time"], example["return_index"], roles)
            if example["may_be_skipped"]:
                finding = _allow_for_skip(finding)
            yield rename_if_due_to_crashes(finding, example["loss_windows"], roles)


def _lease_findings(log: RunLog, workload: str, verdict: Verdict) -> Iterator[Finding]:
    for rule, summary in verdict.anomalies.items():
        example = summary["example"]
        finding = Finding(
            Outcome.VIOLATION,
            Check.LIVENESS if rule == lease_anomalies.NEVER_EXPIRED else Check.HISTORY,
            rule=rule,
            subject=workload,
            promise=WORKLOADS[workload].promise,
            node=example["node"] or "",
            evidence=example["explanation"],
            at_ns=example["time"],
            key=example["key"],
            headline=example["headline"],
            proof=_make_proof(example["proof"]),
        )
        yield rename_if_due_to_crashes(finding, example["loss_windows"], NodeRoles(log))


def _anomaly_findings(log: RunLog, workload: str, verdict: Verdict) -> Iterator[Finding]:
    consistency = get_required_consistency_model(workload, log.plan.promises)
    base = Finding(Outcome.VIOLATION, Check.HISTORY, subject=workload, promise=consistency)
    roles = NodeRoles(log)
    main = _convert_verdict(base, verdict, roles)
    if _is_unproved_stale_read(log, verdict):
        main = replace(main, rule=rules.STALE_OR_LOST)
    if consistency in SESSION_CONSISTENCY_LEVELS:
        yield main if main.part == REMOVED_TWICE else replace(main, part="")
        return
    yield main
    if log.findings_of_checks(Check.INVARIANT):  # A broken invariant of Raft explains all anomalies.
        return
    try:
        if verdict.per_key:
            yield from _further_findings(log, base, verdict, roles, main.at_ns)
    except Exception as error:  # The violation stands, whatever goes wrong here.
        logging.getLogger("splitbrain").exception("the keys of %s could not be classified", workload)
        evidence = f"{workload} may have further anomalies: internal error: {type(error).__name__}: {error}"
        yield Finding(Outcome.INFRASTRUCTURE, Check.INFRASTRUCTURE_ERROR, evidence=evidence)


def _is_unproved_stale_read(log: RunLog, verdict: Verdict) -> bool:
    """Without a traced update, a cycle of transactions or a wrong final read may just as well show a loss."""
    if verdict.fate or common_name_for_related_violations(verdict.rule or "") != rules.STALE:
        return False
    index = (verdict.first_impossible or {}).get("invoke_index")
    return verdict.rule != rules.STALE or any(event.get("final") and event["i"] == index for event in log.history)


def _further_findings(
    log: RunLog, base: Finding, verdict: Verdict, roles: NodeRoles, reported_ns: int | None
) -> Iterator[Finding]:
    workload, consistency = base.subject, base.promise
    events = [event for event in correct_responding_nodes(log) if event.get("workload") == workload]
    classifier = classify_invalid_keys(verdict, History.from_events(events), make_workload_model(workload, consistency))
    binding_events = events if consistency in LEVELS_WITH_FRESH_READS else drop_reads_before_heal(events)
    for other in explain_other_invalid_keys(workload, binding_events, verdict, consistency):
        # The classifier knows better than the check of a single key what became of a missing update.
        is_classified = other.key in classifier.traces and other.rule in RULE_BY_ANOMALY.values()
        if other.verdict == "invalid" and other.rule and other.rule not in rules.GENERAL and not is_classified:
            yield _convert_verdict(base, other, roles)
    if consistency in LEVELS_WITH_FRESH_READS | LEVELS_WITH_LINEARIZABLE_UPDATES:
        for finding in _sample_missed_updates(base, classifier, roles):
            if finding.at_ns != reported_ns:
                yield finding


def _convert_verdict(base: Finding, verdict: Verdict, roles: NodeRoles) -> Finding:
    fate, rule = verdict.fate, _violated_rule(verdict)
    wrong = asdict(fate.first_wrong) if fate else verdict.first_impossible or {}
    key = fate.key if fate else verdict.key
    finding = replace(
        base,
        rule=rule,
        node=wrong.get("node") or "",
        evidence=verdict.explanation or verdict.reason,
        at_ns=wrong.get("return_time"),
        key="" if key is None else str(key),
        headline=fate.headline if fate else "",
        proof=_make_proof(op.get("invoke_index") for op in (*verdict.core, wrong) if SUPPORTING not in op),
        update_index=fate.update.invoke_index if fate and fate.update else None,
        is_update_unknown=fate is not None and fate.update is None,
    )
    if rule == rules.DIVERGED and not fate and verdict.model == "grow-only-set":
        return replace(finding, headline=f"Two reads of {key} disagree: each has an element that the other lacks")
    if rule == rules.TWICE and WORKLOADS[base.subject].model in PILE_MODELS:
        headline = f"An element came out of {key} twice: its removal was lost, or its insertion took effect twice"
        return replace(finding, part=REMOVED_TWICE, headline=headline)
    finding = _add_role(finding, wrong.get("invoke_time"), wrong.get("return_index"), roles)
    return _allow_for_skip(finding) if fate and fate.may_be_skipped else finding


def _allow_for_skip(finding: Finding) -> Finding:
    """Keeps a known stale read from covering a skipped update, unless a change of leader explains the lag."""
    if common_name_for_related_violations(finding.rule) != rules.STALE or finding.part in {DEPOSED_LEADER, NEW_LEADER}:
        return finding
    headline = finding.headline.replace("Stale read:", "Stale read or skipped update:", 1)
    return replace(finding, rule=rules.STALE_OR_LOST, headline=headline)


def _make_proof(indexes: Iterable[int | None]) -> tuple[int, ...]:
    last_first = dict.fromkeys(index for index in reversed(list(indexes)) if index is not None)
    return tuple(reversed(last_first))[-MAX_PROOF_LENGTH:]


def _violated_rule(verdict: Verdict) -> str:
    rule = verdict.rule or rules.NO_ORDER
    if verdict.fate and verdict.fate.anomaly is Anomaly.DIVERGED:
        return rules.DIVERGED
    # The transaction checker, which sets `anomalies`, uses Elle's term "lost update". It means that two transactions
    # read the same version of a key and both updated it. Rename that anomaly, so that nobody mistakes it for data loss.
    if verdict.anomalies and rule == rules.LOST and verdict.way != READ_AFTER_WRITE:
        return MISSED_UPDATE
    # A cycle such as G-single-realtime has the signature of a stale read, which must not cover anything worse.
    is_signed_as_stale = common_name_for_related_violations(rule) == rules.STALE
    if is_signed_as_stale and verdict.fate and verdict.fate.anomaly is not Anomaly.STALE:
        return RULE_BY_ANOMALY.get(verdict.fate.anomaly, rule)
    return rule


def _add_role(finding: Finding, invoked_ns: int | None, return_index: int | None, roles: NodeRoles) -> Finding:
    # In a cycle of transactions, only a traced update shows which one was the reader.
    rule = common_name_for_related_violations(finding.rule) if finding.headline else finding.rule
    if rule not in {rules.STALE, rules.STALE_OR_LOST} or invoked_ns is None or finding.at_ns is None:
        return finding
    node = roles.addressed_nodes.get(return_index, finding.node)
    return replace(finding, part=roles.role_during(node, invoked_ns, finding.at_ns))


def _sample_missed_updates(base: Finding, classifier: Classifier, roles: NodeRoles) -> Iterator[Finding]:
    """Yields findings for the responses that lack an update: for each anomaly, node and role, at most one a second."""
    sampled_seconds: dict[tuple[str, str, str], set[int]] = {}
    for case in classifier.cases:
        for wrong in case.wrong:
            op = wrong.op
            if op.return_time is None or not (base.promise in LEVELS_WITH_FRESH_READS or classifier.is_final(wrong)):
                continue
            if wrong in case.miss.disputed:  # It conflicts with another response, and either may be the wrong one.
                continue
            rule = RULE_BY_ANOMALY[case.anomaly]
            finding = replace(base, rule=rule, node=op.node or "", at_ns=op.return_time, key=str(case.key))
            finding = _add_role(finding, op.invoke_time, op.return_index, roles)
            if case.is_overtaken:
                finding = replace(finding, part=UP_TO_DATE)
            if case.may_be_skipped:
                finding = _allow_for_skip(finding)
            seconds = sampled_seconds.setdefault((finding.rule, finding.node, finding.part), set())
            if op.return_time // SECOND in seconds or len(seconds) >= MAX_SAMPLES:
                continue
            seconds.add(op.return_time // SECOND)
            evidence = (
                f"At {op.return_time / SECOND:.3f} s, {op.node or 'a node'} responded to a {op.f} of {case.key} without"
                f" an earlier update. {case.reason}"
            )
            proof = _make_proof(each.invoke_index for each in (case.miss.update, *case.miss.proof, op) if each)
            if case.anomaly is Anomaly.DIVERGED:
                finding = replace(finding, headline=write_headline(case.anomaly, case.miss.update, op))
            finding = replace(finding, evidence=evidence, proof=proof, is_update_unknown=case.miss.update is None)
            yield replace(finding, update_index=case.miss.update.invoke_index if case.miss.update else None)

"""Turns the checker's verdict on a history into findings, one for each wrong response that is sampled.

The checker explains only one anomaly, on one key. If a known bug caused that anomaly, a new bug could go unnoticed. So
this module also reports the other invalid keys, and the other responses that lack an update.
"""

from __future__ import annotations

import logging
from bisect import bisect
from collections.abc import Hashable, Iterable, Iterator

from msgspec.structs import asdict, replace

from splitbrain.checker import History, Verdict, rules
from splitbrain.checker.fate.classifier import Case, Classifier
from splitbrain.checker.fate.description import write_headline
from splitbrain.checker.fate.record import RULE_BY_ANOMALY, Anomaly
from splitbrain.checker.fate.trace import get_end
from splitbrain.checker.fate.verdicts import classify_invalid_keys
from splitbrain.checker.history import Op
from splitbrain.checker.leases import anomalies as lease_anomalies
from splitbrain.checker.ordered.anomalies import IGNORED_CONDITIONS
from splitbrain.checker.verdict import SUPPORTING
from splitbrain.checker.watches.anomalies import ALGORITHM as WATCH_ALGORITHM
from splitbrain.harness.adapters.api import READ_AFTER_WRITE
from splitbrain.harness.adapters.declarations.consistency_levels import (
    SESSION_CONSISTENCY_LEVELS,
    get_required_consistency_model,
)
from splitbrain.harness.analysis.consistency import (
    LEVELS_WITH_FRESH_READS,
    LEVELS_WITH_LINEARIZABLE_UPDATES,
    Events,
    explain_other_invalid_keys,
    make_workload_model,
)
from splitbrain.harness.analysis.final_state import LATE_UPDATE, drop_reads_before_heal
from splitbrain.harness.analysis.pass_criteria import ADVICE_LOWER_RATE
from splitbrain.harness.analysis.stale_read_roles import NodeRoles
from splitbrain.harness.diagnosis.anomalies import MISSED_UPDATE, REMOVED_TWICE, get_anomaly_type
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.node_roles import (
    DEPOSED_LEADER,
    FOLLOWER,
    LEADER,
    NEW_LEADER,
    UNKNOWN_ROLE,
    UP_TO_DATE,
)
from splitbrain.harness.diagnosis.signatures import compute_finding_signature, mask_run_specific_values
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import RunLog
from splitbrain.harness.util.units import NEVER_NS, SECOND
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.invariant_checker import INVARIANTS_HOLD, MODEL_NAME
from splitbrain.workloads.queues import PILE_MODELS
from splitbrain.workloads.watch import WATCH_GUARANTEES

MAX_SAMPLES = 100  # of the responses that are alike
MAX_PROOF_LENGTH = 50
RULES_THAT_A_PREFIX_DECIDES = frozenset({rules.REPLACED_TWICE, rules.REFUSED_WRONGLY, rules.REFUSED, rules.TWICE})


def correct_responding_nodes(log: RunLog) -> Events:
    """Returns the history with the nodes that really responded, where a client library has rerouted requests."""
    if not log.operations.responders:
        return log.history
    return [
        {**event, "node": log.operations.responders[event["op"]] or None}
        if "node" in event and event["op"] in log.operations.responders
        else event
        for event in log.history
    ]


def convert_verdict_to_findings(log: RunLog, workload: str, verdict: Verdict) -> Iterator[Finding]:
    """Converts the checker's verdict on one workload's history into findings. A valid history yields none."""
    if verdict.verdict == "unknown":
        evidence = verdict.reason
        was_cut_short = log.ending.interrupted or log.findings_of_checks(Check.INFRASTRUCTURE_ERROR)
        if log.ending.stopped_at_violation:
            evidence += "; the run was stopped early"
        elif not was_cut_short and verdict.model != MODEL_NAME and verdict.way not in {WATCH_ALGORITHM, LATE_UPDATE}:
            evidence += f"; {ADVICE_LOWER_RATE} or a shorter --time"
        yield Finding(Outcome.INCONCLUSIVE, Check.UNDECIDED, subject=workload, evidence=evidence)
    elif verdict.rule == rules.BROKEN_INVARIANT:
        yield from _broken_invariant_findings(workload, verdict)
    elif verdict.occurrences:
        yield from _convert_occurrences(log, workload, verdict)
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


def _convert_occurrences(log: RunLog, workload: str, verdict: Verdict) -> Iterator[Finding]:
    promises = {WATCH_ALGORITHM: WATCH_GUARANTEES, lease_anomalies.ALGORITHM: WORKLOADS[workload].promise}
    promise = promises.get(verdict.way) or get_required_consistency_model(workload, log.plan.promises)
    roles = NodeRoles(log)
    overdue = [each for each in verdict.occurrences if each.rule == lease_anomalies.NEVER_EXPIRED]
    for occurrence in verdict.occurrences:
        if occurrence in overdue[1:]:
            continue
        finding = Finding(
            Outcome.VIOLATION,
            Check.LIVENESS if occurrence in overdue else Check.HISTORY,
            rule=occurrence.rule,
            part=occurrence.kind,
            subject=workload,
            promise=promise,
            node=occurrence.node or "",
            evidence=occurrence.explanation,
            at_ns=occurrence.time,
            key=occurrence.key,
            headline=occurrence.headline,
            proof=_make_proof(occurrence.proof),
            update_index=occurrence.update_index,
            window_ns=_make_window(*occurrence.window),
            may_be_loss=occurrence.may_be_loss,
            occurs_without_loss=occurrence.rule in IGNORED_CONDITIONS and not occurrence.may_be_loss,
        )
        finding = _add_role(finding, occurrence.invoke_time, occurrence.return_index, roles)
        yield _allow_for_skip(finding) if occurrence.may_be_skipped else finding


def _anomaly_findings(log: RunLog, workload: str, verdict: Verdict) -> Iterator[Finding]:
    consistency = get_required_consistency_model(workload, log.plan.promises)
    base = Finding(Outcome.VIOLATION, Check.HISTORY, subject=workload, promise=consistency)
    roles = NodeRoles(log)
    main = _convert_verdict(base, verdict, roles)
    if _is_unproved_stale_read(log, verdict):
        main = replace(main, rule=rules.STALE_OR_LOST, part="")
    if consistency in SESSION_CONSISTENCY_LEVELS:
        yield main if main.role is None else _set_role(main, UNKNOWN_ROLE)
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
    if verdict.fate or not _is_stale_read(verdict.rule or ""):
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
        is_specific = other.rule == rules.REPLACED_TWICE or other.rule not in rules.GENERAL
        if other.verdict == "invalid" and other.rule and is_specific and not is_classified:
            yield _convert_verdict(base, other, roles)
    if consistency in LEVELS_WITH_FRESH_READS | LEVELS_WITH_LINEARIZABLE_UPDATES:
        for finding in _sample_missed_updates(base, classifier, roles):
            if finding.at_ns != reported_ns:
                yield finding
        yield from _check_before_crashes(base, binding_events, verdict, roles)


def _check_before_crashes(base: Finding, events: Events, verdict: Verdict, roles: NodeRoles) -> Iterator[Finding]:
    """The checker explains only the worst anomaly of a key, so a loss in a crash would hide an earlier one."""
    earlier = [event for event in events if event["t"] < roles.crashes[0][0]] if roles.crashes else []
    keys = {event["key"] for event in earlier}
    used_keys = replace(verdict, key=None, per_key=[row for row in verdict.per_key if row["key"] in keys])
    for early in explain_other_invalid_keys(base.subject, earlier, used_keys, base.promise):
        if early.rule in RULES_THAT_A_PREFIX_DECIDES:
            yield _convert_verdict(base, early, roles)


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
        window_ns=_find_window(verdict),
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
    if not _is_stale_read(finding.rule) or finding.part in {DEPOSED_LEADER, NEW_LEADER}:
        return finding
    headline = finding.headline.replace("Stale read:", "Stale read or skipped update:", 1)
    return replace(finding, rule=rules.STALE_OR_LOST, part="", headline=headline)


def _find_window(verdict: Verdict) -> tuple[int, int] | None:
    """If a traced update cannot be identified, as in a counter, it may be any earlier one."""
    if fate := verdict.fate:
        return _make_window(fate.update.invoke_time if fate.update else 0, fate.first_wrong.return_time)
    wrong = verdict.first_impossible or {}
    operations = [op for op in verdict.core if SUPPORTING not in op]
    others = [op for op in operations if op.get("invoke_index") != wrong.get("invoke_index")]
    start_ns = min((op.get("invoke_time") or 0 for op in others), default=0)
    end_ns = max((op.get("return_time") or 0 for op in operations), default=NEVER_NS)
    return start_ns, wrong.get("return_time") or end_ns


def _make_window(start_ns: int | None, end_ns: int | None) -> tuple[int, int] | None:
    return None if start_ns is None or end_ns is None else (start_ns, end_ns)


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
    is_signed_as_stale = _is_stale_read(rule)
    if is_signed_as_stale and verdict.fate and verdict.fate.anomaly is not Anomaly.STALE:
        return RULE_BY_ANOMALY.get(verdict.fate.anomaly, rule)
    return rule


def _add_role(finding: Finding, invoked_ns: int | None, return_index: int | None, roles: NodeRoles) -> Finding:
    if rules.STALE not in get_anomaly_type(compute_finding_signature(finding)).follows_from:
        return finding
    # In a cycle of transactions, only a traced update shows which one was the reader.
    is_reader_known = finding.headline or not get_anomaly_type(finding.rule).signed_as
    if not is_reader_known or invoked_ns is None or finding.at_ns is None:
        return _set_role(finding, UNKNOWN_ROLE)
    node = roles.addressed_nodes.get(return_index, finding.node)
    return _set_role(finding, roles.role_during(node, invoked_ns, finding.at_ns))


def _set_role(finding: Finding, role: str) -> Finding:
    """Only a stale read is named after the role. If the update was lost, the reader was just a witness."""
    return replace(finding, role=role, part=role if _is_stale_read(finding.rule) else finding.part)


def _is_stale_read(rule: str) -> bool:
    return get_anomaly_type(rule).canonical_name == rules.STALE


def _has_follower_read_ahead(case: Case, wrong: Op, roles: NodeRoles) -> bool:
    """A follower that reads locally can show an update before the leader has applied and acknowledged it."""
    update = case.miss.update
    if update is None or (case.miss.is_acknowledged and get_end(update) < wrong.invoked):
        return False
    witnesses = (op for op in case.miss.proof if op.f == "read" and op.node != wrong.node)
    return any(roles.role_during(op.node or "", op.invoke_time or 0, op.return_time or 0) != LEADER for op in witnesses)


def _sample_missed_updates(base: Finding, classifier: Classifier, roles: NodeRoles) -> Iterator[Finding]:
    """Yields findings for the responses that lack an update: of those that are alike, one a second."""
    crashes_ns = [at_ns for at_ns, _ in roles.crashes]
    sampled_seconds: dict[Hashable, set[int]] = {}
    for case in classifier.cases:
        update = case.miss.update
        window_ns = _make_window(update.invoke_time if update else 0, case.wrong[0].op.return_time)
        epochs = tuple(bisect(crashes_ns, at_ns) for at_ns in window_ns or ())
        of_case = replace(
            base,
            rule=RULE_BY_ANOMALY[case.anomaly],
            key=str(case.key),
            window_ns=window_ns,
            update_index=update.invoke_index if update else None,
            is_update_unknown=update is None,
        )
        for wrong in case.wrong:
            op = wrong.op
            if op.return_time is None or not (base.promise in LEVELS_WITH_FRESH_READS or classifier.is_final(wrong)):
                continue
            if wrong in case.miss.disputed:  # It conflicts with another response, and either may be the wrong one.
                continue
            finding = replace(of_case, node=op.node or "", at_ns=op.return_time)
            finding = _add_role(finding, op.invoke_time, op.return_index, roles)
            if finding.role == LEADER and _has_follower_read_ahead(case, op, roles):
                finding = replace(finding, role=FOLLOWER)  # Stale reads at followers explain it, if the run has any.
            if case.is_overtaken:
                finding = _set_role(finding, UP_TO_DATE)
            if case.may_be_skipped:
                finding = _allow_for_skip(finding)
            seconds = sampled_seconds.setdefault((finding.rule, finding.key, finding.node, finding.role, epochs), set())
            if op.return_time // SECOND in seconds or len(seconds) >= MAX_SAMPLES:
                continue
            seconds.add(op.return_time // SECOND)
            evidence = (
                f"At {op.return_time / SECOND:.3f} s, the {op.f} of {case.key} at {op.node or 'a node'} missed"
                f" an earlier update. {case.reason}"
            )
            proof = _make_proof(each.invoke_index for each in (update, *case.miss.proof, op) if each)
            if case.anomaly is Anomaly.DIVERGED:
                finding = replace(finding, headline=write_headline(case.anomaly, update, op))
            yield replace(finding, evidence=evidence, proof=proof)

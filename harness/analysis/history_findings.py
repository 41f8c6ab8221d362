"""Says what is wrong with a history, as findings: one for each cause that its wrong answers need, the worst first.

The worst may come from a cause that is known for long, and hide another one. So the other objects that are broken are looked at as well, and of stale
reads which part the nodes played that gave them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import msgspec

from splitbrain.checker import Verdict, rules
from splitbrain.harness.analysis.consistency import (
    LINEARIZABLE,
    SESSION_CONSISTENCY_LEVELS,
    check_other_invalid_keys,
    drop_reads_before_heal,
    promised_consistency,
)
from splitbrain.harness.analysis.findings import MISSED_UPDATE, Finding
from splitbrain.harness.analysis.node_role import NodeRoles, independent_causes
from splitbrain.harness.analysis.pass_criteria import LESS
from splitbrain.harness.analysis.run_log import RunLog
from splitbrain.harness.cluster import NANOSECONDS
from splitbrain.harness.util.text import format_count


class _Answer(NamedTuple):
    """An operation as it was asked, and who answered it when."""

    asked: dict[str, Any]
    node: str
    end: int


def findings_from_verdict(log: RunLog, name: str, verdict: Verdict) -> Iterator[Finding]:
    """What counts of the verdict on a workload; nothing of one that is valid."""
    promise = promised_consistency(name, log.plan.promises)
    if verdict.verdict == "unknown":
        less = "" if log.interrupted or log.findings_of_checks("trouble") else f"; {LESS} or a shorter --time"
        yield Finding("inconclusive", "undecided", subject=name, evidence=f"{verdict.reason}{less}")
    if verdict.verdict != "invalid":
        return
    why = verdict.explanation or verdict.reason
    rule = verdict.rule or rules.NO_ORDER
    if verdict.anomalies and rule == rules.LOST:
        rule = MISSED_UPDATE
    found = Finding("violation", "history", rule, "", name, promise, evidence=why)
    old = set((verdict.promises.get("stale_reads") or {}).get("events", ()))
    seen = {found.rule: verdict}
    if promise not in SESSION_CONSISTENCY_LEVELS:  # there stale reads alone are no mistake
        seen = {each.rule: each for each in reversed(_of_others(log, name, promise, verdict))} | seen
    firsts = {rule: (each.first_impossible or {}).get("invoke_index") for rule, each in seen.items()}
    answers = _answers(log.history, name, {*old, *firsts.values()})
    found = msgspec.structs.replace(found, node=_node(answers, firsts[found.rule]))
    if promise in SESSION_CONSISTENCY_LEVELS:
        yield found
        return
    stale = [answers[number] for number in sorted((old or {firsts.get(rules.STALE)}) & answers.keys())]
    # What any late update may cause has no cause of its own beside a rule that says more.
    others = [rule for rule in seen if rule not in {found.rule, *rules.GENERAL}] + [rules.STALE] * bool(stale)
    for rule in dict.fromkeys([found.rule, *sorted(others, key=rules.severity)]):
        said, node = seen.get(rule), _node(answers, firsts.get(rule))
        each = msgspec.structs.replace(found, rule=rule, node=node, evidence=said.explanation or why if said else "")
        yield from _by_parts(each, stale, NodeRoles(log)) if rule == rules.STALE else (each,)


def _node(answers: dict[int, _Answer], number: Any) -> str:
    return answers[number].node if number in answers else ""


def _of_others(log: RunLog, name: str, promise: str, verdict: Verdict) -> list[Verdict]:
    """What is wrong with other objects. If a node broke a rule, all else follows from that."""
    if log.findings_of_checks("invariant"):
        return []
    events = log.history if promise == LINEARIZABLE else drop_reads_before_heal(log.history)
    return [each for each in check_other_invalid_keys(name, events, verdict) if each.verdict == "invalid" and each.rule]


def _by_parts(found: Finding, answers: list[_Answer], parts: NodeRoles) -> Iterator[Finding]:
    """A finding for each part that needs a cause of its own. The first has the explanation, if there is one, the others a wrong answer as an example."""
    played = [parts.role_during(each.node, each.asked["t"], each.end) for each in answers]
    for place, part in enumerate(independent_causes(played or [""])):
        if found.evidence and not place:
            yield msgspec.structs.replace(found, part=part)
            continue
        example, count = answers[played.index(part)], format_count(played.count(part), "such answer")
        asked, role = example.asked, f", as {part.replace('-', ' ')}" if part else ""
        evidence = (
            f"{example.node or 'a node'} was another cause{role}: it answered the {asked['f']} of {asked['key']} by process "
            f"{asked['process']} at {example.end / NANOSECONDS:.3f} s with an old value{', too' if place else ''} ({count})"
        )
        yield msgspec.structs.replace(found, part=part, node=example.node, evidence=evidence)


def _answers(events: Iterable[dict[str, Any]], workload: str, wanted: set[Any]) -> dict[int, _Answer]:
    """The answers that are wanted, by the numbers of their invocations."""
    asked: dict[Any, dict[str, Any]] = {}
    found = {}
    for event in events:
        if event.get("workload") == workload and event["type"] == "invoke":
            asked[event["process"]] = event
            continue
        invoked = asked.pop(event["process"], None)
        if invoked is not None and event["type"] != "info" and invoked.get("i") in wanted:
            found[invoked["i"]] = _Answer(invoked, event.get("node", ""), event["t"])
    return found

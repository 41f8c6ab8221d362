"""Tests that a violation is set aside only if evidence links it to one from which it can follow."""

from __future__ import annotations

from itertools import combinations, permutations

import pytest
from msgspec.structs import replace

from splitbrain.harness.diagnosis.anomalies import ANOMALY_TYPES
from splitbrain.harness.diagnosis.damage import name_damage
from splitbrain.harness.diagnosis.failure import find_group_signature
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.links import Link, RunFacts
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.diagnosis.symptoms import separate_symptoms
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.util.units import SECOND

FACTS = RunFacts(
    client_nodes=frozenset({"n1", "n2", "n3"}),
    crashes=[(10 * SECOND, "n1"), (30 * SECOND, "n1")],
    elections_ns=[40 * SECOND],
    final_reads_ns=60 * SECOND,
)


def parse_finding(text: str) -> Finding:
    """Reads "signature node key start-end [role]", with the window in seconds."""
    signature, node, key, window, *role = text.split()
    rule, _, part = signature.partition("/")
    start_ns, end_ns = (int(seconds) * SECOND for seconds in window.split("-"))
    finding = Finding(Outcome.VIOLATION, Check.HISTORY, node=node, key=key, at_ns=end_ns)
    if rule in set(Check):
        return replace(finding, check=Check(rule))
    return replace(finding, rule=rule, part=part, window_ns=(start_ns, end_ns), role=role[0] if role else part)


def separate(text: str, facts: RunFacts = FACTS) -> tuple[list[Finding], list[Finding]]:
    return separate_symptoms(name_damage(list(map(parse_finding, text.split(","))), facts), facts)


def list_signatures(text: str, facts: RunFacts = FACTS) -> str:
    """Also requires the same result for every order of the findings."""
    results = (separate(",".join(order), facts)[0] for order in permutations(text.split(",")))
    (signatures,) = {" ".join(sorted(set(map(compute_finding_signature, result)))) for result in results}
    return signatures


@pytest.mark.parametrize(
    "cause, effect, link",
    [
        ("lost n1 a 1-5", "wrong-refusal n2 a 3-4", Link.KEY),
        ("lost n1 a 1-5", "replicas n2 a 70-70", Link.KEY),
        ("refused-update-happened n1 a 1-5", "replicas n2 a 70-70", Link.KEY),
        ("lost-update n1 a 5-61", "stale-or-lost n2 b 9-11", Link.ROLLBACK),
        ("lost-write n1 a 35-61", "lock-held-by-two n2 b 39-41", Link.ROLLBACK),
        ("lost-update n1 a 5-11", "update-happened-twice/or-lost-removal n2 b 9-20", Link.ROLLBACK),
        ("revision-went-back n1 a 9-11", "watch-resume-gap n2 b 9-20", Link.ROLLBACK),
        ("lost-update n1 a 2-8", "stale-or-lost n1 b 2-3", Link.GAP),
        ("updates-diverged n1 a 4-5", "stale-read/leader n1 b 20-21", Link.NODE),
        ("updates-diverged n1 a 4-5", "refused-update-happened/put:if-version n1 b 20-21", Link.NODE),
        ("updates-diverged n1 a 4-5", "lost-write n1 b 6-7", Link.NODE),
        ("lost n1 a 1-8", "updates-diverged n1 a 4-5", Link.KEY),
        ("updates-diverged n1 a 4-5", "G1a n1 b 20-21", Link.NODE),
        ("revision-reused n1 a 4-5", "value-from-nowhere/delete-event n2 b 20-21", Link.REVISIONS),
        ("stale-read/follower n1 a 4-5", "stale-read/restarted n2 b 60-61", Link.ROLE),
        ("stale-read/restarted n1 a 4-5", "stale-read/deposed-leader n2 b 1-2", Link.ROLE),
        ("stale-read/follower n1 a 4-5", "stale-or-lost n2 b 20-21 follower", Link.ROLE),
    ],
)
def test_symptom_records_its_cause_and_link(cause: str, effect: str, link: Link) -> None:
    signature = list_signatures(cause)
    assert list_signatures(f"{cause}, {effect}") == signature
    assert separate(f"{cause}, {effect}")[1] == [replace(parse_finding(effect), explained_by=signature, link=link)]


@pytest.mark.parametrize(
    "findings",
    [
        "updates-diverged n1 a 4-5, lock-held-by-two n2 b 54-55",
        "lost-update n1 a 9-11, lock-held-by-two n2 b 12-13",
        "update-happened-twice n1 a 9-11, stale-or-lost n2 b 9-61",
        "lost-update n1 a 9-11, stale-or-lost n1 a 29-31",
        "stale-or-lost n1 a 1-5, wrong-refusal n2 a 3-4",
        "lost-update n1 a 1-11, value-replaced-twice n1 a 1-2",
        "lost-update n1 a 1-11, lost-update n1 a 1-2",
        "lost-update n1 a 1-61, updates-diverged n2 b 9-11",
        "lost-update n1 a 9-11, stale-read/follower n2 b 9-11",
        "lost-update n1 a 9-11, replicas n1 b 70-70",
        "lost-update n1 a 4-5, value-from-nowhere n1 a 4-5",
        "lost-update n1 a 4-5, keys-unsorted n1 a 4-5",
        "lost-update n1 a 4-5, broken-invariant n1 a 4-5",
        "lost-update n1 a 4-5, rule-of-a-custom-model n1 a 4-5",
        "updates-diverged n1 a 4-5, lost-update n2 b 9-11",
        "updates-diverged n1 a 2-7, lost-update n1 b 6-11",
        "updates-diverged n1 a 4-5, expired-early n1 b 6-7",
        "updates-diverged n1 a 4-5, watch-early-progress n1 b 6-7",
        "updates-diverged n1 a 4-5, refused-update-happened/transaction:old n1 a 4-5",
        "updates-diverged n1 a 19-20, watch-resume-gap n1 b 4-5",
        "revision-reused n1 a 9-11, key-omitted n1 b 19-20",
        "revision-reused n1 a 4-5, lock-held-by-two n2 b 54-55",
        "stale-read/follower n1 a 4-5, stale-read/leader n1 a 4-5",
        "stale-read/follower n1 a 4-5, stale-or-lost n2 b 4-5 leader",
        "stale-read/follower n1 a 4-5, stale-or-lost n1 a 4-61 follower",
        "stale-read/follower n1 a 4-5, replicas n1 a 70-70",
    ],
)
def test_violations_without_a_link_or_a_possible_cause_both_remain(findings: str) -> None:
    assert list_signatures(findings).split() == sorted(map(list_signatures, findings.split(",")))


@pytest.mark.parametrize(
    "effect, count", [("revision-went-back/read n1", 1), ("revision-went-back/read n3", 2), ("key-omitted n1", 2)]
)
def test_failed_update_explains_only_the_revisions_of_the_node_that_refused_it(effect: str, count: int) -> None:
    failed = replace(parse_finding("refused-update-happened n2 a 4-5"), proof=(0,))
    findings = [failed, parse_finding(f"{effect} b 7-8")]
    assert len(separate_symptoms(findings, replace(FACTS, responders={0: "n1"}))[0]) == count


def test_violations_without_keys_do_not_share_a_key() -> None:
    findings = [replace(parse_finding(text), key="") for text in ("lost n1 - 1-5", "wrong-refusal n2 - 3-4")]
    assert separate_symptoms(findings, FACTS) == (findings, [])


@pytest.mark.parametrize("window, count", [("9-11", 2), ("29-31", 1)])
def test_loss_of_an_unknown_update_explains_only_its_last_upheaval(window: str, count: int) -> None:
    loss = replace(parse_finding("lost n1 a 0-35"), is_update_unknown=True)
    assert len(separate_symptoms([loss, parse_finding(f"key-omitted n2 b {window}")], FACTS)[0]) == count


@pytest.mark.parametrize("update_index, count", [(None, 1), (0, 2)])
def test_divergence_explains_both_nodes_only_if_either_may_be_wrong(update_index: int | None, count: int) -> None:
    divergence = replace(parse_finding("updates-diverged n1 a 4-5"), proof=(0,), update_index=update_index)
    findings = [divergence, parse_finding("key-omitted n2 b 20-21")]
    assert len(separate_symptoms(findings, replace(FACTS, responders={0: "n2"}))[0]) == count


def test_one_occurrence_without_a_link_is_reported() -> None:
    remaining, symptoms = separate("lost n1 a 9-11, key-omitted n1 b 9-11, key-omitted n1 c 20-21")
    assert ([each.key for each in remaining], [each.key for each in symptoms]) == (["a", "c"], ["b"])


def test_later_loss_at_a_diverged_node_passes_on_the_divergence() -> None:
    assert list_signatures("updates-diverged n1 a 4-5, lost n1 b 9-11, key-omitted n2 c 9-11") == "updates-diverged"


def test_undecided_value_passes_on_a_loss_but_no_lag() -> None:
    others = "stale-or-lost n1 a 9-31 follower, wrong-refusal n1 b 29-31"
    assert list_signatures(f"lost n2 c 9-11, {others}") == "lost-update/after-crash"
    assert list_signatures(f"stale-read/follower n2 c 1-2, {others}") == "stale-read/follower wrong-refusal"


@pytest.mark.parametrize(
    "nodes, others, signature",
    [
        ("2", [], "revision-reused"),
        ("2", ["replicas n1 d 70-70", "revision-went-back/update n2 a 1-2"], "updates-diverged"),
        ("22223333", [], "updates-diverged"),
        ("222233331", [], "revision-reused"),
    ],
)
def test_disputed_revisions_may_prove_a_divergence(nodes: str, others: list[str], signature: str) -> None:
    texts = [*(f"revision-reused n{node} a 6-7" for node in nodes), "watch-resume-gap n3 c 50-51", *others]
    findings = [replace(parse_finding(text), proof=(0,), role=None) for text in texts]
    facts = replace(FACTS, responders={0: "n1"})
    assert [each.rule for each in separate_symptoms(name_damage(findings, facts), facts)[0]] == [signature]


@pytest.mark.parametrize(
    "others, expected",
    [
        (["replicas n1 a 70-70"], {"updates-diverged"}),
        (["replicas n1 a 70-70", "lost-update n3 a 39-41"], {"lost-update", "key-omitted"}),
        ([], {"watch-diverged", "key-omitted"}),
    ],
)
def test_divergence_dates_from_a_dispute_that_shows_only_after_an_election(
    others: list[str], expected: set[str]
) -> None:
    texts = ["watch-diverged n2 a 35-41", "key-omitted n2 b 35-36", *others]
    findings = [replace(parse_finding(text), proof=(0,), role=None) for text in texts]
    facts = replace(FACTS, responders={0: "n1"})
    assert {each.rule for each in separate_symptoms(name_damage(findings, facts), facts)[0]} == expected


def test_every_signature_is_kept_and_its_explanation_remains() -> None:
    names = [name for name, anomaly in ANOMALY_TYPES.items() if anomaly.follows_from or anomaly.is_damage]
    for findings in combinations([parse_finding(f"{name} n1 a 9-11") for name in names], 2):
        remaining, symptoms = separate_symptoms(findings, FACTS)
        reported = set(map(compute_finding_signature, remaining))
        assert {symptom.explained_by for symptom in symptoms} <= reported
        assert reported.union(map(compute_finding_signature, symptoms)) == set(map(compute_finding_signature, findings))


@pytest.mark.parametrize(
    "signature, other, joins",
    [
        ("s: key-omitted/scan:paged", "s: key-omitted/scan", True),
        ("s: key-omitted/scan:paged", "s: key-omitted/scan:prefix", False),
        ("s: no-order", "s: condition-ignored/put:if-version", True),
        ("s: no-order", "s: condition-ignored/transaction:if-value", True),
        ("s: value-replaced-twice", "t: condition-ignored/put:if-version", False),
    ],
)
def test_groups_across_runs(signature: str, other: str, *, joins: bool) -> None:
    assert find_group_signature(signature, {signature, other}) == (other if joins else signature)


def test_example_names_its_update_and_the_earliest_occurrence_is_kept() -> None:
    unnamed, named, middle, earliest = (parse_finding(f"lost-update n1 a 1-{end}") for end in (4, 5, 3, 2))
    findings = [replace(unnamed, is_update_unknown=True), replace(named, headline="Lost update"), middle, earliest]
    repeat = replace(earliest, explained_by="lost-update", link=Link.SIGNATURE)
    assert separate_symptoms(findings, FACTS) == ([findings[1]], [repeat])

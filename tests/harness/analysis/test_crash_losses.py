"""Tests that a node which rolls back its last updates gives one group of failures, and that other bugs keep theirs."""

import pytest

from benchmarks.ordered_histories import WITH_REVISIONS, MemoryStore, Simulation
from splitbrain.checker import Budget, History, check, make_model
from splitbrain.harness.adapters.protocols.ordered import OrderedGuarantees
from splitbrain.harness.adapters.watch_api import Compacted
from splitbrain.harness.analysis.history_findings import convert_verdict_to_findings
from splitbrain.harness.analysis.run_facts import collect_run_facts
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.damage import name_damage
from splitbrain.harness.diagnosis.failure import find_group_signature
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
from splitbrain.harness.diagnosis.symptoms import separate_symptoms
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.util.units import SECOND
from tests.support.checker.ordered_stores import CreatesTwice
from tests.support.harness.scripted_run import record_crash

CRASH_LOSS = "lost-update/after-crash"
BY_KEY = OrderedGuarantees()


class RollsBack(MemoryStore):
    def crash(self, lost_changes):
        self.revision = max(1, self.revision - lost_changes)
        self.compacted = min(self.compacted, self.revision)
        for changes in self.changes.values():
            changes[:] = [change for change in changes if change[0] <= self.revision]

    def require_revision(self, step):
        if (getattr(step, "revision", None) or 0) > self.revision:
            raise Compacted(0)
        super().require_revision(step)


def list_signatures(workload, events, crash_seconds, nodes=1, others=()):
    log = create_empty_run_log(Plan(nodes=nodes, faults=()), ())
    for at in crash_seconds:
        record_crash(log, "n1", round(at * SECOND))
    verdict = check(History.from_events(events), make_model(workload), Budget(seconds=None))
    findings = [*convert_verdict_to_findings(log, workload, verdict), *others]
    facts = collect_run_facts(log, findings)
    return set(compute_violation_signatures(separate_symptoms(name_damage(findings, facts), facts)[0]))


def simulate(store, guarantees, seed, lost_changes, clients=3):
    """Events are a second apart, so that anomalies are seldom at the same time."""
    events, crashes = [], (120, 260)
    for event in Simulation(seed, guarantees, store=store).iter_events(180, clients):
        events.append({**event, "t": event["i"] * SECOND, "node": "n1"})
        if event["i"] in crashes:
            store.crash(lost_changes)
    return list_signatures("ordered", events, crashes)


@pytest.mark.thorough
@pytest.mark.parametrize("guarantees", [WITH_REVISIONS, BY_KEY], ids=["revisions", "by key"])
def test_rollbacks_form_one_group(guarantees):
    runs = [simulate(RollsBack(), guarantees, seed, (2, 8, 30)[seed % 3]) for seed in (*range(6), 9, 28, 39)]
    signatures = set().union(*runs)
    assert {find_group_signature(signature, signatures) for signature in signatures} == {CRASH_LOSS}


def test_element_that_came_out_twice_may_be_a_loss():
    events = []
    for f, argument in (("enqueue", 7), ("dequeue", None), ("dequeue", None)):
        for kind, value in (("invoke", argument), ("ok", 7)):
            events.append({"i": len(events), "t": len(events), "process": 0, "type": kind, "f": f, "value": value})
    assert list_signatures("queue", events, []) == {"update-happened-twice/or-lost-removal"}


@pytest.mark.parametrize("loss", ["s: lost-update", "s: lost-update/after-crash"])
@pytest.mark.parametrize(
    "sign", ["unacknowledged-update-vanished", "update-happened-twice/or-lost-removal", "lost-update/after-crash"]
)
def test_sign_of_a_loss_joins_its_group(loss, sign):
    assert find_group_signature(f"s: {sign}", {loss, f"s: {sign}"}) == loss


def test_rollbacks_do_not_hide_another_bug():
    class Store(RollsBack, CreatesTwice):
        pass

    expected = {CRASH_LOSS, "condition-ignored/put:if-absent"}
    assert any(simulate(Store(), BY_KEY, seed, 8) >= expected for seed in range(9))


def call(second, f, value=None, result=None, key="k"):
    common = {"process": 0, "f": f, "key": key, "node": "n1", "t": second * SECOND}
    return [{**common, "type": "invoke", "value": value}, {**common, "type": "ok", "value": result}]


@pytest.mark.parametrize("exists, signature", [(False, "lost-update"), (True, "revision-reused")])
def test_reused_revision_is_a_loss_only_if_an_update_is_missing(exists, signature):
    events = call(0, "put", {"key": "a", "value": 1}, {"revision": 5})
    events += call(9, "put", {"key": "a", "value": 2, "if": {"exists": exists}}, {"revision": 5})
    assert list_signatures("ordered", events, []) == {signature}
    late_loss = Finding(Outcome.VIOLATION, Check.HISTORY, "lost-update", window_ns=(0, 60 * SECOND))
    assert list_signatures("ordered", events, [8], others=[late_loss]) == {CRASH_LOSS}


@pytest.mark.parametrize("revision", [4, 5])
@pytest.mark.parametrize("crashes, joins", [([], False), ([5], False), ([5, 25], True)])
def test_wrong_revisions_join_the_losses_of_other_runs_only_across_crashes(revision, crashes, joins):
    events = []
    for second, number in ((0, 5), (9, revision), (20, 15), (29, 10 + revision)):
        events += call(second, "put", {"key": f"a{second}", "value": second}, {"revision": number})
    (signature,) = list_signatures("ordered", events, crashes)
    assert find_group_signature(signature, {signature, "lost-update"}) == ("lost-update" if joins else signature)


LEASED = call(0, "grant", 20, 20, "a") + call(1, "write", {"value": 7, "lease": "a"})


@pytest.mark.parametrize(
    "events, nodes, signature",
    [
        (call(9, "read"), 1, CRASH_LOSS),
        (call(9, "read"), 3, "expired-early"),
        (call(3, "read"), 1, "expired-early"),
        (call(9, "read") + call(10, "read", None, 7), 1, "expired-early"),
        (call(6, "renew", None, 20, "a") + call(7, "read", None, 7) + call(9, "read"), 1, "expired-early"),
        (call(2, "revoke", None, key="a") + call(9, "read", None, 7), 1, "stale-or-lost"),
    ],
)
def test_timer_is_not_blamed_for_a_crash(events, nodes, signature):
    assert list_signatures("lease", LEASED + events, [5], nodes) == {signature}


@pytest.mark.parametrize(
    "ending, signature", [([], "expired-key-came-back"), (call(2, "revoke", key="a"), "stale-or-lost")]
)
def test_key_that_returns_is_a_possible_loss_only_if_an_update_removed_it(ending, signature):
    events = LEASED + ending + call(25, "read") + call(35, "read", None, 7)
    assert list_signatures("lease", events, [30]) == {signature}

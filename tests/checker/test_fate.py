"""Tests that the whole history decides the anomaly, and that a doubtful one is called undecided."""

from __future__ import annotations

import json
from itertools import combinations_with_replacement
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.checker import Budget, History, check, make_model, rules
from splitbrain.checker.fate.description import list_fate_lines
from splitbrain.checker.fate.record import Anomaly, Fate
from splitbrain.checker.fate.verdicts import add_fate
from tests.support.checker.faulty_replicas import UPDATES, FaultyReplicas
from tests.support.sampling import REPETITION, seeds

BUDGET = Budget(steps=20_000, seconds=None)
LOSSES = {Anomaly.LOST, Anomaly.RESURRECTED, Anomaly.VANISHED}
FUNCTIONS = {"w": "write", "c": "cas", "a": "append", "i": "add", "d": "delete", "r": "read", "R": "read"}


def parse_events(script: str) -> list[dict[str, Any]]:
    """Parses sequential operations of the form <node><function><JSON value>[?|!][/key]. "R" is a final read."""
    events: list[dict[str, Any]] = []
    for process, token in enumerate(script.split()):
        call, _, key = token.partition("/")
        f, value = FUNCTIONS[call[1]], json.loads(call[2:].rstrip("?!") or "null")
        common = {"process": process, "f": f, "key": key or "k", "node": f"n{call[0]}", "worker": 0, "workload": "w"}
        argument = None if f == "read" else value
        events.append({**common, "i": len(events), "type": "invoke", "value": argument, "final": call[1] == "R"})
        events.append(
            {**common, "i": len(events), "type": {"?": "info", "!": "fail"}.get(call[-1], "ok"), "value": value}
        )
    return events


def find_fate(model: str, script: str) -> Fate:
    verdict = check(History.from_events(parse_events(script)), make_model(model), BUDGET)
    return msgspec.convert(verdict.as_dict()["fate"], Fate)


@pytest.mark.parametrize(
    "model, script, sentence",
    [
        ("cas-register", "1w56 5c[56,85] 1r56 5r85", "n1 returned 56 for key k after 85 had been acknowledged"),
        ("register", "1w1 1w2? 1r2 2r1 1r2", "n2 returned 1 for key k after 2 had been seen"),
        ("append", "1a1 1a2 2r[1] 1r[1,2]", "n2 returned [1] for key k after the append of 2 had been acknowledged"),
        ("counter", "1i1 1i2 2r1 1r3", "n2 returned 1 for key k, which lacks an earlier update"),
    ],
)
def test_headline_of_a_stale_read_says_what_was_returned(model: str, script: str, sentence: str) -> None:
    assert find_fate(model, script).headline == f"Stale read: {sentence}"


def test_headline_does_not_rely_on_an_acknowledgement_that_came_after_the_read() -> None:
    events = parse_events("1w1 1w2 1r2 2r1 1r2")
    events.append(events.pop(3))
    history = History.from_events([{**event, "i": index} for index, event in enumerate(events)])
    assert check(history, make_model("register"), BUDGET).fate.headline.endswith("after 2 had been seen")


@pytest.mark.parametrize(
    "model, script, anomaly",
    [
        ("register", "1w1 1w2 2r1 1r2", "stale"),
        ("register", "1w1 1w2 2r1 1w3 1R3 2R3", "undecided"),
        ("register", "1w1 1w2 2r1 2r1", "undecided"),  # n1 may still have it.
        ("register", "1w1 1w2 2r1 2R1", "lost"),
        ("register", "1w1 1w2 1R1 1R2 1R1", "stale"),  # The update comes and goes.
        ("register", "1w1 1w2 2R1 2R2 2R1 1R1", "stale"),
        ("register", f"1w1 1w2 1R1 1R2 {'1R1 ' * 10}", "lost"),
        ("counter", "1i1 1i2 1i4 1R3 1R3 1R1", "lost"),  # No read has all adds.
        ("register", "1w1 1w2 2r1 2r2 1w3 2R2", "stale"),  # Only a node that is known to lag was read.
        ("register", "1w1 1w2 1r1 1r1 1r1 1r2 1w3 1r2 1r2 1r2", "stale"),  # The history just ends.
        ("register", "1w1 1w2 1r2 1r1 1r1 1r1 1r1 1w3 1R3", "lost"),
        ("register", "1w1 1w2 2r1 2c[1,3] 2R3", "lost"),
        ("register", "1w1 1w2 1R2 2R1", "undecided"),  # n2 may have skipped it.
        ("register", f"1w1 1w2 {' '.join(f'1w{value}/b' for value in range(20))} 1R2 2R1", "stale"),
        ("register", "1w1 1d 1w2 1d 1w3? 1d 1R 2R2", "undecided"),
        ("cas-register", "1w1 1w2 1w3/b 2r3/b 2r1 1c[2,4] 2r4", "undecided"),  # A replica may just copy the 4.
        ("register", "1w1 1w2 2r1 1w3 1R1 2R1", "undecided"),  # All nodes may lag alike.
        ("append", "1a1 1a2 2r[1] 1a3 1R[1] 2R[1]", "undecided"),
        ("counter", "1i1 1i2 2r1 1i3 1R1 2R1", "undecided"),
        ("append", "1a1 1a2 2r[1] 1a3 1a4/b 1R[4]/b 1R[1] 2R[1]", "lost"),
        ("append", "1a1 1a2? 1a3 1r[1,2,3] 1R[1,3]", "lost"),
        ("append", "1a1 1a2? 1a3 1r[1,2,3] 3r[1,2,3] 2R[1,3]", "lost"),
        ("append", "1a1 1a2? 2a3 2r[1,3] 1r[1,2,3] 2R[1,3]", "diverged"),
        ("append", "1a1 1a2? 1r[1,2] 1a3 1R[1,3]", "vanished"),
        ("register", "1w1 1w2 1w3/b 2R3/b 1R2 2R1", "diverged"),
        ("register", "1w1 1w2 1w3/b 2r1 2r3/b 2r1 1r2 1w4 2R4", "undecided"),
        ("register", "1w1 1w2 1w3/b 2r3/b 2R/b 1R3/b 1R2 2R1", "undecided"),  # n2 may be replaying its log.
        ("append", "1a1 1a2 2r[1,2] 1R[1,2] 2R[]", "undecided"),
        ("counter", "1i1 1i1 2r1 1i1 2r2 1R3 2R2", "undecided"),
        ("counter", "1i1 1i2 1i9? 1R3 2R1", "undecided"),
        ("register", "1w1 1w2 1w3/b 2r3/b 2r1 1r2 1w4 2R4", "undecided"),
        ("register", "1w1 1w2? 1r2 1R1", "vanished"),
        ("register", "1w1? 2w2 1r1 1R2 2R2", "undecided"),  # Perhaps 1 came first, and its read was stale.
        ("register", "1w1 1d 1r 1R1", "lost"),
        ("register", "1w1 1d 1w5/b 1r 1R1 1R/b", "lost"),
        ("register", "1w1 1d 1w5/b 1r 1R1 1R5/b", "resurrected"),
        ("register", "1w1! 1r1", "failed-update"),
        ("versioned", "1w1 1w2 1R1", "lost"),
        ("append", "1a1 1a2 2r[1] 1a3 2r[1,3] 2r[1,3]", "lost"),
        ("append", "1a1 1a2 2r[1] 1a3 2r[1,3] 1r[1,2,3]", "diverged"),
        ("append", "1a1 1a2 1a3 2r[1,3] 2R[1,2,3]", "diverged"),
        ("append", "1a1 1a2 1R[1,2] 2R[1] 3R[1]", "stale"),
        ("append", "1a1 1a2 1a3 1r[1,3]", "lost"),  # No other node was seen to have it.
        ("append", "1a1 1r[1,1]", "duplicated"),
        ("key-value", "1a1 1a2 1a3 1r[1,3] 1w7 1R7", "lost"),
        ("grow-only-set", "1i1 1i2 2r[2] 2R[1,2]", "stale"),
        ("grow-only-set", "1i1! 1r[1]", "failed-update"),
        ("set-full", "1i1 1i2 1R[1,2] 2R[2]", "diverged"),
        ("set-full", "1i1 1i2? 1r[1,2] 1R[1]", "vanished"),
        ("set-full", "1i1 1i2? 1r[1,2] 1r[1] 1i3/b 1R[]/b", "lost"),
        ("counter", "1i1 1i2 2r1 2r3", "stale"),
        ("counter", "1i1 1i2 2r1 1i2? 2R3", "undecided"),
        ("g-counter", "1i1 1i2 1R1", "lost"),
    ],
)
def test_anomaly(model: str, script: str, anomaly: str) -> None:
    assert find_fate(model, script).anomaly == anomaly


@pytest.mark.parametrize("miss_count", [1, 10])
def test_loss_is_not_claimed_if_a_concurrent_final_read_has_the_update(miss_count: int) -> None:
    events = parse_events("1w1 1w2 1R2" + " 1R1" * miss_count)
    events.append(events.pop(5))  # The read that has the update returns last.
    history = History.from_events({**event, "i": index} for index, event in enumerate(events))
    assert check(history, make_model("register")).fate.anomaly is Anomaly.UNDECIDED


@pytest.mark.parametrize(
    "model, updates, old, new",
    [("register", "1w1 1w2", "1", "2"), ("append", "1a1 1a2", "[1]", "[1,2]"), ("counter", "1i1 1i2", "1", "3")],
)
@pytest.mark.parametrize("last_misses, anomaly", [(1, Anomaly.STALE), (10, Anomaly.LOST)])
def test_flicker_at_one_node_counts_whenever_another_node_is_read(model, updates, old, new, last_misses, anomaly):
    flicker = [f"1R{old}", f"1R{new}", f"1R{old} " * last_misses]
    for first, second in combinations_with_replacement(range(len(flicker) + 1), 2):
        reads = [*flicker[:first], f"2R{new}", *flicker[first:second], f"2R{old}", *flicker[second:]]
        assert find_fate(model, " ".join([updates, *reads])).anomaly is anomaly, reads


@pytest.mark.parametrize(
    "model, script",
    [
        ("counter", "1i1 1i2 1i4? 1R1 1R3 1R1"),
        ("register", "1w1 1w2 1w3 1R1 1R3 1R1 2R2"),
        ("register", "1w1 1w2 1w3 1R1 1R3 2R2 1R1"),
    ],
)
def test_other_updates_do_not_hide_a_flicker(model: str, script: str) -> None:
    assert find_fate(model, script).anomaly in {Anomaly.STALE, Anomaly.UNDECIDED}


def test_loss_does_not_deny_a_later_read_that_missed_an_earlier_write_too() -> None:
    assert find_fate("register", "1w1 1w2 1w3 1R3 1R1 2R2").reason == "The last final reads lack it."


def test_stale_read_does_not_rule_out_a_loss_if_the_update_is_missing_again() -> None:
    assert find_fate("register", "1w1 1w2 1R1 1R2 1R1").reason.endswith("may also have been lost.")
    assert find_fate("register", "1w1 1w2 1R1 1R2").reason == "A later response shows the update."


@pytest.mark.parametrize("model, script", [("register", "1w1 1w2 1R2 1R1 1R1"), ("counter", "1i1 1i2 1R3 1R1 1R1")])
def test_loss_does_not_deny_an_earlier_final_read_with_the_update(model: str, script: str) -> None:
    fate = find_fate(model, script)
    assert (fate.anomaly, fate.reason) == (Anomaly.LOST, "The last final reads lack it.")


def test_loss_is_not_claimed_if_the_node_that_had_the_update_is_unknown() -> None:
    events = parse_events("1a1 1a2 1a3 2r[1,3]")
    history = History.from_events(event if event["f"] == "read" else {**event, "node": None} for event in events)
    assert check(history, make_model("append")).fate.anomaly is Anomaly.DIVERGED


def test_element_that_was_only_read_is_not_called_acknowledged() -> None:
    assert find_fate("append", "1a1? 1a2 1r[1,2] 1R[2]").headline.endswith("was read, and is gone")


def test_stale_read_says_if_an_overwrite_hides_whether_the_node_caught_up() -> None:
    assert "or skipped it" in find_fate("register", "1w1 1w2 2r1 1r2 1w3 2r3").reason
    assert "or skipped it" not in find_fate("register", "1w1 1w2 2r1 2r2 1w3 2r3").reason


def test_node_may_have_skipped_the_update_if_only_other_nodes_serve_final_reads() -> None:
    assert find_fate("register", "1w1 1w2 3r1 1R2").may_be_skipped
    assert not find_fate("register", "1w1 1w2 3r1 1R2 3R2").may_be_skipped


def test_node_has_caught_up_if_a_read_that_began_earlier_returns_the_update_later() -> None:
    events = parse_events("1a1 1a2 1a3/b 1r[3]/b 1r[1,2] 1r[1] 2R[1,2]")
    events.insert(11, events.pop(9))
    history = History.from_events({**event, "i": index} for index, event in enumerate(events))
    assert check(history, make_model("append")).fate.anomaly is Anomaly.STALE


@pytest.mark.parametrize("ending, anomaly", [("2r[1]", "undecided"), ("2r[1] 2R[1]", "lost")])
def test_node_has_not_caught_up_if_it_keeps_missing_the_update_after_such_a_read(ending: str, anomaly: str) -> None:
    events = parse_events(f"1a1 1a2 1a3/b 2r[3]/b 2r[1,2] 2r[1] 1r[1,2] {ending}")
    events.insert(11, events.pop(9))
    history = History.from_events({**event, "i": index} for index, event in enumerate(events))
    assert check(history, make_model("append")).fate.anomaly == anomaly


def test_other_keys_show_that_a_node_was_behind() -> None:
    meanwhile = " ".join(f"2w{value}/b" for value in range(25))
    assert find_fate("register", f"1w1 2w2 {meanwhile} 2r2 1r1 2w3 2r24/b").anomaly is Anomaly.STALE
    assert find_fate("register", f"1w1 2w2 {meanwhile} 2r2 1r1 2w3").anomaly is Anomaly.UNDECIDED


def test_read_during_an_update_does_not_hide_its_loss() -> None:
    events = parse_events("1w1 1w2 1r1 1R1")
    events.insert(5, events.pop(3))
    history = History.from_events({**event, "i": index} for index, event in enumerate(events))
    assert check(history, make_model("register")).rule == rules.LOST


def test_fate_tells_the_story_of_the_value() -> None:
    fate = find_fate("append", "1a1 3r[] 1a2 1r[1,2] 3r[1,2] 1a9? 2r[1] 2a3 1R[1,3]")
    assert fate.headline == "Lost update: the append of 2 on key k was acknowledged by n1, and is gone at n1"
    assert list_fate_lines(fate) == [
        "No final read has it; n3 acknowledged or showed it, but served no read of the key after the wrong response.",
        "earlier wrong response: read [] (n3, at event 3)",
        "update: append of 2 (n1, at event 5)",
        "last good response: read [1 2] (n3, at event 9)",
        "sent, outcome unknown: append of 9 (n1, at event 10)",
        "wrong response: read [1] (n2, at event 13)",
        "final read, without it: read [1 3] (n1, at event 17)",
    ]


def test_shortened_lists_say_whether_they_have_the_element() -> None:
    fate = find_fate("append", "1a1 1a2 1a3 1a4 1a5 1a6 1R[1,2,3,4,5,6] 2R[1,3,4,5,6]")
    assert [last.value for last in fate.last_responses] == ["[... 3 4 5 6] with 2", "[... 3 4 5 6] without 2"]


def test_acknowledged_cas_is_not_said_to_have_been_applied() -> None:
    reason = find_fate("cas-register", "1w1 1w2 1c[1,3]").reason
    assert reason.startswith("A later cas that required the older value was acknowledged, and")


def test_final_reads_are_recognized_in_a_file(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_text("".join(f"{json.dumps(event)}\n" for event in parse_events("1w1 1w2 2R1")))
    assert check(History.open(path).of_workload("w"), make_model("register")).rule == rules.LOST


def test_whole_history_explains_the_verdict_on_a_part() -> None:
    events, model = parse_events("1w1 1w2 1r2 2r1 2R1"), make_model("register")
    verdict = check(History.from_events(events[:4] + events[8:]), model)
    add_fate(verdict, History.from_events(events), model)
    assert (verdict.fate.last_good.invoke_index, verdict.fate.first_wrong.invoke_index) == (4, 6)


def test_mere_reads_prove_no_loss_if_they_may_lag() -> None:
    history, model = History.from_events(parse_events("1a1 1a2 1r[1] 1r[1]")), make_model("append")
    verdict = check(history, model)
    verdict.rule = "read-your-writes"
    add_fate(verdict, history, model)
    assert (verdict.rule, verdict.fate.anomaly) == ("read-your-writes", Anomaly.UNDECIDED)


def test_loss_names_a_holder_that_was_not_observed() -> None:
    assert find_fate("register", "1w1 1w2 2R1").reason.endswith(
        "n1 acknowledged or showed it, but served no read of the key after the wrong response."
    )
    assert find_fate("register", "1w1 1w2 2R1 1R1").reason == "No final read has it."


@pytest.mark.parametrize("max_traced_ops", [1_000, 8])
def test_lost_transaction_is_called_lost_before_adyas_term(monkeypatch, max_traced_ops: int) -> None:
    monkeypatch.setattr("splitbrain.checker.fate.classifier.MAX_TRACED_OPS", max_traced_ops)
    events = parse_events("1a1 1a2 1r[1,2] 1a3 1r[1,3] 1R[1,3]")
    for event in events:
        event.update(f="txn", key=None, value=[["r" if event["f"] == "read" else "append", "k", event["value"]]])
    verdict = check(History.from_events(events), make_model("list-append", consistency="serializable"))
    assert verdict.rule == rules.LOST_WRITE
    assert verdict.fate.headline.startswith("Lost transaction: the append of 2 on key k")
    assert verdict.fate.headline.endswith("(incompatible-order)")


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize("model", UPDATES)
@pytest.mark.parametrize("defect", ["lag", "lasting lag", "rollback", "drop", "skip"])
@pytest.mark.parametrize("part", [0, *(pytest.param(part, marks=REPETITION) for part in (1, 2, 3))])
def test_generated_history_never_gets_a_wrong_anomaly(model: str, defect: str, part: int) -> None:
    true = {"rollback": LOSSES - {Anomaly.RESURRECTED}, "drop": LOSSES, "skip": {Anomaly.DIVERGED}}.get(
        defect, {Anomaly.STALE}
    )
    keeps_evidence = UPDATES[model] in {("append",), ("add",)} and model != "counter"
    for seed in seeds(20)[part::4]:
        for final_reads in (True, False):
            verdict = check(
                FaultyReplicas(seed, model, defect).run(final_reads=final_reads), make_model(model), BUDGET, workers=1
            )
            assert not any("failed with" in warning for warning in verdict.warnings)
            if verdict.verdict != "invalid":
                continue
            allowed = set(true)
            if not (keeps_evidence and final_reads):
                allowed.add(Anomaly.UNDECIDED)
            if defect == "skip":
                allowed.add(Anomaly.STALE)  # Until the node shows a later update, that is all there is to see.
            assert verdict.fate is None or verdict.fate.anomaly in allowed, (seed, final_reads)
            assert verdict.fate is not None or not (keeps_evidence and final_reads), seed


def test_failed_update_is_not_blamed_on_the_node_of_its_last_attempt() -> None:
    fate = find_fate("append", "1a1! 2r[1]")
    assert fate.headline == "Failed update took effect: the append of 1 on key k was reported as failed"


def test_earlier_final_read_is_not_called_simultaneous() -> None:
    fate = find_fate("append", "1a1 1a2 1R[1,2] 2R[2]")
    assert fate.reason == "n2 showed other updates without it, but another node's last response has it."


@pytest.mark.parametrize("last_reads, is_lost", [("1R3 2R3", False), ("1R1 2R1", True)])
def test_passing_lag_does_not_turn_a_concurrent_overwrite_into_a_loss(last_reads: str, *, is_lost: bool) -> None:
    events = parse_events(f"1w1 1w2 1w3 1w4 2R2 1R3 2R3 1R1 2R1 {last_reads}")
    events[2:8] = [events[index] for index in (2, 4, 6, 7, 3, 5)]  # The last three writes overlap.
    history = History.from_events({**event, "i": index} for index, event in enumerate(events))
    assert (check(history, make_model("register")).fate.anomaly is Anomaly.LOST) == is_lost

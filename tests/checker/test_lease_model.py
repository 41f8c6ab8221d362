"""Tests the edges of the model `lease` with short histories."""

from __future__ import annotations

from typing import Any

import pytest

from splitbrain.checker import History, HistoryError, check, make_model, rules
from splitbrain.checker.models.catalog import infer_model_name

Events = list[dict[str, Any]]


def call(f: str, start: float, value: Any = None, result: Any = None, *, end: float = 0, **fields: Any) -> Events:
    common = {"process": f"{f}{start}", "f": f, "key": "a" if f in {"grant", "renew", "revoke"} else "k"}
    return [
        {**common, "type": "invoke", "t": round(start * 1e9), "value": value},
        {**common, "type": "ok", "t": round((end or start + 0.01) * 1e9), "value": result, **fields},
    ]


def make_history(events: Events) -> History:
    return History.from_events(sorted(events, key=lambda event: event["t"]))


LEASED = call("grant", 0, 10, 10) + call("write", 1, {"value": 7, "lease": "a"})
TIMED = call("write", 0, {"value": 7, "ttl": 10})
RACE = call("write", 0, {"value": 7}, end=2) + call("write", 1, {"value": 8, "ttl": 2}, end=2)
LOCK = {"value": 8, "ttl": 10}
CASES = {
    "lock taken early": (TIMED + call("write:if-absent", 5, LOCK, result=True), "expired-early"),
    "lock taken in a clock fault": (TIMED + call("write:if-absent", 5, LOCK, result=True, since_clock_fault=0), None),
    "lock taken twice": (
        call("write:if-absent", 0, LOCK, result=True, end=2) + call("write:if-absent", 1, LOCK, result=True, end=2),
        rules.NO_ORDER,
    ),
    "refused lock": (TIMED + call("write:if-absent", 1, LOCK, result=False) + call("read", 2, None, 8), rules.REFUSED),
    "maybe added": (TIMED + call("add:timed", 1, type="info") + call("read", 2, None, 8) + call("read", 11), None),
    "maybe added late": (TIMED + call("add:timed", 1, type="info") + call("read", 100, {"quiet": 99}, 1), None),
    "maybe deleted": (TIMED + call("delete:timed", 1, type="info") + call("scan:timed", 2, result=False), None),
    "back in a clock fault, after another value was deleted": (
        call("write", 0, LOCK, end=5)
        + call("write", 1, {"value": 7})
        + call("delete:timed", 2, result=True)
        + call("read", 6, since_clock_fault=0)
        + call("read:exists", 7, result=True, since_clock_fault=0),
        None,
    ),
    "both writes came last": (RACE + call("read", 3, None, 7) + call("read", 4, None, 8), rules.NO_ORDER),
    "timer of the overwritten value": (RACE + call("read", 3, None, 7) + call("read", 9), rules.NO_ORDER),
    "timer of the last value": (RACE + call("read", 3, None, 8) + call("read", 9), None),
    "renewed after it was gone": (TIMED + call("read", 11) + call("expire", 12, 5, result=True), rules.NO_ORDER),
    "within the promise": (LEASED + call("read", 8), "expired-early"),
    "rounding and drift": (LEASED + call("read", 8.85), None),
    "slow read": (LEASED + call("read", 2, end=11), None),
    "renewed": (LEASED + call("renew", 5, None, 10) + call("read", 13), "expired-early"),
    "slow renewal": (LEASED + call("renew", 2, None, 10, end=9) + call("read", 13), None),
    "unanswered renewal": (LEASED + call("renew", 5, type="info") + call("read", 13), None),
    "unanswered revocation": (LEASED + call("revoke", 2, type="info") + call("read", 5), None),
    "failed revocation": (LEASED + call("revoke", 2, type="fail") + call("read", 5), "expired-early"),
    "during a clock fault": (LEASED + call("read", 5, since_clock_fault=0), None),
    "clock fault after the grant": (LEASED + call("read", 5, since_clock_fault=4.5), None),
    "clock fault before the grant": (LEASED + call("read", 5, since_clock_fault=6), "expired-early"),
    "came back": (LEASED + call("read", 11) + call("read", 12, None, 7), "expired-key-came-back"),
    "late, but faults are unknown": (LEASED + call("read", 100, None, 7), None),
    "late after a fault": (LEASED + call("read", 100, {"quiet": 19}, 7), None),
    "overdue": (LEASED + call("read", 100, {"quiet": 21}, 7), "never-expired"),
    "maybe renewed": (LEASED + call("renew", 90, type="info") + call("read", 100, {"quiet": 99}, 7), None),
    "maybe shortened": (TIMED + call("expire", 1, 2, type="info") + call("read", 4), None),
    "maybe permanent": (TIMED + call("persist", 1, type="info") + call("read", 100, {"quiet": 99}, 7), None),
    "permanent": (TIMED + call("persist", 1, result=True) + call("read", 100), "permanent-key-gone"),
    "same value again": (TIMED + call("read", 11) + call("write", 12, {"value": 7}) + call("read", 13, None, 7), None),
}


@pytest.mark.parametrize("name", CASES)
def test_verdict(name: str) -> None:
    events, rule = CASES[name]
    verdict = check(make_history(events), make_model("lease"))
    assert (verdict.verdict, verdict.rule or None) == ("invalid" if rule else "valid", rule)


def test_pass_mentions_the_clock_fault() -> None:
    verdict = check(make_history(CASES["during a clock fault"][0]), make_model("lease"))
    assert any("clock fault" in warning for warning in verdict.warnings)


@pytest.mark.parametrize("seconds, is_late", [(10.5, False), (16, True)])
def test_pass_states_the_grace_that_it_needed(seconds: float, *, is_late: bool) -> None:
    verdict = check(make_history(TIMED + call("read", seconds, None, 7) + call("read", 17)), make_model("lease"))
    assert any("grace of at least 10 s" in warning for warning in verdict.warnings) == is_late


@pytest.mark.parametrize("f, kind", [("scan:timed", "scan:timed"), ("read:exists", "")])
def test_keys_that_only_listings_lack_are_a_failure_of_their_own(f: str, kind: str) -> None:
    other_key = [{**event, "key": "other"} for event in call("write", 1, LOCK) + call(f, 3, result=False)]
    verdict = check(make_history(TIMED + call("scan:timed", 2, result=False) + other_key), make_model("lease"))
    assert [(each.rule, each.kind) for each in verdict.occurrences] == [("expired-early", kind)] * 2


def test_requests_on_a_lease_are_not_explained_as_reads_of_a_key() -> None:
    granted, renewed = (
        check(make_history(CASES[name][0]), make_model("lease")).reason for name in ("within the promise", "renewed")
    )
    assert "found the key" not in granted
    assert "granted 10 s" in renewed


def test_model_is_inferred() -> None:
    assert infer_model_name(make_history(LEASED + call("read", 2))) == "lease"


@pytest.mark.parametrize(
    "events",
    [
        call("write", 2, 7),
        call("grant", 2, 5, 5),
        call("renew", 2, result=True),
        call("read", 2, {"quiet": "x"}),
        call("read:exists", 2, result=1),
        call("write", 2, {"value": 0}) + call("add:timed", 3, result=1),
    ],
)
def test_malformed_history_is_refused(events: Events) -> None:
    with pytest.raises(HistoryError):
        check(make_history(LEASED + events), make_model("lease"))


def test_example_keeps_its_released_json_key() -> None:
    verdict = check(make_history(LEASED + call("read", 8)), make_model("lease"))
    (window,) = verdict.as_dict()["anomalies"]["expired-early"]["example"]["loss_windows"]
    assert window[1] == 8_010_000_000

"""The life of a fault: when it is said to have bitten and to have healed, and when not."""

from __future__ import annotations

import threading
from typing import Any

import pytest

from splitbrain.harness.cluster import Fault
from splitbrain.harness.faults import lifecycle as fault_life
from splitbrain.harness.faults.lifecycle import FaultAbandonedError, FaultLifecycle

FAULT = Fault(id="f", family="kill", kind="kill", targets=(), parameters={}, at=0, until=0)


@pytest.fixture
def told(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    monkeypatch.setattr(fault_life, "AGAIN_SECONDS", 0.001)
    monkeypatch.setattr(fault_life, "HEAL_SECONDS", 0.02)
    monkeypatch.setattr(fault_life, "HOLD_SECONDS", 0.02)
    return []


def life_of(told: list[str]) -> FaultLifecycle:
    return FaultLifecycle(
        FAULT, lambda fault, phase, resolved, evidence: told.append(f"{phase} {evidence}"), leader="n1"
    )


def after(times: int, evidence: dict[str, Any]) -> Any:
    """Looks that find nothing so many times, and then evidence."""
    looks = iter([*[None] * times, evidence])
    return lambda: next(looks, evidence)


def test_a_fault_bites_when_there_is_evidence_and_then_waits_for_its_end(told: list[str]) -> None:
    life = life_of(told)
    thread = threading.Thread(target=life.await_effect_and_heal_request, args=(after(3, {"packets": 7}),))
    thread.start()
    while not told:
        assert thread.is_alive()
    assert thread.is_alive()
    life.request_heal()
    thread.join(10)
    assert told == ["bitten {'packets': 7}"]


def test_a_fault_that_ends_before_there_is_evidence_did_not_bite(told: list[str]) -> None:
    """Quote: a pass is earned: 'each fault requested must have been shown to bite'."""
    life = life_of(told)
    life.request_heal()
    life.await_effect_and_heal_request(lambda: None)
    assert told == ["not-bitten {}"]


def test_a_fault_that_others_kept_from_biting_holds_on_for_a_while(told: list[str]) -> None:
    life = life_of(told)
    life.request_heal()
    life.await_effect_and_heal_request(after(5, {"late": True}), hold_seconds=10)
    assert told == ["bitten {'late': True}"]


def test_a_heal_is_shown_or_said_to_be_missing(told: list[str]) -> None:
    life = life_of(told)
    life.await_recovery(after(2, {"answering": ["n1"]}))
    life.await_recovery(lambda: None, lambda: {"still_blocked": ["n2"]})
    assert told == [
        "healed {}",
        "heal-shown {'answering': ['n1']}",
        "healed {}",
        "heal-not-shown {'waited_seconds': 0.02, 'still_blocked': ['n2']}",
    ]


def test_an_abandoned_fault_stops_where_it_is(told: list[str]) -> None:
    life = life_of(told)
    life.request_heal(abandon=True)
    with pytest.raises(FaultAbandonedError):
        life.await_effect_and_heal_request(lambda: None)
    with pytest.raises(FaultAbandonedError):
        life.await_recovery(lambda: None)
    assert told == ["healed {}"]

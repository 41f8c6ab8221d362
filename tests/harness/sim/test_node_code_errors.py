"""Tests that an exception in a node's code fails the node, whereas an exception in the simulator aborts the run."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, NoReturn

import msgspec
import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import FailedCheck
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.sim import cluster_factory
from splitbrain.harness.sim.run import SimulatedRun, simulate
from splitbrain.harness.simenv import file_system, host, pending_requests
from splitbrain.harness.simenv.environment_parameters import Conditions
from splitbrain.raftnode.build import CURRENT, Build
from splitbrain.raftnode.core import step
from splitbrain.raftnode.messages import Effect, Event, Send
from splitbrain.raftnode.replica import Core

PLAN = Plan(cluster="sim", nodes=3, seconds=10.0, rate=60.0, concurrency=4, faults=(), workloads=("register",))


def raise_planted_error(*_: Any, make_error: Callable[[], BaseException]) -> NoReturn:
    raise make_error()


def make_raising_build(part: str, function: str, make_error: Callable[[], BaseException]) -> Build:
    """Returns a build in which one function of one part, such as the storage, raises an exception."""
    raising_part = replace(getattr(CURRENT, part), **{function: partial(raise_planted_error, make_error=make_error)})
    return replace(CURRENT, **{part: raising_part})


def simulate_build(monkeypatch: pytest.MonkeyPatch, build: Build = CURRENT) -> SimulatedRun:
    monkeypatch.setattr(cluster_factory, "look_up_node_build_by_name", lambda _name: build)
    return simulate(Scenario(PLAN, Conditions(), ()))


@pytest.mark.parametrize(
    "part, function",
    [
        pytest.param("machine", "execute_command", id="applying a command"),
        pytest.param("answers", "applied", id="responding to a client"),
        pytest.param("answers", "timed_out", id="timing out a request"),
        pytest.param("storage", "after_recovery", id="starting"),
        pytest.param("storage", "split_into_records", id="writing the log"),
        pytest.param("rules", "last_time_quorum_and_disk_replied", id="handling a tick"),
    ],
)
def test_exception_anywhere_in_node_code_is_an_assertion_failure(
    monkeypatch: pytest.MonkeyPatch, part: str, function: str
) -> None:
    build = make_raising_build(part, function, lambda: KeyError("n7"))
    if function == "timed_out":
        build = replace(build, limits=msgspec.structs.replace(build.limits, request_timeout=1))
    run = simulate_build(monkeypatch, build)
    assert run.outcome == Outcome.VIOLATION
    assert run.failure == FailedCheck(Check.ASSERTION, "KeyError('n#') in raise_planted_error")


@pytest.mark.parametrize(
    "arguments, failure_kind",
    [
        (("index 7 follows 5",), "index # follows #"),
        (("no such command",), "no such command"),
        ((), "AssertionError() in raise_planted_error"),
    ],
)
def test_assertion_failure_is_identified_by_its_message_without_numbers(
    monkeypatch: pytest.MonkeyPatch, arguments: tuple[str, ...], failure_kind: str
) -> None:
    build = make_raising_build("machine", "execute_command", lambda: AssertionError(*arguments))
    assert simulate_build(monkeypatch, build).failure == FailedCheck(Check.ASSERTION, failure_kind)


def test_node_that_exits_without_a_fault_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    run = simulate_build(monkeypatch, make_raising_build("machine", "execute_command", lambda: SystemExit(3)))
    assert run.outcome == Outcome.VIOLATION
    assert run.failure == FailedCheck(Check.EXIT)
    assert "(exit 3)" in run.analysis.findings[0].evidence


def test_disk_error_without_a_disk_fault_is_a_violation(monkeypatch: pytest.MonkeyPatch) -> None:
    build = make_raising_build("storage", "split_into_records", lambda: OSError("the disk looks odd"))
    assert simulate_build(monkeypatch, build).failure == FailedCheck(Check.EXIT)


@pytest.mark.parametrize("owner, name", [(file_system._SimulatedInode, "append"), (pending_requests, "answer_for")])
def test_exception_in_simulator_code_propagates_even_through_node_code(
    monkeypatch: pytest.MonkeyPatch, owner: object, name: str
) -> None:
    # Calling None raises TypeError in the frame of the caller, which is simulator code in both cases.
    monkeypatch.setattr(owner, name, None)
    with pytest.raises(TypeError):
        simulate_build(monkeypatch)


def test_message_to_an_unknown_node_is_an_assertion_failure_of_the_sender(monkeypatch: pytest.MonkeyPatch) -> None:
    def step_with_wrong_receiver(core: Core, event: Event, now: int) -> list[Effect]:
        effects = step(core, event, now)
        return [msgspec.structs.replace(effect, to="n99") if type(effect) is Send else effect for effect in effects]

    monkeypatch.setattr(host, "step", step_with_wrong_receiver)
    assert simulate_build(monkeypatch).failure == FailedCheck(Check.ASSERTION, "sends to n#, which is no other node")

"""What a node's own code raises or exits with is the node's failure, wherever it was; what the simulator raises is ours."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, NoReturn

import msgspec
import pytest

from splitbrain.harness.analysis.findings import Failure
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.sim import setup as simulated_module
from splitbrain.harness.sim.env import file_system, host, pending_requests
from splitbrain.harness.sim.env.config import Conditions
from splitbrain.harness.sim.run import SimulatedRun, simulate
from splitbrain.raftnode.build import CURRENT, Build
from splitbrain.raftnode.core import step
from splitbrain.raftnode.messages import Effect, Event, Send
from splitbrain.raftnode.replica import Core

PLAN = Plan(cluster="sim", nodes=3, seconds=10.0, rate=60.0, concurrency=4, faults=(), workloads=("register",))


def blow(*_: Any, error: Callable[[], BaseException]) -> NoReturn:
    raise error()


def wrong(record: str, function: str, error: Callable[[], BaseException]) -> Build:
    """A node of which one function raises."""
    return replace(CURRENT, **{record: replace(getattr(CURRENT, record), **{function: partial(blow, error=error)})})


def run(monkeypatch: pytest.MonkeyPatch, build: Build = CURRENT) -> SimulatedRun:
    monkeypatch.setattr(simulated_module, "build_named", lambda _name: build)
    return simulate(Scenario(PLAN, Conditions(), ()))


@pytest.mark.parametrize(
    "record, function",
    [
        ("machine", "execute_command"),  # in a step
        ("answers", "applied"),  # in a reply
        ("answers", "timed_out"),  # of a client who has waited too long
        ("storage", "after_recovery"),  # at the start, while the cluster is made
        ("storage", "split_into_records"),  # in a write
        ("rules", "last_contact"),  # on a tick
    ],
)
def test_whatever_a_node_was_doing_its_exceptions_are_assertions_of_its_own(
    monkeypatch: pytest.MonkeyPatch, record: str, function: str
) -> None:
    build = wrong(record, function, lambda: KeyError("n7"))
    if function == "timed_out":
        build = replace(build, limits=msgspec.structs.replace(build.limits, request_timeout=1))
    done = run(monkeypatch, build)
    assert done.outcome == "violation"
    assert done.failure == Failure("assertion", "KeyError('n#') in blow")


def test_an_assertion_is_named_by_its_sentence_without_numbers(monkeypatch: pytest.MonkeyPatch) -> None:
    first = run(monkeypatch, wrong("machine", "execute_command", lambda: AssertionError("index 7 follows 5")))
    assert first.failure == Failure("assertion", "index # follows #")
    other = run(monkeypatch, wrong("machine", "execute_command", lambda: AssertionError("no such command")))
    assert other.failure == Failure("assertion", "no such command")
    silent = run(monkeypatch, wrong("machine", "execute_command", AssertionError))
    assert silent.failure == Failure("assertion", "AssertionError() in blow")


def test_a_node_that_exits_by_itself_breaks_its_promise(monkeypatch: pytest.MonkeyPatch) -> None:
    """No disk of it is at fault."""
    done = run(monkeypatch, wrong("machine", "execute_command", lambda: SystemExit(3)))
    assert done.outcome == "violation"
    assert done.failure == Failure("exit")
    assert "(exit 3)" in done.judgement.findings[0].evidence
    done = run(monkeypatch, wrong("storage", "split_into_records", lambda: OSError("the disk looks odd")))
    assert done.failure == Failure("exit")


@pytest.mark.parametrize("owner, name", [(file_system._DiskFile, "append"), (pending_requests, "answer_for")])
def test_what_the_simulator_raises_is_a_mistake_of_ours(
    monkeypatch: pytest.MonkeyPatch, owner: object, name: str
) -> None:
    """Also where the node's own code called it."""
    monkeypatch.setattr(owner, name, None)  # the frame that raises is its caller's
    with pytest.raises(TypeError):
        run(monkeypatch)


def test_a_message_to_a_node_that_does_not_exist_is_an_assertion_of_the_sender(monkeypatch: pytest.MonkeyPatch) -> None:
    def elsewhere(core: Core, event: Event, now: int) -> list[Effect]:
        effects = step(core, event, now)
        return [msgspec.structs.replace(each, to="n99") if type(each) is Send else each for each in effects]

    monkeypatch.setattr(host, "step", elsewhere)
    done = run(monkeypatch)
    assert done.failure == Failure("assertion", "sends to n#, which is no other node")

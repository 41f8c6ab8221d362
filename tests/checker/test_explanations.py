"""Checks each claim of an invalid verdict against brute force, on small random histories."""

from __future__ import annotations

import functools
import re
import sys
from collections.abc import Sequence
from random import Random
from typing import Any

import msgspec
import pytest

from splitbrain.checker import Budget, History, Op, Verdict, check
from splitbrain.checker.explain import explanation as explanation_module
from splitbrain.checker.explain import text_formatting
from splitbrain.checker.explain.first_nonlinearizable_event import truncate_history_at
from splitbrain.checker.history import OK
from splitbrain.checker.models.base import NOTHING, Model
from splitbrain.checker.models.lists import AppendList
from splitbrain.checker.models.locks import Mutex
from splitbrain.checker.models.registers import Register
from splitbrain.checker.models.string_key_value import KeyValueStrings
from tests.support.checker import brute_force as referee
from tests.support.checker import random_histories as simulate
from tests.support.sampling import scaled_count, seeds, tiered_params

pytestmark = pytest.mark.xdist_group("explanations")  # On one worker, the tests share `check_random_history`'s cache.

REGISTER = Register()
MODELS: list[Model] = [REGISTER, Register(0), AppendList(), KeyValueStrings(), Mutex()]
TIERED_MODELS = tiered_params(MODELS, gate=[model for model in MODELS if model.init != 0])
FAILED_CAS_SEED = 165
"""With this seed, a register's explanation names a failed cas that is not among the explained operations."""


def invalid_cases(model: Model, seeds: Sequence[int]) -> list[tuple[list[Op], Verdict]]:
    """Returns the explained operations and the verdict of each random history that is invalid."""
    return [
        (explained_operations(model, operations, verdict), verdict)
        for operations, verdict in invalid_histories(model, seeds)
    ]


def invalid_histories(model: Model, seeds: Sequence[int]) -> list[tuple[list[Op], Verdict]]:
    """Returns all operations and the verdict of each random history that is invalid."""
    cases = [check_random_history(model, seed) for seed in seeds]
    return [(operations, verdict) for operations, verdict in cases if verdict.verdict == "invalid"]


@functools.cache
def check_random_history(model: Model, seed: int) -> tuple[list[Op], Verdict]:
    operations = [simulate.with_timestamps(op) for op in simulate.small_history(Random(seed), model)]
    # With a time limit, an explanation would be cut short on a busy machine.
    verdict = check(History(operations), model, Budget(seconds=None), require_success=False)
    assert (verdict.verdict == "valid") == referee.is_linearizable(model, operations), seed
    return operations, verdict


def explained_operations(model: Model, operations: Sequence[Op], verdict: Verdict) -> list[Op]:
    """Returns the operations without the earlier reads that the explanation skipped in favor of a worse violation."""
    end = first_impossible(operations, verdict).returned or 0
    in_prefix = {step["op"]["invoke_index"] for step in verdict.prefix}
    return [
        op for op in operations if op.invoke_index in in_prefix or not model.readonly(op) or (op.returned or end) >= end
    ]


def first_impossible(operations: Sequence[Op], verdict: Verdict) -> Op:
    assert verdict.first_impossible is not None
    return next(op for op in operations if op.invoke_index == verdict.first_impossible["invoke_index"])


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize("model", TIERED_MODELS, ids=lambda model: f"{model.name}-{model.init}")
def test_first_impossible_operation_matches_brute_force(model: Model) -> None:
    cases = invalid_cases(model, seeds(400))
    assert len(cases) >= scaled_count(40)
    for operations, verdict in cases:
        op = first_impossible(operations, verdict)
        returns = sorted(other.returned for other in operations if other.returned is not None)
        impossible_returns = [
            end for end in returns if not referee.is_linearizable(model, truncate_history_at(model, operations, end))
        ]
        assert op.returned == impossible_returns[0], operations


@pytest.mark.parametrize("model", TIERED_MODELS, ids=lambda model: f"{model.name}-{model.init}")
def test_prefix_is_a_linearization_with_the_state_after_each_operation(model: Model) -> None:
    for operations, verdict in invalid_cases(model, seeds(400, 600)):
        before = truncate_history_at(model, operations, (first_impossible(operations, verdict).returned or 0) - 1)
        by_index = {op.invoke_index: op for op in before}
        order = [by_index[step["op"]["invoke_index"]] for step in verdict.prefix]
        assert referee.find_witness_error(model, before, order) == ""
        assert verdict.prefix_length == len(order)
        state: Any = model.init
        for op, step in zip(order, verdict.prefix, strict=True):
            state = model.step(state, op)
            assert step["state"] == model.describe(state)


@pytest.mark.parametrize("model", TIERED_MODELS, ids=lambda model: f"{model.name}-{model.init}")
def test_possible_states_match_brute_force(model: Model) -> None:
    """A state is possible if a read of it, in place of the impossible operation, would be linearizable."""
    counts = set()
    for operations, verdict in invalid_cases(model, seeds(400)):
        op = first_impossible(operations, verdict)
        expected = referee.possible_states(model, truncate_history_at(model, operations, op.returned or 0), op)
        texts = {model.describe(state) for state in expected}
        if verdict.possible_states_complete:
            assert set(verdict.possible_states) == texts, operations
        else:  # Six concurrent appends can leave 1,957 different states.
            assert len(expected) > 20
            assert set(verdict.possible_states) < texts
        counts.add(len(expected))
    assert {1, 2} <= counts


@pytest.mark.parametrize("model", TIERED_MODELS, ids=lambda model: f"{model.name}-{model.init}")
def test_core_is_invalid_for_more_than_a_missing_source(model: Model) -> None:
    """Removing a write whose value is read leaves a history invalid, but for a trivial reason.

    The core must therefore stay invalid if its operations do not require values that are produced outside of it. Such
    a cas counts as a write, and such a read is dropped.
    """
    for operations, verdict in invalid_cases(model, seeds(600)):
        verify_core(model, operations, verdict)


def test_core_shows_the_failed_cas_that_is_the_only_source_of_a_required_value() -> None:
    """The failed cas also counts as a read, which the explanation skips because the updates contradict each other."""
    ((operations, verdict),) = invalid_cases(Register(), [FAILED_CAS_SEED])
    assert [(op["value"], op["taken_as"]) for op in verdict.core] == [([None, 1], "fail"), ([1, 0], "ok")]
    verify_core(Register(), operations, verdict)


def verify_core(model: Model, operations: Sequence[Op], verdict: Verdict) -> None:
    core_indices = {op["invoke_index"] for op in verdict.core}
    core = [op for op in operations if op.invoke_index in core_indices]
    impossible = first_impossible(operations, verdict)
    effect = model.effect(impossible)
    assert impossible in core
    assert len(core_indices) == len(verdict.core)
    # Apart from the explained operations, a core may only show a failed cas that would have written the missing value.
    for row in verdict.core:
        if all(op.invoke_index != row["invoke_index"] for op in core):
            assert (row["f"], row["type"]) == ("cas", "fail"), (operations, verdict.explanation)
            assert (row["value"][1],) == effect.requires, (operations, verdict.explanation)
    assert not referee.is_linearizable(model, core), (operations, verdict.explanation)
    prefix = [op for op in operations if op.invoked < (impossible.returned or 0)]
    weakened = []
    for op in core:
        if op is impossible:
            weakened.append(op)
        elif replacement := drop_outside_requirement(model, op, core, prefix):
            weakened.append(replacement)
    assert not referee.is_linearizable(model, weakened), (operations, verdict.explanation)
    if effect is not None and effect.requires not in (NOTHING, model.init):
        sources = [op for op in prefix if is_producer(model, op, effect.requires)]
        assert not sources or any(op in core for op in sources), (operations, verdict.explanation)


def drop_outside_requirement(model: Model, op: Op, core: Sequence[Op], prefix: Sequence[Op]) -> Op | None:
    """Weakens an operation whose required value is produced only outside of the core. None drops the operation."""
    effect = model.effect(op)
    if effect is None or effect.requires in (NOTHING, model.init) or op.returned is None:
        return op
    if any(is_producer(model, other, effect.requires) for other in core):
        return op
    if not any(is_producer(model, other, effect.requires) for other in prefix):
        return op
    if effect.produces in (NOTHING, effect.requires):
        return None
    return msgspec.structs.replace(op, f="write", value=op.value[1])


def is_producer(model: Model, op: Op, state: Any) -> bool:
    effect = model.effect(op)
    return op.type != "fail" and effect is not None and effect.produces == state != effect.requires


MENTION = re.compile(
    r"(?P<what>[a-z]+[^()]*?) \(process (?P<process>\d+), (?P<how>completed|invoked|failed) at (?P<time>[\d.]+) s"
)


@pytest.mark.parametrize("model", TIERED_MODELS, ids=lambda model: f"{model.name}-{model.init}")
def test_message_names_the_operation_its_response_and_the_possible_states(model: Model) -> None:
    for operations, verdict in invalid_cases(model, seeds(400)):
        op = first_impossible(operations, verdict)
        text = verdict.explanation
        assert text.startswith(text_formatting.describe_response(op))
        assert f"process {op.process}" in text
        assert text_formatting.format_completion_time(op) in text
        claim = re.search(
            r"every order of the operations leaves (.*?)(: |\. )|: only (.*?) was possible, because", text
        )
        if claim:
            texts = [text_formatting.shorten_with_ellipsis(state) for state in verdict.possible_states]
            listed_states = claim[1] or claim[3]
            if "indeterminate updates" in listed_states:
                assert listed_states.startswith(text_formatting.format_list_of_alternatives(texts[:1]))
            else:
                assert listed_states.removeprefix("the lock ") == text_formatting.format_list_of_alternatives(texts)
        effect = model.effect(op)
        if effect is not None and claim:
            assert model.describe(effect.requires) not in verdict.possible_states
        if model.name != "append":
            assert ("that were tried" in text) == (not verdict.possible_states_complete)


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize("model", TIERED_MODELS, ids=lambda model: f"{model.name}-{model.init}")
def test_operations_in_the_message_exist_and_are_described_correctly(model: Model) -> None:
    mention_count = 0
    for operations, verdict in invalid_histories(model, [*seeds(1600)[:800], FAILED_CAS_SEED]):
        impossible = first_impossible(operations, verdict)
        _, _, reason = verdict.explanation.partition(": ")
        for match in MENTION.finditer(reason):
            position = round(float(match["time"]))
            process_ops = [op for op in operations if str(op.process) == match["process"]]
            if match["how"] == "invoked":
                mentioned = [op for op in process_ops if op.invoked == position]
            else:
                mentioned = [op for op in process_ops if op.returned == position]
            assert mentioned, verdict.explanation
            assert match["what"].endswith(text_formatting.describe_request(mentioned[0])), verdict.explanation
            assert (match["how"] == "failed") == (mentioned[0].type == "fail")
            mention_count += 1
            after = reason[match.end() :]
            if after.startswith(
                (") had overwritten ", ") had stored ", ") replaced it before", ") was acknowledged before")
            ):
                assert mentioned[0].returned is not None
                assert mentioned[0].returned < impossible.invoked, verdict.explanation
        for process in re.findall(r"process (\d+) had already read", reason):
            assert any(op.process == int(process) and (op.returned or 99) < impossible.invoked for op in operations)
    if isinstance(model, Register | AppendList):
        assert mention_count > 20


@pytest.mark.thorough
@pytest.mark.slow
def test_claimed_overwrite_holds_in_every_linearization() -> None:
    """If the message says that one value overwrote another, every linearization of the prefix must agree."""
    model = REGISTER
    claim_count = 0
    for operations, verdict in invalid_cases(model, seeds(4000)):
        claim = re.search(
            r"(?:write|cas from \S+ to|because|:) (\S+) (?:\([^()]*\) )?had overwritten (\S+?):? ", verdict.explanation
        )
        if not claim:
            continue
        new, old = claim.groups()
        impossible = first_impossible(operations, verdict)
        before = [
            op
            for op in truncate_history_at(model, operations, (impossible.returned or 0) - 1)
            if op.invoked != impossible.invoked
        ]
        for states in referee.state_sequences(model, before):
            texts = [model.describe(state) for state in states]
            if old in texts and new in texts:
                assert texts.index(new) > len(texts) - 1 - texts[::-1].index(old), verdict.explanation
        claim_count += 1
    assert claim_count >= scaled_count(20)


def test_type_mismatch_is_pointed_out() -> None:
    """Values are never converted silently. If converting them would make the history valid, the message says so."""
    write = Op(process=0, f="write", value=6, type=OK, invoked=0, returned=1)
    read = Op(process=1, f="read", result="6", type=OK, invoked=2, returned=3)
    assert (
        "6 was written as a number and read back as a string" in check(History([write, read]), Register()).explanation
    )


def test_message_admits_that_the_possible_states_are_incomplete() -> None:
    """Five concurrent appends can leave 326 different strings, which is more than the checker probes."""
    appends = [Op(process=n, f="append", value="abcde"[n], type=OK, invoked=n, returned=50 + n) for n in range(5)]
    get = Op(process=9, f="get", result="x", type=OK, invoked=40, returned=41)
    verdict = check(History([*appends, get]), KeyValueStrings())
    assert verdict.verdict == "invalid"
    assert not verdict.possible_states_complete
    assert "the orders that were tried leave" in verdict.explanation


def test_each_of_300_concurrent_writes_gives_a_possible_state() -> None:
    writes = [Op(process=n, f="write", value=n, type=OK, invoked=n, returned=500 + n) for n in range(300)]
    read = Op(process=999, f="read", result="x", type=OK, invoked=400, returned=401)
    verdict = check(History([*writes, read]), Register())
    assert verdict.possible_states == ["nil", *(str(n) for n in range(300))]
    assert verdict.possible_states_complete


@pytest.mark.thorough
def test_possible_states_are_found_despite_hundreds_of_indeterminate_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression test: a sweep over the unobserved writes timed out, so the message named no possible states."""
    monkeypatch.setattr(sys.modules["splitbrain.checker.check"], "_EXPLAIN_SECONDS", 300.0)  # for a busy machine
    monkeypatch.setattr(explanation_module, "_MIN_SECONDS", 300.0)
    history = simulate.register_history(Random(4), operations=3000, clients=20, unanswered=0.3)
    last = max(op.returned or op.invoked for op in history) + 1
    write = Op(process=10**6, f="write", key="k0", value=-1, type=OK, invoked=last, returned=last + 1)
    read = Op(process=10**6 + 1, f="read", key="k0", result=-2, type=OK, invoked=last + 2, returned=last + 3)
    verdict = check(History([*history, write, read]), Register())
    assert verdict.verdict == "invalid"
    assert "-1" in verdict.possible_states
    assert "of the operations leaves -1" in verdict.explanation or "tried leave" in verdict.explanation


def test_cas_is_not_said_to_overwrite_a_value_that_it_did_not_expect() -> None:
    calls = [("write", 197), ("cas", [197, 222]), ("read", None)]
    operations = [
        Op(process=n, f=f, value=value, type=OK, invoked=2 * n, returned=2 * n + 1)
        for n, (f, value) in enumerate(calls)
    ]
    explanation = check(History(operations), Register(), Budget(seconds=None)).explanation
    assert "cas from 197 to 222 (process 1, completed at event 3) had stored a newer value than nil" in explanation


def test_read_of_an_unwritten_value_needs_no_search_if_values_repeat() -> None:
    writes = [Op(process=n, f="write", value=n % 3, type=OK, invoked=n, returned=100 + n) for n in range(40)]
    reads = [Op(process=50 + n, f="read", result=n, type=OK, invoked=50 + n, returned=150 + n) for n in (1, 7)]
    verdict = check(History([*writes, *reads]), Register())
    assert (verdict.verdict, verdict.way, verdict.rule) == ("invalid", "zones", "value-from-nowhere")

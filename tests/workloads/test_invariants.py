"""Tests workloads with invariants: their declaration, their operations, and the verdicts on their histories."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from decimal import Decimal
from typing import Any

import msgspec
import pytest

from splitbrain.checker import History, Verdict, check
from splitbrain.workloads.generator import Op
from splitbrain.workloads.invariant_checker import check_invariants
from splitbrain.workloads.invariant_evaluation import InvariantError
from splitbrain.workloads.invariant_generator import MAX_RESENDS, InvariantGenerator
from splitbrain.workloads.invariants import UNIQUE, InvariantWorkload, Read, Update
from splitbrain.workloads.load import GeneratedLoad, TimeoutSampler
from splitbrain.workloads.mix import WorkloadMix
from splitbrain.workloads.workload import Workload

Call = tuple[str, Any, str, Any]  # The function, its arguments, the type of the completion, and the result.


def check_balance(balance: int) -> None:
    assert balance >= 0, f"a balance of {balance} is below zero"


def declare_wallet(invariant: Any = check_balance, *, resend: bool = True, **options: Any) -> InvariantWorkload:
    withdraw = Update("withdraw", idem=UNIQUE, amount=range(20, 61), resend=resend)
    return InvariantWorkload("wallet", withdraw, Read("balance", invariant=invariant), **options)


def withdrawal(amount: int, type_: str = "ok") -> Call:
    return "withdraw", {"idem": f"idem-{amount}", "amount": amount}, type_, "charged"


def balance(result: Any, type_: str = "ok") -> Call:
    return "balance", None, type_, result


def make_history(*calls: Call) -> History:
    events = []
    for process, (f, arguments, type_, result) in enumerate(calls):
        events.append({"process": process, "type": "invoke", "f": f, "key": "a", "value": arguments})
        events.append({"process": process, "type": type_, "f": f, "key": "a", "value": result})
    return History.from_events(events)


def judge(declaration: InvariantWorkload, *calls: Call) -> Verdict:
    return check(make_history(*calls), Workload.from_invariants(declaration).judge())


def list_assertions(verdict: Verdict) -> list[dict[str, Any]]:
    return list(verdict.anomalies["broken-invariant"]["assertions"])


def generate(generator: InvariantGenerator, count: int, outcome: Callable[[Op], str] = lambda _: "ok") -> list[Op]:
    ops = []
    for _ in range(count):
        ops.append(generator.next_op(0, 1))
        generator.observe(msgspec.structs.replace(ops[-1], type=outcome(ops[-1])))
    return ops


@pytest.mark.parametrize(
    "declare, message",
    [
        (lambda: InvariantWorkload("w", Update("u"), Read("r")), "checks nothing"),
        (lambda: InvariantWorkload("w", Update("u", invariant=check_balance)), "needs a Read"),
        (lambda: InvariantWorkload("w", Read("r", invariant=check_balance)), "needs an Update"),
        (lambda: InvariantWorkload("w", Update("u"), Read("u")), "two operations 'u'"),
        (lambda: InvariantWorkload("a,b", Update("u")), "must be a name"),
        (lambda: declare_wallet(keys=0), "`keys` must be a whole number"),
        (lambda: declare_wallet(final_invariant=lambda a, b, c: None), "optionally the updates"),
        (lambda: Update("get"), "counts as a read"),
        (lambda: Update("cas"), "reserve this name"),
        (lambda: Update("u", key=1), "another name"),
        (lambda: Update("u", amount=[]), "no values"),
        (lambda: Update("u", colour={"red", "blue"}), "use a list"),
        (lambda: Update("u", weight=0), "above 0"),
        (lambda: Update("u", amount=1, invariant=lambda result, amuont: None), "it can take key, amount"),
        (lambda: Read("r", resend=True), "only an Update"),
        (lambda: Read("r", invariant=lambda: None), "needs a parameter"),
        (lambda: Read("r", invariant=lambda result: (yield result)), "plain function"),
    ],
)
def test_a_wrong_declaration_is_refused(declare: Callable[[], object], message: str) -> None:
    with pytest.raises((ValueError, TypeError), match=message):
        declare()


def test_arguments_are_drawn_from_the_seed_as_json_values() -> None:
    update = Update("buy", order=UNIQUE, count=range(1, 4), unit="kg", pair=lambda rng: (rng.random(), 1), weight=9)
    declaration = InvariantWorkload("stock", update, Read("orders", invariant=check_balance))
    ops = generate(InvariantGenerator(1, declaration), 400)
    assert ops == generate(InvariantGenerator(1, declaration), 400) != generate(InvariantGenerator(2, declaration), 400)
    purchases = [op.value for op in ops if op.f == "buy"]
    assert 330 < len(purchases) == len({purchase["order"] for purchase in purchases}) < 390
    assert {(purchase["count"], purchase["unit"], type(purchase["pair"])) for purchase in purchases} == {
        (count, "kg", list) for count in (1, 2, 3)
    }


def test_keys_are_used_up_by_completed_operations_only() -> None:
    generator = InvariantGenerator(1, declare_wallet(keys=1, operations_per_key=5))
    assert {generator.next_op(0, 1).key for _ in range(50)} == {"wallet-0"}
    assert Counter(op.key for op in generate(generator, 15)) == {"wallet-0": 5, "wallet-1": 5, "wallet-2": 5}


@pytest.mark.parametrize(
    "resend, outcomes, expected_count",
    [
        (True, ["ok"], 1),
        (True, ["fail"], 1),
        (False, ["info"], 1),
        (True, ["info", "fail", "info", "ok"], 4),
        (True, ["info"] * 20, 1 + MAX_RESENDS),
    ],
)
def test_a_request_is_resent_while_its_outcome_is_unknown(
    *, resend: bool, outcomes: list[str], expected_count: int
) -> None:
    generator = InvariantGenerator(1, declare_wallet(resend=resend))
    first = next(op for op in iter(lambda: generator.next_op(0, 1), None) if op.f == "withdraw")
    remaining = iter(outcomes)
    generator.observe(msgspec.structs.replace(first, type=next(remaining)))
    later = generate(generator, 200, lambda op: next(remaining) if op == first else "ok")
    assert 1 + later.count(first) == expected_count


def test_a_resend_waits_while_only_readers_are_free() -> None:
    mix = WorkloadMix([Workload.from_invariants(declare_wallet())], 1)
    load = GeneratedLoad(mix, TimeoutSampler(1, 1000, 500), rate=0, seed=1, workers=2, readers=[1])
    request = Op("wallet", "withdraw", "wallet-0", {"idem": "lost", "amount": 20})
    load.observe(msgspec.structs.replace(request, type="info"))

    def list_invoked(worker: int, start: int) -> list[Op]:
        invocations = (load.next_invocation(second * 10**9, [worker]) for second in range(start, start + 50))
        return [invocation.op for invocation in invocations if invocation]

    assert {op.f for op in list_invoked(worker=1, start=0)} == {"balance"}
    assert list_invoked(worker=0, start=50).count(request) == 1


def test_the_message_heads_the_explanation_of_the_first_wrong_response() -> None:
    calls = [withdrawal(60), withdrawal(30, "fail"), balance(40), withdrawal(50, "info"), balance(-10)]
    verdict = judge(declare_wallet(), *calls, withdrawal(20), balance(-30))
    headline, response, location = verdict.explanation.splitlines()
    assert (verdict.verdict, verdict.rule) == ("invalid", "broken-invariant")
    assert headline.startswith("a balance of -10 is below zero")  # pytest appends the values of the assertion.
    assert response.startswith("Balance by process 4 of key a returned -10")
    assert "test_invariants.py:" in location
    assert [op["process"] for op in verdict.core] == [0, 3, 4]
    assert [(row["template"], row["count"]) for row in list_assertions(verdict)] == [
        ("a balance of # is below zero", 2)
    ]


def test_each_failed_assertion_is_listed() -> None:
    def check_range(balance: int) -> None:
        assert balance >= 0
        assert balance <= 100, "money was made"

    verdict = judge(declare_wallet(check_range), balance(101), balance(-1))
    assert [row["template"] for row in list_assertions(verdict)] == ["money was made", "`balance >= 0` is false"]


def test_a_predicate_that_returns_false_is_a_violation() -> None:
    def is_covered(balance: int) -> bool:
        return balance >= 0

    assert judge(declare_wallet(is_covered), balance(0)).verdict == "valid"
    assert judge(declare_wallet(is_covered), balance(-1)).explanation.startswith("is_covered() is false\n")


def test_an_invariant_gets_the_arguments_that_it_names_and_cannot_change_the_history() -> None:
    calls = []

    def record(result: list[int], amount: int, key: str) -> None:
        calls.append((result.pop(), amount, key))

    declaration = InvariantWorkload("w", Update("withdraw", idem=UNIQUE, amount=1, invariant=record), Read("balance"))
    history = make_history(("withdraw", {"idem": "x", "amount": 7}, "ok", [3]))
    assert check_invariants(declaration, history, ()).verdict == "valid"
    assert calls == [(3, 7, "a")]
    assert [op.result for op in history] == [[3]]


def test_the_final_invariant_sees_only_final_reads_with_all_updates() -> None:
    def check_total(balance: int, updates: list[Any]) -> None:
        confirmed = sum(update.value["amount"] for update in updates if update.type == "ok")
        assert balance <= 100 - confirmed, "a withdrawal was lost"

    wallet = declare_wallet(None, final_invariant=check_total)
    calls = [balance(100), withdrawal(30), withdrawal(20, "info")]
    assert judge(wallet, *calls, balance(70)).verdict == "valid"
    assert judge(wallet, *calls, balance(80)).explanation.startswith("a withdrawal was lost")
    assert judge(wallet, *calls).reason.startswith("the final invariant was never evaluated")


def test_an_invariant_that_was_never_evaluated_earns_no_pass() -> None:
    verdict = judge(declare_wallet(), withdrawal(30), balance(None, "fail"))
    assert verdict.verdict == "unknown"
    assert verdict.reason == "the invariant of balance was never evaluated, since no balance succeeded"


@pytest.mark.parametrize(
    "invariant, message",
    [
        (lambda balance: balance["amount"], r"failed with TypeError: .* \(test_invariants.py:\d+\), for balance by"),
        (lambda balance: "below zero", "returned 'below zero' .* must use `assert`"),
    ],
)
def test_a_bug_in_an_invariant_is_no_violation(invariant: Any, message: str) -> None:
    with pytest.raises(InvariantError, match=message):
        judge(declare_wallet(invariant), balance(5))


def test_a_bug_in_an_invariant_does_not_hide_a_violation() -> None:
    verdict = judge(declare_wallet(), balance("many"), balance(-1))
    assert verdict.verdict == "invalid"
    assert "the invariant failed with TypeError" in verdict.warnings[0]


@pytest.mark.parametrize(
    "values, expected",
    [
        (Decimal("1.5"), 1.5),
        (b"ab", "ab"),
        (lambda _: {"parts": (b"ab", Decimal(2))}, {"parts": ["ab", 2]}),
        (lambda _: set("fedcba"), list("abcdef")),
    ],
)
def test_arguments_are_converted_like_results(values: object, expected: object) -> None:
    declaration = InvariantWorkload("w", Update("put", x=values), Read("get"), final_invariant=lambda _: True)
    generator = InvariantGenerator(1, declaration)
    operations = [generator.next_op(0, 1) for _ in range(50)]
    assert next(op.value for op in operations if op.f == "put") == {"x": expected}


@pytest.mark.parametrize("values, message", [(iter([1]), "`x` is an iterator"), (lambda: 1, "`x` needs a parameter")])
def test_argument_that_cannot_be_drawn_is_refused_where_it_is_declared(values: object, message: str) -> None:
    with pytest.raises(TypeError, match=message):
        Update("put", x=values)

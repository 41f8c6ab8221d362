"""Checks that each operation of an adapter returns the right result when there are no faults.

The check runs short sequences of operations ("scripts") on one key each, and compares their results with the expected
ones. docs/systems.md defines the operations.

When you add an operation, add a script here. If the operation changes data, also add an example of it to
`list_sample_write_operations` in `count_applied_updates.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from splitbrain.harness.adapter_check.cluster_test_fixture import (
    OPERATION_TIMEOUT_SECONDS,
    POLL_INTERVAL_SECONDS,
    REPLICATION_TIMEOUT_SECONDS,
    CheckFixture,
    NoResponseError,
)
from splitbrain.harness.adapter_check.count_applied_updates import EXPECTED_REFUSAL_TIMEOUT_SECONDS, PUT_FOR_TAKE
from splitbrain.harness.adapter_check.findings import FindingCollector
from splitbrain.harness.adapters.client_threads import READ_OPERATIONS, RECEIVE
from splitbrain.harness.adapters.validate_operation_results import ACCOUNTS, OPENING_BALANCE, format_value

# A work queue must redeliver an unacknowledged message within this time (see docs/workloads.md).
REDELIVERY_TIMEOUT_SECONDS = 20.0
# These constants are placeholders in the test sequences below. Their text appears in error messages.
# - ANY_SUCCESS, as an expected result, accepts every successful result.
# - REFUSAL, as an expected result, requires the store to refuse the operation.
# - WITHOUT_ACK, as an argument, makes a client receive a queue message without acknowledging it.
ANY_SUCCESS = "anything"
REFUSAL = "NotDone or False"
WITHOUT_ACK = "without acknowledgement"

ResultPredicate = Callable[[Any, list[Any]], bool]
"""A function that returns whether an operation's result is correct.

It takes that result, and the results of the earlier operations in the same `Script`.
"""

Script = tuple[tuple[str, Any, Any], ...]
"""A sequence of test operations, each given as (name, argument, expected result).

The expected result is either a value or a `ResultPredicate`.
"""


def _expect_superset_of(*elements: int) -> ResultPredicate:
    """Returns a predicate that tests whether the result of reading a set contains all of these elements.

    Extra elements are allowed. Some stores ignore the key and keep a single set, so a read also returns the elements
    that other tests have added.
    """
    return lambda result, _earlier: set(elements) <= set(result or ())


def _differs_from_earlier_results(result: Any, earlier_results: list[Any]) -> bool:
    return result not in earlier_results


def _exceeds_earlier_tokens(token: Any, earlier_results: list[Any]) -> bool:
    return all(token > earlier for earlier in earlier_results if isinstance(earlier, int))


def _make_balances(first: int, second: int) -> dict[str, int]:
    return {**dict.fromkeys(ACCOUNTS, OPENING_BALANCE), ACCOUNTS[0]: first, ACCOUNTS[1]: second}


def _make_transfer(amount: int) -> dict[str, Any]:
    return {"from": ACCOUNTS[0], "to": ACCOUNTS[1], "amount": amount}


SCRIPTS: tuple[Script, ...] = (
    (("write", 1, ANY_SUCCESS), ("delete", None, ANY_SUCCESS), ("read", None, None)),
    (("write", 1, ANY_SUCCESS), ("peek", None, 1)),
    (("append-twice", 1, ANY_SUCCESS), ("append-twice", 2, ANY_SUCCESS), ("elements", None, [1, 2])),
    (
        ("read-pair", None, None),
        ("write-pair", 1, ANY_SUCCESS),
        ("cas-pair", [5, 6], REFUSAL),
        ("cas-pair", [1, 2], ANY_SUCCESS),
        ("read-pair", None, 2),
    ),
    (
        ("transact", [["append", "", 1], ["append", "", 2]], ANY_SUCCESS),
        ("transact", [["r", "", None], ["append", "", 3], ["r", "", None]], [[1, 2], [1, 2, 3]]),
    ),
    (
        ("transact", [["r", "", None], ["w", "", 1]], [None]),
        ("transact", [["r", "", None], ["w", "", 2], ["r", "", None]], [1, 2]),
    ),
    (
        ("balances", None, _make_balances(100, 100)),
        ("transfer", _make_transfer(30), ANY_SUCCESS),
        ("transfer", _make_transfer(71), REFUSAL),
        ("balances", None, _make_balances(70, 130)),
    ),
    (("increase", 2, ANY_SUCCESS), ("increase", 3, ANY_SUCCESS), ("total", None, 5)),
    (("add", 1, ANY_SUCCESS), ("add", 2, ANY_SUCCESS), ("members", None, _expect_superset_of(1, 2))),
    (("broadcast", 1, ANY_SUCCESS), ("broadcast", 2, ANY_SUCCESS), ("messages", None, _expect_superset_of(1, 2))),
    (
        ("contains", 1, False),
        ("insert", 1, True),
        ("insert", 1, False),
        ("contains", 1, True),
        ("remove", 1, True),
        ("remove", 1, False),
        ("contains", 1, False),
    ),
    (
        ("enqueue", 1, ANY_SUCCESS),
        ("enqueue", 2, ANY_SUCCESS),
        ("dequeue", None, 1),
        ("dequeue", None, 2),
        ("dequeue", None, None),
    ),
    (
        ("enqueue", 1, ANY_SUCCESS),
        (RECEIVE, WITHOUT_ACK, ANY_SUCCESS),
        (RECEIVE, None, lambda element, _earlier: element is not None),
    ),
    (("push", 1, ANY_SUCCESS), ("push", 2, ANY_SUCCESS), ("pop", None, 2), ("pop", None, 1), ("pop", None, None)),
    (
        ("acquire", 1, ANY_SUCCESS),
        ("acquire", 2, REFUSAL),
        ("acquire", 1, REFUSAL),
        ("release", 2, REFUSAL),
        ("release", 1, ANY_SUCCESS),
        ("acquire", 2, ANY_SUCCESS),
    ),
    (
        ("acquire-again", 1, ANY_SUCCESS),
        ("acquire-again", 1, ANY_SUCCESS),
        ("release-again", 1, ANY_SUCCESS),
        ("acquire-again", 2, REFUSAL),
        ("release-again", 1, ANY_SUCCESS),
        ("acquire-again", 2, ANY_SUCCESS),
    ),
    (
        ("acquire-fenced", None, ANY_SUCCESS),
        ("acquire-fenced", None, REFUSAL),
        ("release-fenced", None, ANY_SUCCESS),
        ("acquire-fenced", None, _exceeds_earlier_tokens),
    ),
    (
        ("generate", None, ANY_SUCCESS),
        ("generate", None, _differs_from_earlier_results),
        ("generate", None, _differs_from_earlier_results),
    ),
)


def list_supported_operation_sequences(fixture: CheckFixture) -> list[Script]:
    return [script for script in SCRIPTS if fixture.has_methods(*[f for f, _, _ in script])]


def check_operation_results(fixture: CheckFixture, collector: FindingCollector) -> None:
    """Runs short sequences of operations without faults, and compares their results with the expected ones.

    A sequence is skipped if it needs a method that the adapter lacks, or a method that has already failed a check.
    """
    for script in list_supported_operation_sequences(fixture):
        if collector.has_finding_for(*[f for f, _, _ in script]):
            continue
        step_kinds = {step[0] for f, value, _ in script if f == "transact" for step in value}
        if step_kinds <= {"r", *fixture.supported_transaction_updates}:
            _run_script(fixture, collector, script)


def _run_script(fixture: CheckFixture, collector: FindingCollector, script: Script) -> None:
    key = fixture.new_key()
    earlier_results: list[Any] = []
    earlier_calls: list[str] = []
    for f, value, expected in script:
        actual = _run_script_step(fixture, f, key, value, expected, earlier_results)
        if not _matches_expectation(actual, expected, earlier_results):
            problem = f"returns {format_value(actual)}"
            if expected == REFUSAL:
                problem += f" instead of {REFUSAL}"
            elif not callable(expected):
                problem += f" instead of {format_value(expected)}"
            if earlier_calls:
                problem += f" after {', '.join(earlier_calls)}"
            advice = "Compare the method with its description in docs/systems.md"
            collector.add_finding(f, problem, advice, "the store's response is wrong")
            return
        earlier_results.append(actual)
        call = f"{f.replace('-', '_')}()"
        earlier_calls.append(f"{call} {WITHOUT_ACK}" if value == WITHOUT_ACK else call)


def _run_script_step(
    fixture: CheckFixture, f: str, key: str, value: Any, expected: Any, earlier_results: list[Any]
) -> Any:
    """Runs one operation of a test sequence, and returns its result.

    Some steps expect the store to refuse the operation. If it does, the result is the constant REFUSAL.

    A read that returns an unexpected value is repeated for a while, because the node may not have received the latest
    update yet.
    """
    timeout_seconds = EXPECTED_REFUSAL_TIMEOUT_SECONDS if expected == REFUSAL else OPERATION_TIMEOUT_SECONDS
    result = fixture.run_operation(f, key, value, seconds=timeout_seconds)
    deadline = fixture.now_seconds() + (REDELIVERY_TIMEOUT_SECONDS if f == RECEIVE else REPLICATION_TIMEOUT_SECONDS)
    while (
        result.is_ok
        and _is_safe_to_repeat(f, result.value)
        and not _matches_expectation(result.value, expected, earlier_results)
        and fixture.now_seconds() < deadline
    ):
        fixture.poll_cluster(POLL_INTERVAL_SECONDS)
        result = fixture.run_operation(f, key, value)
    if result.is_ok:
        return _extract_transaction_reads(result.value)
    if result.is_not_done and expected == REFUSAL:
        return REFUSAL
    raise NoResponseError(f, result.error)


def _extract_transaction_reads(result: Any) -> Any:
    """Returns the values that a transaction has read. The result of any other operation is returned unchanged."""
    if isinstance(result, list) and result and all(isinstance(step, list) for step in result):
        return [value for kind, _, value in result if kind == "r"]
    return result


def _matches_expectation(actual: Any, expected: Any, earlier_results: list[Any]) -> bool:
    if callable(expected):
        return bool(expected(actual, earlier_results))
    return bool(actual == expected or (expected == ANY_SUCCESS and actual != REFUSAL))


def _is_safe_to_repeat(f: str, result: Any) -> bool:
    """Returns whether an operation left the data unchanged, so that the check may run it again.

    That is true of reads, and of a dequeue, pop or receive that found no element.
    """
    return f.replace("-", "_") in {*READ_OPERATIONS, "peek"} or (f in {*PUT_FOR_TAKE, RECEIVE} and result is None)

"""Checks that each operation of an adapter returns the right result when there are no faults.

It runs the `adapter_scripts` of all workloads.
"""

from __future__ import annotations

from typing import Any

from splitbrain.harness.adapter_check.cluster_test_fixture import (
    OPERATION_TIMEOUT_SECONDS,
    POLL_INTERVAL_SECONDS,
    CheckFixture,
    NoResponseError,
)
from splitbrain.harness.adapter_check.findings import FindingCollector
from splitbrain.harness.adapter_check.sample_updates import EXPECTED_REFUSAL_TIMEOUT_SECONDS, PUT_FOR_TAKE
from splitbrain.harness.adapters.clients.results import format_value
from splitbrain.harness.adapters.clients.threads import READ_OPERATIONS, RECEIVE
from splitbrain.workloads.adapter_checks import ANY_SUCCESS, REFUSAL, REPLICATION_TIMEOUT_SECONDS, WITHOUT_ACK, Script
from splitbrain.workloads.catalog import WORKLOADS

# A work queue must redeliver an unacknowledged message within this time (see docs/workloads.md).
REDELIVERY_TIMEOUT_SECONDS = 20.0


def list_supported_operation_sequences(fixture: CheckFixture) -> list[Script]:
    scripts = []
    for workload in WORKLOADS.values():
        for script in workload.adapter_scripts:
            if script not in scripts and fixture.has_methods(*[f for f, _, _ in script]):
                scripts.append(script)
    return scripts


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
            advice = "Compare the method with its description in docs/systems.md or docs/reference/adapters.md"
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
    reads = {*READ_OPERATIONS, "peek"}
    for workload in WORKLOADS.values():
        if workload.adapter_scripts:
            reads.update(workload.asked(kind).replace("-", "_") for kind in workload.reads)
    return f.replace("-", "_") in reads or (f in {*PUT_FOR_TAKE, RECEIVE} and result is None)

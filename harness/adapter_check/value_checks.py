"""Checks an adapter's registers and lists without faults: values, compare-and-set, fresh reads, concurrent clients.

A check raises `NoResponseError` if one of its operations does not succeed. The caller then repeats the check, and
reports a problem if every repetition fails too.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import nullcontext
from typing import Any, NamedTuple

from splitbrain.harness.adapter_check.cluster_test_fixture import (
    CheckFixture,
    ClientResult,
    KeyedOperation,
    NoResponseError,
    expected_read_result,
)
from splitbrain.harness.adapter_check.findings import FindingCollector
from splitbrain.harness.adapter_check.sample_updates import find_write_that_works_on_empty_key
from splitbrain.harness.adapters.clients.results import format_value
from splitbrain.workloads.adapter_checks import REPLICATION_TIMEOUT_SECONDS

TEST_VALUES = (7, 10, 1_000_003, 4_294_967_311)  # The last value needs more than 32 bits, as values in a long run do.
# To make operations overlap, the network holds back their responses for this long. That is enough time for all clients
# to send their requests.
RESPONSE_DELAY_SECONDS = 0.3
CONCURRENT_CLIENT_COUNT = 6

NO_SHARED_STATE_ADVICE = (
    "Do not keep the state of an operation in `self`, nor in a connection that several clients share"
)
NO_CACHING_ADVICE = "Send each read to the node, and do not cache responses"
STORE_IS_STALE = "the store has lost the write or returns a stale state"
STORE_HAS_CONCURRENCY_BUG = "the store mishandles concurrent clients"
# Matches the error messages for a refused or closed connection. An overloaded store can cause these errors even while
# the test blocks its responses. Any other error during that time cannot have come from the store, and is blamed on the
# adapter.
CONNECTION_ERROR = re.compile(r"connect-failed|broken: (Connection|BrokenPipe|RemoteDisconnected)|\w*ConnectionError")


class ConcurrencyProblem(NamedTuple):
    """A wrong result or a failure that occurred while several clients were active."""

    method: str
    description: str
    is_timeout: bool = False


class DelayedOperation(NamedTuple):
    """The result of an operation that ran while the test was holding back the store's responses."""

    method: str
    result: ClientResult
    ended_early: bool
    """Whether the operation ended before any response could arrive."""


def check_register_reads_and_writes(fixture: CheckFixture, collector: FindingCollector) -> None:
    """Checks that a read returns the value that was written to its key, and None for a key that was never written."""
    key = fixture.new_key()
    # The adapter must not match keys by prefix. To test that, write a longer key that starts with `key`.
    fixture.run_or_raise("write", f"{key}0", 1)
    initial = fixture.run_or_raise("read", key)
    if initial == 1:
        problem = f"returns for the key '{key}' the value that was written to '{key}0'"
        collector.add_finding("read", problem, "Match the whole key, not a prefix", "the store confuses keys")
    elif initial is not None:
        problem = f"returns {format_value(initial)} for a key that was never written"
        store_explanation = None if _differs_only_in_format(initial, ()) else "the store changes values"
        collector.add_finding("read", problem, "Return None for a missing key", store_explanation)
    for index, value in enumerate(TEST_VALUES):
        fixture.run_or_raise("write", key, value, home=fixture.nodes[index % len(fixture.nodes)])
        reader = fixture.nodes[(index + 1) % len(fixture.nodes)]
        actual = fixture.read_until_equal("read", key, value, home=reader)
        if actual in TEST_VALUES[:index]:
            _report_stale_read(fixture, collector, "read", key, actual, value, home=reader)
        elif actual != value:
            problem = f"returns {format_value(actual)} after '{value}' was written"
            advice = "Let write() store the text that it gets, and return the same text"
            if actual is None and len(fixture.nodes) > 1:
                advice += ". If the store does not replicate, test it with --nodes 1"
            store_explanation = None if _differs_only_in_format(actual, (value,)) else "the store changes values"
            collector.add_finding("read", problem, advice, store_explanation)


def _differs_only_in_format(result: Any, written: Sequence[int]) -> bool:
    """Returns whether a wrong result has the right numbers in the wrong format, such as "1 2" instead of [1, 2].

    A wrong format is a mistake of the adapter, not of the store.
    """
    return re.findall(r"-?\d+", str(result)) == list(map(str, written))


def _report_stale_read(
    fixture: CheckFixture, collector: FindingCollector, read: str, key: str, stale: Any, written: int, *, home: str
) -> None:
    """Reports a read that keeps returning an old value, and advises the adapter's author not to cache responses."""
    other_home = fixture.witness if home == fixture.home else fixture.home
    other_clients_value = fixture.run_or_raise(read, key, home=other_home, preferred_node=home)
    repeated_value = fixture.run_or_raise(read, key, home=home)
    store_explanation = None
    # A read keeps returning an outdated value, either because the adapter caches it or because the store is stale.
    # Suspect the store only if the read really sends a request, and a second client gets the same outdated value.
    if other_clients_value == repeated_value == stale and not fixture.sends_no_request(read, key=key, home=home):
        store_explanation = STORE_IS_STALE
    problem = (
        f"still returns {format_value(stale)} {REPLICATION_TIMEOUT_SECONDS:g} s after another client wrote '{written}'"
    )
    collector.add_finding(read, problem, NO_CACHING_ADVICE, store_explanation)


def check_compare_and_set(fixture: CheckFixture, collector: FindingCollector) -> None:
    """Checks that `cas` takes effect and returns True if and only if the key has the expected value."""
    key = fixture.new_key()
    fixture.run_or_raise("write", key, 1)
    if fixture.run_operation("cas", key, [2, 3]).is_ok:
        problem = "returns True although the key had another value"
        collector.add_finding("cas", problem, "Return whether the value was changed", "the store does not compare")
    result = fixture.run_operation("cas", key, [1, 2])
    if result.is_unknown:
        raise NoResponseError("cas", result.error)
    timeout_seconds = REPLICATION_TIMEOUT_SECONDS if result.is_ok else 0
    actual = fixture.read_until_equal("read", key, 2, home=fixture.witness, seconds=timeout_seconds)
    if not result.is_ok:
        problem = f"fails although the key has the expected value: {result.error}"
        advice = "Compare with the text that write() has stored"
        collector.add_finding("cas", problem, advice, "the store does not find the value")
    elif actual != 2:
        problem = f"returns True, but the key has {format_value(actual)} instead of the new value"
        advice = "Return True only if the store reports that it changed the value"
        collector.add_finding("cas", problem, advice, STORE_IS_STALE)
    _check_cas_on_missing_key(fixture, collector)


def _check_cas_on_missing_key(fixture: CheckFixture, collector: FindingCollector) -> None:
    result = fixture.run_operation("cas", fixture.new_key(), [1, 2])
    advice = "Return False if the key does not exist"
    if result.is_ok:
        problem = "returns True for a key that was never written"
        collector.add_finding("cas", problem, advice, "the store ignores the condition if the key is missing")
    elif result.is_unknown:
        collector.notes.append(f"cas() gave no result for a key that was never written: {result.error}. {advice}")


def check_list_reads_and_appends(fixture: CheckFixture, collector: FindingCollector) -> None:
    """Checks that `elements` returns each appended element once, in order."""
    key = fixture.new_key()
    if initial := fixture.run_or_raise("elements", key):
        problem = f"returns {format_value(initial)} for a key without a list"
        store_explanation = None if _differs_only_in_format(initial, ()) else "the store changes values"
        collector.add_finding("elements", problem, "Return [] for a missing key", store_explanation)
    for value in TEST_VALUES:
        fixture.run_or_raise("append", key, value)
    actual = fixture.read_until_equal("elements", key, list(TEST_VALUES), home=fixture.witness)
    if actual != list(TEST_VALUES):
        problem = f"returns {format_value(actual)} after {', '.join(map(str, TEST_VALUES))} were appended one by one"
        advice = "Return all elements in the order in which they were appended"
        store_explanation = None
        if not _differs_only_in_format(actual, TEST_VALUES):
            store_explanation = "the store loses or changes elements"
        collector.add_finding("elements", problem, advice, store_explanation)


def check_reads_are_fresh(fixture: CheckFixture, collector: FindingCollector) -> None:
    """Checks that a client sees the updates that other clients have made since its last read."""
    for read, update in collector.pairs_without_findings(fixture.read_update_pairs):
        key = fixture.new_key()
        fixture.run_or_raise(read, key, home=fixture.home)
        for value in (1, 2):
            fixture.run_or_raise(update, key, value, home=fixture.witness)
            expected = expected_read_result(read, *range(1, value + 1))
            actual = fixture.read_until_equal(read, key, expected, home=fixture.home)
            if actual != expected:
                _report_stale_read(fixture, collector, read, key, actual, value, home=fixture.home)


def check_nodes_share_data(fixture: CheckFixture, collector: FindingCollector) -> None:
    """Checks that the nodes form one cluster. A protocol client would just as well talk to separate stores."""
    key, value, writer, reader = fixture.new_key(), fixture.new_value(), fixture.witness, fixture.home
    fixture.run_or_raise("write", key, value, home=writer)
    if fixture.read_until_equal("read", key, value, home=reader) is None:
        problem = f"starts nodes that do not share their data: {reader} lacks what was written at {writer}"
        advice = "Let the nodes join each other, or test a single one with --nodes 1"
        collector.add_finding("command", problem, advice, "the store does not replicate")


def check_clients_use_all_nodes(fixture: CheckFixture, collector: FindingCollector) -> None:
    """Adds a note to the report if all clients contact the same node, which would leave the other nodes untested."""
    probe = find_write_that_works_on_empty_key(fixture)
    assert probe is not None
    responding_nodes: set[str] = set()
    for home in fixture.nodes:
        key = fixture.new_key()
        responding_nodes.update(
            fixture.count_responses(probe.reader, key, probe.reader_value, home=home, use_fresh_client=True)
        )
    if len(responding_nodes) == 1 and len(fixture.nodes) > 1:
        collector.notes.append(
            f"all clients contact only {responding_nodes.pop()}, whichever node they are given: runs do not test the"
            " responses of the other nodes"
        )


def check_concurrent_clients(fixture: CheckFixture, collector: FindingCollector) -> None:
    """Checks that concurrent clients do not get each other's responses, as they may if the adapter shares a connection.

    The clients first run in one process, where they share the adapter object. If that shows a problem, the test is
    repeated with each client in its own process. Those clients share nothing, so a problem that remains may be the
    store's fault.
    """
    homes_in_one_process = [fixture.home] * CONCURRENT_CLIENT_COUNT
    for read, update in collector.pairs_without_findings(fixture.read_update_pairs):
        # Report a problem only if it occurs twice. On a busy machine, a single request may be lost, or the leader may
        # change.
        if _find_concurrency_problem(fixture, collector, read, update, homes_in_one_process) is None:
            continue
        problem = _find_concurrency_problem(fixture, collector, read, update, homes_in_one_process)
        if problem is None:
            continue
        store_explanation = None
        if (
            problem.is_timeout
            or not fixture.has_witness
            or _find_concurrency_problem(fixture, collector, read, update, fixture.nodes) is not None
        ):
            store_explanation = STORE_HAS_CONCURRENCY_BUG
        collector.add_finding(problem.method, problem.description, NO_SHARED_STATE_ADVICE, store_explanation)


def _find_concurrency_problem(
    fixture: CheckFixture, collector: FindingCollector, read: str, update: str, homes: Sequence[str]
) -> ConcurrencyProblem | None:
    """Runs concurrent clients that each write a key and read it back. Returns the first problem, or None.

    `homes` holds one node name for each client. Clients with the same node name run in the same process. For example,
    ["n1", "n1"] runs two clients in one process, and ["n1", "n2"] runs them in separate processes.
    """
    keys = [fixture.new_key() for _ in homes]
    updates = [(update, key, value) for value, key in enumerate(keys, start=1)]
    writes = _run_with_delayed_responses(fixture, updates, homes)
    reads = _run_with_delayed_responses(fixture, [(read, key, None) for key in keys], homes)
    for (_, key, value), write_operation, read_operation in zip(updates, writes, reads, strict=True):
        expected = expected_read_result(read, value)
        read_result = read_operation.result
        if not (write_operation.result.is_ok and read_result.is_ok) or read_result.value == expected:
            continue
        if fixture.read_until_equal(read, key, expected, home=fixture.home) != expected:
            return ConcurrencyProblem(update, "mixes up concurrent clients: one of them changed the value of another")
        # Each key is written only once, so a correct read returns either that value or, if it is stale, nothing. A
        # different value can only belong to another client's key. So this client has received another client's
        # response.
        if read_result.value:
            return ConcurrencyProblem(read, "mixes up concurrent clients: one of them got the response of another")
    failures = [operation for operation in (*writes, *reads) if not operation.result.is_ok]
    return _find_unexplained_failure(failures, collector)


def _find_unexplained_failure(
    failures: Sequence[DelayedOperation], collector: FindingCollector
) -> ConcurrencyProblem | None:
    """Returns a failure of concurrent operations that suggests a bug in the adapter, or None if there is none.

    Other failures only add a note to the report, because a busy store may reject requests ("database is locked").
    """
    problem = "fails if several clients send requests at the same time"
    # If an operation failed while the test was blocking all responses, its error cannot have come from the store. So
    # the error arose in the client.
    for method, result, ended_early in failures:
        if ended_early and not CONNECTION_ERROR.match(result.error or ""):
            return ConcurrencyProblem(method, f"{problem}: {result.error}")
    # A timeout suggests that clients share a connection, and that one client has consumed another client's response.
    for method, result, _ in failures:
        if (result.error or "").startswith("timeout"):
            return ConcurrencyProblem(method, f"{problem}: {result.error}", is_timeout=True)
    if failures:
        method, result, _ = failures[0]
        note = f"{method}() can fail while other clients are active: {result.error}"
        if result.is_unknown:
            note += ". If the store guarantees that nothing happened then, raise NotDone: runs will check more"
        collector.notes.append(note)
    return None


def _run_with_delayed_responses(
    fixture: CheckFixture, operations: Sequence[KeyedOperation], homes: Sequence[str]
) -> list[DelayedOperation]:
    """Runs operations so that they are all in progress at the same time.

    To achieve that, the network drops all responses until every request has been sent. TCP then retransmits them. On a
    cluster that cannot drop packets, the operations are only started together, and may not overlap.
    """
    with fixture.dropping_responses(*homes) if fixture.network else nullcontext():
        op_ids = [
            fixture.start_operation(*operation, home=home) for operation, home in zip(operations, homes, strict=True)
        ]
        fixture.poll_cluster(RESPONSE_DELAY_SECONDS)
        ended_early = {op_id for op_id in op_ids if fixture.network and fixture.have_completed([op_id])}
    return [
        DelayedOperation(method, fixture.await_result(op_id), op_id in ended_early)
        for (method, _, _), op_id in zip(operations, op_ids, strict=True)
    ]

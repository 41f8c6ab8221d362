"""Checks what an adapter reports when the store's response to an operation is lost.

The adapter must report "outcome unknown", and must not silently send the update again. Otherwise the history is wrong,
and the checker may blame a correct store.

The check works as follows:

1. A client writes a new value, and the network drops the store's response.
2. A second client, called the witness, reads the new value and writes the old value back.
3. If the new value appears again, the write was sent twice.

Every client is assigned to a node, and step 1 drops the responses to all clients of one node. So the witness needs a
second node, and in a cluster of one node a repeated write goes unnoticed.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import nullcontext
from typing import Any, NamedTuple

from splitbrain.harness.adapter_check.cluster_test_fixture import CheckFixture, ClientResult, expected_read_result
from splitbrain.harness.adapter_check.findings import FindingCollector
from splitbrain.harness.adapter_check.sample_updates import (
    PreparedUpdate,
    count_times_updates_applied,
    set_up_keys_for_test_updates,
    warm_up_connections,
)
from splitbrain.harness.adapter_check.value_checks import NO_CACHING_ADVICE
from splitbrain.harness.adapters.clients.results import format_value

# The client timeouts for the test that detects hidden retries, in the order in which they are tried.
#
# In that test, a client writes a value and its response is dropped. A second client restores the old value, so that a
# retry would show up as the new value coming back. If the first client times out before the old value is restored, the
# test is repeated with the next timeout.
LOST_RESPONSE_TIMEOUTS_SECONDS = (1.0, 2.0, 4.0)
# The check waits this long to see whether the adapter or its client library silently retries an update.
HIDDEN_RETRY_WAIT_SECONDS = 1.0
# How long to wait for the client library to give up retrying, after the check has cut the client off from the store.
RETRY_EXHAUSTION_SECONDS = 3.0
RETRANSMISSION_SECONDS = 2.0  # TCP delivers a blocked request within this time after the partition has healed.
ISOLATED_TIMEOUT_SECONDS = 0.7
# How long to wait for updates to take effect in a single-node cluster. In a larger cluster, the check polls for the
# effects through the clients of a second node. With one node, the responses to all clients are being dropped, so
# polling is impossible.
UNWITNESSED_WAIT_SECONDS = 0.5
CLIENT_RECOVERY_SECONDS = 10.0
LATE_ARRIVAL_POLL_SECONDS = 0.2

NOT_DONE_ADVICE = "Raise NotDone only if the store itself has refused the operation, and let every other exception pass"
DO_NOT_CATCH_ADVICE = "Let exceptions pass: they mean that the outcome is unknown"
NO_RETRIES_ADVICE = (
    "Turn off retries in the client library and in the adapter: Splitbrain itself tries again where that is safe."
    " To test the library with its retries, set `client_is_tested = True`"
)
CLOSE_CONNECTION_ADVICE = "Close a connection after an error: connect() opens a new one"
USE_NODE_HOST_ADVICE = (
    "Connect to the nodes by node.host only: faults do not affect connections that take another route"
)


class UpdateBatch(NamedTuple):
    """A group of updates that are sent at the same time, and whose responses the network then drops."""

    probe_names: Collection[str]
    """The names of the test updates to send, such as "write". An empty collection selects all test updates."""
    allowed_responses: int
    """The number of responses that may reach the client. All later responses are dropped."""


class LostResponseRun(NamedTuple):
    """What the check observed when it sent a group of updates and dropped the store's responses."""

    updates: list[PreparedUpdate]
    results: list[ClientResult]
    witnessed: list[PreparedUpdate]
    """The updates that a second client (the witness) saw taking effect while their responses were being dropped.

    The witness also undid these updates where possible, so that a retry would become visible.
    """
    was_undone_in_time: bool
    """Whether the witness undid the `witnessed` updates while their senders were still waiting for a response."""

    def effect_count_without_retry(self, update: PreparedUpdate) -> int:
        """Returns how many times a final read should show the update, assuming that the adapter did not retry it.

        That is normally 1. It is 0 if the check has undone the update, for example by writing the old value back.
        """
        return 0 if update in self.witnessed and update.probe.undo else 1


def check_lost_responses(fixture: CheckFixture, collector: FindingCollector, *, reset_connections: bool) -> None:
    """Checks what the adapter reports when an update takes effect but the network drops its response.

    If `reset_connections` is true, the client then gets a TCP reset. Otherwise, the client times out.

    Some operations need several round trips, such as a read followed by a write. Dropping the first response would stop
    them before they take effect. So they are tested again, and only their last response is dropped.
    """
    all_updates = UpdateBatch((), allowed_responses=0)
    unwitnessed_names = _check_batches(fixture, collector, [all_updates], reset_connections=reset_connections)
    if not unwitnessed_names:
        return
    updates = set_up_keys_for_test_updates(fixture, collector, unwitnessed_names)
    # Reconnect the clients first. The test above may have reset all their TCP connections, including idle ones, and the
    # next request on such a connection would fail.
    warm_up_connections(fixture, len(updates), fixture.home)
    batches = []
    for update in updates:
        response_count = sum(fixture.count_responses(*update.operation, home=fixture.home).values())
        if response_count > 1:
            batches.append(UpdateBatch((update.probe.name,), allowed_responses=response_count - 1))
    _check_batches(fixture, collector, batches, reset_connections=reset_connections)


def _check_batches(
    fixture: CheckFixture, collector: FindingCollector, batches: list[UpdateBatch], *, reset_connections: bool
) -> set[str]:
    """Sends batches of updates, drops their responses, and checks the outcomes that the adapter reports.

    Returns the names of the updates that were never seen to take effect.

    While the clients wait, a second client undoes their updates. If an update then reappears, the adapter has retried
    it. If the clients time out before the undo is finished, the batch is repeated with a longer timeout.
    """
    unwitnessed_names: set[str] = set()
    for timeout_seconds in LOST_RESPONSE_TIMEOUTS_SECONDS:
        if not batches:
            break
        runs = [
            _send_and_drop_responses(fixture, collector, batch, timeout_seconds, reset_connections=reset_connections)
            for batch in batches
        ]
        fixture.poll_cluster(HIDDEN_RETRY_WAIT_SECONDS)
        batches_to_repeat = []
        for batch, run in zip(batches, runs, strict=True):
            was_witness_in_time = _evaluate_run(fixture, collector, batch, run, reset_connections=reset_connections)
            if fixture.has_witness and not was_witness_in_time:
                batches_to_repeat.append(batch)
            unwitnessed_names |= {update.probe.name for update in run.updates}
            unwitnessed_names -= {update.probe.name for update in run.witnessed}
        batches = batches_to_repeat
    return unwitnessed_names


def _evaluate_run(
    fixture: CheckFixture,
    collector: FindingCollector,
    batch: UpdateBatch,
    run: LostResponseRun,
    *,
    reset_connections: bool,
) -> bool:
    """Compares the outcome that the adapter reported for each update with its real effect, and records mismatches.

    This includes looking for hidden retries. Writing a value twice looks the same as writing it once, so a second
    client restores the old value after the first write. Returns False if that client was too slow. A retry could then
    have gone unnoticed, so the test must be repeated.
    """
    was_witness_in_time = run.was_undone_in_time
    repeated_names = []
    for update, result, count in zip(
        run.updates, run.results, count_times_updates_applied(fixture, run.updates), strict=True
    ):
        was_witnessed = update in run.witnessed
        can_be_undone = update.probe.undo is not None
        # Count an update as applied if it is visible now, or if this test saw it and then undid it. An update that
        # disappeared by itself does not count, because the store may legitimately have reverted it. For example, a
        # queue may put an element back if the client never acknowledges the dequeue.
        took_effect = count > 0 or (was_witnessed and can_be_undone)
        # Normally the adapter must not report a success, because the response was dropped. There are three exceptions:
        # 1. The test reset the connection before the update took effect. The client library may then safely retry, and
        #    get a response to the retry.
        # 2. The test reset the connection, and the client library is part of the system under test. Its retries are
        #    then allowed, even after the update took effect.
        # 3. The test let the first few responses through, and one of them may have confirmed the update.
        may_have_retried = not was_witnessed or fixture.capabilities.client_is_tested
        may_have_got_response = (reset_connections and may_have_retried) or batch.allowed_responses > 0
        if took_effect and result.is_not_done:
            problem = (
                "reports that nothing happened, but the update took effect and only its response was lost:"
                f" {result.error}"
            )
            collector.add_finding(update.probe.f, problem, NOT_DONE_ADVICE, _blame_tested_library(fixture))
        elif took_effect and count > run.effect_count_without_retry(update):
            repeated_names.append(update.probe.name)
        elif result.is_ok and result.attempt_count == 1 and not may_have_got_response:
            collector.add_finding(
                update.probe.f, "returns normally although its response was lost", DO_NOT_CATCH_ADVICE
            )
        if took_effect and can_be_undone and not was_witnessed:
            was_witness_in_time = False
    if fixture.capabilities.client_is_tested:
        # The client library is part of the system under test, so its retries are not a bug in the adapter. Only note
        # them here. The test run will report any violations that they cause.
        collector.notes += [
            f"{name} takes effect twice if its response is lost. The client is under test, so runs report the"
            " consequences as violations"
            for name in repeated_names
        ]
    elif repeated_names:
        _report_repeated_updates(fixture, collector, UpdateBatch(repeated_names, batch.allowed_responses))
    return was_witness_in_time


def _blame_tested_library(fixture: CheckFixture) -> str | None:
    """Returns a message that blames the client library for wrongly reporting that an update had no effect.

    Returns None unless the client library is part of the system under test.
    """
    if fixture.capabilities.client_is_tested:
        return "the client library reports only the failure of its last retry"
    return None


def _send_and_drop_responses(
    fixture: CheckFixture,
    collector: FindingCollector,
    batch: UpdateBatch,
    timeout_seconds: float,
    *,
    reset_connections: bool,
    block_retries: bool = False,
) -> LostResponseRun:
    """Sends a batch of updates and drops the store's responses. Returns what the adapter reported and what took effect.

    If `block_retries` is true, the clients are disconnected from the cluster once their updates have taken effect. A
    retry by the adapter then cannot reach the store.
    """
    updates = set_up_keys_for_test_updates(fixture, collector, batch.probe_names)
    warm_up_connections(fixture, len(updates), fixture.home)
    with fixture.dropping_responses(fixture.home, allowed_responses=batch.allowed_responses) as network:
        deadline = fixture.now_seconds() + timeout_seconds
        op_ids = [
            fixture.start_without_redirects(*update.operation, home=fixture.home, seconds=timeout_seconds)
            for update in updates
        ]
        witnessed, was_undone_in_time = _witness_and_undo_updates(fixture, updates, deadline)
        with fixture.isolating_clients(fixture.home) if block_retries else nullcontext():
            if reset_connections:
                network.reset_connections(fixture.response_links(fixture.home))
            if block_retries or not reset_connections:
                fixture.poll_cluster(timeout_seconds, until=lambda: fixture.have_completed(op_ids))
            if block_retries:
                fixture.poll_cluster(RETRY_EXHAUSTION_SECONDS)
    results = [fixture.await_result(op_id) for op_id in op_ids]
    return LostResponseRun(updates, results, witnessed, was_undone_in_time)


def _witness_and_undo_updates(
    fixture: CheckFixture, updates: Sequence[PreparedUpdate], deadline: float
) -> tuple[list[PreparedUpdate], bool]:
    """Uses a second client to wait until each update has taken effect, and then undoes the update where possible.

    Undoing makes a retry visible. For example, the update writes 100, and this function overwrites it with 1. If the
    key later holds 100 again, the update was executed twice.

    Returns the updates that took effect, and whether all of them were undone before the deadline.
    """
    if not fixture.has_witness:
        fixture.poll_cluster(UNWITNESSED_WAIT_SECONDS)
        return [], True
    witnessed: list[PreparedUpdate] = []
    was_undone_in_time = True
    while len(witnessed) < len(updates) and fixture.now_seconds() < deadline:
        pending = [update for update in updates if update not in witnessed]
        counts = count_times_updates_applied(fixture, pending)
        newly_witnessed = [update for update, count in zip(pending, counts, strict=True) if count]
        for update in newly_witnessed:
            if update.probe.undo:
                f, value = update.probe.undo
                fixture.run_or_raise(f, update.key, value, home=fixture.witness)
        witnessed += newly_witnessed
        if newly_witnessed and fixture.now_seconds() >= deadline:
            was_undone_in_time = False
    return witnessed, was_undone_in_time


def _report_repeated_updates(fixture: CheckFixture, collector: FindingCollector, batch: UpdateBatch) -> None:
    """Reports updates that took effect twice, and finds out whether the store could be at fault.

    Usually the adapter has retried the update. To confirm that, this function repeats the test with retries blocked: as
    soon as the update has taken effect, a network partition cuts the client off from the store. If the update still
    takes effect twice, the report says that the store may be at fault.
    """
    timeout_seconds = LOST_RESPONSE_TIMEOUTS_SECONDS[0]
    run = _send_and_drop_responses(
        fixture, collector, batch, timeout_seconds, reset_connections=True, block_retries=True
    )
    fixture.poll_cluster(HIDDEN_RETRY_WAIT_SECONDS)
    for update, count in zip(run.updates, count_times_updates_applied(fixture, run.updates), strict=True):
        if update.probe.undo:
            symptom = "an overwritten value came back"
        elif update.probe.reader == "elements":
            symptom = "the list has the element twice"
        else:
            symptom = "it took effect twice"
        store_explanation = None
        if count > run.effect_count_without_retry(update):
            store_explanation = "the store applies one request twice"
        problem = f"is sent again after its response was lost: {symptom}"
        collector.add_finding(update.probe.f, problem, NO_RETRIES_ADVICE, store_explanation)


def check_late_responses(fixture: CheckFixture, collector: FindingCollector) -> None:
    """Checks that a client recovers from a timeout, and does not match a late response to the wrong request."""
    for read, update in collector.pairs_without_findings(fixture.read_update_pairs):
        keys = [fixture.new_key() for _ in range(4)]
        expected_by_key = {}
        for value, key in enumerate(keys, start=1):
            expected_by_key[key] = expected_read_result(read, value)
            fixture.run_or_raise(update, key, value, home=fixture.witness)
            fixture.read_until_equal(read, key, expected_by_key[key], home=fixture.home)
        warm_up_connections(fixture, 2, fixture.home)
        with fixture.dropping_responses(fixture.home):
            timed_out = [(read, keys[0], None), (update, keys[1], 5)]
            fixture.run_concurrently(timed_out, home=fixture.home, seconds=ISOLATED_TIMEOUT_SECONDS)
        # Both requests above have timed out. Now let the same two clients read other keys. Meanwhile, TCP delivers the
        # late responses to the old requests, and the clients must not mistake them for the results of the new reads.
        next_reads = [(read, key, None) for key in keys[2:]]
        deadline = fixture.now_seconds() + CLIENT_RECOVERY_SECONDS
        results = fixture.run_concurrently(next_reads, home=fixture.home)
        while not all(result.is_ok for result in results) and fixture.now_seconds() < deadline:
            results = fixture.run_concurrently(next_reads, home=fixture.home)
        for key, result in zip(keys[2:], results, strict=True):
            if not result.is_ok or result.value != expected_by_key[key]:
                _report_read_after_timeout(fixture, collector, read, key, result, expected_by_key[key])


def _report_read_after_timeout(
    fixture: CheckFixture, collector: FindingCollector, read: str, key: str, result: ClientResult, expected: Any
) -> None:
    """Reports that a client's first read after a timeout failed or returned a wrong value.

    Usually the adapter has kept using the connection that timed out. To rule out the store, another client sends the
    same read. If that read goes wrong too, the finding names the store as a possible cause.
    """
    witness_read = fixture.start_operation(read, key, home=fixture.witness, preferred_node=fixture.home)
    witness_result = fixture.await_result(witness_read)
    store_explanation = None
    if not witness_result.is_ok or witness_result.value != expected:
        store_explanation = "the store responds wrongly to all clients after that"
    if result.is_ok:
        problem = (
            f"returns {format_value(result.value)} instead of {format_value(expected)} after an earlier response came"
            " late"
        )
    else:
        problem = f"never succeeds again after a response was lost: {result.error}"
    collector.add_finding(read, problem, CLOSE_CONNECTION_ADVICE, store_explanation)


def check_isolated_clients(fixture: CheckFixture, collector: FindingCollector) -> None:
    """Checks what the adapter reports while its clients are partitioned from all nodes.

    No operation may succeed. Once a request has been written to a socket, TCP may still deliver it after the partition
    heals. So the adapter must report "outcome unknown" for that request, and not "had no effect" (`NotDone`).
    """
    updates = set_up_keys_for_test_updates(fixture, collector)
    pairs = collector.pairs_without_findings(fixture.read_update_pairs)
    registers_and_lists = [(read, update, fixture.new_key()) for read, update in pairs]
    reads = [(read, key, None) for read, _, key in registers_and_lists]
    fixture.run_updates_in_order([(update, key, 1) for _, update, key in registers_and_lists], home=fixture.witness)
    warm_up_connections(fixture, len(updates) + len(reads), fixture.home)
    # Read each key once before the partition. If the adapter wrongly caches reads, it will then return these values
    # while it is cut off from all nodes.
    fixture.run_concurrently(reads, home=fixture.home)
    operations = [*reads, *(update.operation for update in updates)]
    with fixture.isolating_clients(fixture.home):
        if fixture.has_witness:
            new_values = [(update, key, 2) for _, update, key in registers_and_lists]
            fixture.run_updates_in_order(new_values, home=fixture.witness)
        results = fixture.run_concurrently(operations, home=fixture.home, seconds=ISOLATED_TIMEOUT_SECONDS)
        counts = count_times_updates_applied(fixture, updates) if fixture.has_witness else [0] * len(updates)
    read_results, update_results = results[: len(reads)], results[len(reads) :]
    for (read, _, _), result in zip(reads, read_results, strict=True):
        if result.is_ok:
            _report_isolated_read(collector, read, result.value)
    for update, result, count in zip(updates, update_results, counts, strict=True):
        if count:
            problem = "takes effect although its client was cut off from every node"
            collector.add_finding(update.probe.f, problem, USE_NODE_HOST_ADVICE)
        elif result.is_ok:
            problem = "returns normally although its client was cut off from every node"
            collector.add_finding(update.probe.f, problem, DO_NOT_CATCH_ADVICE)
    refused = [update for update, result in zip(updates, update_results, strict=True) if result.is_not_done]
    _check_refused_updates_never_arrive(fixture, collector, refused)
    if fixture.has_methods("increase"):
        # Wait until TCP has delivered any counter increments that the partition blocked. Some stores have only one
        # counter for all keys, so a late increment could disturb the next check.
        fixture.poll_cluster(RETRANSMISSION_SECONDS)


def _report_isolated_read(collector: FindingCollector, read: str, value: Any) -> None:
    """Reports a read that succeeded although its client was partitioned from all nodes.

    The value that was read shows which mistake the adapter made:

    - 1 was written before the partition, so the adapter has cached it.
    - 2 was written during the partition, so the adapter has bypassed the partition.
    - Any other value was never written, so the adapter has hidden an error.
    """
    problem = f"returns {format_value(value)} although its client was cut off from every node"
    # The value 2 was written only after the partition began. A client that reads 2 must have bypassed the partition.
    if value in (2, [1, 2]):
        collector.add_finding(read, problem, USE_NODE_HOST_ADVICE)
    elif value in (1, [1]):
        collector.add_finding(read, f"{problem}: it had read this before", NO_CACHING_ADVICE)
    else:
        collector.add_finding(read, f"{problem}, and the store has another value", DO_NOT_CATCH_ADVICE)


def _check_refused_updates_never_arrive(
    fixture: CheckFixture, collector: FindingCollector, refused: list[PreparedUpdate]
) -> None:
    """Reports updates that the adapter declared failed during a partition, but that take effect once it heals.

    This happens because TCP keeps retransmitting a blocked request, even after the adapter has given up on it.
    """
    deadline = fixture.now_seconds() + RETRANSMISSION_SECONDS
    while refused and fixture.now_seconds() < deadline:
        for update, count in zip(refused, count_times_updates_applied(fixture, refused), strict=True):
            if count > 0:
                problem = "reports that nothing happened while its client was cut off, but the update took effect later"
                collector.add_finding(update.probe.f, problem, NOT_DONE_ADVICE, _blame_tested_library(fixture))
        refused = [update for update in refused if not collector.has_finding_for(update.probe.f)]
        fixture.poll_cluster(LATE_ARRIVAL_POLL_SECONDS)

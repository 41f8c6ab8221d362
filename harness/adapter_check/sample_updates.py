"""Defines sample updates for testing an adapter, and counts how often the store applied each one.

For example, the sample `append` appends a unique number, and a second client counts that number in the list. The count
is then compared with the outcome that the adapter reported.

To support a new operation, add it to its workload's `sample_updates` and `adapter_scripts`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Any

import msgspec

from splitbrain.harness.adapter_check.cluster_test_fixture import CheckFixture, KeyedOperation, NoResponseError
from splitbrain.harness.adapter_check.findings import FindingCollector
from splitbrain.harness.adapters.clients.results import ACCOUNTS, OPENING_BALANCE
from splitbrain.workloads.adapter_checks import UpdateProbe
from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.request_kinds import select_request_kinds

# The maximum number of elements to dequeue when the check reads a whole queue. A limit is needed because a broken queue
# may never become empty.
MAX_QUEUE_LENGTH = 10
MAX_WARM_UP_ROUNDS = 5
MAX_SETUP_STEPS = 2
# This short timeout is for operations that the store is expected to refuse. The client may keep retrying such an
# operation until the timeout expires, so a long timeout would only waste time.
EXPECTED_REFUSAL_TIMEOUT_SECONDS = 1.0
PUT_FOR_TAKE = {"dequeue": "enqueue", "pop": "push"}
RELEASE_FOR_ACQUIRE = {"acquire": "release", "acquire-again": "release-again", "acquire-fenced": "release-fenced"}


class PreparedUpdate(msgspec.Struct, frozen=True):
    """A test update that is ready to be sent: its key already holds the value that the update requires."""

    probe: UpdateProbe
    key: str
    baseline_count: int = 0
    """The result of `probe.count_effects` before the update was sent, which is subtracted from later counts.

    It is normally 0, but can be higher if the store uses one counter for all keys.
    """

    @property
    def operation(self) -> KeyedOperation:
        return self.probe.f, self.key, self.probe.value


def list_sample_write_operations(marker: int) -> Iterator[UpdateProbe]:
    """Yields one test update of each kind: write, compare-and-set, append, and so on.

    The updates write the number `marker`, so a reader that finds this number knows that the update took effect. One of
    the updates increments a counter. A caller that does not check the effects can pass 0 to leave the counter
    unchanged.
    """

    def count_markers(result: Any) -> int:
        return result.count(marker) if isinstance(result, list) else int(result == marker)

    write_one, write_pair_one = ("write", 1), ("write-pair", 1)
    yield UpdateProbe("write", marker, "read", count_markers, undo=write_one)
    yield UpdateProbe("cas", [1, marker], "read", count_markers, setup=(write_one,), undo=write_one)
    yield UpdateProbe("delete", None, "read", lambda value: value is None, setup=(write_one,), undo=write_one)
    yield UpdateProbe("append", marker, "elements", count_markers)
    yield UpdateProbe("append-twice", marker, "elements", count_markers)
    yield UpdateProbe("write-pair", marker, "read-pair", count_markers, undo=write_pair_one)
    yield UpdateProbe("cas-pair", [1, marker], "read-pair", count_markers, setup=(write_pair_one,), undo=write_pair_one)

    def count_markers_in_transaction(steps: Any) -> int:
        return count_markers(steps[0][2])

    read_step = [["r", "", None]]
    for kind, undo_transaction in (("append", None), ("w", ("transact", [["w", "", 1]]))):
        steps = [[kind, "", marker]]
        yield UpdateProbe(
            "transact", steps, "transact", count_markers_in_transaction, undo=undo_transaction, reader_value=read_step
        )
    transfer = {"from": ACCOUNTS[0], "to": ACCOUNTS[1], "amount": 2}
    yield UpdateProbe("transfer", transfer, "balances", lambda balances: (OPENING_BALANCE - balances[ACCOUNTS[0]]) // 2)
    yield UpdateProbe("increase", min(marker, 2), "total", lambda total: total // 2)
    yield UpdateProbe("add", marker, "members", count_markers)
    yield UpdateProbe("broadcast", marker, "messages", count_markers)
    insert, remove = ("insert", 2), ("remove", 2)
    yield UpdateProbe(*insert, "contains", int, undo=remove, reader_value=2)
    yield UpdateProbe(*remove, "contains", lambda is_member: not is_member, (insert,), undo=insert, reader_value=2)
    for take, put in PUT_FOR_TAKE.items():
        yield UpdateProbe(put, marker, take, count_markers)
        yield UpdateProbe(take, None, take, lambda elements: 2 - len(elements), setup=((put, 1), (put, 2)))
    holder, rival = 2, 3
    for acquire in ("acquire", "acquire-again"):
        release = RELEASE_FOR_ACQUIRE[acquire]
        yield UpdateProbe(acquire, holder, acquire, int, undo=(release, holder), reader_value=rival)
        yield UpdateProbe(
            release, holder, acquire, lambda is_held: not is_held, ((acquire, holder),), reader_value=rival
        )
    # A lock with fencing tokens can be released only by the client that acquired it. These checks would acquire and
    # release on different clients, so they test only the acquire.
    yield UpdateProbe("acquire-fenced", None, "acquire-fenced", int)
    for list_samples in dict.fromkeys(workload.sample_updates for workload in WORKLOADS.values()):
        yield from list_samples(marker)


def find_write_that_works_on_empty_key(fixture: CheckFixture) -> UpdateProbe | None:
    """Returns a supported update that works on an empty key, such as a write, or None if the adapter has none."""
    return next(
        (probe for probe in list_sample_write_operations(0) if not probe.setup and _is_supported(fixture, probe)), None
    )


def _is_supported(fixture: CheckFixture, probe: UpdateProbe) -> bool:
    if probe.f == "transact" and probe.value[0][0] not in fixture.supported_transaction_updates:
        return False
    for workload in WORKLOADS.values():
        skipped = select_request_kinds(workload.optional_operations, fixture.skipped_requests)
        if any(workload.asked(f) in probe.required_methods for f in skipped):
            return False
    return fixture.has_methods(*probe.required_methods)


def warm_up_connections(fixture: CheckFixture, client_count: int, preferred_node: str) -> None:
    """Lets clients find the leader and complete their handshakes, so that their next operation needs one attempt."""
    probe = find_write_that_works_on_empty_key(fixture)
    assert probe is not None
    reads = [(probe.reader, fixture.new_key(), probe.reader_value) for _ in range(client_count)]
    fixture.run_concurrently(reads, home=preferred_node)
    for _ in range(MAX_WARM_UP_ROUNDS):
        updates = [(probe.f, fixture.new_key(), probe.value) for _ in range(client_count)]
        if all(
            result.is_ok and result.attempt_count == 1
            for result in fixture.run_concurrently(updates, home=preferred_node)
        ):
            return


def set_up_keys_for_test_updates(
    fixture: CheckFixture, collector: FindingCollector, names: Collection[str] = ()
) -> list[PreparedUpdate]:
    """Prepares a new key for each kind of update to be tested. For example, fills a queue for a dequeue.

    If `names` is given, only the updates with those names are prepared. An update is skipped if the adapter lacks a
    method that its test needs, or if an earlier check found a problem in such a method.

    Raises `NoResponseError` if an operation that prepares a key fails.
    """
    # A new key is not always empty. For example, a store with a single counter may use that counter for every key.
    updates = [
        PreparedUpdate(probe, fixture.new_key())
        for probe in list_sample_write_operations(fixture.new_value())
        if (not names or probe.name in names)
        and _is_supported(fixture, probe)
        and not collector.has_finding_for(*probe.required_methods)
    ]
    for index in range(MAX_SETUP_STEPS):
        for update in updates:
            if index < len(update.probe.setup):
                f, value = update.probe.setup[index]
                fixture.run_or_raise(f, update.key, value, home=fixture.witness)
    return [
        msgspec.structs.replace(update, baseline_count=count)
        for update, count in zip(updates, count_times_updates_applied(fixture, updates), strict=True)
    ]


def count_times_updates_applied(fixture: CheckFixture, updates: Sequence[PreparedUpdate]) -> list[int]:
    """Returns how many times each update has taken effect, by reading its key through a client that loses no packets.

    Queues and locks have no plain read. So a queue is emptied and then refilled, and a lock is tested by acquiring it
    and then releasing it. Raises `NoResponseError` if a read fails.
    """
    readable = [update for update in updates if update.probe.reader not in {*PUT_FOR_TAKE, *RELEASE_FOR_ACQUIRE}]
    values = fixture.read_as_witness(
        [(update.probe.reader, update.key, update.probe.reader_value) for update in readable]
    )
    state_by_key = dict(zip([update.key for update in readable], values, strict=True))
    for update in updates:
        reader = update.probe.reader
        if reader in PUT_FOR_TAKE:
            state_by_key[update.key] = _drain_and_refill_queue(fixture, reader, update.key)
        elif reader in RELEASE_FOR_ACQUIRE:
            state_by_key[update.key] = _is_lock_held(fixture, reader, update.key, update.probe.reader_value)
    return [int(update.probe.count_effects(state_by_key[update.key])) - update.baseline_count for update in updates]


def _drain_and_refill_queue(fixture: CheckFixture, take: str, key: str) -> list[Any]:
    """Returns the elements of a queue or a stack, and puts them back in their original order."""
    elements: list[Any] = []
    while len(elements) < MAX_QUEUE_LENGTH:
        element = fixture.run_or_raise(take, key, home=fixture.witness)
        if element is None:
            break
        elements.append(element)
    insertion_order = elements if take == "dequeue" else elements[::-1]
    fixture.run_updates_in_order(
        [(PUT_FOR_TAKE[take], key, element) for element in insertion_order], home=fixture.witness
    )
    return elements


def _is_lock_held(fixture: CheckFixture, acquire: str, key: str, rival: Any) -> bool:
    """Tests whether a lock is held, by trying to acquire it under another holder's ID. Releases it again on success."""
    result = fixture.run_operation(acquire, key, rival, home=fixture.witness, seconds=EXPECTED_REFUSAL_TIMEOUT_SECONDS)
    if result.is_unknown:
        raise NoResponseError(acquire, result.error, rival)
    if result.is_ok:
        fixture.run_or_raise(RELEASE_FOR_ACQUIRE[acquire], key, rival, home=fixture.witness)
    return not result.is_ok

"""Reconstructs the store's sequence of changes from the updates of clients and the events of all watches.

The sequence contains every acknowledged update, at the revision that the store reported. It contains an indeterminate
update only if some watch delivered that update. The other watches of the key must then deliver the update too.

The sequence may skip revision numbers. Those revisions may belong to other keys, or may not exist.
"""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right, insort
from collections import defaultdict, deque
from collections.abc import Hashable, Iterator, Sequence
from functools import cached_property
from itertools import groupby
from operator import attrgetter, itemgetter

from ..budget import BudgetMeter
from ..history import FAIL, Op
from . import anomalies
from .anomalies import WatchAnomaly, describe_key_change, describe_process_and_time
from .watch_event_types import Delivery, KeyChange, KeyUpdate, Stream

_MIN_CHANGES_TO_CACHE = 16
_get_revision = attrgetter("revision")
_get_key = attrgetter("key")


class ChangeLog:
    """Holds the changes to keys that certainly happened in the store.

    `anomalies` lists the watch events that match no update by a client.
    """

    def __init__(self, updates: Sequence[KeyUpdate], streams: Sequence[Stream], meter: BudgetMeter) -> None:
        self.anomalies: list[WatchAnomaly] = []
        self._acknowledged: dict[KeyChange, Op] = {}
        # The changes that are known only because a watch reported them; the store never acknowledged them to the
        # writer. Each maps to the first watch that reported the change, and to the client operation that received the
        # report.
        self._observed: dict[KeyChange, tuple[Stream, Op]] = {}
        self._indeterminate: dict[tuple[str, Hashable], deque[Op]] = defaultdict(deque)
        self._failed: dict[tuple[str, Hashable], Op] = {}
        self._numbered_updates: list[tuple[KeyChange, Op]] = []
        self._latest_by_content: dict[tuple[str, Hashable], KeyChange] = {}
        self._indexed_count = 0  # how many of the numbered updates are in `_latest_by_content`
        self._changes_by_filter: dict[tuple[str, bool], list[KeyChange]] = {}
        self._discard_times: dict[tuple[str, int], dict[int, int]] = {}
        for update in meter.iter_with_budget(sorted(updates, key=lambda update: update.op.invoked)):
            self._add_update(update)
        first_deliveries = _find_first_deliveries(streams, meter)
        for change, (stream, delivery) in first_deliveries.items():
            if change not in self._acknowledged:
                self._match_with_indeterminate_update(change, stream, delivery.op)
            elif self._acknowledged[change].invoked > (delivery.op.returned or 0):
                self.anomalies.append(_describe_invented_event(change, stream, delivery.op))
        self.anomalies += self._find_decreasing_revisions(first_deliveries)
        first_deliveries.clear()
        self.anomalies += self._find_rival_changes()
        self._changes_sorted_by_key = sorted((*self._acknowledged, *self._observed), key=_get_key)

    def _add_update(self, update: KeyUpdate) -> None:
        if update.revision is not None:
            change = KeyChange(update.revision, update.key, update.value)
            self._acknowledged.setdefault(change, update.op)  # An update that changes nothing may repeat the revision.
            self._numbered_updates.append((change, update.op))
        elif update.op.type == FAIL:
            self._failed[update.key, update.value] = update.op
        else:
            self._indeterminate[update.key, update.value].append(update.op)

    def _find_latest_change(self, content: tuple[str, Hashable]) -> KeyChange | None:
        """Looks up a key and a value. The index is built on demand, because a valid history never needs it."""
        for change, _ in self._numbered_updates[self._indexed_count :]:
            self._latest_by_content[change.key, change.value] = change
        self._indexed_count = len(self._numbered_updates)
        return self._latest_by_content.get(content)

    @cached_property
    def _revisions_by_key(self) -> dict[str, list[tuple[int | None, Op]]]:
        revisions: dict[str, list[tuple[int | None, Op]]] = defaultdict(list)
        for change, op in self._numbered_updates:
            revisions[change.key].append((change.revision, op))
        for (key, _), ops in self._indeterminate.items():
            revisions[key] += [(None, op) for op in ops]
        return revisions

    def _match_with_indeterminate_update(self, change: KeyChange, stream: Stream, receiver: Op) -> None:
        """Matches a watch event to the indeterminate update that caused it, or records an anomaly if there is none.

        The match is the earliest unmatched update with the same key and value. Callers must pass the events in the
        order of their arrival.
        """
        content = change.key, change.value
        candidates = self._indeterminate[content]
        if candidates and candidates[0].invoked < (receiver.returned or 0):
            self._numbered_updates.append((change, candidates.popleft()))
            self._observed[change] = stream, receiver
            return
        delivered = f"{stream.name} delivered {describe_key_change(change)} to {describe_process_and_time(receiver)}."
        if change.value is not None and (other := self._find_latest_change(content)):
            message = f"{delivered} But that write has revision {other.revision}. {self.describe_evidence(other)}"
            self.anomalies.append(WatchAnomaly(anomalies.DIVERGED, message, [self.get_witness(other), receiver]))
        elif (failed := self._failed.get(content)) and failed.invoked < (receiver.returned or 0):
            message = f"{delivered} But the store refused that update to {describe_process_and_time(failed)}."
            self.anomalies.append(WatchAnomaly(anomalies.REFUSED, message, [failed, receiver], _name_cause(change)))
        else:
            self.anomalies.append(_describe_invented_event(change, stream, receiver))

    def _find_decreasing_revisions(
        self, first_deliveries: dict[KeyChange, tuple[Stream, Delivery]]
    ) -> Iterator[WatchAnomaly]:
        """Finds updates that got no higher revision than a change that a client had seen before they began."""
        acknowledged = [pair for pair in self._numbered_updates if pair[0] not in self._observed]
        sightings = [(change, op, "it had acknowledged") for change, op in acknowledged]
        for change, (_, delivery) in first_deliveries.items():
            update = self._acknowledged.get(change)
            if change in self._observed or (update and (delivery.op.returned or 0) < (update.returned or 0)):
                sightings.append((change, delivery.op, "a watch had delivered"))
        pending = deque(sorted(sightings, key=lambda sighting: sighting[1].returned or 0))
        highest: list[tuple[KeyChange, Op, str]] = []  # two changes, since an update may repeat one of them
        for change, op in sorted([*acknowledged, *self._pair_observed_changes()], key=lambda pair: pair[1].invoked):
            while pending and (pending[0][1].returned or 0) < op.invoked:
                sighting = pending.popleft()
                if not highest or sighting[0].revision > highest[0][0].revision:
                    highest = [sighting]
                elif sighting[0].revision == highest[0][0].revision and sighting[0] != highest[0][0]:
                    highest[1:] = [sighting]
            for seen, witness, verb in highest:
                if change.revision <= seen.revision and change != seen:
                    earlier = f"{verb} {describe_key_change(seen)} to {describe_process_and_time(witness)}"
                    yield self._describe_low_revision(change, op, witness, earlier)
                    break

    def _pair_observed_changes(self) -> Iterator[tuple[KeyChange, Op]]:
        """Gives equal indeterminate updates their revisions in ascending order, which fits real time best."""
        by_content: dict[tuple[str, Hashable], dict[KeyChange, Op]] = defaultdict(dict)
        for change, op in self._numbered_updates:
            if change in self._observed:
                by_content[change.key, change.value][change] = op
        for matches in by_content.values():
            yield from zip(sorted(matches, key=_get_revision), matches.values(), strict=True)

    def _describe_low_revision(self, change: KeyChange, update: Op, witness: Op, earlier: str) -> WatchAnomaly:
        operations = [witness, update]
        event = f"the store acknowledged {describe_key_change(change)} to {describe_process_and_time(update)}"
        if change in self._observed:
            operations.append(self.get_witness(change))
            event = f"the store delivered {describe_key_change(change)} to {describe_process_and_time(operations[-1])}"
        message = f"{event}. Before that update began, {earlier}."
        return WatchAnomaly(anomalies.REVISION_WENT_BACK, message, operations, may_be_symptom=change in self._observed)

    def _find_rival_changes(self) -> Iterator[WatchAnomaly]:
        """Finds two changes of one key at one revision. Different keys may share a revision, as in a batch."""
        first_changes: dict[tuple[int, str], KeyChange] = {}
        for change in (*self._acknowledged, *self._observed):
            first = first_changes.setdefault((change.revision, change.key), change)
            if first != change and not self.are_of_one_update(first, change):
                message = (
                    f"clients saw both {describe_key_change(first)} and {describe_key_change(change)}."
                    f" {self.describe_evidence(first)} {self.describe_evidence(change)}"
                )
                yield WatchAnomaly(anomalies.DIVERGED, message, [self.get_witness(first), self.get_witness(change)])

    def list_changes(self, stream: Stream, first_revision: int, end_revision: int) -> list[KeyChange]:
        """Returns the changes to the keys that `stream` watches, with `first_revision <= revision < end_revision`."""
        key_filter = stream.key, stream.is_prefix
        changes = self._changes_by_filter.get(key_filter)
        if changes is None:
            changes = sorted(self._find_changes_of_keys(stream), key=_get_revision)
            if len(changes) >= _MIN_CHANGES_TO_CACHE:
                self._changes_by_filter[key_filter] = changes
        first = bisect_left(changes, first_revision, key=_get_revision)
        return changes[first : bisect_left(changes, end_revision, key=_get_revision)]

    def iter_numbered_updates(self) -> Iterator[tuple[int, Op]]:
        """Yields each update that has a revision from its response or from a watch, with that revision."""
        return ((change.revision, op) for change, op in self._numbered_updates)

    def _find_changes_of_keys(self, stream: Stream) -> list[KeyChange]:
        changes = self._changes_sorted_by_key
        first = bisect_left(changes, stream.key, key=_get_key)
        if not stream.is_prefix:
            return changes[first : bisect_right(changes, stream.key, first, key=_get_key)]
        end = bisect_left(changes, True, first, key=lambda change: not stream.covers_key(change.key))
        return changes[first:end]

    def may_be_discarded(self, change: KeyChange, stream: Stream, receiver: Op) -> bool:
        """Returns whether the store may have discarded a change before the watch could deliver it.

        `receiver` is the client operation that fetched events from the watch. Some stores keep only the last N changes
        of each key (`stream.kept_versions`). So the change may be gone if N newer updates began before `receiver`
        returned.
        """
        if stream.kept_versions is None:
            return False
        retention = change.key, stream.kept_versions
        if retention not in self._discard_times:
            updates = self._revisions_by_key[change.key]
            self._discard_times[retention] = _find_earliest_discard_times(updates, stream.kept_versions)
        return self._discard_times[retention].get(change.revision, math.inf) < (receiver.returned or 0)

    def may_have_replaced(self, key: str, first_revision: int, stream: Stream) -> bool:
        """Returns whether the key may have more changes from `first_revision` on than the store keeps."""
        if stream.kept_versions is None:
            return False
        count = sum(revision is None or revision >= first_revision for revision, _ in self._revisions_by_key[key])
        return count > stream.kept_versions

    def are_of_one_update(self, first: KeyChange, second: KeyChange) -> bool:
        """Returns whether one acknowledged transaction made both changes."""
        return first in self._acknowledged and self._acknowledged[first] is self._acknowledged.get(second)

    def get_witness(self, change: KeyChange) -> Op:
        """Returns the operation that proves that a change happened."""
        return self._acknowledged.get(change) or self._observed[change][1]

    def describe_divergence(self, stream: Stream, receiver: Op, delivered: KeyChange, other: KeyChange) -> WatchAnomaly:
        """Reports that two different changes have the same revision.

        If the store acknowledged one change to a client, that change counts as correct. The report then blames the
        watch that delivered the other change.
        """
        if delivered in self._acknowledged and other in self._observed:
            stream, receiver = self._observed[other]
            delivered, other = other, delivered
        message = (
            f"{stream.name} delivered {describe_key_change(delivered)} in place of {describe_key_change(other)}."
            f" {self.describe_evidence(other)}"
        )
        return WatchAnomaly(anomalies.DIVERGED, message, [self.get_witness(other), receiver])

    def describe_evidence(self, change: KeyChange) -> str:
        witness = describe_process_and_time(self.get_witness(change))
        if change in self._acknowledged:
            return f"The store acknowledged revision {change.revision} to {witness}."
        return f"A watch delivered revision {change.revision} to {witness}."


def _find_earliest_discard_times(updates: Sequence[tuple[int | None, Op]], kept_versions: int) -> dict[int, int]:
    """Maps each revision of one key to the earliest event index at which the store may have discarded it.

    For example, if the store keeps 2 versions per key, it may discard a revision once 2 newer updates have been
    invoked. A revision with fewer than `kept_versions` newer updates is left out of the result.

    An update with an unknown revision is assumed to be newer than all others.
    """
    earliest_invocations = sorted(op.invoked for revision, op in updates if revision is None)[:kept_versions]
    known_updates = [(revision, op.invoked) for revision, op in updates if revision is not None]
    discard_times: dict[int, int] = {}
    for revision, invoked in sorted(known_updates, reverse=True):
        if len(earliest_invocations) == kept_versions:
            discard_times.setdefault(revision, earliest_invocations[-1])
        insort(earliest_invocations, invoked)
        del earliest_invocations[kept_versions:]
    return discard_times


def _find_first_deliveries(streams: Sequence[Stream], meter: BudgetMeter) -> dict[KeyChange, tuple[Stream, Delivery]]:
    """Maps each change to the first watch event that reported it. The result is ordered by the time of arrival."""
    batches = [
        (returned or 0, stream, list(batch))
        for stream in streams
        for returned, batch in groupby(stream.deliveries, attrgetter("op.returned"))
    ]
    batches.sort(key=itemgetter(0))
    first_deliveries: dict[KeyChange, tuple[Stream, Delivery]] = {}
    for _, stream, deliveries in meter.iter_with_budget(batches):
        for delivery in deliveries:
            change = delivery.change
            if change is not None and change not in first_deliveries and stream.covers_key(change.key):
                first_deliveries[change] = stream, delivery
    return first_deliveries


def _describe_invented_event(change: KeyChange, stream: Stream, receiver: Op) -> WatchAnomaly:
    message = (
        f"{stream.name} delivered {describe_key_change(change)} to {describe_process_and_time(receiver)}."
        " No update that had been requested by then can have made that change."
    )
    return WatchAnomaly(anomalies.INVENTED, message, [receiver], _name_cause(change))


def _name_cause(unexpected: KeyChange) -> str:
    return anomalies.DELETE_EVENT if unexpected.value is None else ""

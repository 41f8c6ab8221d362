"""Replays the requests of an etcd report revision by revision, and compares each revision with the watches.

This stands in for the WAL. etcd's revisions are consecutive, and each has one *author*: a transaction, or the
revocation of a lease. Usually a response names it. Otherwise any request with an unknown outcome may be the author, and
the replay follows every choice that fits the responses and the watches.

The replay allows more than etcd does: every lease exists, and requests are hardly ordered by time. The linearizability
search checks the rest.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import msgspec

from ...budget import BudgetMeter
from ...history import FAIL, OK, Op
from ...watches import anomalies
from ...watches.anomalies import WatchAnomaly, describe_key_change, describe_process_and_time
from ...watches.watch_event_types import KeyChange
from ..base import Model, format_frozen_value
from .etcd_hashes import hash_value_if_long
from .etcd_state import Entries, EtcdEntry, EtcdState
from .etcd_watches import RecordedEvent, RecordedWatch, create_stream

MAX_STATES = 500


class _Transition(NamedTuple):
    """One way in which a revision may have come about."""

    before: Entries
    author: Op
    after: Entries


class _WatchedRange:
    """The revisions of which a watch must have delivered all changes, and its events for them."""

    def __init__(self, op: Op, watch: RecordedWatch) -> None:
        self.op = op
        self.stream = create_stream(op, watch)
        self.events: dict[int, list[RecordedEvent]] = defaultdict(list)
        for event in watch.list_events():
            self.events[event.revision].append(event)
        self.revisions = range(0)
        if deliveries := self.stream.deliveries:
            first = deliveries[0].revision if deliveries[0].change else deliveries[0].revision + 1
            self.revisions = range(self.stream.start or first, deliveries[-1].revision + 1)


class _Sighting(NamedTuple):
    """Proof that the store had reached a revision by a certain time."""

    revision: int
    op: Op


class _Sightings:
    """Knows when clients first saw each revision."""

    def __init__(self, sightings: Sequence[_Sighting]) -> None:
        self._rising: list[_Sighting] = []
        self.last_revision = 0
        for sighting in sorted(sightings, key=lambda sighting: sighting.op.return_time or 0):
            if sighting.revision > self.last_revision:
                self._rising.append(sighting)
                self.last_revision = sighting.revision

    def find_first(self, revision: int) -> _Sighting | None:
        """Returns the first sighting of this revision or a later one."""
        index = bisect_left(self._rising, revision, key=lambda sighting: sighting.revision)
        return self._rising[index] if index < len(self._rising) else None

    def find_before(self, revision: int, op: Op) -> _Sighting | None:
        """Returns the first sighting of this revision or a later one, if it ended before `op` began."""
        first = self.find_first(revision)
        return first if first and (first.op.return_time or math.inf) < (op.invoke_time or 0) else None


class _Requests:
    """Finds the authors that the responses allow for a revision."""

    def __init__(self, model: Model, operations: Sequence[Op], meter: BudgetMeter) -> None:
        self._model = model.narrowed(operations)
        self._meter = meter
        self._leases = frozenset(op.value.get("LeaseID") for op in operations if op.f == "lease-grant")
        self._unplaced: list[Op] = []
        self.by_revision: dict[int, list[Op]] = defaultdict(list)
        self.responses: list[_Sighting] = []
        for op in operations:
            if op.f not in {"range", "transaction", "lease-revoke", "lease-grant"} or op.type == FAIL:
                continue
            revision = (op.result or {}).get("Revision") or 0
            if op.type == OK and revision > 0:
                self.responses.append(_Sighting(revision, op))
                self.by_revision[op.value.get("Revision") or revision].append(op)
            elif not model.readonly(op):
                self._unplaced.append(op)
        self.sightings = _Sightings(self.responses)

    def list_transitions(self, before: Entries, revision: int, spent: frozenset[int]) -> Iterator[_Transition]:
        """`spent` has the invocation positions of the requests that were the authors of earlier revisions."""
        state = self._model.init._replace(revision=revision - 1, keys=before, leases=self._leases)
        responses = self.by_revision[revision]
        for author in self._meter.iter_with_budget(self._list_candidates(revision, spent)):
            after = self._model.step(state, author)
            if after is None or after.revision != revision:
                continue
            if all(op is author or self._is_observation(op, after) for op in responses):
                yield _Transition(before, author, after.keys)
                if author.f == "transaction" and author in responses:
                    return

    def _list_candidates(self, revision: int, spent: frozenset[int]) -> Iterator[Op]:
        yield from (op for op in self.by_revision[revision] if not self._model.readonly(op))
        for op in self._unplaced:
            if op.invoked not in spent and not self.sightings.find_before(revision, op):
                yield op

    def _is_observation(self, op: Op, state: EtcdState) -> bool:
        """Returns whether a request gets its recorded response in this state, and changes no key."""
        if op.value.get("Revision"):  # The response to a read of an old revision names the current one.
            op = msgspec.structs.replace(op, result={**op.result, "Revision": state.revision})
        after = self._model.step(state._replace(leases=frozenset()), op)
        return after is not None and after.revision == state.revision


class _Watches:
    """Compares a possible revision with what the watches delivered."""

    def __init__(self, watches: Sequence[tuple[Op, RecordedWatch]]) -> None:
        self._ranges = [_WatchedRange(op, watch) for op, watch in watches]
        self.sightings = _Sightings([sighting for op, watch in watches for sighting in _list_sightings(op, watch)])
        # Older reports lack this field, and newer ones omit it where it is false.
        self._has_is_create = any(event.is_create is not None for _, watch in watches for event in watch.list_events())

    def compare(self, transition: _Transition, revision: int) -> list[WatchAnomaly]:
        before, after = dict(transition.before), dict(transition.after)
        changes = [KeyChange(revision, key, new.value) for key, new in after.items() if new.mod_revision == revision]
        changes += [KeyChange(revision, key, None) for key in before if key not in after]
        found: list[WatchAnomaly] = []
        for watched in self._ranges:
            if revision in watched.revisions:
                found += _compare_changes(watched, revision, changes, transition.author)
                found += self._compare_previous_values(watched, revision, before)
        if early := self.sightings.find_before(revision, transition.author):
            message = f"{_describe_sighting(early)} But the request that made revision {revision} began only later."
            found.append(WatchAnomaly(anomalies.INVENTED, message, [transition.author, early.op]))
        return found

    def _compare_previous_values(
        self, watched: _WatchedRange, revision: int, before: dict[str, EtcdEntry]
    ) -> Iterator[WatchAnomaly]:
        for event in watched.events.get(revision, ()):
            entry = before.get(event.key)
            if self._has_is_create and event.type == "put-operation" and bool(event.is_create) != (entry is None):
                field = "IsCreate"
            elif not _has_right_previous_value(event, entry):
                field = "PrevValue"
            else:
                continue
            message = (
                f"{watched.stream.name} delivered {describe_key_change(event.to_change())} to {watched.op.process}"
                f" with a wrong {field}. Before that, the key {_describe_entry(entry)}."
            )
            yield WatchAnomaly(anomalies.WRONG_PREVIOUS_VALUE, message, [watched.op])


def find_replay_anomalies(
    model: Model, operations: Sequence[Op], recorded: Sequence[tuple[Op, RecordedWatch]], meter: BudgetMeter
) -> list[WatchAnomaly]:
    """Returns the first contradiction between the requests and the watches, whose events must be in order.

    If the requests contradict each other, that is left to the linearizability search, which explains it better.
    """
    requests, watches = _Requests(model, operations, meter), _Watches(recorded)
    if not watches.sightings.last_revision:
        return []
    if anomaly := _find_revision_behind_watch(requests, watches):
        return [anomaly]
    last_revision = max(requests.sightings.last_revision, watches.sightings.last_revision)
    end = _replay(requests, watches, last_revision)
    if end is None:
        return []
    if end.mismatch:
        return [end.mismatch]
    sighting = watches.sightings.find_first(min(end.revision, watches.sightings.last_revision))
    assert sighting is not None
    if end.has_given_up:
        message = (
            f"after revision {end.revision}, the watches were not compared with reads, leases and versions:"
            " too many requests have an unknown outcome"
        )
        return [WatchAnomaly(anomalies.PARTLY_CHECKED, message, [sighting.op])]
    response = requests.sightings.find_first(end.revision)
    if response is None:
        message = f"{_describe_sighting(sighting)} But no request can have made revision {end.revision}."
        return [WatchAnomaly(anomalies.INVENTED, message, [sighting.op])]
    unwatched_end = _replay(requests, _Watches([]), end.revision)
    if unwatched_end and not unwatched_end.has_given_up:
        return []
    responses = requests.by_revision[end.revision] or [response.op]
    message = (
        f"the responses at revision {end.revision} do not fit the changes that the watches delivered before it."
        f" The first of them reached {describe_process_and_time(responses[0])}."
    )
    return [WatchAnomaly(anomalies.DIVERGED, message, [*responses, sighting.op])]


class _EarlyEnd(NamedTuple):
    """The revision at which a replay ended. With neither a mismatch nor too many states, it found no author."""

    revision: int
    mismatch: WatchAnomaly | None = None
    has_given_up: bool = False


def _replay(requests: _Requests, watches: _Watches, last_revision: int) -> _EarlyEnd | None:
    spent_by_state: dict[Entries, frozenset[int]] = {(): frozenset()}
    for revision in range(2, last_revision + 1):
        following: dict[Entries, frozenset[int]] = {}
        mismatches = []
        for before, spent in spent_by_state.items():
            for transition in requests.list_transitions(before, revision, spent):
                if found := watches.compare(transition, revision):
                    mismatches.append(found)
                    continue
                now_spent = spent if transition.author.type == OK else spent | {transition.author.invoked}
                # Where several choices lead to one state, only the requests that all of them need count as spent.
                following[transition.after] = now_spent & following.get(transition.after, now_spent)
            if len(following) > MAX_STATES:
                return _EarlyEnd(revision, has_given_up=True)
        if not following:
            return _EarlyEnd(revision, _choose_closest(mismatches))
        spent_by_state = following
    return None


def _choose_closest(mismatches: Sequence[list[WatchAnomaly]]) -> WatchAnomaly | None:
    if not mismatches:
        return None
    closest = min(mismatches, key=len)[0]
    if all(closest in found for found in mismatches):
        return closest
    doubt = "That assumes the closest fit for the requests with an unknown outcome; no other choice fits either."
    return closest._replace(message=f"{closest.message} {doubt}")


def _list_sightings(op: Op, watch: RecordedWatch) -> Iterator[_Sighting]:
    """Yields each response as a copy of the watch's operation that ends at the time of that response."""
    responses = watch.responses or []
    last_time = max((response.time for response in responses), default=0)
    for response in responses:
        if response.events or response.is_progress_notify:
            revision = response.events[-1].revision if response.events else response.revision
            # A converted history may have shifted the operation's time, or dropped it.
            time = op.return_time - (last_time - response.time) if op.return_time and response.time else None
            yield _Sighting(revision, msgspec.structs.replace(op, return_time=time))


def _describe_sighting(sighting: _Sighting) -> str:
    return f"a watch delivered revision {sighting.revision} to {describe_process_and_time(sighting.op)}."


def _find_revision_behind_watch(requests: _Requests, watches: _Watches) -> WatchAnomaly | None:
    """Finds a response that is older than a watch event, unless it is also older than another response."""
    for revision, op in requests.responses:
        sighting = watches.sightings.find_before(revision + 1, op)
        if sighting and not requests.sightings.find_before(revision + 1, op):
            message = (
                f"{_describe_sighting(sighting)} But a {op.f} that began after that reported revision {revision}"
                f" to {describe_process_and_time(op)}."
            )
            return WatchAnomaly(anomalies.REVISION_WENT_BACK, message, [sighting.op, op])
    return None


def _compare_changes(
    watched: _WatchedRange, revision: int, changes: Sequence[KeyChange], author: Op
) -> Iterator[WatchAnomaly]:
    name, operations = watched.stream.name, [author, watched.op]
    delivered = [event.to_change() for event in watched.events.get(revision, ())]
    for change in delivered:
        if change not in changes:
            message = (
                f"{name} delivered {describe_key_change(change)} to {watched.op.process}. But that revision is the"
                f" {author.f} of {describe_process_and_time(author)}, which made no such change."
            )
            yield WatchAnomaly(anomalies.DIVERGED, message, operations)
    for change in changes:
        if watched.stream.covers_key(change.key) and change not in delivered:
            message = (
                f"{name} did not deliver {describe_key_change(change)} to {watched.op.process}, although it reached"
                f" revision {watched.revisions[-1]}. The {author.f} of {describe_process_and_time(author)} made it."
            )
            kind = anomalies.RESUME_GAP if revision < watched.stream.deliveries[0].revision else anomalies.MISSING
            yield WatchAnomaly(kind, message, operations, "delete" if change.value is None else "write")


def _has_right_previous_value(event: RecordedEvent, entry: EtcdEntry | None) -> bool:
    previous = event.prev_value
    if previous is None:  # etcd omits the previous value if that revision was compacted.
        return True
    return (
        entry is not None
        and (hash_value_if_long(previous.value), previous.mod_revision) == (entry.value, entry.mod_revision)
        and previous.version in {0, entry.version}  # Older reports have no versions.
    )


def _describe_entry(entry: EtcdEntry | None) -> str:
    if entry is None:
        return "did not exist"
    return f"had the value {format_frozen_value(entry.value)} of revision {entry.mod_revision}, version {entry.version}"

"""Indexes the traces of all keys: the final responses, and how far each node had come at each moment."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping
from functools import cached_property
from itertools import accumulate

from ..history import OK, Op
from ..models.counters import is_marked_final
from .trace import Response, Trace, get_end


class Progress:
    """Responses, each with the newest update that it shows."""

    def __init__(self, sightings: Iterable[tuple[Op, Op]] = ()) -> None:
        self._rows = sorted((get_end(read), read.invoked, update.invoked) for read, update in sightings)
        self._newest = list(accumulate((sent for _, _, sent in self._rows), max))

    def has_passed(self, position: int, *, before: int, after: int = -1) -> bool:
        """Checks whether a response between `after` and `before` shows an update that was sent after the position."""
        start = max(bisect_right(self._newest, position), bisect_left(self._rows, (after,)))
        rows = (self._rows[index] for index in range(start, bisect_left(self._rows, (before,))))
        return any(invoked > after and sent > position for _, invoked, sent in rows)


_ProgressIndex = defaultdict[tuple[str | None, str], Progress]
"""By node and kind of request, because a node may serve reads itself and forward a cas."""


class Survey:
    """`traces` are those of the suspect keys.

    The other keys only show what else the nodes did. Tracing them takes longer than the check, so `trace_others` is
    called only if a question needs them.
    """

    def __init__(
        self,
        traces: Mapping[Hashable, Trace],
        trace_others: Callable[[], Iterable[Trace]],
        final_indexes: Collection[int],
    ) -> None:
        self._trace_others = trace_others
        self._final_indexes = final_indexes
        self.traces = traces
        self.last_responses = {key: self._find_last_responses(trace) for key, trace in traces.items()}
        self.final_responses = {key: list(filter(self.is_final, trace.responses)) for key, trace in traces.items()}
        self.wrong_responses = {wrong for trace in traces.values() for miss in trace.misses for wrong in miss.wrong}
        suspects = {key: trace for key, trace in traces.items() if trace.misses}
        self.responses_by_node = {key: group_by_node(trace.responses) for key, trace in suspects.items()}
        self.slower_responses = dict(pair for trace in suspects.values() for pair in _pair_with_slower(trace.responses))

    @cached_property
    def _all_traces(self) -> list[Trace]:
        return [*self.traces.values(), *self._trace_others()]

    @cached_property
    def _shown(self) -> list[tuple[Response, Op]]:
        return [
            (response, response.source)
            for trace in self._all_traces
            for response in trace.responses
            if response.source and not response.is_repeated
        ]

    @cached_property
    def sightings(self) -> list[tuple[Op, Op]]:
        """Pairs of a response and the update that it shows, in the order in which the updates were sent."""
        return sorted(((response.op, update) for response, update in self._shown), key=lambda pair: pair[1].invoked)

    @cached_property
    def _updates(self) -> list[Op]:
        return [update for trace in self._all_traces for update in trace.updates if update.type == OK]

    @cached_property
    def _update_starts(self) -> list[int]:
        return sorted(update.invoked for update in self._updates)

    @cached_property
    def _progress(self) -> _ProgressIndex:
        return _index_progress(self.sightings)

    @cached_property
    def _final_progress(self) -> _ProgressIndex:
        return _index_progress((last.op, update) for last, update in self._shown if self.is_final(last))

    @cached_property
    def _acknowledgements(self) -> _ProgressIndex:
        return _index_progress((update, update) for update in self._updates)

    def get_progress(self, op: Op, *, only_final: bool = False) -> Progress:
        """Returns what the operation's node has shown to requests of the same kind."""
        if op.node is None:
            return Progress()
        return (self._final_progress if only_final else self._progress)[op.node, op.f]

    def is_final(self, response: Response) -> bool:
        return response.op.invoke_index in self._final_indexes or is_marked_final(response.op)

    def count_updates(self, start: int, end: int) -> int:
        """Counts the acknowledged updates of all keys that were sent between two positions."""
        return bisect_left(self._update_starts, end) - bisect_right(self._update_starts, start)

    def is_silent(self, node: str | None, start: int, end: int) -> bool:
        """Checks that, until `end`, the node neither showed nor acknowledged an update that was sent after `start`."""
        indexes = (*self._progress.items(), *self._acknowledgements.items())
        return not any(progress.has_passed(start, before=end) for (own, _), progress in indexes if own == node)

    def has_survivor(self, start: int, end: int, seen_after: int) -> bool:
        """Checks whether an update of any key that ran between two positions was still seen after a third."""
        first, stop = (bisect_right(self.sightings, at, key=lambda each: each[1].invoked) for at in (start, end))
        sightings = (self.sightings[index] for index in reversed(range(first, stop)))
        return any(get_end(update) < end and read.invoked > seen_after for read, update in sightings)

    def _find_last_responses(self, trace: Trace) -> list[Response]:
        last: dict[Hashable, Response] = {}
        for response in trace.responses:
            # Without nodes, the clients of the final reads stand in for them.
            is_by_client = response.op.node is None and self.is_final(response)
            last[(response.op.process,) if is_by_client else response.op.node] = response
        return list(last.values())


def group_by_node(responses: Iterable[Response]) -> dict[str | None, list[Response]]:
    groups: dict[str | None, list[Response]] = {}
    for response in responses:
        groups.setdefault(response.op.node, []).append(response)
    return groups


def _pair_with_slower(responses: Iterable[Response]) -> Iterator[tuple[Response, Response]]:
    """Pairs responses with a request of their node and kind that was sent earlier and returned later."""
    latest: dict[tuple[str | None, str], Response] = {}
    for response in responses:
        other = latest.get((response.op.node, response.op.f), response)
        if get_end(other.op) > get_end(response.op):
            yield response, other
        else:
            latest[response.op.node, response.op.f] = response


def _index_progress(sightings: Iterable[tuple[Op, Op]]) -> _ProgressIndex:
    groups: dict[tuple[str | None, str], list[tuple[Op, Op]]] = {}
    for read, update in sightings:
        if read.node is not None:
            groups.setdefault((read.node, read.f), []).append((read, update))
    return defaultdict(Progress, {source: Progress(group) for source, group in groups.items()})

"""Splits misses into absences, and tells what the history shows about each. `trace.py` defines further terms.

An *absence* is those responses of a miss after which the update is seen again, or those after which it is not. A *fork*
is a wrong response that is no earlier state of its key. The *holders* are the nodes that acknowledged or last showed
the update. A response is *overtaken* if its node had already shown a later update of any key, which a node that merely
lags behind one log cannot do.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Hashable, Iterable, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from functools import cached_property

from ..history import Op
from .registers import RegisterTrace
from .survey import Survey
from .trace import Miss, Response, Trace, get_end

_MIN_READS_AFTER_FLICKER = 10
"""If an update came and went in the final reads of a node, this many in a row must lack it to show a loss."""
_MAX_BLINK_NS = 250_000_000
"""A node hardly restarts and replays its log within this time."""


class Sequel(Enum):
    """What the later responses show of the update."""

    SPLIT = auto()  # In the end, another node has it, and this one shows later updates without it.
    KEPT = auto()  # In the end, the final reads of some nodes have it, and those of others lack it.
    SEEN = auto()
    UNSEEN = auto()


@dataclass(frozen=True, eq=False)
class Absence:
    survey: Survey
    key: Hashable
    miss: Miss
    wrong: list[Response]
    sequel: Sequel

    @property
    def trace(self) -> Trace:
        return self.survey.traces[self.key]

    @property
    def duration(self) -> int:
        """For how many events the update was missed."""
        return self.wrong[-1].op.invoked - self.miss.since

    @property
    def is_final(self) -> bool:
        return self.survey.is_final(self.wrong[-1])

    @property
    def is_last(self) -> bool:
        return self.wrong[-1] is self.trace.responses[-1]

    @property
    def is_disputed(self) -> bool:
        if self.sequel is Sequel.KEPT:
            return not self.miss.disputed.isdisjoint(self.last_final_reads)
        # Older values on the way, as during the replay of a log, do not say which of the two writes came last.
        lasts = (self.wrong[-1], *self.last_final_reads)
        return self.sequel is Sequel.UNSEEN and not self.miss.disputed.isdisjoint(lasts) and not self.forks

    @cached_property
    def nodes(self) -> set[str | None]:
        return collect_nodes(self.wrong)

    @cached_property
    def last_final_reads(self) -> list[Response]:
        lasts = self.survey.last_responses[self.key]
        return [last for last in lasts if self.survey.is_final(last) and last in self.wrong]

    @cached_property
    def forks(self) -> list[Response]:
        forks = _list_forks(self.trace, self.miss, self.wrong)
        if self.sequel is not Sequel.UNSEEN:
            return forks
        return [fork for fork in forks if fork.op.f != "append" or self._is_confirmed(fork.op)]

    def _is_confirmed(self, append: Op) -> bool:
        """Checks that more than some replica put an append onto an old value. Only reads tell what an append found."""
        reads = (read for read in self.trace.responses if read.op.f != "append")
        own_or_final = (read for read in reads if read.op.node == append.node or self.survey.is_final(read))
        return any(self.trace.is_sighting(read, Miss(append, 0)) for read in own_or_final)

    @cached_property
    def holders(self) -> set[str | None]:
        holders = [self.miss.last_sighting.op] if self.miss.last_sighting else []
        if self.miss.is_acknowledged:
            holders += [self.miss.update] if self.miss.update else self.trace.updates[-1:]
        return {op.node for op in holders}

    @cached_property
    def unasked_holders(self) -> list[str]:
        """The holders that gave none of the wrong responses."""
        return sorted(str(node) for node in self.holders - self.nodes if node is not None)

    def list_unobserved_holders(self) -> list[str]:
        """Returns the holders that gave no further response at all."""
        observed = {
            str(last.op.node)
            for last in self.survey.last_responses[self.key]
            if last.op.invoked >= self.wrong[0].op.invoked
            or (last.op.invoked > self.miss.since and last in self.survey.wrong_responses)
        }
        return [node for node in self.unasked_holders if node not in observed]

    def count_showing_nodes(self) -> int:
        return len(collect_nodes(each for each in self.trace.responses if self.trace.is_sighting(each, self.miss)))

    @cached_property
    def final_sightings(self) -> list[Response]:
        finals = self.survey.final_responses[self.key]
        if self.miss.update is None:  # A sum does not say which adds it has, so it counts unless it is too low.
            plausible = (final for final in finals if final not in self.survey.wrong_responses)
            return [final for final in plausible if final.op.invoked > self.miss.since]
        return [final for final in finals if self.trace.is_sighting(final, self.miss)]

    def has_mixed_final_reads(self) -> bool:
        """Checks whether some node's last final read may be right, or the update came and went in them."""
        survey = self.survey
        if any(
            survey.is_final(last) and last not in survey.wrong_responses for last in survey.last_responses[self.key]
        ):
            return True
        # A response that lacks several updates may belong to the miss of only one of them.
        finals = survey.final_responses[self.key]
        lacking = survey.wrong_responses.intersection(finals).difference(self.final_sightings)
        return any(
            _is_flicker(sighting, [final.op for final in finals if final in lacking and final.op.node == node])
            for node, sighting in {each.op.node: each.op for each in self.final_sightings}.items()
        )

    def is_overtaken(self, wrong: Response, after: int = -1) -> bool:
        """Only the responses that began after the position count."""
        miss, since = self.miss, self.miss.since
        if miss.update is not None and wrong.source is not miss.wrong[0].source:
            since = max(since, get_end(miss.update))  # This response may have become out of date later than the first.
        progress = self.survey.get_progress(wrong.op)
        return wrong not in miss.disputed and progress.has_passed(since, before=wrong.op.invoked, after=after)

    @cached_property
    def overtaken_repeats(self) -> list[Response]:
        """The responses of a node that showed the same old value before and after a later update of another key.

        A single overtaken response says less: its node may have restarted, and be replaying its log.
        """
        if self.miss.update is None or not self.trace.is_ordered:
            return []
        for node, last in {wrong.op.node: wrong for wrong in self.wrong}.items():
            repeats = [wrong for wrong in self.wrong if wrong.op.node == node and wrong.source is last.source]
            if self.is_overtaken(last, after=get_end(repeats[0].op)):
                return repeats
        return []

    def find_next_response(self, wrong: Response) -> Response | None:
        responses = self.survey.responses_by_node[self.key][wrong.op.node]
        index = bisect_right(responses, wrong.op.invoked, key=lambda response: response.op.invoked)
        return responses[index] if index < len(responses) else None

    def has_caught_up(self, wrong: Response) -> bool:
        """Checks whether the node's next response shows the update."""
        if (following := self.find_next_response(wrong)) is not None:
            if self.trace.is_direct_sighting(following, self.miss):
                return True
            if following.value == wrong.value or following in self.miss.wrong:
                return False
        slower = self.survey.slower_responses.get(wrong)
        return slower is not None and self.trace.is_direct_sighting(slower, self.miss)

    def has_blink(self) -> bool:
        """Checks for a single wrong response of a node that had just shown the update, and soon was right again."""
        wrong = self.wrong[-1]
        responses = self.survey.responses_by_node[self.key][wrong.op.node]
        index = bisect_left(responses, wrong.op.invoked, key=lambda response: response.op.invoked)
        if wrong.op.node is None or wrong in self.miss.disputed or not 0 < index < len(responses) - 1:
            return False
        before, after = responses[index - 1], responses[index + 1]
        start_ns, end_ns = before.op.return_time, after.op.invoke_time
        is_brief = start_ns is not None and end_ns is not None and end_ns - start_ns < _MAX_BLINK_NS
        has_gone_back = get_end(before.op) < wrong.op.invoked and self.trace.is_sighting(before, self.miss)
        return is_brief and has_gone_back and after not in self.survey.wrong_responses

    def has_survivor(self) -> bool:
        """Checks for an update that followed the missed one, and that a rollback would have taken with it."""
        # The store cannot have been rolled back until it last had the update.
        last_held = [self.miss.update, self.miss.last_sighting.op if self.miss.last_sighting else None]
        end = max((op.invoked for op in last_held if op is not None), default=-1)
        return self.survey.has_survivor(self.miss.since, end, get_end(self.wrong[0].op))

    def has_changed(self) -> bool:
        """Checks whether reads had shown the update before, or whether a counter went on growing."""
        if self.miss.update is None:
            return any(response.value > self.wrong[0].value for response in reversed(self.trace.responses))
        return self.miss.last_sighting is not None and self.miss.last_sighting.op.f == self.wrong[-1].op.f

    def iter_missed_updates(self) -> Iterator[Op]:
        """Yields the key's updates that were acknowledged while the responses remained wrong."""
        updates = self.trace.updates_by_end
        first, stop = (bisect_left(updates, end, key=get_end) for end in (self.miss.since, self.wrong[-1].op.invoked))
        return (updates[index] for index in range(first, stop))


def split_miss(survey: Survey, key: Hashable, miss: Miss) -> Iterator[Absence]:
    trace, lasts = survey.traces[key], survey.last_responses[key]
    finals = list(filter(survey.is_final, lasts))
    lacking = [last for last in finals or lasts if last in miss.wrong]
    having = [last for last in finals or lasts if lacking and trace.is_sighting(last, miss)]
    for last in lacking if having else ():
        own = [wrong for wrong in miss.wrong if wrong.op.node == last.op.node]
        start = (_list_forks(trace, miss, own) or [last])[0]
        is_held = any(finals or other.op.invoked > get_end(start.op) for other in having)
        if is_held and _has_moved_on(survey, key, miss, last):
            yield Absence(survey, key, miss, own, Sequel.SPLIT)
            return
    if finals and having:
        yield Absence(survey, key, miss, miss.wrong, Sequel.KEPT)
        return
    if seen := [wrong for wrong in miss.wrong if miss.is_seen_after(wrong)]:
        yield Absence(survey, key, miss, seen, Sequel.SEEN)
    if unseen := [wrong for wrong in miss.wrong if not miss.is_seen_after(wrong)]:
        yield Absence(survey, key, miss, unseen, Sequel.UNSEEN)


def collect_nodes(responses: Iterable[Response]) -> set[str | None]:
    return {response.op.node for response in responses}


def _list_forks(trace: Trace, miss: Miss, responses: list[Response]) -> list[Response]:
    return [each for each in responses if trace.is_ordered and each not in miss.disputed and trace.has_gap(each, miss)]


def _has_moved_on(survey: Survey, key: Hashable, miss: Miss, last: Response) -> bool:
    trace, op = survey.traces[key], last.op
    if last in miss.disputed:
        return False
    if trace.has_gap(last, miss):
        return trace.is_ordered or survey.is_final(last)
    sources = (final.source for final in survey.final_responses[key] if final.op.node == op.node)
    has_gone_back = isinstance(trace, RegisterTrace) and any(each and each.invoked > miss.since for each in sources)
    # What a node showed before the heal proves nothing: it may have restarted since, and still be catching up.
    has_later_update = survey.get_progress(op, only_final=True).has_passed(miss.since, before=op.invoked)
    return survey.is_final(last) and has_later_update and not has_gone_back


def _is_flicker(sighting: Op, misses: list[Op]) -> bool:
    """Checks whether a node's last sighting overlaps its last miss, or has earlier misses and few later ones."""
    later = [miss for miss in misses if get_end(miss) >= sighting.invoked]
    if not later:
        return False
    return get_end(sighting) > later[-1].invoked or len(later) < min(len(misses), _MIN_READS_AFTER_FLICKER)

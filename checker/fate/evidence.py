"""Gathers the evidence on each absence, from its own key and from all others. `absence.py` defines the terms.

A *lag* is an absence without a fork whose update is seen again, and whose node gives no sign of having skipped it.
Nothing here depends on what an absence is called in the end.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from enum import Enum, auto
from itertools import islice
from typing import NamedTuple

from .absence import Absence, Sequel, collect_nodes
from .registers import RegisterTrace
from .trace import get_end, is_delete

_LAG_FACTOR = 2
"""An absence may be mere lag until it has lasted this many times as long as the longest lag."""
_MIN_ROLLBACK_READS = 4
"""If overwrites end every absence, this many reads must have missed updates, with none seen again, to show a loss."""
_MIN_BLINKS = 3
"""So many show that single reads are stale at random, and so sometimes twice in a row."""
_MIN_UPDATES_BEHIND = 10
"""A node that lacks this many updates in a row has fallen behind. It may just as well have skipped fewer."""


class Reads(Enum):
    """What the model requires of reads that are not marked as final."""

    FRESH = auto()
    MAY_LAG = auto()
    LAST_IS_FINAL = auto()


class Evidence(NamedTuple):
    reads: Reads
    sequel: Sequel
    # the update
    is_acknowledged: bool
    is_disputed: bool  # It was concurrent with the write that the responses show.
    leaves_hole: bool  # It is unacknowledged, and an element that stood after it is still there.
    has_lone_holder: bool  # It leaves a hole, and was seen only at one node, which gave none of the wrong responses.
    is_lone_delete: bool  # Only deletes that were seen to work stay missing, and later updates survived.
    # the wrong responses
    has_fork: bool
    is_single_read: bool
    is_last: bool  # No response of the key follows.
    is_final: bool
    has_mixed_final_reads: bool
    has_unasked_holder: bool
    is_at_holders: bool  # They came from exactly the holders.
    is_persistent: bool  # Several clients got them from all holders, for much longer than any lag.
    is_frozen: bool  # From some point on, reads show no update at all, not even those sent after the first miss.
    # their nodes
    has_forked_elsewhere: bool  # They also went on without updates that were seen again.
    has_lagged: bool
    is_like_lag: bool  # They had lags of a similar length.
    is_behind: bool  # The node showed none of the many updates since then, although some of those survived.
    is_overtaken: bool  # repeatedly, in a store whose keys were not seen to lag independently
    has_sign_of_skip: bool
    is_catch_up_hidden: bool  # One node has all lags. It missed few updates, and nothing shows whether it got them.


class EvidenceCollector:
    def __init__(self, absences: Sequence[Absence], reads: Reads) -> None:
        self._reads = reads
        seen = [each for each in absences if each.sequel is not Sequel.UNSEEN]
        unseen = [each for each in absences if each.sequel is Sequel.UNSEEN and not each.is_disputed]
        forked = {each for each in seen if each.forks or each.sequel is Sequel.SPLIT}
        late = [each for each in seen if each not in forked]
        self._forked_nodes = {(each.forks or each.wrong)[0].op.node for each in forked} - {None}
        self._with_sign_of_skip = _find_signs_of_skips(late, absences)
        lags = [each for each in late if each not in self._with_sign_of_skip]
        self._lagging_nodes = {node for each in lags for node in each.nodes}
        self._lag_limit = _LAG_FACTOR * max((each.duration for each in lags), default=0)
        self._do_keys_lag_apart = any(each.has_caught_up(last) for each in late for last in each.overtaken_repeats[-1:])
        self._do_keys_lag_apart |= len({each.wrong[-1] for each in absences if each.has_blink()}) >= _MIN_BLINKS
        self._persistent = set(filter(self._is_persistent, unseen))
        self._behind = set(filter(_is_behind, unseen))
        lasting = [each for each in unseen if each.forks or each.is_final or each in self._persistent]
        self._frozen = set(lasting if _are_reads_frozen(lasting, absences) else ())
        self._are_all_deletes = all(is_delete(each.miss.update) and each.miss.last_sighting for each in lasting)
        self._is_catch_up_hidden = _is_catch_up_hidden([*lags, *filter(self._is_like_lag, unseen), *self._behind])

    def gather(self, absence: Absence) -> Evidence:
        miss, last = absence.miss, absence.wrong[-1]
        is_unseen = absence.sequel is Sequel.UNSEEN
        leaves_hole = is_unseen and not miss.is_acknowledged and absence.trace.has_hole(last, miss)
        return Evidence(
            reads=self._reads,
            sequel=absence.sequel,
            is_acknowledged=miss.is_acknowledged,
            is_disputed=absence.is_disputed,
            leaves_hole=leaves_hole,
            has_lone_holder=leaves_hole and bool(absence.unasked_holders) and absence.count_showing_nodes() == 1,
            is_lone_delete=is_unseen and self._are_all_deletes and is_delete(miss.update) and absence.has_survivor(),
            has_fork=bool(absence.forks),
            is_single_read=len(absence.wrong) == 1 and last.op.f == "read",
            is_last=absence.is_last,
            is_final=absence.is_final,
            has_mixed_final_reads=is_unseen and absence.is_final and absence.has_mixed_final_reads(),
            has_unasked_holder=bool(absence.unasked_holders),
            is_at_holders=absence.holders == absence.nodes and None not in absence.nodes,
            is_persistent=absence in self._persistent,
            is_frozen=absence in self._frozen,
            has_forked_elsewhere=absence.nodes <= self._forked_nodes,
            has_lagged=absence.nodes <= self._lagging_nodes,
            is_like_lag=self._is_like_lag(absence),
            is_behind=absence in self._behind,
            is_overtaken=not self._do_keys_lag_apart and bool(absence.overtaken_repeats),
            has_sign_of_skip=absence in self._with_sign_of_skip,
            is_catch_up_hidden=self._is_catch_up_hidden,
        )

    def _is_like_lag(self, absence: Absence) -> bool:
        is_short = absence.duration <= self._lag_limit
        return is_short and absence.nodes <= self._lagging_nodes and not (absence.is_final or absence.forks)

    def _is_persistent(self, absence: Absence) -> bool:
        if absence.unasked_holders or absence.duration <= self._lag_limit:
            return False
        survey = absence.survey
        is_everywhere = None not in absence.nodes and absence.nodes == collect_nodes(survey.last_responses[absence.key])
        fits_rollback = is_everywhere and not self._lag_limit and len(survey.wrong_responses) >= _MIN_ROLLBACK_READS
        readers = [wrong.op.process for wrong in absence.wrong]
        all_readers = (response.op.process for response in absence.trace.responses)
        return (absence.is_last or fits_rollback) and has_enough_readers(readers, all_readers)


def has_enough_readers(readers: Collection[int | str], all_readers: Iterable[int | str]) -> bool:
    """Checks whether two clients missed an update, or the only one did twice. One of several may use a lagging node."""
    return len(readers) > 1 and (len(set(readers)) > 1 or set(readers) == set(all_readers))


def _find_signs_of_skips(late: Sequence[Absence], absences: Sequence[Absence]) -> set[Absence]:
    """A node may have skipped updates if it is not plainly behind in the end, or was overtaken and never caught up."""
    latest_first = sorted(absences, key=lambda each: -each.miss.since)
    behind_since = {last.op.node: each.miss.since for each in latest_first for last in each.last_final_reads}
    unsettled = {each for each in late if each.sequel is Sequel.KEPT and not _ends_behind(each, behind_since)}
    at_one_node = [each for each in late if len(each.nodes) == 1 and None not in each.nodes]
    unseen = [each for each in absences if each.sequel is Sequel.UNSEEN and len(each.nodes) == 1]
    overtaken = [each for each in (*at_one_node, *unseen) if each.is_overtaken(each.wrong[-1])]
    suspects = collect_nodes(each.wrong[-1] for each in (*unsettled, *overtaken))
    suspects -= collect_nodes(each.wrong[-1] for each in at_one_node if each.has_caught_up(each.wrong[-1]))
    return unsettled | {each for each in at_one_node if each.nodes <= suspects}


def _ends_behind(absence: Absence, behind_since: dict[str | None, int]) -> bool:
    """A counter's sum never shows whether a node has later adds, and registers show only some of their writes."""
    finals, survey = absence.last_final_reads, absence.survey
    if absence.miss.update is None or absence.is_disputed or any(map(absence.is_overtaken, finals)):
        return False
    return not isinstance(absence.trace, RegisterTrace) or all(
        survey.count_updates(behind_since[final.op.node], final.op.invoked) >= _MIN_UPDATES_BEHIND for final in finals
    )


def _is_behind(absence: Absence) -> bool:
    if not absence.unasked_holders or absence.is_final or absence.forks:
        return False
    survey, wrong, since = absence.survey, absence.wrong[0].op, absence.miss.since
    is_far = survey.count_updates(since, wrong.invoked) >= _MIN_UPDATES_BEHIND
    return is_far and survey.is_silent(wrong.node, since, wrong.invoked) and absence.has_survivor()


def _are_reads_frozen(lasting: Sequence[Absence], absences: Sequence[Absence]) -> bool:
    if not lasting or any(each.forks or each.has_changed() for each in lasting):
        return False
    last = max((each.wrong[-1].op for each in lasting), key=lambda op: op.invoked)
    shown = (
        update for read, update in lasting[0].survey.sightings if read.f == last.f and read.invoked <= last.invoked
    )
    newest_shown = max((update.invoked for update in shown), default=-1)
    if any(each.miss.since < newest_shown for each in lasting):
        return False
    # A single rollback cannot take an update that was sent after it had shown.
    recent = [each for each in absences if each.miss.since >= newest_shown and not each.has_changed()]
    first_end = min(get_end(each.wrong[0].op) for each in recent)
    return any(update.invoked > first_end for each in recent for update in each.iter_missed_updates())


def _is_catch_up_hidden(lags: Sequence[Absence]) -> bool:
    nodes = {node for each in lags for node in each.nodes}
    if len(nodes) != 1 or None in nodes or any(each.has_caught_up(each.wrong[-1]) for each in lags):
        return False
    missed = {update.invoked for each in lags for update in islice(each.iter_missed_updates(), _MIN_UPDATES_BEHIND)}
    return len(missed) < _MIN_UPDATES_BEHIND and any(map(_had_time_to_catch_up, lags))


def _had_time_to_catch_up(lag: Absence) -> bool:
    has_later_final_reads = bool(lag.survey.final_responses[lag.key]) and not lag.is_final
    return has_later_final_reads or lag.find_next_response(lag.wrong[-1]) is not None

"""Names the anomaly of each response that lacks an update.

traces (`trace.py`) -> absences (`absence.py`) -> evidence (`evidence.py`) -> anomaly (`decision.py`)
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from typing import NamedTuple

from ..history import Op
from ..models.base import Model
from .absence import Absence, split_miss
from .data_types import trace_key
from .decision import PROOFS, Ground, decide
from .evidence import Evidence, EvidenceCollector, Reads
from .record import Anomaly
from .survey import Survey
from .trace import Miss, Response, Trace, get_end

MAX_TRACED_OPS = 200_000
"""Tracing needs an object for each operation. Keys that do not fit into this total are not traced."""
_OPS_PER_BUDGET_SECOND = 4_000
"""Tracing cannot stop halfway, so a short time limit lowers that total. This takes about a fifth of the limit."""

LOSSES = frozenset({Anomaly.LOST, Anomaly.RESURRECTED})
LASTING = LOSSES | {Anomaly.DIVERGED, Anomaly.VANISHED}
_RANKS = {anomaly: rank for rank, anomaly in enumerate(Anomaly)}
_UNOBSERVED = "; {} acknowledged or showed it, but served no read of the key after the wrong response"
_FORK_PHRASES = {
    "read": "A response has another update in its place",
    "append": "A read shows a later append on a value without it",
}


class Case(NamedTuple):
    """A classified absence. `wrong` holds those of its responses that show the anomaly."""

    key: Hashable
    trace: Trace
    miss: Miss
    wrong: list[Response]
    anomaly: Anomaly
    ground: Ground
    reason: str
    may_be_skipped: bool  # see `Fate`
    unobserved_holders: list[str]  # They may still have the update.

    @property
    def is_proved(self) -> bool:
        return self.ground in PROOFS

    @property
    def is_overtaken(self) -> bool:
        """Stale reads elsewhere do not explain such a case."""
        return self.ground is Ground.OVERTAKEN


class Classifier:
    """Classifies the misses of the suspect keys. `cases` has the worst first, and among equals the earliest."""

    def __init__(
        self,
        model: Model,
        objects: Mapping[Hashable, Sequence[Op]],
        suspects: Iterable[Hashable],
        final_indexes: Collection[int],
        budget_seconds: float | None = None,
        reads: Reads = Reads.FRESH,
    ) -> None:
        max_ops = compute_op_limit(budget_seconds)
        self.traces = trace_keys(model, objects, suspects, max_ops)
        misses = [(key, miss) for key, trace in self.traces.items() for miss in trace.misses]
        other_keys = [key for key in objects if key not in self.traces]
        survey = Survey(self.traces, lambda: trace_keys(model, objects, other_keys, max_ops).values(), final_indexes)
        self.last_responses, self.is_final = survey.last_responses, survey.is_final
        absences = [absence for key, miss in misses for absence in split_miss(survey, key, miss)]
        collector = EvidenceCollector(absences, reads)
        self.cases = sorted((_make_case(absence, collector.gather(absence)) for absence in absences), key=_rank)


def compute_op_limit(budget_seconds: float | None) -> int:
    if budget_seconds is None:
        return MAX_TRACED_OPS
    return int(min(MAX_TRACED_OPS, budget_seconds * _OPS_PER_BUDGET_SECOND))


def trace_keys(
    model: Model, objects: Mapping[Hashable, Sequence[Op]], keys: Iterable[Hashable], room: int
) -> dict[Hashable, Trace]:
    traces = {}
    for key in keys:
        operations = objects[key]
        if len(operations) <= room and (trace := trace_key(model, operations)) is not None:
            traces[key] = trace
            room -= len(operations)
    return traces


def _make_case(absence: Absence, evidence: Evidence) -> Case:
    anomaly, ground = decide(evidence)
    wrong = {Ground.FORK_THEN_SEEN: absence.forks, Ground.OVERTAKEN: absence.overtaken_repeats}.get(
        ground, absence.wrong
    )
    unobserved = absence.list_unobserved_holders()
    reason = _write_reason(ground, absence, " and ".join(unobserved))
    may_be_skipped = anomaly is Anomaly.STALE and evidence.is_catch_up_hidden
    if may_be_skipped:
        reason += f" Nothing shows whether {wrong[0].op.node} applied it later or skipped it."
    if anomaly is Anomaly.RESURRECTED:
        reason += " The delete was seen to work, and later updates survived."
    return Case(absence.key, absence.trace, absence.miss, wrong, anomaly, ground, reason, may_be_skipped, unobserved)


def _write_reason(ground: Ground, absence: Absence, unobserved: str) -> str:
    first = (absence.forks or absence.wrong)[0].op
    is_missed_again = len(absence.wrong) < len(absence.miss.wrong)
    was_in_final_read = absence.is_final and absence.final_sightings
    return ground.sentence.format(
        node=first.node or "A node",
        count=len(absence.wrong),
        holders=" and ".join(absence.unasked_holders),
        fork=_FORK_PHRASES.get(first.f, f"A later {first.f} that required the older value was acknowledged"),
        final_reads="The last final reads lack it" if was_in_final_read else "No final read has it",
        unobserved=unobserved and _UNOBSERVED.format(unobserved),
        relapse=", but none after the last wrong one, so it may also have been lost" if is_missed_again else "",
    )


def _rank(case: Case) -> tuple[int, bool, int]:
    is_milder = case.anomaly is Anomaly.DIVERGED and not case.miss.is_acknowledged
    return _RANKS[case.anomaly], is_milder, get_end(case.wrong[0].op)

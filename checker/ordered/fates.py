"""Tells whether a wrong get shows a lost update, a stale read or a divergence, by treating its key as a register."""

from __future__ import annotations

from collections.abc import Container, Hashable, Iterator, Sequence
from functools import partial

from msgspec.structs import replace

from ..fate.classifier import Classifier
from ..fate.description import describe_case
from ..fate.record import RULE_BY_ANOMALY
from ..history import INFO, History, Op
from ..history_columns import NEVER
from ..models.registers import Register
from .access import BEFORE_HISTORY, restrict_to_key
from .accesses import RoundAccesses
from .anomalies import Anomalies, Anomaly, Evidence, get_prefix
from .blame import Mismatch, blame_mismatch
from .states import KeyBits


def report_wrong_gets(
    wrong_gets: Sequence[tuple[Mismatch, RoundAccesses]],
    other_rounds: Sequence[RoundAccesses],
    history: History,
    anomalies: Anomalies,
    wrong_reads: Container[tuple[int, str]] | None = None,
) -> None:
    """The `other_rounds` show whether a node has gone on without an update, or has fallen behind as a whole.

    Tracing assumes linearizability. Under a weaker model, `wrong_reads` has the row and the key of all that break it.
    """
    registers: dict[Hashable, list[Op]] = {}
    rows: dict[int, int] = {}  # by the position of the invocation
    for round_ in dict.fromkeys([*other_rounds, *(round_ for _, round_ in wrong_gets)]):
        rows.update((access.call.invoked, access.call.row) for access in round_.current)
        for key in round_.states.keys.values():
            if operations := list(_iter_register_operations(round_, key, history)):
                registers[operations[0].key] = operations
    names = [_name_key(history.operations[wrong.access.call.row], wrong.key) for wrong, _ in wrong_gets]
    classifier = Classifier(Register(), registers, [name for name in names if name in registers], history.final_indexes)
    classified = set()
    for case in classifier.cases:
        wrong = case.wrong[0].op
        row, fate = rows[wrong.invoked], describe_case(case, classifier)
        fate = replace(fate, key=history.operations[row].key)  # Reports find the operations by this key.
        proof = [rows[op.invoked] for op in (case.wrong[0].source, case.miss.update) if op is not None]
        name = str(case.key).removeprefix(get_prefix(history.operations[row]))
        if wrong_reads is not None and not (
            case.miss.is_acknowledged and all((rows[read.op.invoked], name) in wrong_reads for read in case.wrong)
        ):
            continue
        classified.add(case.key)
        explain = partial(Evidence, f"The response lacks an earlier update. {case.reason}", proof)
        anomalies.add(Anomaly(RULE_BY_ANOMALY[case.anomaly], (), row, wrong.returned or NEVER, name, explain, fate))
    for name, (mismatch, round_) in zip(names, wrong_gets, strict=True):
        if name not in classified:
            blame_mismatch(mismatch, round_, anomalies)


def _name_key(op: Op, key: KeyBits) -> str:
    return get_prefix(op) + key.name


def _iter_register_operations(round_: RoundAccesses, key: KeyBits, history: History) -> Iterator[Op]:
    values = {key.missing: None} | {bit: value for value, bits in key.by_value.items() for bit in (bits, bits & -bits)}
    for access in restrict_to_key(round_.current, key):
        if access.sets and access.sets not in values:
            continue  # a further variant
        op = history.operations[access.call.row]
        op = replace(op, key=_name_key(op, key), value=None, result=None)
        if access.returned == NEVER or access.is_optional:
            op = replace(op, type=INFO, returned=None)
        if access.sets:
            yield replace(op, f="delete" if access.sets == key.missing else "write", value=values[access.sets])
        elif not access.guard and access.invoked != BEFORE_HISTORY and (found := key.all ^ access.forbidden) in values:
            yield replace(op, f="read", result=values[found])

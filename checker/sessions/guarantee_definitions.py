"""Defines the four session guarantees, the result of checking one, and how operations are grouped into sessions."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from ..history import Op

READ_YOUR_WRITES = "read your writes"
MONOTONIC_READS = "monotonic reads"
MONOTONIC_WRITES = "monotonic writes"
WRITES_FOLLOW_READS = "writes follow reads"
GUARANTEES = (READ_YOUR_WRITES, MONOTONIC_READS, MONOTONIC_WRITES, WRITES_FOLLOW_READS)


class GuaranteeResult(NamedTuple):
    """The result of checking one guarantee. `holds` is None if it could not be decided.

    `because` explains a violation or an undecided result, and `evidence` holds the operations that show a violation.
    """

    holds: bool | None
    because: str = ""
    evidence: tuple[Op, ...] = ()


HOLDS = GuaranteeResult(holds=True)


def make_violated_guarantee_result(reason: str, *evidence: Op) -> GuaranteeResult:
    return GuaranteeResult(holds=False, because=reason, evidence=evidence)


def build_undecided_result_per_guarantee(reason: str) -> dict[str, GuaranteeResult]:
    """Returns an undecided result for every guarantee, all with the same reason."""
    return dict.fromkeys(GUARANTEES, GuaranteeResult(holds=None, because=reason))


def split_into_sessions(operations: Iterable[Op]) -> list[list[Op]]:
    """Groups operations, given in invocation order, into sessions.

    A session is a sequence of operations of one process. A process starts a new session after each indeterminate
    operation, for two reasons. The indeterminate operation may take effect after the process's next operation. And the
    value that the indeterminate operation saw is unknown.
    """
    sessions: list[list[Op]] = []
    current_sessions: dict[int | str, list[Op]] = {}
    for op in operations:
        session = current_sessions.get(op.process)
        if session is None or session[-1].returned is None:
            session = current_sessions[op.process] = []
            sessions.append(session)
        session.append(op)
    return sessions

"""The words that the parts of `promises.py` share: guarantees, what is known of one, and sessions."""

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
    """Whether a guarantee holds (None: not decided), and why not, or why nobody knows; `shown` are operations that show that it does not."""

    holds: bool | None
    because: str = ""
    evidence: tuple[Op, ...] = ()


HOLDS = GuaranteeResult(holds=True)


def broken(because: str, *shown: Op) -> GuaranteeResult:
    """It does not hold."""
    return GuaranteeResult(holds=False, because=because, evidence=shown)


def undecided(because: str) -> dict[str, GuaranteeResult]:
    """None of them is decided, for one reason."""
    return dict.fromkeys(GUARANTEES, GuaranteeResult(holds=None, because=because))


def by_process(operations: Iterable[Op]) -> list[list[Op]]:
    """The sessions: what each process did, in its order, until an operation was not answered: nobody knows what it has seen then.

    Operations are given in the order of their invocations.
    """
    sessions: list[list[Op]] = []
    last: dict[int | str, list[Op]] = {}
    for op in operations:
        session = last.get(op.process)
        if session is None or session[-1].returned is None:
            session = last[op.process] = []
            sessions.append(session)
        session.append(op)
    return sessions

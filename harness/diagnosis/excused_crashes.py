"""The record of the crashes that `excuses.py` has excused. They change no outcome, but stay visible."""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Sequence

import msgspec
from msgspec.structs import replace

from splitbrain.harness.diagnosis.error_signature import error_signature
from splitbrain.harness.nodes.crashes.record import CrashKind
from splitbrain.harness.util.units import SECOND

MAX_SUMMARY_QUOTE_LENGTH = 140
KINDS_BY_SEVERITY = (
    CrashKind.MEMORY_ERROR,
    CrashKind.ASSERTION,
    CrashKind.DECLARED_ERROR,
    CrashKind.ABORT,
    CrashKind.DELIBERATE_EXIT,
)


class ExcusedCrash(msgspec.Struct, frozen=True):
    node: str
    at_ns: int  # of the first occurrence
    kind: CrashKind
    signature: str  # the one that it would have as a violation
    message: str
    excuse: str
    count: int = 1
    stack: tuple[str, ...] = ()
    rule: str = ""  # that has given the excuse

    @property
    def identity(self) -> tuple[str, str]:
        """Tells crashes apart. Aborts whose cause is uncertain share a signature, such as `exit/signal 6`."""
        has_own_message = self.kind in {CrashKind.ASSERTION, CrashKind.ABORT}
        return self.signature, error_signature(self.message) if has_own_message else ""

    def describe(self) -> str:
        when = f"at {self.at_ns / SECOND:.1f} s" if self.at_ns >= 0 else "before the load"
        quote = f"; it wrote: {self.message}" if self.message else ""
        return f"{self.kind} of {self.node} {when}, expected since {self.excuse}{quote}"


def merge_excused_crashes(crashes: Iterable[ExcusedCrash]) -> list[ExcusedCrash]:
    """Counts the repeats of each crash, and puts the most severe first."""
    repeats: dict[tuple[str, ...], list[ExcusedCrash]] = {}
    for crash in sorted(crashes, key=rank_excused_crash):
        repeats.setdefault((crash.node, crash.excuse, *crash.identity), []).append(crash)
    return [replace(same[0], count=len(same)) for same in repeats.values()]


def rank_excused_crash(crash: ExcusedCrash) -> tuple[int, int]:
    return KINDS_BY_SEVERITY.index(crash.kind), crash.at_ns


def summarize_excused_crashes(crashes: Sequence[ExcusedCrash]) -> list[str]:
    """Returns one line, or none if nothing has crashed."""
    if not crashes:
        return []
    worst, count = min(crashes, key=rank_excused_crash), sum(crash.count for crash in crashes)
    example = replace(worst, message=textwrap.shorten(worst.message, MAX_SUMMARY_QUOTE_LENGTH, placeholder=" ..."))
    return [f"1 crash: {example.describe()}" if count == 1 else f"{count} crashes, such as: {example.describe()}"]


def describe_excused_crashes(crashes: Iterable[ExcusedCrash]) -> list[str]:
    return [
        f"{crash.describe()} ({f'{crash.count} times, ' if crash.count > 1 else ''}signature {crash.signature})"
        for crash in crashes
    ]

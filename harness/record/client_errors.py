"""Collects the errors that clients got during a run, so that they can be shown if the run does not pass."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable

import msgspec

from splitbrain.harness.cluster import Completion, OperationAttempt
from splitbrain.harness.nodes.error_lines import TIMEOUT_ERROR
from splitbrain.harness.outcome import Outcome

MAX_ERRORS_SHOWN = 5
# A compare-and-set reports these errors when it is rejected, for example because the key has another value. That is a
# normal result, so they do not count as client errors.
CAS_REJECTIONS = frozenset({"cas-mismatch", "cas-refused"})
# This pattern matches numbers that vary between occurrences of one error, as in "n2" or ":8080". It does not match a
# short standalone number such as the 503 in "HTTP 503", because different status codes are different errors.
VARIABLE_NUMBERS = re.compile(r"\d{4,}|(?<=[A-Za-z.:-])\d+")


class FailedOperation(msgspec.Struct, frozen=True):
    """An operation that ended with an error, or that hit a bug in the adapter and then succeeded on a retry."""

    at_ns: int
    workload: str
    f: str
    attempts: tuple[OperationAttempt, ...]  # Only the failed attempts are kept.
    succeeded_later: bool = False

    @property
    def timed_out(self) -> bool:
        return any(TIMEOUT_ERROR.search(attempt.error) for attempt in self.attempts)

    @property
    def adapter_error(self) -> str | None:
        """Returns the first programming error that the adapter raised for this operation, with its file and line."""
        return next((attempt.adapter_error for attempt in self.attempts if attempt.adapter_error), None)


class ClientError(msgspec.Struct, frozen=True):
    """One kind of error, and the number of operations that got it."""

    message: str
    count: int
    in_adapter: bool = False  # Whether the error is a bug in the adapter rather than in the store or the network.
    operations: tuple[str, ...] = ()  # `operations` holds the kinds of operations that got the error, such as "read".


def is_failed_operation(completion: Completion) -> bool:
    """Returns whether an operation ended in an error. A rejected compare-and-set does not count as an error."""
    return not any(attempt.succeeded or attempt.error in CAS_REJECTIONS for attempt in completion.attempts)


def list_most_frequent_errors(failed_operations: Iterable[FailedOperation]) -> list[ClientError]:
    """Returns the errors that clients got most often.

    If the adapter has raised programming errors, the most frequent one is always included. Messages that differ only in
    ids count as one error, and the first such message is shown, as one line.
    """
    counts: Counter[tuple[str, bool, str]] = Counter()
    for operation in failed_operations:
        errors = [
            (attempt.adapter_error or attempt.error, bool(attempt.adapter_error)) for attempt in operation.attempts
        ]
        counts.update((message, in_adapter, operation.f) for message, in_adapter in dict.fromkeys(errors))
    groups: dict[str, ClientError] = {}
    for (message, in_adapter, f), count in counts.items():
        pattern = VARIABLE_NUMBERS.sub("#", message)
        group = groups.get(pattern, ClientError(" ".join(message.split()), 0, in_adapter))
        operations = tuple(sorted({*group.operations, f}))
        groups[pattern] = msgspec.structs.replace(group, count=group.count + count, operations=operations)
    ranked = sorted(groups.values(), key=lambda error: -error.count)
    top_errors = ranked[:MAX_ERRORS_SHOWN]
    if not any(error.in_adapter for error in top_errors):
        top_errors += [error for error in ranked if error.in_adapter][:1]
    return top_errors


def select_client_errors_to_show(errors: Iterable[ClientError], outcome: str) -> list[ClientError]:
    """Returns the client errors to print with a run's outcome.

    Faults cause client errors in every run. So if the run has passed, only errors from bugs in the adapter are
    returned.
    """
    return [error for error in errors if error.in_adapter or outcome != Outcome.PASS]

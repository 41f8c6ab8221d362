"""Defines operations and the interface of the generators that produce them.

A generator is pure, as in jepsen-io/generator: its output depends only on its seed, on the `now` argument and on the
completions that it has observed. It reads no clock, starts no thread and never sleeps. The run loop calls `next_op`
as long as a worker is free.
"""

from __future__ import annotations

from typing import Any, Protocol

import msgspec

GENERATOR_VERSION = 5
"""The version of the built-in generators. A scenario records it, so that its seed always gives the same requests.

Version 2 added compare-and-sets on missing keys, version 3 the folder rounds of `ordered`, and version 4 further
requests on keys with a timer, and reads on both sides of a compaction. Version 5 protects the evidence of lost updates
on real nodes (`evidence.py`).
"""
ASKED_BY_ANYBODY = -1
"""The `process` of an operation that any client may invoke."""
READS = frozenset({"read", "get", "contains"})
DRAIN = "drain"
"""The final operation of a work queue. It empties the queue, so every element must have been delivered afterwards."""
# What a cas on a missing key expects. Nil and 0 would not do: many stores take them to mean "create the key".
UNWRITTEN_VALUE = 999_999_999


def is_cas_on_missing_key(f: str, value: object) -> bool:
    return f == "cas" and isinstance(value, list) and value[:1] == [UNWRITTEN_VALUE]


def is_read(f: str, value: Any) -> bool:
    """Returns whether an operation is read-only, judging by its request alone.

    This includes read-only transactions, and Kafka-style polls that give an explicit offset.
    """
    return f in READS or (f == "txn" and all(step[0] == "r" for step in value)) or (f == "poll" and type(value) is int)


class Op(msgspec.Struct, frozen=True):
    """An operation that a client should invoke, or the result of one. A result has the `type` "ok", "fail" or "info".

    `value` is the argument: the new value for a write, [expected, new] for a cas, the element for an append, and None
    for a read. In the result of a successful read, `value` is the value that was read.

    `process` identifies the client that invoked the operation. A generator sets `process` only if the operation must be
    sent by one particular client.
    """

    workload: str
    f: str
    key: str
    value: Any = None
    type: str = "invoke"
    process: int = ASKED_BY_ANYBODY
    error: str = ""

    def list_keys(self) -> list[str]:
        if self.f == "txn":
            return [step[1] for step in self.value]
        return [self.key]

    def list_written_keys(self) -> list[str]:
        """Takes an update."""
        if self.f == "txn":
            return list(dict.fromkeys(key for f, key, _ in self.value if f != "r"))
        return [self.key]

    def strip_step_values(self) -> Any:
        """Returns the argument, without the values of a transaction's steps, which may hold the results of reads."""
        if self.f == "txn":
            return [step[:2] for step in self.value]
        return self.value


class Binder(Protocol):
    """Fills in the parts of requests that come from the store, such as versions. They differ in each replay."""

    def bind(self, op: Op) -> Op | None:
        """Returns the operation to send and to record, or None to skip it."""

    def observe(self, invoked: Op, completed: Op) -> None: ...


class Generator(Protocol):
    """Produces a workload's operations from its seed, the time, and the completions that it has observed."""

    def next_op(self, now: int, free: int) -> Op | None:
        """Returns the next operation, or None if there is none at the moment.

        `now` is the time in nanoseconds, and `free` is the number of idle workers.
        """

    def observe(self, op: Op) -> None:
        """Receives each completion (ok, fail or info), in the order of the history."""

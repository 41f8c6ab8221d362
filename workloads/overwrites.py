"""Describes how the updates of each kind of workload erase earlier ones, for `evidence.py`.

A *cell* is the smallest thing that an update overwrites: a register, one key of a transaction, one element of a set. An
update is *blind* if its result does not depend on what it erases. A write is blind. A compare-and-set is not, since it
fails if the expected value was lost. Appends and increments erase nothing.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from typing import Any

from msgspec.structs import replace

from splitbrain.workloads.generator import ASKED_BY_ANYBODY, Op
from splitbrain.workloads.locks import LOCK, OWNED_LOCK, REENTRANT_LOCK
from splitbrain.workloads.ordered.kinds import PLAIN_KEYS
from splitbrain.workloads.queues import PILE_MODELS
from splitbrain.workloads.transactions import MAX_STEPS
from splitbrain.workloads.workload import REGISTER_MODELS, Workload

FIRST_SPARE_NUMBER = 1_000_000  # far beyond the generators' keys
WHOLE_KEY = ""
KEY_NUMBER = re.compile(r"\d+")
QUEUE_MODELS = PILE_MODELS | {"work-queue", "unordered-work-queue"}


class Overwrites:
    """The rules for registers. A cell is named within its operation's `key`."""

    can_move = True
    numbers_per_move = 1

    def __init__(self, workload: Workload) -> None:
        self.workload = workload

    def is_blind(self, update: Op) -> bool:
        return update.f != "cas"

    def is_removal(self, update: Op) -> bool:
        return update.f in {"delete", "delete-range", "remove"}

    def list_written_cells(self, update: Op, known: Collection[Any]) -> list[Any]:
        """`known` has the cells of the update's key that have been written before."""
        return [WHOLE_KEY]

    def list_read_cells(self, read: Op) -> list[Any]:
        return [WHOLE_KEY]

    def build_reads(self, update: Op, cells: Collection[Any]) -> list[Op]:
        """Returns the reads that show these cells of the update's key."""
        return self.workload.build_reads([update])

    def move(self, update: Op, number: int) -> Op:
        """Returns the same update on the key with this number."""
        return replace(update, key=_renumber(update.key, number))

    def build_successor(self, update: Op) -> Op | None:
        """Returns the only update that can follow this one on a spare key, or None if any can."""
        return None


class ElementOverwrites(Overwrites):
    """An add or remove does return what it has found, but not if its outcome is unknown."""

    def list_written_cells(self, update: Op, known: Collection[Any]) -> list[Any]:
        return [update.value]

    def list_read_cells(self, read: Op) -> list[Any]:
        return [read.value]

    def build_reads(self, update: Op, cells: Collection[Any]) -> list[Op]:
        return [Op(self.workload.name, self.workload.final, update.key, element) for element in cells]

    def move(self, update: Op, number: int) -> Op:
        (element,) = self.workload.final_arguments(())
        return replace(update, key=_renumber(update.key, number), value=element)


class QueueOverwrites(Overwrites):
    """A removal with an unknown outcome explains the loss of any element. Only emptying a queue reads it."""

    def is_removal(self, update: Op) -> bool:
        return update.f != self.workload.update


class LockOverwrites(Overwrites):
    """A lock has no read, and a refusal proves nothing. A lost update shows when the store accepts it a second time.

    A release with an unknown outcome explains the loss of an acquire. So releases move, and the generator's locks stay
    taken while clients go on competing for them. A spare lock is acquired and released in turn.
    """

    def is_blind(self, update: Op) -> bool:
        return update.f == "release"

    def move(self, update: Op, number: int) -> Op:
        holder = None if self.workload.owned else number
        return Op(update.workload, "acquire", _renumber(update.key, number), holder)

    def build_successor(self, update: Op) -> Op | None:
        process = update.process if self.workload.owned else ASKED_BY_ANYBODY
        return replace(update, f="release", process=process) if update.f == "acquire" else None


class TransactionOverwrites(Overwrites):
    numbers_per_move = MAX_STEPS

    def is_blind(self, update: Op) -> bool:
        first_steps = {key: f for f, key, _ in reversed(update.value)}
        return any(f != "r" for f in first_steps.values())

    def list_written_cells(self, update: Op, known: Collection[Any]) -> list[Any]:
        return update.list_written_keys()

    def list_read_cells(self, read: Op) -> list[Any]:
        return read.list_keys()

    def build_reads(self, update: Op, cells: Collection[Any]) -> list[Op]:
        return self.workload.final_ops([(update.key, [["r", cell, None] for cell in cells])])

    def move(self, update: Op, number: int) -> Op:
        """Keys that share their number, as m3-a and m3-b do, go on sharing it."""
        old_numbers = [KEY_NUMBER.findall(key) for key in update.list_keys()]
        steps = zip(update.value, map(old_numbers.index, old_numbers), strict=True)
        return replace(update, value=[[f, _renumber(key, number + offset), value] for (f, key, value), offset in steps])


class OrderedOverwrites(Overwrites):
    """An operation's `key` is the prefix of a round."""

    def is_blind(self, update: Op) -> bool:
        if update.f == "transaction":
            unguarded = update.value.get("else" if "guards" in update.value else "then", ())
            return any(step["f"] not in {"get", "scan"} for step in unguarded)
        return update.f != "compact" and update.value.get("if", {"exists": True}) == {"exists": True}

    def list_written_cells(self, update: Op, known: Collection[Any]) -> list[Any]:
        steps = [{"f": update.f, **update.value}, *update.value.get("then", ()), *update.value.get("else", ())]
        keys = [step["key"] for step in steps if step["f"] in {"put", "delete"}]
        return [*keys, *known] if any(step["f"] == "delete-range" for step in steps) else keys

    def list_read_cells(self, read: Op) -> list[Any]:
        return [read.value["key"]] if read.f == "get" and read.value.keys() == {"key"} else []

    def build_reads(self, update: Op, cells: Collection[Any]) -> list[Op]:
        return [Op(self.workload.name, "get", update.key, {"key": cell}) for cell in cells]

    def move(self, update: Op, number: int) -> Op:
        """Drops the conditions, which were drawn for the keys of the round."""
        request = {name: value for name, value in update.value.items() if name not in {"if", "guards", "else"}}
        if "key" in request:
            request["key"] = PLAIN_KEYS[0]
        if "then" in request:
            keys = [step.get("key") for step in request["then"]]
            request["then"] = [
                {**step, "key": PLAIN_KEYS[keys.index(step["key"])]} if "key" in step else step
                for step in request["then"]
            ]
        return replace(update, key=_renumber(update.key, number).replace("/", "-"), value=request)


class UnknownOverwrites(Overwrites):
    """In a user's workload, any update may erase its key. Only its generator can name a key, so nothing is moved."""

    can_move = False

    def is_blind(self, update: Op) -> bool:
        return True


def is_checked_by_repeating(update: Op) -> bool:
    """Returns whether this, as the last update of its key, is sent again in place of the key's final operation.

    That is the release of a spare lock. A fenced lock belongs to a client, which the final phase cannot choose.
    """
    is_release = update.f == "release" and update.workload in {LOCK.name, OWNED_LOCK.name, REENTRANT_LOCK.name}
    return is_release and any(int(number) >= FIRST_SPARE_NUMBER for number in KEY_NUMBER.findall(update.key))


def build_final_ops(workload: Workload, requests: Iterable[tuple[str, Any]], last_updates: Iterable[Op]) -> list[Op]:
    """Takes the keys and arguments that were used, and the last acknowledged update of any of those keys."""
    repeated = {op.key: Op(op.workload, op.f, op.key, op.value) for op in last_updates if is_checked_by_repeating(op)}
    others = [(key, value) for key, value in requests if key not in repeated]
    return [*(workload.final_ops(others) if others else ()), *repeated.values()]


def _renumber(key: str, number: int) -> str:
    """The key keeps its form, on which an adapter may rely."""
    return KEY_NUMBER.sub(str(number), key)


OVERWRITES_BY_MODEL: dict[str, type[Overwrites]] = {
    **dict.fromkeys(REGISTER_MODELS, Overwrites),
    **dict.fromkeys(sorted(QUEUE_MODELS), QueueOverwrites),
    **dict.fromkeys(("rw-register", "txn"), TransactionOverwrites),
    **dict.fromkeys(("mutex", "owner-lock", "reentrant-lock", "fencing-lock"), LockOverwrites),
    "set": ElementOverwrites,
    "ordered": OrderedOverwrites,
    # A transfer erases nothing. But among dozens of concurrent ones, the checker cannot prove in time that one is lost.
    "bank": Overwrites,
}
"""The updates of the other built-in models erase nothing."""

"""Provides operations for models other than registers and lists: small fixed sets, and plausible random ones."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import Any

from splitbrain.checker.models.base import Model
from splitbrain.checker.models.catalog import MODELS, make_model

Shape = tuple[str, Any, Any]
"""An operation without its timing: function, argument and result."""

QUEUE_SHAPES: list[Shape] = [
    ("enqueue", 1, None),
    ("enqueue", 2, None),
    ("dequeue", None, 1),
    ("dequeue", None, 2),
    ("dequeue", None, None),
]
SET_SHAPES: list[Shape] = [
    *(("add", 1, result) for result in (True, False, None)),
    *(("remove", 1, result) for result in (True, False)),
    *(("contains", 1, result) for result in (True, False)),
]
GROW_ONLY_SET_SHAPES: list[Shape] = [
    ("add", 1, None),
    ("add", 2, None),
    ("read", None, []),
    ("read", None, [1]),
    ("read", None, [2]),
    ("read", None, [2, 1]),
    ("read", None, [1, 1]),
]
COUNTER_SHAPES: list[Shape] = [
    ("add", 1, None),
    ("add", 2, None),
    ("add", -1, None),
    *(("read", None, total) for total in (0, 1, 2, 3)),
]
LOCK_SHAPES: list[Shape] = [
    *((f, owner, None) for f in ("acquire", "release") for owner in ("a", "b")),
]
TOKEN_SHAPES: list[Shape] = [("acquire", None, 1), ("acquire", None, 2), ("release", None, None)]
KEY_SHAPES: list[Shape] = [
    ("put", [], None),
    ("append", 1, None),
    ("append", 2, None),
    ("cas", [[], [2]], None),
    ("delete", None, None),
    ("get", None, None),
    ("get", None, [1]),
    ("get", None, [2, 1]),
]
STRING_SHAPES: list[Shape] = [
    ("append", "a", None),
    ("put", "b", None),
    ("cas", ["a", "b"], None),
    ("delete", None, None),
    ("get", None, ""),
    ("get", None, "ba"),
]

SHAPES: dict[str, list[Shape]] = {
    "set": SET_SHAPES,
    "grow-only-set": GROW_ONLY_SET_SHAPES,
    "set-full": GROW_ONLY_SET_SHAPES,
    "counter": COUNTER_SHAPES,
    "queue": QUEUE_SHAPES,
    "unordered-queue": QUEUE_SHAPES,
    "semaphore": LOCK_SHAPES,
    "comments": [("write" if f == "add" else f, *rest) for f, *rest in GROW_ONLY_SET_SHAPES],
    "stack": [(f.replace("enqueue", "push").replace("dequeue", "pop"), *rest) for f, *rest in QUEUE_SHAPES],
    "owner-lock": LOCK_SHAPES,
    "reentrant-lock": LOCK_SHAPES,
    "fencing-lock": TOKEN_SHAPES,
    "unique-ids": [("generate", None, 1), ("generate", None, 2)],
    "key-value": KEY_SHAPES,
    "kv": STRING_SHAPES,
}
"""Maps the name of each model to a few of its operations."""


def make_linearizable_model(name: str) -> Model:
    """Creates the model, with its `linearizable` option enabled if it has one."""
    if "linearizable" in MODELS[name].options:
        return make_model(name, linearizable=True)
    return make_model(name)


def random_shape(rng: Random, name: str, number: int, previous: Sequence[Shape]) -> Shape:
    """Draws an operation of the named model that is often, but not always, correct after the previous ones."""
    if name in {"queue", "unordered-queue"}:
        return _draw_container_shape(rng, "enqueue", "dequeue", number, previous)
    if name == "stack":
        return _draw_container_shape(rng, "push", "pop", number, previous)
    if name in {"grow-only-set", "set-full"}:
        return _draw_grow_only_set_shape(rng, number, previous)
    if name == "counter":
        return _draw_counter_shape(rng, previous)
    if name in {"owner-lock", "reentrant-lock", "semaphore"}:
        return rng.choice(["acquire", "release"]), rng.choice([None, "a", "b"]), None
    if name == "fencing-lock":
        if rng.choice(["acquire", "release"]) == "acquire":
            return "acquire", None, number + rng.randint(-1, 1)
        return "release", None, None
    if name == "unique-ids":
        return "generate", None, rng.randint(0, 20)
    return rng.choice(SHAPES[name])


def _draw_element(rng: Random, number: int, unique_rate: float) -> int:
    """Returns `number` at this rate, and otherwise 1, which may be a duplicate."""
    if rng.random() < unique_rate:
        return number
    return 1


def _draw_container_shape(rng: Random, insert: str, remove: str, number: int, previous: Sequence[Shape]) -> Shape:
    if rng.random() < 0.5:
        return insert, _draw_element(rng, number, unique_rate=0.93), None
    candidates = [value for f, value, _ in previous if f == insert]
    if rng.random() < 0.03:
        candidates.append(99)  # An element that was never inserted.
    if rng.random() < 0.9:
        removed = [result for f, _, result in previous if f == remove]
        candidates = [value for value in candidates if value not in removed]
    if candidates and rng.random() < 0.85:
        return remove, None, rng.choice(candidates)
    return remove, None, None


def _draw_grow_only_set_shape(rng: Random, number: int, previous: Sequence[Shape]) -> Shape:
    if rng.random() < 0.55:
        return "add", _draw_element(rng, number, unique_rate=0.95), None
    elements = [value for f, value, _ in previous if f == "add"]
    result = elements[: rng.randint(0, len(elements))]
    if rng.random() < 0.3:
        rng.shuffle(result)
        del result[rng.randint(0, len(result)) :]
    return "read", None, result


def _draw_counter_shape(rng: Random, previous: Sequence[Shape]) -> Shape:
    if rng.random() < 0.55:
        if len(previous) % 2:
            return "add", rng.choice([1, 1, 2, 3, -1]), None
        return "add", rng.choice([1, 1, 1, 0]), None
    amounts = [value for f, value, _ in previous if f == "add"]
    return "read", None, sum(amount for amount in amounts if rng.random() < 0.8)

"""Generates the operations of the workload `ordered`, one round after another.

A *race* is a few requests for one key that are sent at the same moment, so that they collide even at a low rate.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable
from itertools import count
from random import Random
from typing import Any

import msgspec

from splitbrain.checker.ordered.records import Request, list_request_kinds
from splitbrain.workloads.generator import GENERATOR_VERSION, Op
from splitbrain.workloads.ordered.kinds import REQUEST_KINDS, SHAPE_BY_KEY, SIZES_BY_KIND
from splitbrain.workloads.ordered.rounds import FOLDER_KINDS, Round
from splitbrain.workloads.request_kinds import GeneratorSettings

NAME = "ordered"
OPENING_RACE_PROBABILITY = 0.5
MAX_RACE_LENGTH = 5
# Earlier rounds are read again, since a fault may have damaged keys that nobody overwrites any more.
REVISIT_PROBABILITY = 0.05
REVISITED_ROUNDS = 50
# Requests beyond this go to another round, so that each can be checked. An unknown outcome stays open for good.
MAX_OPEN_REQUESTS = 8
MAX_ACTIVE_ROUNDS = 16
ROUNDS_PER_FOLDER_ROUND = 7
# Old reads rarely meet the edge of what the store has discarded, so this share of them aims at it.
COMPACTION_EDGE_PROBABILITY = 0.4
COMPACTION_EDGE_AGES = (-1, -1, -2, -3, -10)


class OrderedGenerator:
    generator_version = GENERATOR_VERSION  # lower for a scenario of an earlier release

    def __init__(self, seed: int) -> None:
        self._draw = Random(f"{seed}/workload/{NAME}")  # noqa: S311 - not used for cryptography
        self._edge_draw = Random(f"{seed}/workload/{NAME}/compaction")  # noqa: S311
        self._kinds = list(REQUEST_KINDS)
        self._round_numbers = count()
        self._values = count(1)
        self._rounds: deque[Round] = deque(maxlen=REVISITED_ROUNDS)
        self._active: deque[Round] = deque(maxlen=MAX_ACTIVE_ROUNDS)
        self._open_requests: Counter[str] = Counter()  # by the prefix of their round
        self._queue: deque[Op] = deque()
        self._written_keys: dict[tuple[str, str], None] = {}

    def apply_settings(self, settings: GeneratorSettings) -> None:
        self._kinds = [kind for kind in REQUEST_KINDS if kind not in settings.disabled_requests]
        self._queue.clear()
        self._active.clear()

    @property
    def is_in_race(self) -> bool:
        return bool(self._queue)

    def next_op(self, now: int, free: int) -> Op:
        if not self._queue:
            self._queue.extend(self._draw_ops(free))
        op = self._queue.popleft()
        if self.generator_version >= 4 and "compact" in self._kinds and op.f != "compact":
            self._aim_at_compaction(op.value)
        self._open_requests[op.key] += op.f != "compact"
        self._written_keys |= dict.fromkeys((op.key, read["key"]) for read in list_final_requests([op.value]))
        return op

    def observe(self, op: Op) -> None:
        if op.type != "info":
            self._open_requests[op.key] -= op.f != "compact"

    observe_dropped = observe

    def final_ops(self) -> list[Op]:
        keys = sorted(self._written_keys, key=lambda pair: (len(pair[0]), pair))
        return [Op(NAME, "get", prefix, {"key": key}) for prefix, key in keys]

    def _aim_at_compaction(self, request: dict[str, Any]) -> None:
        for step in (request, *request.get("then", ()), *request.get("else", ())):
            if "at" in step and self._edge_draw.random() < COMPACTION_EDGE_PROBABILITY:
                step["age"] = self._edge_draw.choice(COMPACTION_EDGE_AGES)

    def _draw_ops(self, free: int) -> list[Op]:
        draw = self._draw
        current = next((each for each in self._active if self._open_requests[each.prefix] < MAX_OPEN_REQUESTS), None)
        if current is None:
            current = self._draw_round()
            self._rounds.append(current)
            self._active.append(current)
            return self._draw_requests(current, "put", free, OPENING_RACE_PROBABILITY)
        if draw.random() < REVISIT_PROBABILITY:
            earlier = draw.choice(self._rounds)
            return self._draw_requests(earlier, "scan" if "scan" in earlier.enabled_functions else "get", free, 0)
        return self._draw_requests(current, current.draw_function(), free, current.race_probability)

    def _draw_round(self) -> Round:
        number = next(self._round_numbers)
        has_folders = self.generator_version >= 3 and FOLDER_KINDS.issubset(self._kinds)
        is_folder_round = has_folders and number % ROUNDS_PER_FOLDER_ROUND == 1
        return Round(number, self._draw, self._kinds, self._values, is_folder_round=is_folder_round)

    def _draw_requests(self, round_: Round, f: str, free: int, race_probability: float) -> list[Op]:
        key = round_.draw_key()
        is_contested = f == "put" and key in round_.contested_keys
        first = round_.draw_request(f, key)
        requests = [(f, first)]
        if is_contested or self._draw.random() < race_probability:
            has_condition = "if" in first or "guards" in first
            for _ in range(min(free, self._draw.randint(2, MAX_RACE_LENGTH)) - 1):
                if has_condition and self._draw.random() < 3 / 4:
                    requests.append((f, round_.copy_with_new_values(first)))
                else:
                    rival = round_.draw_function()
                    requests.append((rival, round_.draw_request(rival, key)))
        round_.remaining_requests -= len(requests)
        if round_.remaining_requests <= 0 and round_ in self._active:
            self._active.remove(round_)
        return [Op(NAME, function, round_.prefix, request) for function, request in requests]


def classify_request(f: str, value: Any) -> list[str]:
    """Returns the kinds that an invocation belongs to."""
    request = msgspec.convert(value, Request)
    kinds = list_request_kinds(f, request)
    kinds += [SHAPE_BY_KEY.get(step.key or "", "") for step in (request, *request.then, *request.otherwise)]
    kinds += [kind for kind, sizes in SIZES_BY_KIND.items() if request.size in sizes]
    if any(test and test.may_be_missing for test in (request.condition, *request.guards)):
        kinds.append("key:missing")
    return [kind for kind in dict.fromkeys(kinds) if kind in REQUEST_KINDS]


def list_final_requests(requests: Iterable[Any]) -> list[dict[str, str]]:
    """Returns a get for each key that these requests of one round may have written."""
    steps = (step for request in requests for step in (request, *request.get("then", ()), *request.get("else", ())))
    return [{"key": key} for key in sorted({step["key"] for step in steps if "value" in step})]

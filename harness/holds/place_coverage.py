"""Counts the places that threads have reached, and the holds at each, so that the least tried places come first."""

from __future__ import annotations

import copy
import math
import threading
from collections import Counter
from collections.abc import Callable, Iterable
from enum import StrEnum

import msgspec

from splitbrain.harness.holds.places import Place

MAX_PACKAGE_WEIGHT = 4.0


class Situation(StrEnum):
    """Each has its own counts. Otherwise followers would use up the turns of the code that they share with leaders."""

    LEADER = "leader"
    FOLLOWER = "follower"  # also any node of a store without a leader
    KILL = "kill"


class PlaceSummary(msgspec.Struct, frozen=True, order=True):
    holds: int
    reached: int  # This and the following fields count places.
    held: int
    killed: int

    def describe(self) -> str:
        return f"{self.reached:,} reached, {self.held:,} held, {self.killed:,} with a kill ({self.holds:,} holds)"


class PlaceCounts(msgspec.Struct):
    tries: dict[Situation, dict[str, int]] = {}  # by `Place.key`; 0 for a place that was only reached

    def add(self, other: PlaceCounts) -> None:
        for situation, added in other.tries.items():
            own = self.tries.setdefault(situation, {})
            for key, count in added.items():
                own[key] = own.get(key, 0) + count

    def summarize(self) -> PlaceSummary | None:
        """Returns None if no place was reached."""
        counts = [item for tries in self.tries.values() for item in tries.items()]
        if not counts:
            return None
        return PlaceSummary(
            holds=sum(count for _, count in counts),
            reached=len({key for key, _ in counts}),
            held=len({key for key, count in counts if count}),
            killed=sum(count > 0 for count in self.tries.get(Situation.KILL, {}).values()),
        )


def _find_package(key: str) -> str:
    folder, slash, name = key.partition("[")[0].rpartition("/")
    return folder + slash + name.partition(".")[0]


class PlaceCoverage:
    """The counts during one run, which the threads of its faults share."""

    def __init__(self) -> None:
        self.earlier = PlaceCounts()
        self._added = PlaceCounts()
        self._lock = threading.Lock()

    def make_try_counter(self, situation: Situation) -> Callable[[Place], int]:
        """Returns a function that says how often a place counts as tried.

        Tries in small packages count less, so that one large library does not take nearly all holds. Kills are too few
        for that: each place gets one before any gets two.
        """
        with self._lock:
            earlier, added = self.earlier.tries.get(situation, {}), self._added.tries.setdefault(situation, {})
            sizes = Counter(map(_find_package, earlier.keys() | added.keys()))
        largest = max(sizes.values(), default=1)
        weights = {package: min(MAX_PACKAGE_WEIGHT, math.sqrt(largest / size)) for package, size in sizes.items()}

        def count_tries(place: Place) -> int:
            key = place.key
            tries = earlier.get(key, 0) + added.get(key, 0)
            if situation is Situation.KILL or (key not in earlier and key not in added):
                return tries
            return int((tries + 1) / weights.get(_find_package(key), 1.0))  # The 1 orders the first round too.

        return count_tries

    def record(self, situation: Situation, reached: Iterable[Place], held: Iterable[Place]) -> None:
        with self._lock:
            counts = self._added.tries.setdefault(situation, {})
            for place in reached:
                counts.setdefault(place.key, 0)
            for place in held:
                counts[place.key] = counts.get(place.key, 0) + 1

    def copy_added_counts(self) -> PlaceCounts:
        with self._lock:
            return copy.deepcopy(self._added)

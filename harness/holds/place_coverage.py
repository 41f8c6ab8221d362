"""Counts the places that threads have reached, and the holds at each, so that the least tried places come first."""

import threading
from collections.abc import Iterable

import msgspec

from splitbrain.harness.holds.places import Place


class PlaceSummary(msgspec.Struct, frozen=True, order=True):
    holds: int
    reached: int  # This and the following fields count places.
    held: int
    killed: int

    def describe(self) -> str:
        return f"{self.reached:,} reached, {self.held:,} held, {self.killed:,} with a kill ({self.holds:,} holds)"


class PlaceCounts(msgspec.Struct):
    """The holds by `Place.key`, for each way in which a hold can end. A place that was only reached has 0."""

    resumed: dict[str, int] = {}
    killed: dict[str, int] = {}

    def select(self, *, kills: bool) -> dict[str, int]:
        return self.killed if kills else self.resumed

    def add(self, other: "PlaceCounts") -> None:
        for own, added in ((self.resumed, other.resumed), (self.killed, other.killed)):
            for key, count in added.items():
                own[key] = own.get(key, 0) + count

    def summarize(self) -> PlaceSummary | None:
        """Returns None if no place was reached."""
        counts = [*self.resumed.items(), *self.killed.items()]
        if not counts:
            return None
        return PlaceSummary(
            holds=sum(count for _, count in counts),
            reached=len({key for key, _ in counts}),
            held=len({key for key, count in counts if count}),
            killed=sum(count > 0 for count in self.killed.values()),
        )


class PlaceCoverage:
    """The counts during one run, which the threads of its faults share."""

    def __init__(self) -> None:
        self.earlier = PlaceCounts()
        self._added = PlaceCounts()
        self._lock = threading.Lock()

    def count_tries(self, place: Place, *, kills: bool) -> int:
        key = place.key
        return self.earlier.select(kills=kills).get(key, 0) + self._added.select(kills=kills).get(key, 0)

    def record(self, reached: Iterable[Place], held: Iterable[Place], *, kills: bool) -> None:
        with self._lock:
            counts = self._added.select(kills=kills)
            for place in reached:
                counts.setdefault(place.key, 0)
            for place in held:
                counts[place.key] = counts.get(place.key, 0) + 1

    def copy_added_counts(self) -> PlaceCounts:
        with self._lock:
            return PlaceCounts(dict(self._added.resumed), dict(self._added.killed))

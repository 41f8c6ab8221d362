"""What a trial has found: in which method of the adapter, what is wrong there, and what to do about it.

Only what no store can explain makes an adapter wrong. What a broken store may have done as well is a warning, which names both
explanations: the run goes on, and judges the store.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from splitbrain.harness.adapters.loader import AdapterCapabilities


class AdapterFinding(msgspec.Struct, frozen=True):
    """One thing that is wrong."""

    method: str
    location: str = msgspec.field(name="place")  # "etcd.py:31"; "" where the method has no place of its own
    problem: str = msgspec.field(name="says")  # what is wrong, without its subject
    advice: str
    store_explanation: str = msgspec.field(
        default="", name="store"
    )  # what is wrong if the adapter is right; "": then nothing could explain it

    @property
    def message(self) -> str:
        """The whole of it."""
        if not self.method:  # somebody else's sentence
            return self.problem
        at = f" ({self.location})" if self.location else ""
        either = (
            f"Either {self.store_explanation}, or the adapter is wrong. In that case: "
            if self.store_explanation
            else ""
        )
        return f"{self.method}(){at} {self.problem}. {either}{self.advice}"


class AdapterFindings:
    """Gathers them: the first about a method tells its cause, and what follows from that is left out."""

    def __init__(self, offer: AdapterCapabilities) -> None:
        self._places = offer.method_locations
        self.found: list[AdapterFinding] = []
        self.notes: list[str] = []  # what is no mistake, but good to know
        self.failover = 0.0  # seconds until another node led; 0: none did, or that was not tried

    def add(self, method: str, says: str, advice: str, store: str = "") -> None:
        """A method is wrong, or, if something can be wrong with the `store` instead, one of the two is."""
        method = method.replace("-", "_")
        if not self.about(method):
            self.found.append(AdapterFinding(method, self._places.get(method, ""), says, advice, store))

    def sound(self, pairs: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
        """Those of which nothing is known against either method."""
        return [pair for pair in pairs if not self.about(*pair)]

    def about(self, *methods: str) -> bool:
        """Whether something is known against one of these methods."""
        return any(each.method in {method.replace("-", "_") for method in methods} for each in self.found)

"""Searches keys one by one although quotas link them, by choosing which keys meet each quota.

A *claim* says that one mask of a quota is met. A *component* is a set of keys that something other than quotas links,
and usually one key. Given its claims, each component can be searched alone, since linearizability is local.

A *conflict* is a minimal set of claims that leaves a component without an order. One of them must be dropped, and its
quota must do with its other masks. Sets of claims are bit masks.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Generator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from ..verdict import INVALID, UNKNOWN, VALID
from .access import Access
from .order_search import OrderSearch, iter_indexes


class _Component(NamedTuple):
    initial: int
    accesses: list[Access]
    claims: int
    has_order: dict[int, bool]  # by the claims that were made


class QuotaSearch:
    """Ignores revisions. Its generators yield the number of steps that they have taken, so that it can be paused."""

    def __init__(self, accesses: Sequence[Access], initial: int) -> None:
        self._claims: list[Access] = []
        self._quotas: list[tuple[int, int]] = []  # the claims of each, and how many of them it needs
        for access in accesses:
            if quota := access.quota:
                self._quotas.append(((1 << len(quota.masks)) - 1 << len(self._claims), quota.least))
                self._claims += [replace(access, quota=quota._replace(masks=[mask], least=1)) for mask in quota.masks]
        others = [access for access in accesses if not access.quota]
        self._components = _split_into_components(others, self._claims, initial)
        self.component_count = len(self._components)
        self._progress = self._search()
        self._verdict: str = UNKNOWN

    def run(self, steps: int) -> str:
        """Returns VALID or INVALID, or UNKNOWN if it needs more steps. It can then be called again."""
        try:
            while steps > 0 and self._verdict == UNKNOWN:
                steps -= next(self._progress)
        except StopIteration as end:
            self._verdict = VALID if end.value else INVALID
        return self._verdict

    def _search(self) -> Generator[int, None, bool]:
        if any(claims.bit_count() < least for claims, least in self._quotas):
            return False
        conflicts: list[int] = []
        stack = [(0, 0)]  # the claims that are dropped, and those that another branch drops
        while stack:
            dropped, fixed = stack.pop()
            made = 0
            for claims, least in self._quotas:
                left = list(iter_indexes(claims & ~dropped))
                made |= sum(1 << index for index in left[:least])
                if len(left) == least:
                    fixed |= claims
            yield len(self._quotas)
            # The newest conflicts come first, so that the branches which did not cause them end soon.
            choices = [conflict & ~fixed for conflict in reversed(conflicts) if not conflict & dropped]
            if not choices:
                conflict = yield from self._find_conflict(made)
                if conflict is None:
                    return True
                conflicts.append(conflict)
                choices = [conflict & ~fixed]
            choice = min(choices, key=int.bit_count)
            for index in iter_indexes(choice):
                choice ^= 1 << index
                stack.append((dropped | 1 << index, fixed | choice))
        return False

    def _find_conflict(self, made: int) -> Generator[int, None, int | None]:
        for component in self._components:
            if not (yield from self._has_order(component, made & component.claims)):
                return (yield from self._minimize(component, 0, made & component.claims))
        return None

    def _minimize(self, component: _Component, given: int, claims: int) -> Generator[int, None, int]:
        """Returns a minimal part of the claims that leaves no order together with the given ones (QuickXplain)."""
        if not (yield from self._has_order(component, given)):
            return 0
        indexes = list(iter_indexes(claims))
        if len(indexes) == 1:
            return claims
        half = sum(1 << index for index in indexes[: len(indexes) // 2])
        needed = yield from self._minimize(component, given | half, claims ^ half)
        return needed | (yield from self._minimize(component, given | needed, half))

    def _has_order(self, component: _Component, claims: int) -> Generator[int, None, bool]:
        if claims not in component.has_order:
            accesses = component.accesses + [self._claims[index] for index in iter_indexes(claims)]
            search, verdict, steps = OrderSearch(accesses, component.initial), UNKNOWN, len(accesses) // 2 + 1
            while verdict == UNKNOWN:
                verdict = search.run(steps)
                yield steps
            component.has_order[claims] = verdict == VALID
        return component.has_order[claims]


def _split_into_components(accesses: Sequence[Access], claims: Sequence[Access], initial: int) -> list[_Component]:
    # What touches no bit gets the lowest one, since it may still require a key that the round does not have.
    access_masks = [access.tested | access.clears or 1 for access in accesses]
    claim_masks = [claim.tested or 1 for claim in claims]
    alternatives: dict[int, int] = defaultdict(int)  # by row
    for access, mask in zip(accesses, access_masks, strict=True):
        if access.is_atomic:
            alternatives[access.call.row] |= mask
    parts: list[int] = []
    for mask in dict.fromkeys([*access_masks, *claim_masks, *alternatives.values()]):
        merged = mask | sum(part for part in parts if part & mask)
        parts = [*(part for part in parts if not part & mask), merged]
    return [
        _Component(
            initial & part,
            [access for access, mask in zip(accesses, access_masks, strict=True) if mask & part],
            sum(1 << index for index, mask in enumerate(claim_masks) if mask & part),
            {},
        )
        for part in parts
    ]

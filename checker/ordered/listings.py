"""Checks what can be told from a list of keys alone: order, repeats, bounds and length."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import pairwise

from .anomalies import OUT_OF_RANGE, OVER_LIMIT, REPEATED, UNSORTED
from .records import Request, Response
from .states import KeyBits
from .wording import quote


def find_listing_errors(request: Request, response: Response) -> Iterator[tuple[str, str, str]]:
    """Yields (rule, key, explanation)."""
    keys, groups = [entry[0] for entry in response.entries], response.groups
    for key in response.strays:
        yield OUT_OF_RANGE, "", f"Key {quote(key)} lacks the prefix of the request."
    for key in keys:
        if not request.covers(key) or (request.delimiter and request.find_group(key)):
            yield OUT_OF_RANGE, key, f"The request does not ask for key {quote(key)}."
    for group in groups:
        if not group.startswith(request.prefix) or request.find_group(group) != group:
            yield OUT_OF_RANGE, group, f"The request does not ask for the group {quote(group)}."
    length = len(keys) + len(groups)
    if request.limit is not None and length > request.limit and not request.paged:
        yield OVER_LIMIT, "", f"The limit is {request.limit}, and the response has {length} keys."
    for names in (keys, groups):
        if len(names) < 2:
            continue
        if len(set(names)) < len(names):
            if not response.repeats:
                key = next(name for name in names if names.count(name) > 1)
                yield REPEATED, key, f"Key {quote(key)} is listed {names.count(key)} times."
        elif not response.unsorted and not request.previous:
            for first, second in pairwise(names):
                if (first > second) != request.reverse:
                    yield UNSORTED, second, f"Key {quote(first)} is listed before {quote(second)}."
                    break


def list_covered_keys(request: Request, response: Response, keys: Iterable[KeyBits]) -> list[KeyBits]:
    """Returns the keys that the response shows as missing unless it has an entry for them."""
    covered = [key for key in keys if request.covers(key.name)]
    if request.delimiter:
        # Stores differ on whether they list a group that starts before the range.
        groups = [(key, request.find_group(key.name)) for key in covered]
        covered = [
            key for key, group in groups if not group or (group not in response.groups and request.covers(group))
        ]
    if not response.more:
        return covered
    listed = [*(entry[0] for entry in response.entries), *response.groups]
    if response.unsorted or not listed:
        return []
    if request.reverse:
        return [key for key in covered if key.name > min(listed)]
    return [key for key in covered if key.name < max(listed)]

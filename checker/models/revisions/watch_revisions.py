"""Finds the revision of each write and delete in a history of the model `watch`.

A revision is either the bare result of the update, or is *named*, as in `{"revision": 7}`. A number that may be
something else counts as no revision, because it could accuse a correct store.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Sequence
from itertools import accumulate
from typing import Any

from ...history import FAIL, OK, Op, freeze
from ...watches.watch_event_types import KeyChange, KeyUpdate
from ..base import is_integer
from .version_fields import list_case_style_variants, normalize_version

# "version" is missing on purpose: it usually counts the changes of one key.
_NAMES = ("mod_revision", "resource_version", "modify_index", "revision", "rev")
REVISION_FIELDS = tuple(spelling for name in _NAMES for spelling in sorted(list_case_style_variants(name)))
_FIELD_RANKS = {name: REVISION_FIELDS.index(name) for name in REVISION_FIELDS}
_COUNTS_AND_STATUSES = frozenset({0, 1, 200, 201, 202, 204, 404})


def get_key(op: Op) -> str:
    return "" if op.key is None else str(op.key)


def parse_updates(operations: Sequence[Op], delivered: Collection[KeyChange]) -> list[KeyUpdate]:
    """Returns the writes and deletes. `delivered` has the changes that any watch delivered."""
    writes = _parse_function([op for op in operations if op.f == "write"], delivered)
    deletes = _parse_function([op for op in operations if op.f == "delete"], delivered)
    if any(_find_named_revision(delete.op) is not None for delete in deletes):
        return _forget_revisions_of_idle_deletes([*writes, *deletes])
    if all(delete.revision is None for delete in deletes):
        bare = [_create_update(delete.op, _parse_revision(delete.op.result)) for delete in deletes]
        if _do_deletes_fill_gaps(bare, writes):
            return _forget_revisions_of_idle_deletes([*writes, *bare])
    return [*writes, *deletes]


def _parse_function(operations: Sequence[Op], delivered: Collection[KeyChange]) -> list[KeyUpdate]:
    if any(op.type == OK and _find_named_revision(op) is not None for op in operations):
        return [_create_update(op, _find_named_revision(op)) for op in operations]
    if any(op.fields for op in operations):
        # A table's column counts as a field of the request, where a revision may also be a condition.
        in_request = [_create_update(op, _find_revision_field(op.fields)) for op in operations]
        if _do_watches_confirm(in_request, delivered):
            return in_request
    bare = [_create_update(op, _parse_revision(op.result)) for op in operations]
    numbered = [update for update in bare if update.revision is not None]
    are_echoes = all(update.op.result in (update.op.value, update.op.key) for update in numbered)
    are_counts = all(update.revision in _COUNTS_AND_STATUSES for update in numbered)
    if (are_echoes or are_counts) and not _do_watches_confirm(bare, delivered):
        return [update._replace(revision=None) for update in bare]
    return bare


def _create_update(op: Op, revision: int | None) -> KeyUpdate:
    value = freeze(op.value) if op.f == "write" else None
    return KeyUpdate(get_key(op), value, revision if op.type == OK else None, op)


def _parse_revision(content: Any) -> int | None:
    revision: Any = normalize_version(content)
    return revision if is_integer(revision) else None


def _find_revision_field(*records: Any) -> int | None:
    for record in records:
        if isinstance(record, dict):
            names = [name for name in record if name in _FIELD_RANKS and record[name] is not None]
            if names:
                return _parse_revision(record[min(names, key=_FIELD_RANKS.__getitem__)])
    return None


def _find_named_revision(op: Op) -> int | None:
    # A result that repeats the written value is the user's document, whatever its entries are called.
    return _find_revision_field(op.result_fields, None if op.result == op.value else op.result)


def _do_watches_confirm(updates: Sequence[KeyUpdate], delivered: Collection[KeyChange]) -> bool:
    """Returns whether the watches delivered some of these updates, and always at the supposed revision."""
    supposed = {KeyChange(revision, key, value) for key, value, revision, _ in updates if revision is not None}
    contents = {(change.key, change.value) for change in supposed}
    comparable = {change for change in delivered if (change.key, change.value) in contents}
    return bool(comparable) and comparable <= supposed


def _do_deletes_fill_gaps(deletes: Sequence[KeyUpdate], writes: Sequence[KeyUpdate]) -> bool:
    """Returns whether each supposed revision is the only possible one, as 200 is between updates at 199 and 201."""
    ops_by_revision = {update.revision: update.op for update in (*deletes, *writes)}
    for _, _, revision, op in deletes:
        if revision is None:
            continue
        previous, following = ops_by_revision.get(revision - 1), ops_by_revision.get(revision + 1)
        if previous is None or following is None or ops_by_revision[revision] is not op:
            return False
        if (previous.returned or 0) > op.invoked or (op.returned or 0) > following.invoked:
            return False
    return True


def _forget_revisions_of_idle_deletes(updates: Sequence[KeyUpdate]) -> list[KeyUpdate]:
    """Keeps the revision of a delete only if its key certainly existed.

    Stores such as etcd name their current revision in each response, even if there was nothing to delete.
    """
    by_key: dict[str, list[KeyUpdate]] = defaultdict(list)
    for update in sorted(updates, key=lambda update: update.revision or 0):
        if update.op.type != FAIL:
            by_key[update.key].append(update)
    effective = set()
    for ordered in by_key.values():
        # A delete without a revision is a rival: it may have removed the key between a write and the next delete.
        rivals = sorted(
            (op.invoked, op.returned or math.inf)
            for _, value, revision, op in ordered
            if value is None and revision is None
        )
        latest_returns = [-math.inf, *accumulate((returned for _, returned in rivals), max)]
        for previous, update, following in zip(ordered, ordered[1:], [*ordered[2:], None], strict=False):
            is_tied = following is not None and following.revision == update.revision
            has_rival = latest_returns[bisect_left(rivals, (update.op.returned or 0,))] > previous.op.invoked
            if previous.value is not None and previous.revision is not None and not is_tied and not has_rival:
                effective.add(update.op.invoked)
    return [
        update if update.value is not None or update.op.invoked in effective else update._replace(revision=None)
        for update in updates
    ]

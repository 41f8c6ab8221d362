"""Orders of versions that the answers alone do not show, but the user vouches for: linearizable keys, and revisions of the store.

If each key is linearizable by itself, its versions follow each other in real time: what a transaction left of a key (its last write,
else what it read) precedes what one that began after its return met first (what it read, else its first write). If the store says at
which revision it wrote a version, versions stand in the order of their revisions.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import groupby, pairwise
from typing import TypeAlias

from . import kernels
from .findings import AnomalyExample, Findings
from .graph import DependencyGraph, EdgeList
from .table import NEVER, NIL, WRITE

Order: TypeAlias = dict[int, dict[int, set[int]]]
"""Of keys, for each value those that were written later, as far as this is known."""


def order(findings: Findings, *, linearizable_keys: bool) -> Order:
    """The versions that are known to follow each other, and are different ones."""
    found: Order = {}
    pairs = _by_revisions(findings)
    for key, earlier, later in [*pairs, *(_in_real_time(findings) if linearizable_keys else ())]:
        if earlier != later:
            found.setdefault(key, {}).setdefault(earlier, set()).add(later)
    return found


def _by_revisions(findings: Findings) -> Iterator[tuple[int, int, int]]:
    revisions: dict[int, list[tuple[int, int]]] = {}
    for (key, version), revision in findings.table.revisions.items():
        revisions.setdefault(key, []).append((revision, version))
    for key, versions in revisions.items():
        groups = [[version for _, version in group] for _, group in groupby(sorted(versions), lambda each: each[0])]
        for before, after in pairwise(groups):
            yield from ((key, earlier, later) for earlier in before for later in after)


def _in_real_time(findings: Findings) -> Iterator[tuple[int, int, int]]:
    """Of the transactions that returned, only those are kept which no later one is known to follow: as many as ever ran at once."""
    table, committed = findings.table, findings.committed
    met: dict[tuple[int, int], int] = {}
    left: dict[tuple[int, int], int] = {}
    versions = table.versions().tolist()
    for owner, key, version in zip(table.owner.tolist(), table.key.tolist(), versions, strict=True):
        if committed[owner]:
            met.setdefault((key, owner), version)
            left[key, owner] = version
    moments = sorted(
        (moment, ends, key, owner)
        for key, owner in met
        for moment, ends in ((int(table.invoked[owner]), False), (int(table.returned[owner]), True))
        if moment < NEVER
    )
    newest: dict[int, set[int]] = {}
    before: dict[tuple[int, int], set[int]] = {}
    for _, ends, key, owner in moments:
        latest = newest.setdefault(key, set())
        if not ends:
            before[key, owner] = set(latest)
            yield from ((key, left[key, other], met[key, owner]) for other in latest)
        else:
            latest -= before.pop((key, owner))
            latest.add(owner)


def contradictions(findings: Findings, order: Order) -> set[int]:
    """Keys whose versions precede each other in a circle: an anomaly in itself, and no order to infer anything from."""
    table = findings.table
    numbers: dict[tuple[int, int], int] = {}
    edges = EdgeList(0)
    for key, following in order.items():
        for earlier, after in following.items():
            one = numbers.setdefault((key, earlier), len(numbers))
            for value in after:
                edges.add(one, numbers.setdefault((key, value), len(numbers)), kernels.WW, 0)
    edges.nodes = len(numbers)
    component, _ = DependencyGraph(table, edges).components(kernels.WW)
    members: dict[int, list[tuple[int, int]]] = {}
    for version, number in numbers.items():
        members.setdefault(int(component[number]), []).append(version)
    circles = sorted(versions for versions in members.values() if len(versions) > 1)
    initial = sorted((key, value) for key, following in order.items() for value in following if NIL in following[value])
    found = [*circles, *([each, (each[0], NIL)] for each in initial)]
    findings.found("cyclic-versions", len(found), _told(findings, found))
    return {versions[0][0] for versions in found}


def _told(findings: Findings, found: Iterable[list[tuple[int, int]]]) -> Iterator[AnomalyExample]:
    table = findings.table
    for versions in found:
        shown = " and ".join(table.show_value(value) for _, value in versions[:4])
        wanted = set(versions[:4])
        places = zip(table.owner.tolist(), table.kind.tolist(), table.key.tolist(), table.value.tolist(), strict=True)
        rows = {owner for owner, kind, key, value in places if kind == WRITE and (key, value) in wanted}
        yield AnomalyExample(
            tuple(sorted(rows)),
            f"the versions {shown} of key {table.show_key(versions[0][0])} would each have to precede the others",
        )

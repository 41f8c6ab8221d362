"""Which anomalies rule out which consistency models, and which models imply which others.

The models are those of Adya, "Weak Consistency" (1999: PL-1 to PL-3, cursor stability, the consistent views, snapshot isolation), Bailis et al.,
"Highly Available Transactions" (VLDB 2013), Cerone et al., "A Framework for Transactional Consistency Models with Atomic Visibility"
(CONCUR 2015), and Daudjee & Salem, "Lazy Database Replication with Snapshot Isolation" (VLDB 2006: what sessions and real time add). Their names,
and what each takes from whom, are Elle's.
"""

from __future__ import annotations

import difflib
from collections.abc import Iterable, Mapping
from functools import cache
from typing import NamedTuple

from ..explain.rules import LOST_WRITE
from ..models.base import ModelError
from .constraints import ANY_CYCLE, NONADJACENT, PROCESS, REALTIME, SINGLE

STRICT = "strict-serializable"
SUFFIXES = ("", PROCESS, REALTIME)
SERIAL = {"": "serializable", PROCESS: "strong-session-serializable", REALTIME: STRICT}
"""The models that forbid every cycle, by the edges that they add to the dependencies."""
CYCLES = ("G0", "G1c", "G-single", "G-nonadjacent", "G2-item")
VANISHING, FRACTURED_READ = "observed-transaction-vanishes", "fractured-read"
G_MONOTONIC, CAUSALITY, LONG_FORK, G_UPDATE = "G-monotonic", "causality-violation", "long-fork", "G-update"
"""The anomalies of `visibility.py`, which are looked for only if no cycle decides the model."""

WEAKER: dict[str, tuple[str, ...]] = {
    STRICT: ("strong-session-serializable", "strong-snapshot-isolation"),
    "strong-session-serializable": ("serializable", "strong-session-snapshot-isolation"),
    "strong-snapshot-isolation": ("strong-session-snapshot-isolation", "strong-read-committed"),
    "strong-session-snapshot-isolation": ("snapshot-isolation", "strong-session-read-committed"),
    "strong-read-committed": ("strong-session-read-committed", "strong-read-uncommitted"),
    "strong-session-read-committed": ("read-committed", "strong-session-read-uncommitted"),
    "strong-read-uncommitted": ("strong-session-read-uncommitted",),
    "strong-session-read-uncommitted": ("read-uncommitted",),
    "serializable": ("repeatable-read", "snapshot-isolation", "update-serializable"),
    "repeatable-read": ("cursor-stability", "monotonic-atomic-view"),
    "update-serializable": ("forward-consistent-view",),
    "snapshot-isolation": (
        "forward-consistent-view",
        "monotonic-snapshot-read",
        "parallel-snapshot-isolation",
        "prefix",
    ),
    "forward-consistent-view": ("consistent-view",),
    "consistent-view": ("cursor-stability", "monotonic-view"),
    "parallel-snapshot-isolation": ("causal-cerone", "update-atomic"),
    "prefix": ("causal-cerone",),
    "causal-cerone": ("read-atomic",),
    "update-atomic": ("read-atomic",),
    "read-atomic": ("monotonic-atomic-view",),
    "monotonic-atomic-view": ("read-committed",),
    "monotonic-snapshot-read": ("read-committed",),
    "monotonic-view": ("read-committed",),
    "cursor-stability": ("read-committed",),
    "read-committed": ("read-uncommitted",),
    "read-uncommitted": (),
}
"""Models, and the next weaker ones: a history that has the first has the others as well."""

ALIASES = {
    "PL-1": "read-uncommitted",
    "PL-2": "read-committed",
    "PL-CS": "cursor-stability",
    "PL-2L": "monotonic-view",
    "PL-MSR": "monotonic-snapshot-read",
    "PL-2+": "consistent-view",
    "PL-FCV": "forward-consistent-view",
    "PL-SI": "snapshot-isolation",
    "PL-2.99": "repeatable-read",
    "PL-3U": "update-serializable",
    "PL-3": "serializable",
    "PL-SS": STRICT,
    "conflict-serializable": "serializable",
    "strong-serializable": STRICT,
}
"""Other names of the same models."""

_FORBIDDEN: dict[str, tuple[str, ...]] = {
    # No history in Adya's sense holds an element twice, one that nobody wrote, or versions in a circle.
    "read-uncommitted": ("G0", "duplicate-elements", "cyclic-versions", "garbage-read"),
    "read-committed": ("G1a", "G1b", "G1c"),
    "cursor-stability": ("lost-update",),
    "update-atomic": ("lost-update",),
    "monotonic-atomic-view": (VANISHING,),
    "read-atomic": ("internal", "future-read", FRACTURED_READ),
    "monotonic-view": (G_MONOTONIC,),
    "monotonic-snapshot-read": (G_MONOTONIC,),
    "causal-cerone": (CAUSALITY,),
    "prefix": (LONG_FORK,),
    "update-serializable": (G_UPDATE,),
    "consistent-view": ("G-single",),
    "parallel-snapshot-isolation": ("G-single",),  # Cerone & Gotsman, PODC 2016, theorem 21
    "snapshot-isolation": ("G-nonadjacent",),
    "repeatable-read": ("G2-item",),
    "serializable": ("internal",),
    "strong-session-read-uncommitted": ("G0-process",),
    "strong-session-read-committed": ("G1c-process",),
    "strong-session-snapshot-isolation": ("G-nonadjacent-process",),
    "strong-session-serializable": ("G2-item-process",),
    "strong-read-uncommitted": ("G0-realtime",),
    "strong-read-committed": ("G1c-realtime",),
    "strong-snapshot-isolation": ("G-nonadjacent-realtime",),
    STRICT: ("G2-item-realtime",),
}
"""What a model forbids beyond what the weaker ones do."""

_IMPLIED: dict[str, tuple[str, ...]] = {
    "G0": ("G1c",),
    "G-single": ("G-nonadjacent",),
    "G-nonadjacent": ("G2-item",),
    "incompatible-order": ("G1a",),  # one of the two lists was never committed
    "dirty-update": ("G1a",),
    "future-read": ("G1c",),  # a transaction that depends on itself
    "lost-update": ("G2-item",),
    LOST_WRITE: ("G-single-realtime",),  # whoever may read an old version may do so for ever
}
"""What comes with an anomaly: whoever forbids the latter forbids the former. A cycle without edges of processes or real time counts as one
with them."""


_JUDGED_BY = {
    "update-serializable": "serializable",
    "prefix": "snapshot-isolation",
    "monotonic-snapshot-read": "snapshot-isolation",
    "causal-cerone": "parallel-snapshot-isolation",
    "update-atomic": "parallel-snapshot-isolation",
    "read-atomic": "parallel-snapshot-isolation",
    "monotonic-atomic-view": "parallel-snapshot-isolation",
    "monotonic-view": "consistent-view",
}
"""Models that forbid more than the anomalies above say, and the next stronger one of which all is said: what has that one has them."""


class OrderQuery(NamedTuple):
    """What has to be shown for a model to hold: that an order of versions closes no cycle up to `kind`, with edges of `suffix`.

    `kind` is empty if the order of versions does not matter. `instead` is the stronger model that is shown to hold, if it is not
    the one that was asked for.
    """

    kind: str
    suffix: str
    instead: str = ""


def order_query(model: str) -> OrderQuery:
    instead = _JUDGED_BY.get(model, "")
    forbidden = _forbidden_by(instead or model)
    kind = next((kind for kind in (ANY_CYCLE, NONADJACENT, SINGLE) if kind in forbidden), "")
    suffix = next((suffix for suffix in (REALTIME, PROCESS) if kind + suffix in forbidden), "")
    return OrderQuery(kind, suffix, instead)


def canonical_name(name: str) -> str:
    """The usual name of a model. Raises `ModelError` where there is none, naming the nearest known."""
    model = ALIASES.get(name, name)
    if model not in WEAKER:
        near = difflib.get_close_matches(name, [*WEAKER, *ALIASES], n=1)
        hint = f"did you mean {near[0]}? " if near else ""
        raise ModelError(f"unknown consistency model {name!r}: {hint}known are {', '.join(WEAKER)}")
    return model


@cache
def forbids(model: str, anomaly: str) -> bool:
    """Whether a history with this anomaly can't have this model."""
    return not _with_implied(anomaly).isdisjoint(_forbidden_by(model))


def summarize_models(anomalies: Iterable[str]) -> Mapping[str, list[str]]:
    """What these anomalies leave of the models: `not`, the weakest that are ruled out; `all_not`, all of them; `may_hold`, the strongest left."""
    ruled_out, weakest, strongest = _placed(frozenset(anomalies))
    return {"not": list(weakest), "all_not": list(ruled_out), "may_hold": list(strongest)}


@cache
def _placed(kinds: frozenset[str]) -> tuple[tuple[str, ...], tuple[str, ...], tuple[str, ...]]:
    ruled_out = tuple(model for model in WEAKER if any(forbids(model, kind) for kind in kinds))
    left = [model for model in WEAKER if model not in ruled_out]
    return (
        ruled_out,
        tuple(model for model in ruled_out if not any(weaker in ruled_out for weaker in WEAKER[model])),
        tuple(model for model in left if not any(model in WEAKER[other] for other in left)),
    )


@cache
def _forbidden_by(model: str) -> frozenset[str]:
    forbidden = set(_FORBIDDEN.get(model, ()))
    for weaker in WEAKER[model]:
        forbidden |= _forbidden_by(weaker)
    return frozenset(forbidden)


def _with_implied(anomaly: str) -> set[str]:
    kind, suffix = split_suffix(anomaly)
    found = {anomaly}
    for implied in _IMPLIED.get(kind, ()):
        found |= _with_implied(implied + suffix)
    if kind in CYCLES and suffix != REALTIME:
        found |= _with_implied(kind + (REALTIME if suffix else PROCESS))
    return found


def split_suffix(anomaly: str) -> tuple[str, str]:
    """The kind of an anomaly, and what its cycle needs besides."""
    suffix = next((each for each in (PROCESS, REALTIME) if anomaly.endswith(each)), "")
    return anomaly.removesuffix(suffix), suffix

"""Defines which anomalies rule out which consistency models, and which models imply which others.

The names of the models and the implications between them are Elle's. The models come from:

- Adya, "Weak Consistency" (1999): PL-1 to PL-3, cursor stability, the consistent views, and snapshot isolation.
- Bailis et al., "Highly Available Transactions" (VLDB 2013).
- Cerone et al., "A Framework for Transactional Consistency Models with Atomic Visibility" (CONCUR 2015).
- Daudjee & Salem, "Lazy Database Replication with Snapshot Isolation" (VLDB 2006): the session and real-time variants.
"""

from __future__ import annotations

import difflib
from collections.abc import Iterable, Mapping
from functools import cache
from typing import NamedTuple

from ..explain.rules import LOST_WRITE
from ..models.base import ModelError
from .version_order_constraints import G2_ITEM, G_NONADJACENT, G_SINGLE, PROCESS_SUFFIX, REALTIME_SUFFIX

STRICT = "strict-serializable"
SUFFIXES = ("", PROCESS_SUFFIX, REALTIME_SUFFIX)
SERIALIZABLE_BY_SUFFIX = {"": "serializable", PROCESS_SUFFIX: "strong-session-serializable", REALTIME_SUFFIX: STRICT}
"""Maps an anomaly suffix, such as "-realtime", to the variant of serializability that forbids all such cycles."""
CYCLE_KINDS = ("G0", "G1c", "G-single", "G-nonadjacent", "G2-item")

# The anomalies that `visibility_anomalies.py` looks for. That check is separate from the search for dependency cycles,
# and runs only if the cycles have not already decided the verdict.
OBSERVED_TXN_VANISHES = "observed-transaction-vanishes"
FRACTURED_READ = "fractured-read"
G_MONOTONIC = "G-monotonic"
CAUSALITY_VIOLATION = "causality-violation"
LONG_FORK = "long-fork"
G_UPDATE = "G-update"

MISSED_OWN_WRITE = "missed-own-write"
"""A transaction read a key that it had written, and did not get its own last version.

Elle's "internal" covers both this and a non-repeatable read, so weak models allow it. But in Adya's histories, a
transaction sees its own writes at every level.
"""

WEAKER_MODELS: dict[str, tuple[str, ...]] = {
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
"""Maps each model to the next weaker ones. A history that satisfies a model also satisfies the weaker ones."""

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
"""Maps alternative names of models to their canonical names."""

_DIRECTLY_FORBIDDEN: dict[str, tuple[str, ...]] = {
    # Even the weakest model forbids duplicate elements, reads of unwritten values, and cyclic version orders.
    "read-uncommitted": ("G0", "duplicate-elements", "cyclic-versions", "garbage-read", MISSED_OWN_WRITE),
    "read-committed": ("G1a", "G1b", "G1c"),
    "cursor-stability": ("lost-update",),
    "update-atomic": ("lost-update",),
    "monotonic-atomic-view": (OBSERVED_TXN_VANISHES,),
    "read-atomic": ("internal", "future-read", FRACTURED_READ),
    "monotonic-view": (G_MONOTONIC,),
    "monotonic-snapshot-read": (G_MONOTONIC,),
    "causal-cerone": (CAUSALITY_VIOLATION,),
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
"""The anomalies that each model forbids in addition to those that the weaker models forbid."""

_IMPLIED_ANOMALIES: dict[str, tuple[str, ...]] = {
    "G0": ("G1c",),
    "G-single": ("G-nonadjacent",),
    "G-nonadjacent": ("G2-item",),
    # If two reads return [1, 2] and [2, 1], at least one of them saw a state of the list that was never committed. That
    # counts as an aborted read (G1a).
    "incompatible-order": ("G1a",),
    "dirty-update": ("G1a",),
    "future-read": ("G1c",),  # A transaction that reads its own later write depends on itself.
    "lost-update": ("G2-item",),
    # Clients cannot tell whether a write was lost, or whether all later reads were merely stale. So a lost write
    # violates only the consistency models that forbid stale reads, which are those with real-time order.
    LOST_WRITE: ("G-single-realtime",),
}
"""Maps an anomaly to those that it implies. A model that forbids an implied anomaly also forbids the original one.

In addition, a cycle implies its -process variant, which implies its -realtime variant.
"""

_CONFIRMED_THROUGH = {
    "update-serializable": "serializable",
    "prefix": "snapshot-isolation",
    "monotonic-snapshot-read": "snapshot-isolation",
    "causal-cerone": "parallel-snapshot-isolation",
    "update-atomic": "parallel-snapshot-isolation",
    "read-atomic": "parallel-snapshot-isolation",
    "monotonic-atomic-view": "parallel-snapshot-isolation",
    "monotonic-view": "consistent-view",
}
"""Maps each consistency model that cannot be checked directly to the next stronger model that can.

`_DIRECTLY_FORBIDDEN` does not list everything that such a model forbids. So the checker can confirm the model only by
confirming the stronger one.
"""


class OrderQuery(NamedTuple):
    """Describes which dependency cycles a consistency model forbids.

    The checker needs this when it searches for an order of the writes that satisfies the model.
    """

    # The mildest kind of cycle that the consistency model forbids, such as G-single. More severe kinds, such as G0, are
    # forbidden too.
    #
    # This is None for a weak model that allows even G-single, such as read committed. For such a model, the order of
    # the writes cannot affect the verdict, so the checker does not search for one.
    cycle_kind: str | None
    # The suffix of the anomaly's name, as in G-single-realtime. It says which edges a cycle may use besides the
    # dependencies between transactions: "-process" adds the order of each process's transactions, "-realtime" adds
    # real-time order, and "" adds nothing.
    suffix: str
    # A stricter consistency model to check instead, if the requested one cannot be checked directly.
    stronger_model: str | None = None


def get_forbidden_cycle_kinds(model: str) -> OrderQuery:
    stronger_model = _CONFIRMED_THROUGH.get(model)
    forbidden = _forbidden_anomalies(stronger_model or model)
    for kind in (G2_ITEM, G_NONADJACENT, G_SINGLE):
        if kind in forbidden:
            suffix = next((suffix for suffix in (REALTIME_SUFFIX, PROCESS_SUFFIX) if kind + suffix in forbidden), "")
            return OrderQuery(kind, suffix, stronger_model)
    return OrderQuery(None, "", stronger_model)


def resolve_consistency_model_alias(name: str) -> str:
    """Returns a consistency model's canonical name. Raises `ModelError`, with a suggestion, for an unknown name."""
    model = ALIASES.get(name, name)
    if model in WEAKER_MODELS:
        return model
    hint = ""
    close_matches = difflib.get_close_matches(name, [*WEAKER_MODELS, *ALIASES], n=1)
    if close_matches:
        hint = f"did you mean {close_matches[0]}? "
    raise ModelError(f"unknown consistency model {name!r}: {hint}known are {', '.join(WEAKER_MODELS)}")


@cache
def model_forbids_anomaly(model: str, anomaly: str) -> bool:
    """Checks whether the consistency model forbids the anomaly."""
    return not _with_implied_anomalies(anomaly).isdisjoint(_forbidden_anomalies(model))


def list_violated_and_possible_models(anomalies: Iterable[str]) -> Mapping[str, list[str]]:
    """Works out which consistency models a history with these anomalies violates, and which may still hold.

    The result has three lists:

    - "all_not" lists all violated models.
    - "not" lists only the weakest violated models.
    - "may_hold" lists the strongest models that these anomalies do not violate. It leaves out those that cannot be
      checked directly, since their own anomalies have not been searched for.
    """
    ruled_out, weakest_ruled_out, strongest_remaining = _classify_models(frozenset(anomalies))
    return {"not": list(weakest_ruled_out), "all_not": list(ruled_out), "may_hold": list(strongest_remaining)}


def _select_strongest(models: list[str]) -> list[str]:
    implied, pending = set[str](), list(models)
    while pending:
        weaker = set(WEAKER_MODELS[pending.pop()]) - implied
        implied |= weaker
        pending += weaker
    return [model for model in models if model not in implied]


@cache
def _classify_models(anomalies: frozenset[str]) -> tuple[tuple[str, ...], tuple[str, ...], tuple[str, ...]]:
    ruled_out = tuple(
        model for model in WEAKER_MODELS if any(model_forbids_anomaly(model, anomaly) for anomaly in anomalies)
    )
    weakest_ruled_out = tuple(model for model in ruled_out if set(WEAKER_MODELS[model]).isdisjoint(ruled_out))
    remaining = [model for model in WEAKER_MODELS if model not in ruled_out and model not in _CONFIRMED_THROUGH]
    strongest_remaining = tuple(_select_strongest(remaining))
    return ruled_out, weakest_ruled_out, strongest_remaining


@cache
def _forbidden_anomalies(model: str) -> frozenset[str]:
    forbidden = set(_DIRECTLY_FORBIDDEN.get(model, ()))
    for weaker in WEAKER_MODELS[model]:
        forbidden |= _forbidden_anomalies(weaker)
    return frozenset(forbidden)


def _with_implied_anomalies(anomaly: str) -> set[str]:
    kind, suffix = split_off_realtime_or_process_suffix(anomaly)
    anomalies = {anomaly}
    for implied in _IMPLIED_ANOMALIES.get(kind, ()):
        anomalies |= _with_implied_anomalies(implied + suffix)
    if kind in CYCLE_KINDS and suffix != REALTIME_SUFFIX:
        next_suffix = SUFFIXES[SUFFIXES.index(suffix) + 1]
        anomalies |= _with_implied_anomalies(kind + next_suffix)
    return anomalies


def split_off_realtime_or_process_suffix(anomaly: str) -> tuple[str, str]:
    """Splits an anomaly's name into its kind and its suffix, which is "-process", "-realtime" or empty."""
    for suffix in (PROCESS_SUFFIX, REALTIME_SUFFIX):
        if anomaly.endswith(suffix):
            return anomaly.removesuffix(suffix), suffix
    return anomaly, ""

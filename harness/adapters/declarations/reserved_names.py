"""Tells the methods of `ordered`, `lease` and `expiry` from *namesakes*: users' own operations with the same names.

Adapters for earlier releases were free to have a method such as `ordered_put(client, key, value)`.
"""

from __future__ import annotations

import inspect
from collections.abc import Iterable

from splitbrain.harness.adapters.clients.lease_calls import RESULT_RULES
from splitbrain.harness.adapters.clients.ordered_calls import ORDERED_OPERATIONS

RESERVED_METHODS = frozenset(f.replace("-", "_") for f in (*ORDERED_OPERATIONS, *RESULT_RULES))
OWNING_MODELS = frozenset({"ordered", "lease"})
PUT_ARGUMENT_COUNTS = {"ordered": 2, "lease": 4, "expiry": 4}


def is_namesake_operation(f: str, model: str) -> bool:
    return model not in OWNING_MODELS and f.replace("-", "_") in RESERVED_METHODS


def list_namesake_methods(adapter: object, methods: Iterable[str]) -> list[str]:
    """The user's workload may not be loaded, so this goes by whether the family's put takes our arguments."""
    namesakes = []
    for method in sorted(RESERVED_METHODS.intersection(methods)):
        family = method.partition("_")[0]
        try:
            inspect.signature(getattr(adapter, f"{family}_put")).bind(*range(PUT_ARGUMENT_COUNTS[family]))
        except (AttributeError, TypeError):
            namesakes.append(method)
    return namesakes

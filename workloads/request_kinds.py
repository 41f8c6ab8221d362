"""Defines kinds of request, which users turn off, chaos varies, and the coverage counts.

A kind of request is the name of an operation, such as `cas`, or of a variant, such as `cas:missing-key`. Workloads and
adapters declare them. One request can be of several kinds. Turning off `cas` also turns off its variants.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple


class GeneratorSettings(NamedTuple):
    """What a generator's optional method `apply_settings` receives whenever it changes from these defaults."""

    disabled_requests: frozenset[str] = frozenset()
    key_scale: float = 1.0  # the factor for the number of keys in use


def select_request_kinds(kinds: Iterable[str], names: Collection[str]) -> list[str]:
    """Returns those of `kinds` that are among `names`, or are variants of one of them."""
    return [kind for kind in kinds if kind in names or kind.partition(":")[0] in names]

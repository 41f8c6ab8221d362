"""Chooses the values of an adapter's varied settings for one run.

This module runs in the adapter's environment, so it uses only the standard library.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from random import Random
from typing import Any


def choose_values(varied: Mapping[str, Sequence[Any]], seed: int, pinned: Collection[str] = ()) -> tuple[str, ...]:
    """Returns NAME=VALUE for each varied setting that is not `pinned`.

    A setting with n values takes each of them once in the seeds 1 to n, once in the next n seeds, and so on. The order
    is shuffled for each setting and each such block, so that all combinations of values occur.
    """
    options = []
    for name, values in varied.items():
        if name in pinned:
            continue
        block, position = divmod(seed - 1, len(values))
        order = list(values)
        Random(f"varied/{name}/{block}").shuffle(order)  # noqa: S311 - The shuffle protects no secret.
        options.append(format_option(name, order[position]))
    return tuple(options)


def format_option(name: str, value: object) -> str:
    """Returns the setting as `--set` takes it."""
    if isinstance(value, bool):
        return f"{name}={str(value).lower()}"
    return f"{name}={value}"


def option_names(options: Collection[str]) -> set[str]:
    return {option.partition("=")[0] for option in options}

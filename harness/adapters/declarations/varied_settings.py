"""Picks random values for the store settings that an adapter lists in its attribute `varied`, once per run.

This module runs in the adapter's environment, so it uses only the standard library.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from random import Random
from typing import Any


def choose_random_setting_values(
    candidates_by_setting: Mapping[str, Sequence[Any]], seed: int, fixed_settings: Collection[str] = ()
) -> tuple[str, ...]:
    """Picks a value for each randomized setting, except those in `fixed_settings`. Returns NAME=VALUE strings.

    Runs with consecutive seeds try every value. For example, if a setting has three values, seeds 1 to 3 use each value
    once, and so do seeds 4 to 6.
    """
    options = []
    for name, values in candidates_by_setting.items():
        if name in fixed_settings:
            continue
        block, position = divmod(seed - 1, len(values))
        # Use a new random order for each setting and each pass through its values. Otherwise, two settings could change
        # in step, and some combinations of their values would never occur.
        order = list(values)
        Random(f"varied/{name}/{block}").shuffle(order)  # noqa: S311 - The shuffle protects no secret.
        options.append(format_setting_as_name_equals_value(name, order[position]))
    return tuple(options)


def format_setting_as_name_equals_value(name: str, value: object) -> str:
    """Formats a setting as NAME=VALUE, the form that `--set` takes."""
    if isinstance(value, bool):
        return f"{name}={str(value).lower()}"
    return f"{name}={value}"


def extract_option_names(options: Collection[str]) -> set[str]:
    return {option.partition("=")[0] for option in options}

"""Lets a repeated option add to its list: `--faults kill --faults pause` is `--faults kill,pause`.

An option takes a list if its placeholder in `--help` has ",...". Typer would silently keep only the last value.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

NONE = "none"


def merge_list_options(arguments: Sequence[str], parameters: Sequence[Any]) -> list[str]:
    options = {name: each for each in parameters for name in each.opts if name.startswith("-") and not each.is_flag}
    merged: list[str] = []
    positions: dict[str, int] = {}  # in `merged`, of each list's value
    remaining = iter(arguments)
    for argument in remaining:
        if argument == "--":
            return [*merged, argument, *remaining]
        name, equals_sign, own_value = argument.partition("=")
        option = options.get(name)
        value = own_value if equals_sign else next(remaining, None) if option else None
        if option is None or value is None:
            merged.append(argument)
        elif option.name in positions:
            merged[positions[option.name]] = _add(merged[positions[option.name]], value, option.metavar)
        else:
            merged += name, value
            if ",..." in (option.metavar or ""):
                positions[option.name] = len(merged) - 1
    return merged


def _add(earlier: str, value: str, placeholder: str) -> str:
    """`none` is no list. Of two values for one name the last counts, and so it does of two plain numbers."""
    if NONE in {earlier, value}:
        return value
    names = {item.rpartition("=")[0] for item in value.split(",")} if "=" in placeholder else set()
    return ",".join([*(item for item in earlier.split(",") if item.rpartition("=")[0] not in names), value])

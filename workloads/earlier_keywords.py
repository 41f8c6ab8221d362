"""Keeps the earlier names of `Workload`'s fields working: as keywords, as attributes, and in `replace`.

`msgspec.structs.replace` accepts only real fields. So each earlier name is a field too, with the same value.
"""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec import UNSET
from msgspec.structs import force_setattr

CURRENT_NAMES = {
    "says": "description",
    "make": "generator",
    "asked_as": "adapter_methods",
    "answers": "returns_value",
    "closing": "final_arguments",
    "refuses": "allows_rejection",
}


class EarlierKeywords(msgspec.Struct, frozen=True, kw_only=True):
    says: Any = UNSET
    make: Any = UNSET
    asked_as: Any = UNSET
    answers: Any = UNSET
    closing: Any = UNSET
    refuses: Any = UNSET
    _merged_values: dict[str, Any] = {}  # `replace` copies these, which shows which of two names it has changed.

    def _merge_earlier_keywords(self, defaults: dict[str, Any]) -> None:
        merged = {}
        for earlier, current in CURRENT_NAMES.items():
            value, earlier_value = getattr(self, current), getattr(self, earlier)
            if earlier_value != self._merged_values.get(current, UNSET):
                if value not in (earlier_value, self._merged_values.get(current, defaults[current])):
                    raise TypeError(f"`{earlier}` is the earlier name of `{current}`: give only `{current}`")
                value = earlier_value
            force_setattr(self, current, value)
            force_setattr(self, earlier, value)
            merged[current] = value
        force_setattr(self, "_merged_values", merged)

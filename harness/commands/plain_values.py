"""Converts ordinary values of options without pydantic, which typer would import for a fifth of a short command's time.

Any other value goes to typer, and so every error message is typer's. A test compares the two for all options.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Any, get_args, get_origin

_NUMBER_PATTERNS = {int: r"[0-9]{1,18}", float: r"[0-9]{1,18}(\.[0-9]+)?"}


class _UnusualValueError(Exception):
    pass


def install_plain_conversion(parameters: list[Any]) -> list[Any]:
    for parameter in parameters:
        _override_conversion(parameter)
    return parameters


def _override_conversion(parameter: Any) -> None:
    """Overrides the parameter's `process_value`, unless this release of typer describes its types in another way."""
    try:
        annotation, info = parameter.type_descriptor.annotation, parameter.type_descriptor.parameter_info
        low, high = info.min, info.max
    except AttributeError:
        return

    def process_value(context: Any, value: Any) -> Any:
        if value or not parameter.required:
            with suppress(_UnusualValueError):
                converted = _convert_value(value, annotation)
                _require_in_range(converted, low, high)
                return parameter.callback(context, parameter, converted) if parameter.callback else converted
        return type(parameter).process_value(parameter, context, value)

    parameter.process_value = process_value


def _require_in_range(number: Any, low: float | None, high: float | None) -> None:
    if number is not None and ((low is not None and number < low) or (high is not None and number > high)):
        raise _UnusualValueError


def _convert_value(value: Any, annotation: Any) -> Any:
    if value is None:
        return None
    if get_origin(annotation) is list and isinstance(value, list | tuple):
        return [_convert_value(item, *get_args(annotation)) for item in value]
    if annotation in _NUMBER_PATTERNS and re.fullmatch(_NUMBER_PATTERNS[annotation], str(value)):
        return annotation(value)
    if isinstance(value, str) and value.isprintable():
        if annotation is str:
            return value
        if annotation is Path and os.access(value, os.R_OK):
            return Path(value)
    raise _UnusualValueError

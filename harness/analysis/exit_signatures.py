"""Names an exit after its cause, such as `signal 6/PANIC/the log has a gap at #`.

What release 1.0 left out follows a slash, so that its entries of known failures cover the longer signatures.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from splitbrain.harness.diagnosis.error_signature import ErrorSignatures, compute_error_signatures, error_signature
from splitbrain.harness.nodes.crash_kinds import find_exit_signal, get_exit_cause, get_last_line
from splitbrain.harness.nodes.error_lines import CRASH_LINE
from splitbrain.harness.nodes.exit_cause import SHORT_PANIC
from splitbrain.harness.nodes.log_patterns import NETWORK_ERROR


def name_exit(fields: Mapping[str, Any]) -> str:
    cause, exit_signal = get_exit_cause(fields), find_exit_signal(fields.get("code"))
    if cause and cause.frame and SHORT_PANIC.fullmatch(cause.message):
        return f"{error_signature(cause.message)}/{error_signature('', cause.frame)}"
    if cause and CRASH_LINE.search(cause.message):
        return error_signature(cause.message, cause.frame)
    parts = [f"signal {exit_signal}"] if exit_signal else []
    if cause and (cause.frame or not cause.names_only_signal):
        parts += [error_signature(cause.message), error_signature(cause.sequel, cause.frame)]
    return "/".join(filter(None, parts)) or f"status {fields.get('code') or 0}"


def compute_exit_signatures(fields: Mapping[str, Any]) -> ErrorSignatures:
    current = name_exit(fields)
    uncovered = (name for name in _name_as_released(fields) if name and not f"{current}/".startswith(f"{name}/"))
    return ErrorSignatures(current, next(uncovered, ""))


def _name_as_released(fields: Mapping[str, Any]) -> ErrorSignatures:
    """Returns the names in 1.0 and before it, which may come from a routine line."""
    error = fields.get("first_error")
    if error is not None and CRASH_LINE.search(error):
        return compute_error_signatures(error, fields.get("error_frame"))
    if exit_signal := find_exit_signal(fields.get("code")):
        return ErrorSignatures(f"signal {exit_signal}")
    if error is None or NETWORK_ERROR.search(error):
        return compute_error_signatures(get_last_line(fields), was_cut=False)
    return compute_error_signatures(error)

"""Defines what an HTTP status says about the outcome of an operation."""

from __future__ import annotations

import re
from http import HTTPStatus
from typing import Any

from ...history import FAIL, INFO, OK

NOT_FOUND = 404
REFUSALS = frozenset({409, 412})
"""The HTTP statuses with which a server rejects a conditional request: Conflict and Precondition Failed."""
_NOT_MODIFIED = 304
_TIMEOUTS = frozenset({408, 499})
USUAL_STATUSES = frozenset({200, 201, 202, 204, *_TIMEOUTS, *(int(code) for code in HTTPStatus if code >= 400)})
"""A plain numeric result may also be a length or a revision, so only these numbers are taken for statuses."""
_STATUS_PATTERN = re.compile(r"([2-5]\d\d)(\.0|\s+[A-Za-z].*)?")


def parse_http_status_code(content: Any) -> int | None:
    """Returns the code of a status such as 412 or "412 Precondition Failed", or None for any other content."""
    match = _STATUS_PATTERN.fullmatch(str(content).strip())
    if match is None:
        return None
    return int(match[1])


def http_status_to_outcome(code: int | None) -> str:
    """Converts an HTTP status to an operation's outcome: ok, fail or info.

    A timeout, a redirect or a server error gives info, because the request may have taken effect.
    """
    if code is None or code in _TIMEOUTS:
        return INFO
    if 200 <= code < 300:
        return OK
    if 400 <= code < 500 or code == _NOT_MODIFIED:
        return FAIL
    return INFO

"""The options of redis-py that every adapter needs."""

from __future__ import annotations

from typing import Any

from redis.backoff import NoBackoff
from redis.retry import Retry


def build_connection_options(timeout_seconds: float) -> dict[str, Any]:
    """By default, redis-py sends a command again after an error."""
    return {
        "socket_timeout": timeout_seconds,
        "socket_connect_timeout": timeout_seconds,
        "retry": Retry(NoBackoff(), 0),
        "decode_responses": True,
    }

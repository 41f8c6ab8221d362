"""Offers the names of the Docker SDK and its HTTP libraries, and imports these only when a name is first used.

Most runs need no container. So write `sdk.APIError`: `from ... import APIError` would import the SDK at once.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from docker.client import DockerClient
    from docker.errors import APIError, DockerException, ImageNotFound, NotFound
    from docker.types import IPAMConfig, IPAMPool
    from requests.exceptions import RequestException
    from urllib3.exceptions import HTTPError

__all__ = [
    "APIError",
    "DockerClient",
    "DockerException",
    "HTTPError",
    "IPAMConfig",
    "IPAMPool",
    "ImageNotFound",
    "NotFound",
    "RequestException",
]
_MODULE_BY_NAME = {
    "DockerClient": "docker.client",
    **dict.fromkeys(("APIError", "DockerException", "ImageNotFound", "NotFound"), "docker.errors"),
    **dict.fromkeys(("IPAMConfig", "IPAMPool"), "docker.types"),
    "RequestException": "requests.exceptions",
    "HTTPError": "urllib3.exceptions",
}


def __getattr__(name: str) -> Any:
    if name not in _MODULE_BY_NAME:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(_MODULE_BY_NAME[name]), name)

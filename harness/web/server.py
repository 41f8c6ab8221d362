"""Runs a web application with uvicorn until the user presses Ctrl-C."""

from __future__ import annotations

import contextlib
import socket

import uvicorn
from starlette.types import ASGIApp

from splitbrain.harness.util.errors import UsageError

# Shutdown needs a timeout, because an open page keeps its stream of server-sent events open forever.
SHUTDOWN_TIMEOUT_SECONDS = 1


def serve_until_interrupted(app: ASGIApp, host: str, port: int, announcement: str) -> None:
    """Serves `app`. Once the socket listens, prints `announcement` with the server's URL in place of `{}`.

    Raises:
        UsageError: The address cannot be bound.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        listener = socket.create_server((host, port), family=family)
    except OSError as error:
        raise UsageError(f"cannot listen on {host}:{port}: {error.strerror}; choose another --port") from error
    with listener:
        url_host = f"[{host}]" if family == socket.AF_INET6 else host
        print(announcement.format(f"http://{url_host}:{listener.getsockname()[1]}/"), flush=True)
        config = uvicorn.Config(app, log_level="warning", timeout_graceful_shutdown=SHUTDOWN_TIMEOUT_SECONDS)
        # Ctrl-C is the normal way to stop the server, so it is not an error.
        with contextlib.suppress(KeyboardInterrupt):
            uvicorn.Server(config).run(sockets=[listener])

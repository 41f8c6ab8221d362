"""Listens for browsers until Ctrl-C."""

from __future__ import annotations

import contextlib
import socket

import uvicorn
from starlette.types import ASGIApp

from splitbrain.harness.util.errors import UsageError

LAST_WORDS_SECONDS = 1  # for pages that are open when it ends: some listen for ever


def serve_until_interrupted(app: ASGIApp, host: str, port: int, tell: str) -> None:
    """Serves until it is interrupted; `tell` is said once it listens, with its address in the place of `{}`.

    Raises:
        UsageError: nobody can listen there.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        listener = socket.create_server((host, port), family=family)
    except OSError as error:
        raise UsageError(f"cannot listen on {host}:{port}: {error.strerror}; choose another --port") from error
    with listener:
        place = f"[{host}]" if family == socket.AF_INET6 else host
        print(tell.format(f"http://{place}:{listener.getsockname()[1]}/"), flush=True)
        config = uvicorn.Config(app, log_level="warning", timeout_graceful_shutdown=LAST_WORDS_SECONDS)
        with contextlib.suppress(KeyboardInterrupt):  # its usual end
            uvicorn.Server(config).run(sockets=[listener])

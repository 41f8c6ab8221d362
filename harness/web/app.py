"""Defines the routes of `splitbrain serve`: the runs and nights, live progress, comparisons, and the result files."""

from __future__ import annotations

import asyncio
import os
import tempfile
import zipfile
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from urllib.parse import quote

import msgspec
from starlette.applications import Starlette
from starlette.background import BackgroundTask
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.requests import Request
from starlette.responses import FileResponse, HTMLResponse, JSONResponse, Response, StreamingResponse
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles

from splitbrain.harness.campaigns.compare.comparison_file import read_comparison
from splitbrain.harness.campaigns.compare.page import render_comparison_page
from splitbrain.harness.campaigns.output.nights_page import render_nights_page
from splitbrain.harness.reports.templates import render_html_page
from splitbrain.harness.util.files import JSON_READ_ERRORS, format_path_as_valid_unicode
from splitbrain.harness.web.live_runs import LiveRunIndex
from splitbrain.harness.web.run_list_page import compute_run_list_fingerprint, filter_runs, render_run_list_page
from splitbrain.harness.web.token_auth import TokenAuthMiddleware

LIVE_POLL_SECONDS = 1.0
LOOPBACK_HOSTS = ["localhost", "127.0.0.1", "[::1]"]
"""A server without a token accepts only these Host headers, so that other websites cannot reach it by DNS rebinding."""


def create_results_app(results: Path, token: str = "", host: str = "localhost") -> Starlette:
    """Returns the web application that shows a results folder.

    If `token` is given, requests must present it. Otherwise there is no login, and the application accepts only
    requests whose Host header is `host` or a loopback name. That keeps other websites from reading the results through
    DNS rebinding.
    """
    index = LiveRunIndex(results)
    # Reading all runs takes a moment. Doing that now keeps the first request fast.
    index.list_runs()

    def get_run_list_page(request: Request) -> Response:
        return HTMLResponse(render_run_list_page(index, dict(request.query_params)))

    def get_run_list_json(request: Request) -> Response:
        return JSONResponse(msgspec.to_builtins(filter_runs(index.list_runs(), dict(request.query_params))))

    def get_live_status_stream(request: Request) -> Response:
        return StreamingResponse(_stream_live_status(index, request.is_disconnected), media_type="text/event-stream")

    if token:
        access_control = Middleware(TokenAuthMiddleware, token=token)
    else:
        access_control = Middleware(TrustedHostMiddleware, allowed_hosts=[*LOOPBACK_HOSTS, host])
    return Starlette(
        routes=[
            Route("/", get_run_list_page),
            Route("/nights", lambda _: HTMLResponse(render_nights_page(results, "/files/"))),
            Route("/runs.json", get_run_list_json),
            Route("/live", get_live_status_stream),
            Route("/compare/{name}", lambda request: _serve_comparison(results, **request.path_params)),
            Route("/zip/{group}/{run}", lambda request: _serve_run_as_zip(results, **request.path_params)),
            Route("/files/{path:path}/", lambda request: _serve_folder_listing(results, **request.path_params)),
            Mount("/files", StaticFiles(directory=results)),
        ],
        middleware=[access_control],
    )


async def _stream_live_status(
    index: LiveRunIndex, is_disconnected: Callable[[], Awaitable[bool]]
) -> AsyncIterator[str]:
    """Streams the progress of running tests to the browser, as server-sent events.

    While nothing changes, yields only comment lines, which keep the connection alive.
    """
    previous_status = ""
    while not await is_disconnected():
        status = await asyncio.to_thread(_encode_live_status, index)
        if status == previous_status:
            yield ": nothing new\n\n"
        else:
            yield f"data: {status}\n\n"
        previous_status = status
        await asyncio.sleep(LIVE_POLL_SECONDS)


def _encode_live_status(index: LiveRunIndex) -> str:
    status = {"underway": index.list_work_in_progress(), "mark": compute_run_list_fingerprint(index.list_runs())}
    return msgspec.json.encode(status).decode()


def _resolve_inside_results(results: Path, *names: str) -> Path:
    """Joins path components from a URL to the results folder.

    Raises:
        HTTPException: The path would leave the results folder, or passes through a symbolic link (404).
    """
    path = results.joinpath(*names)
    is_redirected = path.resolve() != results.resolve().joinpath(*names)
    if is_redirected or any(name in {"", ".", ".."} or "/" in name for name in names):
        raise HTTPException(404)
    return path


def _serve_comparison(results: Path, name: str) -> Response:
    try:
        comparison = read_comparison(_resolve_inside_results(results, name) / "compare.json")
    except JSON_READ_ERRORS as error:
        raise HTTPException(404, f"there is no comparison {name}") from error
    return HTMLResponse(render_comparison_page(comparison, f"/files/{name}/"))


def _serve_folder_listing(results: Path, path: str) -> Response:
    folder = _resolve_inside_results(results, *path.split("/"))
    if not folder.is_dir():
        raise HTTPException(404)
    names = sorted(f"{child.name}/" if child.is_dir() else child.name for child in folder.iterdir())
    links = [(format_path_as_valid_unicode(name), quote(os.fsencode(name))) for name in names]
    return HTMLResponse(render_html_page("folder_listing.html", title=format_path_as_valid_unicode(path), links=links))


def _serve_run_as_zip(results: Path, group: str, run: str) -> Response:
    """Packs all files of a run into a temporary archive, which is deleted after the download."""
    folder = _resolve_inside_results(results, group, run)
    if not (folder / "run.json").is_file():
        raise HTTPException(404, f"there is no run {group}/{run}")
    with tempfile.NamedTemporaryFile(suffix=".zip", delete=False) as file:
        try:
            with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED, strict_timestamps=False) as archive:
                for path in sorted(folder.rglob("*")):
                    if path.is_file() and not path.is_symlink():
                        archive.write(path, path.relative_to(folder.parent))
        except OSError as error:
            Path(file.name).unlink()
            raise HTTPException(507, f"the files could not be packed: {error.strerror or error}") from error
    return FileResponse(file.name, filename=f"{run}.zip", background=BackgroundTask(Path(file.name).unlink))

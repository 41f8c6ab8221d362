"""The site that `splitbrain serve` shows: the list of runs, groups of failures, trends, comparisons, and every file of the results."""

from __future__ import annotations

import asyncio
import os
import secrets
import tempfile
import zipfile
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from urllib.parse import quote, urlencode

import msgspec
from starlette.applications import Starlette
from starlette.background import BackgroundTask
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.requests import Request
from starlette.responses import FileResponse, HTMLResponse, JSONResponse, RedirectResponse, Response, StreamingResponse
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import ASGIApp, Receive, Scope, Send

from splitbrain.harness.campaigns.compare.result import Comparison, render_comparison_page
from splitbrain.harness.reports.run_index import CHOICES, UNFINISHED, RunIndexRow, choices, tally
from splitbrain.harness.reports.templates import render_html_page
from splitbrain.harness.util.files import JSON_READ_ERRORS, path_to_text
from splitbrain.harness.web.live_runs import LiveRunIndex, kinds, trends

RUNS_PER_PAGE = 100  # runs of one page
BEAT = 1.0  # seconds between two looks at what is under way
COOKIE = "splitbrain"
LOOPBACK_HOSTS = ["localhost", "127.0.0.1", "[::1]"]
"""The names by which a browser may call a site without a token; another one would be somebody else's page that leads here."""


class Guard:
    """Requires the token: in the address once, then in a cookie; programs send `Authorization: Bearer TOKEN`."""

    def __init__(self, app: ASGIApp, token: str) -> None:
        self._app, self._token = app, token

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        request = Request(scope)
        bearer = request.headers.get("authorization", "").removeprefix("Bearer ")
        if self._knows(request.query_params.get("token", "")):
            asked = [(name, value) for name, value in request.query_params.multi_items() if name != "token"]
            answer: ASGIApp = RedirectResponse(f"{request.url.path}?{urlencode(asked)}" if asked else request.url.path)
            answer.set_cookie(COOKIE, self._token, httponly=True, samesite="lax")  # type: ignore[attr-defined]
        elif self._knows(request.cookies.get(COOKIE, "")) or self._knows(bearer):
            answer = self._app
        else:
            answer = Response("This site requires a token: add ?token=TOKEN to its address\n", 401)
        await answer(scope, receive, send)

    def _knows(self, given: str) -> bool:
        return secrets.compare_digest(given.encode(), self._token.encode())


def create_results_app(results: Path, token: str = "", host: str = "localhost") -> Starlette:
    """The application; without a token it answers only who calls it by a name of this machine itself, or by `host`."""
    shelf = LiveRunIndex(results)
    shelf.list_runs()  # reading them all takes a moment, which the first page should not

    def listed(request: Request) -> Response:
        return HTMLResponse(_list(shelf, dict(request.query_params)))

    def rows(request: Request) -> Response:
        return JSONResponse(msgspec.to_builtins(_chosen(shelf.list_runs(), dict(request.query_params))))

    def live(request: Request) -> Response:
        return StreamingResponse(_live(shelf, request.is_disconnected), media_type="text/event-stream")

    return Starlette(
        routes=[
            Route("/", listed),
            Route("/runs.json", rows),
            Route("/live", live),
            Route("/compare/{name}", lambda request: HTMLResponse(_comparison(results, **request.path_params))),
            Route("/zip/{group}/{run}", lambda request: _zip(results, **request.path_params)),
            Route("/files/{path:path}/", lambda request: HTMLResponse(_folder(results, **request.path_params))),
            Mount("/files", StaticFiles(directory=results)),
        ],
        middleware=[
            Middleware(Guard, token=token)
            if token
            else Middleware(TrustedHostMiddleware, allowed_hosts=[*LOOPBACK_HOSTS, host])
        ],
    )


def _chosen(entries: list[RunIndexRow], asked: dict[str, str]) -> list[RunIndexRow]:
    """Those that all filters of an address let through."""
    words = asked.get("search", "").lower().split()
    fields = {field: asked[field] for field in CHOICES.values() if asked.get(field)}
    kind = asked.get("kind", "")

    def fits(entry: RunIndexRow) -> bool:
        if any(value not in getattr(entry, field).split(", ") for field, value in fields.items()):
            return False
        if kind and entry.kind != kind:
            return False
        text = " ".join(map(str, msgspec.structs.astuple(entry))).lower() if words else ""
        return all(word in text for word in words)

    return [entry for entry in entries if fits(entry)] if words or fields or kind else entries


def _list(shelf: LiveRunIndex, asked: dict[str, str]) -> str:
    entries = shelf.list_runs()
    found = _chosen(entries, asked)
    page = int(asked["page"][:9]) if asked.get("page", "").isdecimal() else 1
    last = max(1, -(-len(found) // RUNS_PER_PAGE))
    page = min(max(page, 1), last)
    kept = {name: value for name, value in asked.items() if value and name != "page"}
    comparisons = sorted((path.parent.name for path in shelf.results.glob("compare-*/compare.json")), reverse=True)
    return render_html_page(
        "serve.html",
        styles=["serve.css"],
        scripts=["serve.js"],
        title="Splitbrain runs",
        asked=asked,
        mark=_mark(entries),
        runs=found[(page - 1) * RUNS_PER_PAGE : page * RUNS_PER_PAGE],
        found=len(found),
        whole=len(entries),
        page=page,
        last=last,
        address=lambda **more: "?" + urlencode(kept | more),
        choices=choices(entries),
        tally=tally(entries),
        kinds=kinds(entries),
        trends=trends(entries),
        comparisons=comparisons[:10],
    )


def _mark(entries: list[RunIndexRow]) -> str:
    """Another one when a run has come, or has ended."""
    return f"{len(entries)}-{sum(entry.outcome == UNFINISHED for entry in entries)}"


async def _live(shelf: LiveRunIndex, gone: Callable[[], Awaitable[bool]]) -> AsyncIterator[str]:
    """What is under way, whenever that changes, and whether there are other runs than before."""
    before = b""
    while not await gone():
        now = await asyncio.to_thread(lambda: {"underway": shelf.underway(), "mark": _mark(shelf.list_runs())})
        told = msgspec.json.encode(now)
        yield f"data: {told.decode()}\n\n" if told != before else ": nothing new\n\n"
        before = told
        await asyncio.sleep(BEAT)


def _place(results: Path, *names: str) -> Path:
    """A folder of the results. No name leads out of them."""
    place = results.joinpath(*names)
    leads_out = place.resolve() != results.resolve().joinpath(*names)
    if leads_out or any(name in {"", ".", ".."} or "/" in name for name in names):
        raise HTTPException(404)
    return place


def _comparison(results: Path, name: str) -> str:
    try:
        found = msgspec.json.decode((_place(results, name) / "compare.json").read_bytes(), type=Comparison)
    except JSON_READ_ERRORS as error:
        raise HTTPException(404, f"there is no comparison {name}") from error
    return render_comparison_page(found, f"/files/{name}/")


def _folder(results: Path, path: str) -> str:
    """What lies in a folder of a run."""
    place = _place(results, *path.split("/"))
    if not place.is_dir():
        raise HTTPException(404)
    names = sorted(f"{each.name}/" if each.is_dir() else each.name for each in place.iterdir())
    named = [(path_to_text(name), quote(os.fsencode(name))) for name in names]
    return render_html_page("folder.html", title=path_to_text(path), names=named)


def _zip(results: Path, group: str, run: str) -> Response:
    """All files of a run, to be sent to somebody."""
    folder = _place(results, group, run)
    if not (folder / "run.json").is_file():
        raise HTTPException(404, f"there is no run {group}/{run}")
    with tempfile.NamedTemporaryFile(suffix=".zip", delete=False) as file:
        try:
            with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED, strict_timestamps=False) as packed:
                for path in sorted(folder.rglob("*")):
                    if path.is_file() and not path.is_symlink():
                        packed.write(path, path.relative_to(folder.parent))
        except OSError as error:
            Path(file.name).unlink()
            raise HTTPException(507, f"the files could not be packed: {error.strerror or error}") from error
    return FileResponse(file.name, filename=f"{run}.zip", background=BackgroundTask(Path(file.name).unlink))

"""The page on which a person plays with a simulated cluster: `splitbrain play`."""

from __future__ import annotations

from typing import Any, Literal

import msgspec
from starlette.applications import Starlette
from starlette.middleware import Middleware
from starlette.middleware.trustedhost import TrustedHostMiddleware
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response
from starlette.routing import Route

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.demos.game import BUILDS, Game
from splitbrain.harness.reports.templates import render_html_page
from splitbrain.harness.reports.visualiser_steps import VisualiserStep
from splitbrain.harness.web.app import LOOPBACK_HOSTS

LONGEST = 2000  # milliseconds of the cluster's time that one request may let pass
MOST_TABLES = 20
A_LOOK = 10  # milliseconds, when it is to pass until something happens


class Move(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What the person does."""

    do: Literal["begin", "advance", "next", "write", "read", "cut", "kill", "judge"]
    node: str = ""
    value: int = 0
    milliseconds: int = 0
    build: str = "current"
    table: str = ""  # each page has one of its own


class Tables:
    """The games of all pages, and what is told of one after each move."""

    def __init__(self, build: str, nodes: int) -> None:
        self._nodes = nodes
        self.game = Game(build, nodes)
        self._games: dict[str, Game] = {}

    def moved(self, move: Move) -> dict[str, Any]:
        """Does it. Raises ValueError and ClusterError for what cannot be done."""
        if move.table not in self._games:
            self._games[move.table] = Game(self.game.build, self._nodes)
        self.game = self._games.pop(move.table)
        try:
            if move.node and move.node not in self.game.ids:
                raise ValueError(f"there is no node {move.node}")
            return self._moved(move)
        finally:
            self._games[move.table] = self.game
            if len(self._games) > MOST_TABLES:
                del self._games[next(iter(self._games))]  # that was played at longest ago

    def _moved(self, move: Move) -> dict[str, Any]:
        scenes: list[VisualiserStep] = []
        verdict: tuple[str, str] | None = None
        match move.do:
            case "begin":
                self.game = Game(move.build, self._nodes)
            case "advance":
                scenes = self.game.advance(min(max(move.milliseconds, 0), LONGEST))
            case "next":
                looks = (self.game.advance(A_LOOK) for _ in range(LONGEST // A_LOOK))
                scenes = next(filter(None, looks), [])
            case "write" | "read":
                self.game.ask(move.node, move.do, move.value if move.do == "write" else None)
            case "cut" | "kill":
                self.game.toggle(move.do, move.node)
            case "judge":
                verdict = self.game.verdict()
        game = self.game
        return {
            "build": game.build,
            "now": game.now,
            "scene": scenes[-1] if scenes else game.scene(),
            "told": [{"t": scene.at_ns, "says": scene.text} for scene in scenes],
            "asked": game.asked,
            "troubles": game.troubles,
            "verdict": verdict,
        }


def create_play_app(build: str, nodes: int) -> Starlette:
    """The application. Raises ClusterError for a build that there is not."""
    game = Tables(build, nodes)

    async def page(_: Request) -> Response:
        styles, scripts = ["play.css", "game.css"], ["unpack.js", "scene.js", "game.js"]
        more = {"nodes": game.game.ids, "builds": BUILDS, "build": game.game.build}
        return HTMLResponse(render_html_page("game.html", "pass", styles, scripts, title="Play with a cluster", **more))

    async def do(request: Request) -> Response:
        # A page of somebody else cannot send this type without being asked first.
        if request.headers.get("content-type") != "application/json":
            return Response("expected application/json\n", 415)
        try:
            found = game.moved(msgspec.json.decode(await request.body(), type=Move))
        except (msgspec.DecodeError, ValueError, ClusterError) as error:
            return Response(msgspec.json.encode({"error": str(error)}), 400, media_type="application/json")
        return Response(msgspec.json.encode(found), media_type="application/json")

    return Starlette(
        routes=[Route("/", page), Route("/do", do, methods=["POST"])],
        middleware=[Middleware(TrustedHostMiddleware, allowed_hosts=LOOPBACK_HOSTS)],
    )

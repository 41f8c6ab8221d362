"""Serves the browser game of `splitbrain play`, and applies the player's actions to a simulated cluster."""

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
from splitbrain.harness.demos.fault_injection_game import PLAYABLE_BUILDS, Game
from splitbrain.harness.reports.animation.steps import VisualiserStep
from splitbrain.harness.reports.templates import render_html_page
from splitbrain.harness.web.app import LOOPBACK_HOSTS

# The most simulated time that one HTTP request from the game's page may advance.
MAX_ADVANCE_MS = 2000
# The step size for the game's "next" action, which advances the simulated time until something happens.
NEXT_EVENT_INCREMENT_MS = 10
MAX_SESSIONS = 20


class PlayerAction(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The JSON body of `POST /do`."""

    command: Literal["begin", "advance", "next", "write", "read", "cut", "kill", "judge"] = msgspec.field(name="do")
    node: str = ""
    value: int = 0
    milliseconds: int = 0
    build: str = "current"
    # Each open page chooses its own session id, and so gets its own cluster.
    session_id: str = msgspec.field(default="", name="table")


class GameSessions:
    """Keeps one game for each open page, and applies the players' actions to them."""

    def __init__(self, build: str, node_count: int) -> None:
        self._node_count = node_count
        # A newly opened page uses the same build (version of the node) as the most recently played game.
        self.latest_game = Game(build, node_count)
        # The games are ordered from the least to the most recently played.
        self._games_by_session: dict[str, Game] = {}

    def apply_action(self, action: PlayerAction) -> dict[str, Any]:
        """Applies the action to its session's game, and returns the new state for the page.

        Raises `ValueError` or `ClusterError` if the action is impossible.
        """
        game = self._games_by_session.pop(action.session_id, None)
        self.latest_game = game or Game(self.latest_game.build, self._node_count)
        try:
            if action.node and action.node not in self.latest_game.node_ids:
                raise ValueError(f"there is no node {action.node}")
            if action.command == "begin":
                self.latest_game = Game(action.build, self._node_count)
            return _apply_action_to_game(self.latest_game, action)
        finally:
            self._games_by_session[action.session_id] = self.latest_game
            if len(self._games_by_session) > MAX_SESSIONS:
                least_recently_played = next(iter(self._games_by_session))
                del self._games_by_session[least_recently_played]


def _apply_action_to_game(game: Game, action: PlayerAction) -> dict[str, Any]:
    """Carries out the action, and returns the JSON response that `game.js` displays."""
    steps: list[VisualiserStep] = []
    verdict: tuple[str, str] | None = None
    match action.command:
        case "advance":
            steps = game.advance_time(min(max(action.milliseconds, 0), MAX_ADVANCE_MS))
        case "next":
            steps = _advance_to_next_event(game)
        case "write":
            game.invoke_operation(action.node, "write", action.value)
        case "read":
            game.invoke_operation(action.node, "read")
        case "cut" | "kill":
            game.toggle_fault(action.command, action.node)
        case "judge":
            verdict = game.check_linearizability()
    return {
        "build": game.build,
        "now": game.now_ns,
        "scene": steps[-1] if steps else game.capture_current_state(),
        "told": [{"t": step.at_ns, "says": step.text} for step in steps],
        "asked": game.operations,
        "troubles": game.active_fault_labels,
        "verdict": verdict,
    }


def _advance_to_next_event(game: Game) -> list[VisualiserStep]:
    for _ in range(MAX_ADVANCE_MS // NEXT_EVENT_INCREMENT_MS):
        if steps := game.advance_time(NEXT_EVENT_INCREMENT_MS):
            return steps
    return []


def create_game_web_app(build: str, nodes: int) -> Starlette:
    """Returns the game's web application. Raises `ClusterError` if this build of the store cannot be simulated."""
    sessions = GameSessions(build, nodes)

    async def serve_game_page(_request: Request) -> Response:
        styles, scripts = ["play.css", "game.css"], ["unpack.js", "scene.js", "game.js"]
        game = sessions.latest_game
        variables = {
            "title": "Play with a cluster",
            "nodes": game.node_ids,
            "builds": PLAYABLE_BUILDS,
            "build": game.build,
        }
        return HTMLResponse(render_html_page("game.html", "pass", styles, scripts, **variables))

    async def serve_player_action(request: Request) -> Response:
        # This check prevents cross-site requests: another origin cannot send JSON without a CORS preflight.
        if request.headers.get("content-type") != "application/json":
            return Response("expected application/json\n", 415)
        try:
            state = sessions.apply_action(msgspec.json.decode(await request.body(), type=PlayerAction))
        except (msgspec.DecodeError, ValueError, ClusterError) as error:
            return Response(msgspec.json.encode({"error": str(error)}), 400, media_type="application/json")
        return Response(msgspec.json.encode(state), media_type="application/json")

    return Starlette(
        routes=[Route("/", serve_game_page), Route("/do", serve_player_action, methods=["POST"])],
        middleware=[Middleware(TrustedHostMiddleware, allowed_hosts=LOOPBACK_HOSTS)],
    )

"""Implements `splitbrain play`, which serves an interactive simulated cluster in the browser."""

from __future__ import annotations

from splitbrain.harness.commands.declarations.play import PlayArgs
from splitbrain.harness.demos.game_web_app import create_game_web_app
from splitbrain.harness.web.server import serve_until_interrupted


def serve_fault_injection_game(args: PlayArgs) -> None:
    serve_until_interrupted(
        create_game_web_app(args.build, args.nodes), "127.0.0.1", args.port, "open {} in a browser (Ctrl-C ends it)"
    )

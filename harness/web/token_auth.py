"""Restricts a web application to clients that know a secret token."""

from __future__ import annotations

import secrets
from urllib.parse import urlencode

from starlette.requests import Request
from starlette.responses import RedirectResponse, Response
from starlette.types import ASGIApp, Receive, Scope, Send

TOKEN_COOKIE = "splitbrain"  # noqa: S105 - This is the name of the cookie, not the secret.


class TokenAuthMiddleware:
    """Rejects HTTP requests that lack the token.

    A browser passes the token once as `?token=TOKEN`, and from then on in a cookie. Programs send the header
    `Authorization: Bearer TOKEN`.
    """

    def __init__(self, app: ASGIApp, token: str) -> None:
        self._app = app
        self._token = token

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        handler = self._app
        if scope["type"] == "http":
            handler = self._choose_handler(Request(scope))
        await handler(scope, receive, send)

    def _choose_handler(self, request: Request) -> ASGIApp:
        if self._is_valid_token(request.query_params.get("token", "")):
            return self._move_token_to_cookie(request)
        cookie_token = request.cookies.get(TOKEN_COOKIE, "")
        bearer_token = request.headers.get("authorization", "").removeprefix("Bearer ")
        if self._is_valid_token(cookie_token) or self._is_valid_token(bearer_token):
            return self._app
        return Response("This site requires a token: add ?token=TOKEN to its address\n", 401)

    def _move_token_to_cookie(self, request: Request) -> Response:
        """Redirects to the same URL without the token, so that the token does not stay in the address bar."""
        query = urlencode([(name, value) for name, value in request.query_params.multi_items() if name != "token"])
        response = RedirectResponse(f"{request.url.path}?{query}" if query else request.url.path)
        response.set_cookie(TOKEN_COOKIE, self._token, httponly=True, samesite="lax")
        return response

    def _is_valid_token(self, candidate: str) -> bool:
        return secrets.compare_digest(candidate.encode(), self._token.encode())

"""The clients that wait at a simulated host: requests in by the node's own parser, answers out by its own table."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from splitbrain.harness.sim.env.network import SimulatedLink
from splitbrain.raftnode.answers import Answers, Asked, HttpAnswer, answer_for
from splitbrain.raftnode.http_api import Call, read_call
from splitbrain.raftnode.messages import Outcome, Request
from splitbrain.raftnode.replica import NEVER


class Asking:
    """A client's request at a host: who asked, what, and how the answer goes back."""

    __slots__ = ("answer", "asked", "limit", "link", "token")

    def __init__(self, token: int, link: SimulatedLink, answer: Callable[[Any, Any], None]) -> None:
        self.token = token  # of the attempt; no other attempt in the world has the same
        self.link = link  # that answers go over
        self.answer = answer  # told (token, HttpAnswer), or (token, None) where the connection broke
        self.asked: Asked
        self.limit: int  # local ns: when the node answers that it does not know

    def say(self, answer: HttpAnswer | None) -> None:
        self.link.send(self.answer, (self.token, answer))


class Desk:
    """The clients that wait at a host, and what they have asked since its last turn."""

    __slots__ = ("_answers", "_patience", "asked", "forgotten", "waiting")

    def __init__(self, answers: Answers, patience: int) -> None:
        self._answers = answers
        self._patience = patience  # ns: after so long the node answers that it does not know
        self.waiting: dict[int, Asking] = {}  # by token, who came first is first
        self.asked: list[Request] = []
        self.forgotten: list[int] = []

    def take(self, call: Call, asking: Asking, now: int) -> None:
        """A client asks; what is no question is answered at once. `now` is local."""
        asked = read_call(call)
        if type(asked) is HttpAnswer:
            asking.say(asked)
            return
        assert type(asked) is Asked, "clients under test ask for no pages"
        asking.asked, asking.limit = asked, now + self._patience
        self.waiting[asking.token] = asking
        self.asked.append(Request(asking.token, asked.ask, asked.identity))

    def forget(self, token: int) -> bool:
        """The client behind a token is gone; whether it was still waiting."""
        if self.waiting.pop(token, None) is None:
            return False
        self.forgotten.append(token)
        return True

    def reply(self, token: int, outcome: Outcome) -> None:
        asking = self.waiting.pop(token, None)
        if asking is not None:
            asking.say(answer_for(self._answers, asking.asked, outcome, {}))

    def expire(self, now: int) -> None:
        """Answers those who have waited too long; `now` is local."""
        while self.first_timeout() <= now:
            asking = self.waiting.pop(next(iter(self.waiting)))
            self.forgotten.append(asking.token)
            asking.say(self._answers.timed_out(asking.asked))

    def first_timeout(self) -> int:
        """When whoever came first will have waited too long (local ns)."""
        for asking in self.waiting.values():
            return asking.limit
        return NEVER

    def break_off(self) -> None:
        """The process has died: every connection breaks."""
        for asking in self.waiting.values():
            asking.say(None)
        self.waiting.clear()

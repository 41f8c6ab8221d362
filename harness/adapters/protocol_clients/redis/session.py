"""Sends commands and transactions on one connection, and decides which errors are definite.

A *spelling* is another request with the same meaning, such as UNLINK for DEL. Each spelling is a kind of request.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from random import Random
from typing import Any, Protocol

from splitbrain.harness.adapters.api import NotDone, RolledBack
from splitbrain.harness.adapters.clients.statements import record_request_kind
from splitbrain.harness.adapters.protocol_clients.redis import scripts

Command = Sequence[str | int]

LUA, MULTI = "redis:lua", "redis:multi"
SPELLING_PROBABILITY = 0.2
REDIRECTS = frozenset({"MOVED", "REDIRECT"})
DEFINITE_ERRORS = REDIRECTS | {
    *("ASK", "TRYAGAIN", "CLUSTERDOWN", "CROSSSLOT", "READONLY", "MASTERDOWN", "NOREPLICAS"),
    *("LOADING", "BUSY", "OOM", "MISCONF", "NOAUTH", "NOPERM", "EXECABORT"),
}
"""The server sends these instead of running a command."""
SIGNS_OF_MISSING_FEATURE = (
    *("unknown", "unsupported", "not supported", "not implemented", "not allowed", "disabled"),
    *("syntax error", "wrong number of arguments", "noperm", "crossslot"),
)


class ErrorReply(OSError):
    """An error from the server, with its code as the first word."""


def is_missing_feature(error: Exception) -> bool:
    return any(sign in str(error).lower() for sign in SIGNS_OF_MISSING_FEATURE)


class Wire(Protocol):
    def exchange(self, commands: Sequence[Command]) -> list[Any]:
        """Returns the replies, with an `ErrorReply` in place of each error. Raises `OSError` without a reply."""

    def close(self) -> None: ...


class Session:
    """The client that the adapter's methods receive. It must be closed after any error that is not `final`."""

    def __init__(
        self, wire: Wire, name: str, definite_errors: Collection[str], spellings: Collection[str], rng: Random
    ) -> None:
        self.name = name
        self._wire = wire
        self._definite_errors = definite_errors
        self._spellings = spellings
        self._rng = rng

    def close(self) -> None:
        self._wire.close()

    def call(self, *command: str | int) -> Any:
        """Sends one command as it is, and returns its reply."""
        [reply] = self._wire.exchange([command])
        if not isinstance(reply, ErrorReply):
            return reply
        code = str(reply).partition(" ")[0]
        # A script is not rolled back. Only a replica fails it at its first write for certain.
        is_inside_script = "user_script" in str(reply) and code != "READONLY"
        if code in self._definite_errors and not is_inside_script:
            raise _convert_to_refusal(reply)
        raise reply

    def takes_spelling(self, kind: str) -> bool:
        if kind not in self._spellings or self._rng.random() >= SPELLING_PROBABILITY:
            return False
        record_request_kind(kind)
        return True

    def call_varied(self, command: Command, spellings: Mapping[str, Command] | None = None) -> Any:
        """Sends a command on one key, or one of its spellings: alone, in a script, or in a transaction."""
        command = next((other for kind, other in (spellings or {}).items() if self.takes_spelling(kind)), command)
        if self.takes_spelling(LUA):
            name, key, *arguments = command
            return self.call("EVAL", scripts.ANY_COMMAND, 1, key, name, *arguments)
        if self.takes_spelling(MULTI):
            return self.commit([command])[0]
        return self.call(*command)

    def watch(self, keys: Sequence[str]) -> list[Any]:
        """Returns the keys' values at one moment. The next `commit` fails if any of them has changed since."""
        with _before_any_update():
            self.call("WATCH", *keys)
            return [self.call("GET", keys[0])] if len(keys) == 1 else list(self.call("MGET", *keys))

    def commit(self, commands: Sequence[Command]) -> list[Any]:
        """Runs the commands in one transaction, and ends any watch."""
        with _before_any_update():
            if not commands:
                self.call("UNWATCH")
                return []
            # This awaits its own reply: after a refused MULTI, the commands would run one by one.
            self.call("MULTI")
            queued = self._wire.exchange(commands)
        errors = [reply for reply in queued if isinstance(reply, ErrorReply)]
        if len(errors) + queued.count("QUEUED") != len(commands):
            raise ErrorReply("transactions are not supported: a command after MULTI was not queued")
        if errors:
            raise _convert_to_refusal(errors[0])
        replies = self.call("EXEC")
        if replies is None:
            raise RolledBack("a watched key has changed")
        for reply in replies:
            if isinstance(reply, ErrorReply):
                raise reply  # The other commands have taken effect.
        if len(replies) != len(commands):
            raise ErrorReply(f"EXEC returned {len(replies)} replies for {len(commands)} commands")
        return list(replies)


def _convert_to_refusal(reply: ErrorReply) -> NotDone:
    words = str(reply).split(" ")
    return NotDone(reply, leader=words[-1] if words[0] in REDIRECTS else "")


@contextmanager
def _before_any_update() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise NotDone(error) from error

"""Sends commands and transactions on one connection, and decides which errors are definite.

A *spelling* is another request with the same meaning, such as UNLINK for DEL. Each spelling is a kind of request.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from random import Random
from typing import Any, Protocol

from splitbrain.harness.adapters.api import NotDone, RolledBack, Unreachable
from splitbrain.harness.adapters.clients.statements import record_request_kind
from splitbrain.harness.adapters.protocol_clients.redis import scripts
from splitbrain.harness.adapters.protocol_clients.redis.replicas import ReplicaDetector, find_primary

Command = Sequence[str | int]

LUA, MULTI = "redis:lua", "redis:multi"
SPELLING_PROBABILITY = 0.2
READ_COMMANDS = frozenset({"GET", "MGET", "EXISTS", "LRANGE", "SMEMBERS", "SISMEMBER", "SCAN", "KEYS"})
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
    if str(error).startswith("OOM"):  # "command not allowed when used memory > 'maxmemory'"
        return False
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
        self.replica_detector: ReplicaDetector | None = None
        """If set, no reply of a replica is returned."""
        self._is_known_primary = False
        self._is_in_transaction = False
        self._follows_update = False

    def close(self) -> None:
        self._wire.close()

    def call(self, *command: str | int) -> Any:
        """Sends one command as it is, and returns its reply."""
        name = str(command[0]).upper()
        self._follows_update = name not in READ_COMMANDS and name != "AUTH"
        reply = self._exchange_with_primary(name, command)
        if not isinstance(reply, ErrorReply):
            return reply
        code = str(reply).partition(" ")[0]
        if code == "READONLY" and self.replica_detector:
            self.replica_detector.suspect_replicas()
        # A script is not rolled back. Only a replica fails it at its first write for certain.
        is_inside_script = "user_script" in str(reply) and code != "READONLY"
        if code in self._definite_errors and not is_inside_script:
            raise _convert_to_refusal(reply)
        raise reply

    def _exchange_with_primary(self, name: str, command: Command) -> Any:
        """Sends a role query behind the command, since a primary keeps its connections when it is demoted."""
        query = self.replica_detector.query if self.replica_detector else None
        if query and not (self._is_known_primary or self._is_in_transaction or name in READ_COMMANDS):
            with _before_any_update():
                self._require_primary(self._wire.exchange([query])[0])
        self._is_in_transaction = name == "MULTI" or (self._is_in_transaction and name not in {"EXEC", "DISCARD"})
        if query is None or self._is_in_transaction:
            return self._wire.exchange([command])[0]
        reply, role = self._wire.exchange([command, query])
        if name in READ_COMMANDS:
            self._require_primary(role)
        elif find_primary(role) is not None and not isinstance(reply, ErrorReply):
            raise OSError("the node has become a replica")  # It may have run an update just before.
        return reply

    def _require_primary(self, role: object) -> None:
        if (primary := find_primary(role)) is not None:
            raise NotDone("the node is a replica", leader=primary)
        self._is_known_primary = True

    def takes_spelling(self, kind: str, probability: float = SPELLING_PROBABILITY) -> bool:
        if kind not in self._spellings or self._rng.random() >= probability:
            return False
        record_request_kind(kind)
        return True

    def call_varied(self, command: Command, spellings: Mapping[str, Command] | None = None) -> Any:
        """Sends a command on one key, or one of its spellings: alone, in a script, or in a transaction.

        A store may commit these spellings of a read like updates. So only a read that follows an update takes them.
        """
        if command[0] not in READ_COMMANDS:
            return self._call_any_spelling(command, spellings)
        reply = self._call_any_spelling(command, spellings) if self._follows_update else self.call(*command)
        self._follows_update = False
        return reply

    def _call_any_spelling(self, command: Command, spellings: Mapping[str, Command] | None) -> Any:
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
            values = [self.call("GET", keys[0])] if len(keys) == 1 else list(self.call("MGET", *keys))
        if len(values) != len(keys):
            raise NotDone(f"MGET returned {len(values)} values for {len(keys)} keys")
        return values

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
    except ErrorReply as error:
        raise NotDone(error) from error
    except OSError as error:  # A mere `NotDone` would show that the node is alive.
        raise Unreachable(error) from error

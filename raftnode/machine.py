"""The key-value state machine and its client sessions: applies one entry at a time. No Raft lives here.

It is deterministic: the same entries in the same order give the same state and the same answers at every replica. So it must never
use a clock, randomness or the order of a set.

A transaction (`POST /txn`) and a batch (`POST /batch`) are one log entry each and are decided when they are applied, so neither another
client nor a crash can come between their parts. `bodies.MOST_OPERATIONS` limits them, so that no step of the core takes long.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import takewhile
from operator import ge, gt, le, lt
from typing import Any, assert_never, final

import msgspec
from crc32c import crc32c

from .lists import Grown
from .messages import (
    Answer,
    Append,
    Batch,
    Cas,
    Compare,
    Configuration,
    Delete,
    Entry,
    Get,
    Noop,
    Operation,
    Put,
    Query,
    Read,
    Register,
    SavedSession,
    Txn,
    Value,
)
from .sorted_store import SortedStore

KEPT_BYTES = 64 * 1024 * 1024
"""What the answers in the session table may hold together, encoded, before sessions go for it. The same at every replica, for good."""

LARGEST_KEPT = KEPT_BYTES // 4
"""A session whose last answer alone is larger goes at once: nobody else's is to go for it. Its client opens another one."""

MAX_ANSWER_BYTES = 16 * 1024 * 1024
"""What the operations of a batch or transaction may answer together, encoded: a short entry must not fill the memory of every
replica, and again at each restart. The same at every replica, for good."""

PAGE_BYTES = 1024 * 1024
"""A page of a scan ends with the item that takes it to so many bytes of keys and JSON."""

NO_ANSWER = Answer("")

_encode = msgspec.json.Encoder(enc_hook=list).encode
_encode_in_order = msgspec.msgpack.Encoder(order="deterministic").encode


@final
class Session(msgspec.Struct, frozen=True, gc=False):
    """What is kept of a client: the sequence of its last request, 0 before the first, and the answer to it. Never changed in place."""

    sequence: int = 0
    answer: Answer | None = None
    size: int = 0  # bytes of the answer's value, if it is no small one
    request: int = 0  # the `fingerprint` of the request


@dataclass(slots=True)
class State:
    """The replicated state. Values are never changed in place: entries and answers share them."""

    data: SortedStore = field(default_factory=SortedStore)
    sessions: dict[str, Session] = field(default_factory=dict)  # in the order of their last use, oldest first
    cached_answer_bytes: int = 0  # the sizes of their answers


def same(one: Value, other: Value) -> bool:
    """Equality of JSON values by type and content: 1 is neither true nor 1.0; lists and objects go part by part."""
    if type(one) is Grown and isinstance(other, list) and len(one) == len(other):
        one = list(one)
    if type(one) is not type(other):
        return False
    if isinstance(one, list):
        return len(one) == len(other) and all(same(a, b) for a, b in zip(one, other, strict=True))
    if isinstance(one, dict):
        return one.keys() == other.keys() and all(same(one[key], other[key]) for key in one)
    return bool(one == other)


def look(sessions: dict[str, Session], name: str) -> Session | None:
    """The session of a request that is not in the log yet. To look is no use of it: no other replica knows of that (thesis 6.3)."""
    return sessions.get(name)


def recall(session: Session, sequence: int, proposed: bool) -> Answer | None:  # noqa: FBT001 - a record of functions
    """What is known of a request: its first answer if it was the last one, a refusal if it is older, None if it is new.

    A client has one request open at a time, so one answer is enough (thesis 6.3). A request that is only proposed yet is
    looked at when it is applied: what is before it in the log may be the same one.
    """
    if proposed or sequence > session.sequence:
        return None
    if sequence == session.sequence and session.answer is not None:
        return session.answer
    return Answer("sequence-passed")


def fingerprint(command: Operation | Batch | Txn) -> int:
    """Tells a repeat from another command that came under the same sequence: a client's mistake, which is not to get its answer."""
    return crc32c(_encode_in_order(command))


def execute_command(data: SortedStore, command: Operation | Batch | Txn, index: int) -> Answer:
    """Applies a command to the data and says what came of it. For cas an absent key holds null."""
    if type(command) is Put:
        data.put(command.key, command.value)
        return Answer("ok", None, index)
    if type(command) is Append:
        present = data.get(command.key, [])
        if isinstance(present, list):
            present = Grown(present)
        if type(present) is not Grown:
            return Answer("wrong-type", None, index)
        data.put(command.key, present.append(command.element))
        return Answer("ok", len(present) + 1, index)
    if type(command) is Cas:
        actual = data.get(command.key)
        if not same(actual, command.expect):
            return Answer("cas-mismatch", actual, index)
        data.put(command.key, command.value)
        return Answer("ok", None, index)
    if type(command) is Delete:
        return Answer("ok", data.remove(command.key), index)
    if type(command) is Get:
        return execute_query(data, Read(command.key), index)
    if type(command) is Batch:
        return _in_turn(data, command.operations, index, all_or_none=False)
    if type(command) is Txn:
        succeeded = all(holds(each, each.key in data, data.get(each.key)) for each in command.compares)
        answer = _in_turn(data, command.then if succeeded else command.otherwise, index, all_or_none=True)
        return Answer("ok", [succeeded, answer.value], index) if answer.code == "ok" else answer
    assert_never(command)


def _in_turn(data: SortedStore, operations: Sequence[Operation], index: int, *, all_or_none: bool) -> Answer:
    """Does one operation after the other; none if their answers are too large together, or one cannot be done that must."""
    before: list[tuple[str, bool, Value]] = []
    results: list[Value] = []
    size = 0
    for place, operation in enumerate(operations):
        before.append((operation.key, operation.key in data, data.get(operation.key)))
        answer = execute_command(data, operation, index)
        size += _measured(data, answer.value)
        code = "answer-too-large" if size > MAX_ANSWER_BYTES else answer.code
        if code == "answer-too-large" or (code == "wrong-type" and all_or_none):
            _undo(data, before)
            return Answer(code, place, index)
        results.append([answer.code, answer.value])
    return Answer("ok", results, index)


def _undo(data: SortedStore, before: list[tuple[str, bool, Value]]) -> None:
    for key, existed, value in reversed(before):
        if existed:
            data.put(key, value)
        else:
            data.remove(key)


_ORDERS: dict[str, Callable[[Any, Any], bool]] = {"<": lt, "<=": le, ">": gt, ">=": ge}


def holds(compare: Compare, exists: bool, value: Value) -> bool:  # noqa: FBT001 - what is known of a key
    """Whether a condition holds for a key that has this value, None where it is absent. Unlike types are in no order."""
    how, other = compare.how, compare.value
    if how in {"exists", "absent"}:
        return exists == (how == "exists")
    if how in {"=", "!="}:
        return same(value, other) == (how == "=")
    numbers = {type(value), type(other)} <= {int, float}
    if not numbers and not (type(value) is type(other) is str):
        return False
    return bool(_ORDERS[how](value, other))


def execute_query(data: SortedStore, query: Query, index: int) -> Answer:
    """What a query finds in the data as it is; `index` says up to where."""
    if type(query) is Read:
        code = "ok" if query.key in data else "key-not-found"
        return Answer(code, data.get(query.key), index)
    behind = query.after >= query.prefix
    found = data.keys_from(query.after if behind else query.prefix, behind=behind)
    keys = takewhile(lambda key: key.startswith(query.prefix), found)
    items: list[Value] = []
    size = 0
    for key in keys:
        if len(items) == query.limit or size >= PAGE_BYTES:
            return Answer("ok", [items, True], index)
        value = data[key]
        items.append([key, value])
        size += len(key) + size_of(value)
    return Answer("ok", [items, False], index)


def most_sessions(told: int, own: int) -> int:
    """How many sessions there may be once another one is opened: as many as its entry says, and not as this node's options do.

    Entries of release 9a751d1 say nothing (0). All its nodes need the same option.
    """
    return told or own


def readmit() -> Session | None:
    """The session of a client that the table does not know: none. It may have been told its answer long ago (thesis 6.3)."""
    return None


class SavedSessions(Mapping[str, SavedSession]):
    """A session table as a snapshot has it. Each session is put into that form when it is written, outside of any step."""

    def __init__(self, sessions: dict[str, Session]) -> None:
        self._sessions = dict.copy(sessions)

    def __getitem__(self, name: str) -> SavedSession:
        session = self._sessions[name]
        answer = session.answer or NO_ANSWER
        return session.sequence, answer.code, answer.value, answer.index, session.request

    def __iter__(self) -> Iterator[str]:
        return iter(self._sessions)

    def __len__(self) -> int:
        return len(self._sessions)


def saved_sessions(sessions: dict[str, Session]) -> Mapping[str, SavedSession]:
    """The sessions that a snapshot holds: without them a repeat would be applied again (thesis 6.3, 5.1)."""
    return SavedSessions(sessions)


def restored(_present: State, data: dict[str, Value], sessions: dict[str, SavedSession]) -> State:
    """What a snapshot holds takes the place of all that there was (figure 13, step 8)."""
    known = {name: _session(saved) for name, saved in sessions.items()}
    return State(_ordered(data), known, sum(session.size for session in known.values()))


def _ordered(data: dict[str, Value]) -> SortedStore:
    """Whoever has read a large snapshot has put its keys in order already, outside of any step."""
    return data if isinstance(data, SortedStore) else SortedStore(data)


def _session(saved: SavedSession) -> Session:
    sequence, code, value, index, request = saved
    return Session(sequence, Answer(code, value, index) if code else None, size_of(value), request)


@dataclass(frozen=True, slots=True)
class Machine:
    """The functions of the state machine; a planted bug replaces one of them."""

    execute_command: Callable[[SortedStore, Operation | Batch | Txn, int], Answer] = execute_command
    look: Callable[[dict[str, Session], str], Session | None] = look
    recall: Callable[[Session, int, bool], Answer | None] = recall
    most_sessions: Callable[[int, int], int] = most_sessions
    readmit: Callable[[], Session | None] = readmit
    saved_sessions: Callable[[dict[str, Session]], Mapping[str, SavedSession]] = saved_sessions
    restored: Callable[[State, dict[str, Value], dict[str, SavedSession]], State] = restored


KEY_VALUE = Machine()


def apply(machine: Machine, state: State, entry: Entry, index: int, own_limit: int) -> Answer:
    """Applies the entry at `index`. A repeat of a session's request gets the first answer and changes nothing.

    `own_limit` is the node's own one of sessions, for entries that do not say how many there may be.
    """
    command, identity = entry.command, entry.identity
    if type(command) is Noop or type(command) is Configuration:
        return Answer("ok", None, index)
    if type(command) is Register:
        return _register(state, index, machine.most_sessions(identity.sequence if identity else 0, own_limit))
    if identity is None:
        answer = machine.execute_command(state.data, command, index)
        _measured(state.data, answer.value)
        return answer
    session = state.sessions.pop(identity.session, None) or machine.readmit()
    if session is None:
        return Answer("unknown-session", None, index)
    state.sessions[identity.session] = session  # now the one used last
    known = machine.recall(session, identity.sequence, False)
    if known is not None:
        state.data.response_bytes += session.size
        another = known is session.answer and fingerprint(command) != session.request
        return Answer("sequence-reused", None, index) if another else known
    answer = machine.execute_command(state.data, command, index)
    size = _measured(state.data, answer.value)
    state.sessions[identity.session] = Session(identity.sequence, answer, size, fingerprint(command))
    if answer.value is not None or session.size:
        state.cached_answer_bytes += size - session.size
        if size > LARGEST_KEPT:
            state.cached_answer_bytes -= state.sessions.pop(identity.session).size
        _expire(state, len(state.sessions))
    return answer


def _register(state: State, index: int, most: int) -> Answer:
    """Opens a session."""
    name = f"s{index}"
    state.sessions[name] = Session()
    _expire(state, most)
    return Answer("ok", name, index)


def _expire(state: State, most: int) -> None:
    """Sessions used longest ago go when there are too many, or they keep too much. Every replica does the same (thesis 6.3)."""
    sessions = state.sessions
    while len(sessions) > most or (state.cached_answer_bytes > KEPT_BYTES and len(sessions) > 1):
        state.cached_answer_bytes -= sessions.pop(next(iter(sessions))).size


def _measured(data: SortedStore, value: Value) -> int:
    """The size of an answer, which `data` counts."""
    size = size_of(value)
    data.response_bytes += size
    return size


def size_of(value: Value) -> int:
    """The bytes of a value's JSON; 0 for a small one. What clients cannot make longer than a request is measured anew each time."""
    if value is None or type(value) in {bool, int, float}:
        return 0
    return value.size if type(value) is Grown else len(_encode(value))

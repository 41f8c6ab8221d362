"""Implements the key-value state machine and its client sessions. It applies entries and contains no Raft logic.

The state machine is deterministic: the same entries in the same order produce the same state and the same answers on
every replica. It must therefore never use a clock, randomness or the iteration order of a set.

A transaction (`POST /txn`) or a batch (`POST /batch`) is a single log entry that is evaluated when it is applied, so
neither another client nor a crash can separate its parts. `bodies.MAX_OPERATIONS` limits the number of parts, so that
applying one entry cannot block the node for long.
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

MAX_CACHED_BYTES = 64 * 1024 * 1024
"""The limit on the total size of the responses that client sessions cache for retries, measured as JSON.

Above this limit, the least recently used sessions are evicted. Replicas would diverge if they used different values, so
this limit must never change.
"""

MAX_CACHED_ANSWER_BYTES = MAX_CACHED_BYTES // 4
"""The size of the largest response that a client session may cache.

A session with a larger response is evicted at once, so that it does not push out many other sessions. Its client then
opens a new session.
"""

MAX_ANSWER_BYTES = 16 * 1024 * 1024
"""Limits the total encoded size of the results of one batch or transaction.

Otherwise a short entry could exhaust the memory of every replica, and do so again at every restart. Replicas would
diverge if they used different values, so this limit must never change.
"""

PAGE_BYTES = 1024 * 1024
"""The size limit of one page of scan results, counting keys and JSON values. The last item may exceed the limit."""

NO_ANSWER = Answer("")

_encode = msgspec.json.Encoder(enc_hook=list).encode
_encode_in_order = msgspec.msgpack.Encoder(order="deterministic").encode


@final
class Session(msgspec.Struct, frozen=True, gc=False):
    """A client session: the sequence number of its last request (0 if none), and the cached response to it."""

    sequence: int = 0
    answer: Answer | None = None
    size: int = 0  # The size in bytes of the value in the cached response, when encoded as JSON.
    request: int = 0  # The checksum of the last request's command, to detect a reused sequence number.


@dataclass(slots=True)
class State:
    """The replicated state: the key-value data and the client sessions.

    Stored values are never modified in place, because log entries and responses refer to the same objects.
    """

    data: SortedStore = field(default_factory=SortedStore)
    sessions: dict[str, Session] = field(default_factory=dict)  # Ordered from least to most recently used.
    cached_answer_bytes: int = 0  # The sum of `Session.size` over all sessions.


def json_equal(left: Value, right: Value) -> bool:
    """Compares JSON values recursively by type and content, so 1 equals neither true nor 1.0."""
    if type(left) is Grown and isinstance(right, list) and len(left) == len(right):
        left = list(left)
    if type(left) is not type(right):
        return False
    if isinstance(left, list):
        return len(left) == len(right) and all(json_equal(a, b) for a, b in zip(left, right, strict=True))
    if isinstance(left, dict):
        return left.keys() == right.keys() and all(json_equal(left[key], right[key]) for key in left)
    return bool(left == right)


def get_session_without_touching(sessions: dict[str, Session], name: str) -> Session | None:
    """Looks up a client session without marking it as recently used.

    The least recently used sessions are evicted first, and all replicas must evict the same ones (Raft thesis, section
    6.3). This lookup runs only on the leader, so it must not change that order.
    """
    return sessions.get(name)


def get_cached_response_for_retry(session: Session, sequence: int, proposed: bool) -> Answer | None:  # noqa: FBT001 - see `Machine`
    """Returns the stored response if a request is a retry, so that it is not applied twice (Raft thesis, section 6.3).

    Returns None for a new request. A session stores only its last response, so a retry of an older request gets an
    error.
    """
    # Detect a retry only when its log entry is applied, not when the leader first receives it (`proposed` is true). On
    # receipt, the original request may still be waiting in the log, with no stored response to show that this one is a
    # retry.
    if proposed or sequence > session.sequence:
        return None
    if sequence == session.sequence and session.answer is not None:
        return session.answer
    return Answer("sequence-passed")


def command_checksum(command: Operation | Batch | Txn) -> int:
    """Returns a checksum of a command, to detect a client that reuses a sequence number for a different command."""
    return crc32c(_encode_in_order(command))


def execute_command(data: SortedStore, command: Operation | Batch | Txn, index: int) -> Answer:
    """Applies a command to the data and returns its result. Compare-and-set treats a missing key as null."""
    if type(command) is Put:
        data.put(command.key, command.value)
        return Answer("ok", None, index)
    if type(command) is Append:
        elements = data.get(command.key, [])
        if isinstance(elements, list):
            elements = Grown(elements)
        if type(elements) is not Grown:
            return Answer("wrong-type", None, index)
        data.put(command.key, elements.append(command.element))
        return Answer("ok", len(elements) + 1, index)
    if type(command) is Cas:
        actual = data.get(command.key)
        if not json_equal(actual, command.expect):
            return Answer("cas-mismatch", actual, index)
        data.put(command.key, command.value)
        return Answer("ok", None, index)
    if type(command) is Delete:
        return Answer("ok", data.remove(command.key), index)
    if type(command) is Get:
        return execute_query(data, Read(command.key), index)
    if type(command) is Batch:
        return _execute_in_order(data, command.operations, index, atomic=False)
    if type(command) is Txn:
        return _execute_txn(data, command, index)
    assert_never(command)


def _execute_txn(data: SortedStore, txn: Txn, index: int) -> Answer:
    succeeded = all(
        key_satisfies_txn_condition(compare, compare.key in data, data.get(compare.key)) for compare in txn.compares
    )
    if succeeded:
        answer = _execute_in_order(data, txn.then, index, atomic=True)
    else:
        answer = _execute_in_order(data, txn.otherwise, index, atomic=True)
    if answer.code != "ok":
        return answer
    return Answer("ok", [succeeded, answer.value], index)


def _execute_in_order(data: SortedStore, operations: Sequence[Operation], index: int, *, atomic: bool) -> Answer:
    """Executes the operations of a batch or transaction in order, and returns their results.

    If the results are too large, undoes all operations and returns an error. If `atomic` is true, the same happens when
    an operation finds a value of the wrong type, such as an append to a number.
    """
    undo_log: list[tuple[str, bool, Value]] = []
    results: list[Value] = []
    size = 0
    for position, operation in enumerate(operations):
        undo_log.append((operation.key, operation.key in data, data.get(operation.key)))
        answer = execute_command(data, operation, index)
        size += _count_response_bytes(data, answer.value)
        if size > MAX_ANSWER_BYTES:
            _roll_back(data, undo_log)
            return Answer("answer-too-large", position, index)
        if atomic and answer.code == "wrong-type":
            _roll_back(data, undo_log)
            return Answer("wrong-type", position, index)
        results.append([answer.code, answer.value])
    return Answer("ok", results, index)


def _roll_back(data: SortedStore, undo_log: list[tuple[str, bool, Value]]) -> None:
    for key, existed, value in reversed(undo_log):
        if existed:
            data.put(key, value)
        else:
            data.remove(key)


_ORDERING_OPERATORS: dict[str, Callable[[Any, Any], bool]] = {"<": lt, "<=": le, ">": gt, ">=": ge}


def key_satisfies_txn_condition(compare: Compare, exists: bool, value: Value) -> bool:  # noqa: FBT001 - describes the key
    """Returns whether a transaction's condition holds for a key. `value` is None if the key does not exist.

    A comparison such as `<` is false unless both sides are numbers or both are strings.
    """
    operator = compare.how
    operand = compare.value
    if operator == "exists":
        return exists
    if operator == "absent":
        return not exists
    if operator == "=":
        return json_equal(value, operand)
    if operator == "!=":
        return not json_equal(value, operand)
    are_numbers = {type(value), type(operand)} <= {int, float}
    are_strings = type(value) is str and type(operand) is str
    if not are_numbers and not are_strings:
        return False
    return bool(_ORDERING_OPERATORS[operator](value, operand))


def execute_query(data: SortedStore, query: Query, index: int) -> Answer:
    """Runs a read or a scan on the current data. `index`, the last applied log index, is copied into the result."""
    if type(query) is Read:
        if query.key not in data:
            return Answer("key-not-found", None, index)
        return Answer("ok", data[query.key], index)
    if query.after >= query.prefix:
        candidates = data.keys_from(query.after, behind=True)
    else:
        candidates = data.keys_from(query.prefix, behind=False)
    keys = takewhile(lambda key: key.startswith(query.prefix), candidates)
    items: list[Value] = []
    size = 0
    for key in keys:
        if len(items) == query.limit or size >= PAGE_BYTES:
            return Answer("ok", [items, True], index)
        value = data[key]
        items.append([key, value])
        size += len(key) + json_size(value)
    return Answer("ok", [items, False], index)


def choose_max_session_count(entry_limit: int, local_limit: int) -> int:
    """Returns the limit on the number of client sessions.

    All nodes must use the same limit, so the leader writes it into each log entry that opens a session (`entry_limit`).
    Release 0.1.0 does not do that. `entry_limit` is then 0, and each node uses its own setting,
    `local_limit`. While that release is in use, all nodes must therefore have the same setting.
    """
    return entry_limit or local_limit


def recreate_expired_session() -> Session | None:
    """Always returns None, because a correct node rejects a request whose session has expired.

    A recreated session would not remember earlier requests, so a retry could be applied twice. This function exists so
    that a deliberately buggy node can replace it.

    See the Raft thesis, section 6.3.
    """
    return None


class SavedSessions(Mapping[str, SavedSession]):
    """A copy of the client sessions for a snapshot. Each is converted to the snapshot format only when it is read."""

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


def save_sessions(sessions: dict[str, Session]) -> Mapping[str, SavedSession]:
    """Returns the client sessions to store in a snapshot.

    A node that restored a snapshot without sessions could not recognize retries of earlier writes (Raft thesis,
    sections 5.1, 6.3).
    """
    return SavedSessions(sessions)


def restore_state(_current: State, data: dict[str, Value], sessions: dict[str, SavedSession]) -> State:
    """Returns the state from a snapshot, which replaces the whole current state (Raft paper, figure 13, step 8)."""
    table = {name: _load_session(saved) for name, saved in sessions.items()}
    return State(_to_sorted_store(data), table, sum(session.size for session in table.values()))


def _to_sorted_store(data: dict[str, Value]) -> SortedStore:
    """Returns the data as a `SortedStore`, converting it if it is a plain dict.

    Converting sorts all keys, which would block the event loop if there were many. Large snapshots avoid that: they are
    decoded directly into a `SortedStore`.
    """
    if isinstance(data, SortedStore):
        return data
    return SortedStore(data)


def _load_session(saved: SavedSession) -> Session:
    sequence, code, value, index, request = saved
    answer = None
    if code:
        answer = Answer(code, value, index)
    return Session(sequence, answer, json_size(value), request)


@dataclass(frozen=True, slots=True)
class Machine:
    """The functions that make up the key-value state machine.

    They are fields so that a deliberately buggy version of the node can replace one of them. They are called with
    positional arguments only.
    """

    execute_command: Callable[[SortedStore, Operation | Batch | Txn, int], Answer] = execute_command
    get_session_without_touching: Callable[[dict[str, Session], str], Session | None] = get_session_without_touching
    get_cached_response_for_retry: Callable[[Session, int, bool], Answer | None] = get_cached_response_for_retry
    choose_max_session_count: Callable[[int, int], int] = choose_max_session_count
    recreate_expired_session: Callable[[], Session | None] = recreate_expired_session
    save_sessions: Callable[[dict[str, Session]], Mapping[str, SavedSession]] = save_sessions
    restore_state: Callable[[State, dict[str, Value], dict[str, SavedSession]], State] = restore_state
    execute_query: Callable[[SortedStore, Query, int], Answer] = execute_query


KEY_VALUE = Machine()


def apply(machine: Machine, state: State, entry: Entry, index: int, local_session_limit: int) -> Answer:
    """Applies the log entry at `index` to the state, and returns the result for the client.

    If the entry is a retry of a request that was already applied, nothing changes and the first result is returned.

    `local_session_limit` is this node's setting for the maximum number of client sessions. It is only a fallback: an
    entry that opens a session normally contains the limit to use.
    """
    command = entry.command
    identity = entry.identity
    if type(command) is Noop or type(command) is Configuration:
        return Answer("ok", None, index)
    if type(command) is Register:
        entry_limit = 0
        if identity is not None:
            # The leader writes the maximum number of sessions into the log entry, so that all nodes enforce the same
            # limit. It uses the field `identity.sequence`, which an entry that opens a session does not otherwise need.
            entry_limit = identity.sequence
        return _open_session(state, index, machine.choose_max_session_count(entry_limit, local_session_limit))
    if identity is None:
        answer = machine.execute_command(state.data, command, index)
        _count_response_bytes(state.data, answer.value)
        return answer
    session = state.sessions.pop(identity.session, None) or machine.recreate_expired_session()
    if session is None:
        return Answer("unknown-session", None, index)
    state.sessions[identity.session] = session  # Reinserting marks the session as most recently used.
    cached = machine.get_cached_response_for_retry(session, identity.sequence, False)
    if cached is not None:
        state.data.response_bytes += session.size
        if cached is session.answer and command_checksum(command) != session.request:
            return Answer("sequence-reused", None, index)
        return cached
    answer = machine.execute_command(state.data, command, index)
    size = _count_response_bytes(state.data, answer.value)
    state.sessions[identity.session] = Session(identity.sequence, answer, size, command_checksum(command))
    if answer.value is not None or session.size:
        state.cached_answer_bytes += size - session.size
        if size > MAX_CACHED_ANSWER_BYTES:
            state.cached_answer_bytes -= state.sessions.pop(identity.session).size
        _expire_sessions(state, len(state.sessions))
    return answer


def _open_session(state: State, index: int, max_sessions: int) -> Answer:
    name = f"s{index}"
    state.sessions[name] = Session()
    _expire_sessions(state, max_sessions)
    return Answer("ok", name, index)


def _expire_sessions(state: State, max_sessions: int) -> None:
    """Evicts the least recently used client sessions while there are too many, or their cached results are too large.

    Eviction is deterministic, so all replicas evict the same sessions (Raft thesis, section 6.3).
    """
    sessions = state.sessions
    while len(sessions) > max_sessions or (state.cached_answer_bytes > MAX_CACHED_BYTES and len(sessions) > 1):
        state.cached_answer_bytes -= sessions.pop(next(iter(sessions))).size


def _count_response_bytes(data: SortedStore, value: Value) -> int:
    """Adds the JSON size of `value` to the count of bytes returned to clients. Returns the size of `value`.

    The Raft logic uses this count to limit how much work it does at once.
    """
    size = json_size(value)
    data.response_bytes += size
    return size


def json_size(value: Value) -> int:
    """Returns the size of a value as JSON, in bytes. Null, booleans and numbers are so small that they count as 0."""
    if value is None or type(value) in {bool, int, float}:
        return 0
    if type(value) is Grown:
        return value.size  # A list that grows by appends tracks its own size, because encoding it could be slow.
    return len(_encode(value))

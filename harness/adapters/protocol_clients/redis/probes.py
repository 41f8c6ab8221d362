"""Finds out which commands a server has. In the commands below, `@` stands for an unused key."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from splitbrain.harness.adapters.api import CasMismatch, NotDone
from splitbrain.harness.adapters.protocol_clients.base import Probe, Unsupported
from splitbrain.harness.adapters.protocol_clients.redis import scripts
from splitbrain.harness.adapters.protocol_clients.redis.data_types import DataTypeOperations
from splitbrain.harness.adapters.protocol_clients.redis.session import LUA, MULTI, ErrorReply, Session


def _sending(*lines: str) -> Probe:
    def probe(client: Session, key: str) -> list[Any]:
        return [client.call(*line.replace("@", key).split()) for line in lines]

    return probe


def _running(script: str, *arguments: str) -> Probe:
    return lambda client, key: client.call("EVAL", script, 1, key, *arguments)


def _try_multi(client: Session, key: str) -> None:
    client.commit([("SET", key, 1)])


def _try_watch(client: Session, key: str) -> None:
    client.watch([key, f"{key}{{{key}}}"])
    _try_multi(client, key)
    client.commit([])


def _try_cas(client: Session, key: str) -> None:
    client.call("SET", key, 1)
    with suppress(CasMismatch):
        DataTypeOperations().cas(client, key, "1", "2")


def _require_single_keyspace(client: Session) -> None:
    with suppress(ErrorReply, NotDone):
        if "cluster_enabled:1" in str(client.call("INFO")):
            raise Unsupported("a node of a cluster has only some of the keys")


def _try_scan(client: Session, key: str) -> None:
    _require_single_keyspace(client)
    client.call("SCAN", 0, "MATCH", f"{key}*", "COUNT", 1)


def _try_transaction_across_slots(client: Session, key: str) -> None:
    _require_single_keyspace(client)
    client.commit([("SET", f"{key}a", 1), ("SET", f"{key}b", 1)])


def start_snapshot(client: Session) -> None:
    """Not every store has SCHEDULE. Redis asks for it while it rewrites its log."""
    try:
        client.call("BGSAVE")
    except ErrorReply as error:
        if "SCHEDULE" not in str(error):
            raise
        client.call("BGSAVE", "SCHEDULE")


SPELLINGS: dict[str, tuple[str, Probe]] = {
    LUA: ("send a command in a Lua script", _running(scripts.ANY_COMMAND, "SET", "1")),
    MULTI: ("send a single command between MULTI and EXEC", _try_multi),
    "redis:decrby": ("add with DECRBY", _sending("DECRBY @ -1")),
    "redis:getdel": ("delete with GETDEL", _sending("GETDEL @")),
    "redis:getex": ("read, and change a time to live, with GETEX", _sending("GETEX @", "GETEX @ PERSIST")),
    "redis:getset": ("write with GETSET", _sending("GETSET @ 1")),
    "redis:keys": ("list with KEYS", _sending("KEYS @*")),
    "redis:mget": ("read with MGET", _sending("MGET @")),
    "redis:milliseconds": ("give a time to live in milliseconds", _sending("SET @ 1 PX 9000", "PEXPIRE @ 9000")),
    "redis:mset": ("write with MSET", _sending("MSET @ 1")),
    "redis:set-get": ("write with SET GET", _sending("SET @ 1 GET")),
    "redis:set-ifeq": ("compare and set with SET IFEQ", _sending("SET @ 1 IFEQ 2")),
    "redis:setex": ("write with SETEX", _sending("SETEX @ 9 1")),
    "redis:setnx": ("create with SETNX", _sending("SETNX @ 1")),
    "redis:small-pages": ("begin a SCAN with a small COUNT", _try_scan),
    "redis:unlink": ("delete with UNLINK", _sending("UNLINK @")),
}
PROBES: dict[str, Probe] = {
    **{kind: probe for kind, (_, probe) in SPELLINGS.items()},
    **dict.fromkeys(("cas", "release"), _try_cas),
    **dict.fromkeys(("cas_pair", "transfer", "put:if-value", "delete:if-value"), _try_watch),
    **dict.fromkeys(("transaction:if-absent", "transaction:if-exists", "transaction:if-value"), _try_watch),
    **dict.fromkeys(("acquire", "put:if-absent"), _sending("SET @ 1 NX")),
    "acquire_again": _running(scripts.ACQUIRE_REENTRANT, "1"),
    "acquire_fenced": _running(scripts.ACQUIRE_FENCED, "1"),
    **dict.fromkeys(("append", "elements"), _sending("RPUSH @ 1", "LRANGE @ 0 -1")),
    "enqueue": _sending("RPUSH @ 1", "LPOP @"),
    "push": _sending("RPUSH @ 1", "RPOP @"),
    **dict.fromkeys(("add", "members"), _sending("SADD @ 1", "SMEMBERS @")),
    "insert": _sending("SADD @ 1", "SISMEMBER @ 1", "SREM @ 1"),
    **dict.fromkeys(("increase", "add:timed"), _sending("INCRBY @ 1")),
    "generate": _sending("INCR @"),
    "echo": _sending("ECHO 1"),
    "write_pair": _sending("MSET @ 1", "MGET @"),
    "transact": lambda client, key: client.commit([("RPUSH", key, 1), ("LRANGE", key, 0, -1)]),
    "expiry_put": _sending("SET @ 1 EX 9"),
    "expiry_renew": _sending("EXPIRE @ 9"),
    "persist": _sending("PERSIST @"),
    "write:if-absent": _sending("SET @ 1 NX EX 9"),
    "write:if-exists": _sending("SET @ 1 XX EX 9"),
    **dict.fromkeys(("get:keys-only", "read:exists"), _sending("EXISTS @")),
    "put:if-exists": _sending("SET @ 1 XX"),
    "put:previous": _sending("SET @ 1 GET"),
    "delete:previous": _sending("GETDEL @"),
    **dict.fromkeys(("ordered_scan", "scan:timed"), _try_scan),
    "ordered_transaction": _try_transaction_across_slots,
    "rewrite_log": _sending("BGREWRITEAOF"),
    "save_snapshot": lambda client, _key: start_snapshot(client),
}

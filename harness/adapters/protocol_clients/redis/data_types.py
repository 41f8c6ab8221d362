"""Maps the operations of the workloads to Redis commands."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from splitbrain.harness.adapters.api import CasMismatch, NotDone, System
from splitbrain.harness.adapters.clients.results import ACCOUNTS, OPENING_BALANCE
from splitbrain.harness.adapters.clients.statements import record_request_kind
from splitbrain.harness.adapters.protocol_clients.redis import scripts
from splitbrain.harness.adapters.protocol_clients.redis.ordered import list_keys
from splitbrain.harness.adapters.protocol_clients.redis.session import LUA, Command, Session, is_missing_feature

TRANSACTION_TAG = "{txn}"  # A hash tag keeps keys in one slot of a cluster.


def _list_parts(key: str, names: Sequence[str]) -> list[str]:
    return [f"{key}:{name}{{{key}}}" for name in names]


def _require(reply: Any, refusal: str) -> Any:
    if not reply:
        raise NotDone(refusal, final=True)
    return reply


def _update_if_equal(client: Session, key: str, expected: str, command: Command, script: str) -> bool:
    """Uses WATCH, or else `script`, which takes the expected value and the command's further arguments."""
    if not client.takes_spelling(LUA):
        try:
            [found] = client.watch([key])
        except NotDone as error:
            if not is_missing_feature(error):
                raise
            record_request_kind(LUA)
        else:
            client.commit([command] if found == expected else [])
            if found != expected and script is scripts.CAS:
                raise CasMismatch(found)
            return bool(found == expected)
    return bool(client.call("EVAL", script, 1, key, expected, *command[2:]))


def _set_expiring_if(client: Session, key: str, value: str, ttl: int, condition: str) -> bool:
    spellings = {"redis:milliseconds": ("SET", key, value, condition, "PX", ttl * 1000)}
    return client.call_varied(("SET", key, value, condition, "EX", ttl), spellings) is not None


class DataTypeOperations(System):
    def read(self, client: Session, key: str) -> Any:
        if client.takes_spelling("redis:mget"):
            return client.call_varied(("MGET", key))[0]
        return client.call_varied(("GET", key), {"redis:getex": ("GETEX", key)})

    def write(self, client: Session, key: str, value: str) -> None:
        spellings = {
            "redis:mset": ("MSET", key, value),
            "redis:getset": ("GETSET", key, value),
            "redis:set-get": ("SET", key, value, "GET"),
        }
        client.call_varied(("SET", key, value), spellings)

    def delete(self, client: Session, key: str) -> None:
        client.call_varied(("DEL", key), {"redis:unlink": ("UNLINK", key), "redis:getdel": ("GETDEL", key)})

    def cas(self, client: Session, key: str, expected: str, value: str) -> bool:
        if client.takes_spelling("redis:set-ifeq"):
            return client.call_varied(("SET", key, value, "IFEQ", expected)) is not None
        return _update_if_equal(client, key, expected, ("SET", key, value), scripts.CAS)

    def expiry_get(self, client: Session, key: str) -> Any:
        return DataTypeOperations.read(self, client, key)

    def expiry_put(self, client: Session, key: str, value: str, ttl: int | None) -> None:
        if ttl is None:
            DataTypeOperations.write(self, client, key, value)
            return
        spellings = {
            "redis:setex": ("SETEX", key, ttl, value),
            "redis:milliseconds": ("SET", key, value, "PX", ttl * 1000),
        }
        client.call_varied(("SET", key, value, "EX", ttl), spellings)

    def expiry_renew(self, client: Session, key: str, ttl: int | None) -> bool:
        if client.takes_spelling("redis:getex"):
            option = ("PERSIST",) if ttl is None else ("EX", ttl)
            return client.call_varied(("GETEX", key, *option)) is not None
        if ttl is None:
            return bool(client.call_varied(("PERSIST", key)))
        return bool(client.call_varied(("EXPIRE", key, ttl), {"redis:milliseconds": ("PEXPIRE", key, ttl * 1000)}))

    def expiry_put_if_absent(self, client: Session, key: str, value: str, ttl: int) -> bool:
        return _set_expiring_if(client, key, value, ttl, "NX")

    def expiry_put_if_exists(self, client: Session, key: str, value: str, ttl: int) -> bool:
        return _set_expiring_if(client, key, value, ttl, "XX")

    def expiry_increment(self, client: Session, key: str) -> Any:
        return client.call_varied(("INCRBY", key, 1), {"redis:decrby": ("DECRBY", key, -1)})

    def expiry_delete(self, client: Session, key: str) -> bool:
        spellings = {"redis:unlink": ("UNLINK", key), "redis:getdel": ("GETDEL", key)}
        return bool(client.call_varied(("DEL", key), spellings))

    def expiry_key_exists(self, client: Session, key: str) -> bool:
        return bool(client.call_varied(("EXISTS", key)))

    def expiry_scan(self, client: Session, prefix: str) -> list[str]:
        return list_keys(client, prefix)

    def append(self, client: Session, key: str, element: str) -> None:
        client.call_varied(("RPUSH", key, element))

    enqueue = push = append

    def elements(self, client: Session, key: str) -> Any:
        return client.call_varied(("LRANGE", key, 0, -1))

    def dequeue(self, client: Session, key: str) -> Any:
        return client.call_varied(("LPOP", key))

    def pop(self, client: Session, key: str) -> Any:
        return client.call_varied(("RPOP", key))

    def add(self, client: Session, key: str, element: str) -> None:
        client.call_varied(("SADD", key, element))

    def members(self, client: Session, key: str) -> Any:
        return client.call_varied(("SMEMBERS", key))

    def insert(self, client: Session, key: str, element: str) -> bool:
        return bool(client.call_varied(("SADD", key, element)))

    def remove(self, client: Session, key: str, element: str) -> bool:
        return bool(client.call_varied(("SREM", key, element)))

    def contains(self, client: Session, key: str, element: str) -> bool:
        return bool(client.call_varied(("SISMEMBER", key, element)))

    def increase(self, client: Session, key: str, amount: str) -> None:
        client.call_varied(("INCRBY", key, amount), {"redis:decrby": ("DECRBY", key, -int(amount))})

    def total(self, client: Session, key: str) -> Any:
        return client.call_varied(("GET", key)) or 0

    def generate(self, client: Session, key: str) -> str:
        return f"{key}-{client.call_varied(('INCR', key))}"

    def echo(self, client: Session, key: str, text: str) -> Any:
        return client.call("ECHO", text)

    def transact(self, client: Session, steps: list[Any], lists: object) -> list[Any]:
        commands: list[Command] = []
        for kind, name, value in steps:
            key = name + TRANSACTION_TAG
            if kind == "r":
                commands.append(("LRANGE", key, 0, -1) if lists else ("GET", key))
            else:
                commands.append(("RPUSH" if kind == "append" else "SET", key, value))
        pairs = zip(steps, client.commit(commands), strict=True)
        return [(kind, name, reply if kind == "r" else value) for (kind, name, value), reply in pairs]

    def read_pair(self, client: Session, key: str) -> Any:
        first, second = client.call("MGET", *_list_parts(key, "ab"))
        return first if first == second else f"{first} and {second}"

    def write_pair(self, client: Session, key: str, value: str) -> None:
        first, second = _list_parts(key, "ab")
        client.call("MSET", first, value, second, value)

    def cas_pair(self, client: Session, key: str, expected: str, value: str) -> bool:
        parts = _list_parts(key, "ab")
        matches = client.watch(parts) == [expected, expected]
        client.commit([("SET", part, value) for part in parts if matches])
        return matches

    def balances(self, client: Session, key: str) -> dict[str, Any]:
        pairs = zip(ACCOUNTS, client.call("MGET", *_list_parts(key, ACCOUNTS)), strict=True)
        return {account: balance or OPENING_BALANCE for account, balance in pairs}

    def transfer(self, client: Session, key: str, source: str, target: str, amount: str) -> None:
        parts = _list_parts(key, (source, target))
        payer, payee = (int(balance or OPENING_BALANCE) for balance in client.watch(parts))
        commands = [("SET", parts[0], payer - int(amount)), ("SET", parts[1], payee + int(amount))]
        _require(client.commit(commands if payer >= int(amount) else []), "the balance is too low")

    def acquire(self, client: Session, key: str, holder: str) -> None:
        reply = client.call_varied(("SET", key, holder, "NX"), {"redis:setnx": ("SETNX", key, holder)})
        _require(reply, "the lock is held")

    def release(self, client: Session, key: str, holder: str) -> None:
        _require(_update_if_equal(client, key, holder, ("DEL", key), scripts.DELETE_IF_EQUAL), "not the holder")

    def acquire_again(self, client: Session, key: str, holder: str) -> None:
        _require(client.call("EVAL", scripts.ACQUIRE_REENTRANT, 1, key, holder), "the lock is held")

    def release_again(self, client: Session, key: str, holder: str) -> None:
        _require(client.call("EVAL", scripts.RELEASE_REENTRANT, 1, key, holder), "not the holder")

    def acquire_fenced(self, client: Session, key: str) -> Any:
        return _require(client.call("EVAL", scripts.ACQUIRE_FENCED, 1, key, client.name), "the lock is held")

    def release_fenced(self, client: Session, key: str) -> None:
        _require(client.call("EVAL", scripts.RELEASE_FENCED, 1, key, client.name), "not the holder")

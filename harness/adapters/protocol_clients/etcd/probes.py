"""Finds out which parts of etcd's API a compatible store lacks."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial

from splitbrain.harness.adapters.api import Node, NotDone
from splitbrain.harness.adapters.protocol_clients.base import Probe, Unsupported
from splitbrain.harness.adapters.protocol_clients.etcd.ordered import FILTERED, INEQUALITY, NESTED, SPELLINGS
from splitbrain.harness.adapters.protocols.ordered import (
    Condition,
    Delete,
    DeleteRange,
    Get,
    Put,
    Reply,
    Scan,
    Step,
    Transaction,
)

# A learner lacks nothing that its cluster has.
REFUSAL = re.compile(
    r"unimplemented|not implemented|unsupported|not supported(?! for learner)|permission denied", re.IGNORECASE
)


def detect_refusal(request: Probe) -> Probe:
    def probe(node: Node, key: str) -> None:
        try:
            request(node, key)
        except (OSError, NotDone) as error:
            if REFUSAL.search(str(error)):
                raise Unsupported(str(error)) from error
            raise

    return probe


def list_ordered_probes(send: Callable[[Node, Step | Transaction, set[str]], Reply]) -> dict[str, Probe]:
    def send_sample(kind: str, node: Node, key: str) -> None:
        revision = send(node, Put(key, "1"), set()).revision
        send(node, _list_samples(key, revision)[kind], SPELLINGS.keys() & {kind})

    return {kind: partial(send_sample, kind) for kind in _list_samples("", None)}


def _list_samples(key: str, revision: int | None) -> dict[str, Step | Transaction]:
    prefix, bounds = (f"{key}/", f"{key}/", f"{key}0"), (key, f"{key}/a", f"{key}/c")
    put = Put(key, "2")
    conditions = {
        "if-absent": Condition(key, exists=False),
        "if-exists": Condition(key, exists=True),
        "if-version": Condition(key, version=revision),
        "if-value": Condition(key, value="1"),
    }
    return {
        "get:old": Get(key, revision),
        "get:keys-only": Get(key, keys_only=True),
        "put:previous": Put(key, "2", previous=True),
        **{f"put:{name}": Put(key, "2", condition) for name, condition in conditions.items()},
        "delete": Delete(key),
        "delete:previous": Delete(key, previous=True),
        **{f"delete:{name}": Delete(key, conditions[name]) for name in ("if-version", "if-value")},
        "scan": Scan(*prefix),
        "scan:range": Scan(*bounds),
        "scan:limit": Scan(*prefix, limit=1),
        "scan:paged": Scan(*prefix, limit=1),
        "scan:reverse": Scan(*prefix, reverse=True),
        "scan:keys-only": Scan(*prefix, keys_only=True),
        "scan:count": Scan(*prefix, count_only=True),
        "scan:old": Scan(*prefix, revision=revision),
        "delete-range": DeleteRange(*prefix),
        "delete-range:range": DeleteRange(*bounds),
        "delete-range:previous": DeleteRange(*prefix, previous=True),
        "transaction": Transaction([], [put, Get(key), Put(f"{key}/a", "3")], []),
        **{f"transaction:{name}": Transaction([condition], [put], []) for name, condition in conditions.items()},
        "transaction:else": Transaction([conditions["if-absent"]], [Get(key)], [put]),
        "transaction:scan": Transaction([], [put, Scan(*prefix)], []),
        "transaction:delete-range": Transaction([], [put, DeleteRange(*prefix)], []),
        "transaction:old": Transaction([], [Get(key, revision)], []),
        NESTED: Transaction([], [put], []),
        FILTERED: Scan(*prefix),
        INEQUALITY: Transaction([conditions["if-exists"], conditions["if-version"]], [put], []),
    }

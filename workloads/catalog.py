"""Lists the built-in workloads by name, and those that run by default."""

from __future__ import annotations

from splitbrain.workloads.append import APPEND, SESSIONS
from splitbrain.workloads.bank import BANK
from splitbrain.workloads.counters import COUNTER, G_COUNTER, PN_COUNTER
from splitbrain.workloads.leases.workload import EXPIRY, LEASE
from splitbrain.workloads.locks import FENCED_LOCK, LOCK, OWNED_LOCK, REENTRANT_LOCK
from splitbrain.workloads.ordered.workload import ORDERED
from splitbrain.workloads.queues import KAFKA, QUEUE, STACK, UNORDERED_WORK_QUEUE, WORK_QUEUE
from splitbrain.workloads.register import CAS, HOT_KEY, KV, LIN_KV, PAIR, READ_WRITE, REGISTER, STALE
from splitbrain.workloads.services import ECHO, UNIQUE_IDS
from splitbrain.workloads.sets import BROADCAST, ELEMENT_SET, G_SET, SET
from splitbrain.workloads.strings import BIG, STRINGS
from splitbrain.workloads.transactions import LONG_FORK, MULTI, TXN_LIST_APPEND, TXN_RW_REGISTER
from splitbrain.workloads.watch import WATCH
from splitbrain.workloads.workload import Workload

WORKLOADS: dict[str, Workload] = {
    workload.name: workload
    for workload in (
        *(REGISTER, READ_WRITE, STALE, HOT_KEY, CAS, KV, STRINGS, BIG, APPEND, SESSIONS, PAIR),
        *(TXN_LIST_APPEND, TXN_RW_REGISTER, MULTI, LONG_FORK, BANK),
        *(SET, ELEMENT_SET, QUEUE, STACK, WORK_QUEUE, UNORDERED_WORK_QUEUE),
        *(COUNTER, LOCK, OWNED_LOCK, REENTRANT_LOCK, FENCED_LOCK),
        *(G_SET, BROADCAST, G_COUNTER, PN_COUNTER, UNIQUE_IDS, ECHO, KAFKA, LIN_KV),
        WATCH,
        ORDERED,
        *(LEASE, EXPIRY),
    )
}
BUILT_IN_WORKLOADS = tuple(WORKLOADS.values())
# By default, a run takes the first workload of each group that the store's adapter supports.
DEFAULT_WORKLOAD_GROUPS = (
    (REGISTER, READ_WRITE),
    (APPEND, SET),
    (TXN_LIST_APPEND,),
    (BANK,),
    (WORK_QUEUE, QUEUE),
    (STACK,),
    (FENCED_LOCK, REENTRANT_LOCK, OWNED_LOCK, LOCK),
    (COUNTER,),
    (ELEMENT_SET,),
    (UNIQUE_IDS,),
    (LEASE,),
    (EXPIRY,),
    (ORDERED,),
    (KV, STRINGS),
)

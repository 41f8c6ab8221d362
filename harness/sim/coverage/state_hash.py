"""Hashes the abstract state of a cluster, which ignores the names of nodes and the absolute terms and indexes.

Two moments have the same abstract state if the nodes' roles, terms and logs relate to each other in the same way
(Gulcan et al., "Model-guided fuzzing of distributed systems", 2025; Meng et al., "Greybox fuzzing of distributed
systems", 2023). The coverage table counts these states, but they do not guide the search.
"""

from __future__ import annotations

from collections.abc import Iterable

from splitbrain.harness.sim.env.host import SimulatedHost
from splitbrain.raftnode.replica import CANDIDATE, FOLLOWER, LEADER, PRE_CANDIDATE

# For hashing, each node's state is packed into 13 bits. The highest 3 bits hold its role, or 0 if it is down. Then come
# three 2-bit fields for how far its term, its last entry's term and its last index lag behind the most advanced node:
# 0, 1, or 2 for "2 or more". The lowest 4 bits are flags.
ROLE_BITS = {FOLLOWER: 1 << 10, PRE_CANDIDATE: 2 << 10, CANDIDATE: 3 << 10, LEADER: 4 << 10}
TERM_LAG_SHIFT = 8
LAST_TERM_LAG_SHIFT = 6
LAST_INDEX_LAG_SHIFT = 4
COMMIT_LAGS_FLAG = 8
HAS_COMMITTED_ENTRIES_FLAG = 4
IS_PAUSED_FLAG = 2
HAS_UNSYNCED_ENTRIES_FLAG = 1

# The nodes' 13-bit encodings are sorted, and then combined by a polynomial hash with the following constants.
# A hash collision is unlikely even among a million different states.
HASH_BASE = 1_000_000_007
HASH_MODULUS = (1 << 61) - 1


def hash_abstract_state(hosts: Iterable[SimulatedHost], commit: int, commit_digest: bytes) -> int:
    """Returns the hash of the cluster's abstract state. Every host must have been started at least once.

    `commit` is the highest index that any node has committed, and `commit_digest` is the log digest at that index. For
    a node that is down, only the durable part of its log counts.
    """
    positions = []
    for host in hosts:
        core = host.core
        last_index = core.log.last_index if host.up else core.durable
        positions.append((host, core.term, core.log.term_at(last_index) or 0, last_index))
    _, terms, last_terms, last_indexes = zip(*positions, strict=True)
    max_term, max_last_term, max_last_index = max(terms), max(last_terms), max(last_indexes)
    node_codes = []
    for host, term, last_term, last_index in positions:
        core, log = host.core, host.core.log
        code = 0
        if host.up:
            code = ROLE_BITS[core.role]
            if core.commit < commit:
                code |= COMMIT_LAGS_FLAG
            if core.durable < last_index:
                code |= HAS_UNSYNCED_ENTRIES_FLAG
        if last_index >= commit and (commit < log.base or log.chain[commit - log.base] == commit_digest):
            code |= HAS_COMMITTED_ENTRIES_FLAG
        if host.pause_count:
            code |= IS_PAUSED_FLAG
        if term != max_term:
            code |= min(max_term - term, 2) << TERM_LAG_SHIFT
        if last_term != max_last_term:
            code |= min(max_last_term - last_term, 2) << LAST_TERM_LAG_SHIFT
        if last_index != max_last_index:
            code |= min(max_last_index - last_index, 2) << LAST_INDEX_LAG_SHIFT
        node_codes.append(code)
    node_codes.sort()
    state_hash = 0
    for code in node_codes:
        state_hash = (state_hash * HASH_BASE + code + 1) % HASH_MODULUS
    return state_hash

"""Hashes the state of a cluster in a simplified form, so that the distinct states of a run can be counted.

This "abstract state" ignores node names and absolute terms and indexes. It keeps only how the nodes relate, for example
"one leader, and a follower that is one entry behind". The count is reported as test coverage, but does not influence
which tests are run.

See Gulcan et al., "Model-guided fuzzing of distributed systems", 2025, and Meng et al., "Greybox fuzzing of distributed
systems", 2023.
"""

from __future__ import annotations

from collections.abc import Iterable

from splitbrain.harness.simenv.host import SimulatedHost
from splitbrain.raftnode.replica import CANDIDATE, FOLLOWER, LEADER, PRE_CANDIDATE

# For hashing, each node's state is packed into 13 bits. From the highest to the lowest, they hold:
# - 3 bits: the node's Raft role, or 0 if the node is down.
# - 2 bits: how far its term lags behind that of the most advanced node (0, 1, or "2 or more").
# - 2 bits: the same lag for the term of its last log entry.
# - 2 bits: the same lag for the index of its last log entry.
# - 4 bits: the flags below.
ROLE_BITS = {FOLLOWER: 1 << 10, PRE_CANDIDATE: 2 << 10, CANDIDATE: 3 << 10, LEADER: 4 << 10}
TERM_LAG_SHIFT = 8
LAST_TERM_LAG_SHIFT = 6
LAST_INDEX_LAG_SHIFT = 4
COMMIT_LAGS_FLAG = 8
HAS_COMMITTED_ENTRIES_FLAG = 4
IS_PAUSED_FLAG = 2
HAS_UNSYNCED_ENTRIES_FLAG = 1

# Constants for the polynomial hash of a cluster's state. Its input is a sorted list with one 13-bit number per node. A
# collision is unlikely even among a million different states.
HASH_BASE = 1_000_000_007
HASH_MODULUS = (1 << 61) - 1


def hash_abstract_state(hosts: Iterable[SimulatedHost], commit: int, commit_digest: bytes) -> int:
    """Returns a hash of the nodes' roles, and of how far their terms and logs lag behind each other.

    Every node must have been started at least once. `commit` is the highest index that any node has committed, and
    `commit_digest` is the hash of the log up to that index. For a node that is down, only the durable part of its log
    counts.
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

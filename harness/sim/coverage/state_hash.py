"""The abstract state of a cluster as one number: what is left of the state without names and counts.

Two moments have the same abstract state if some nodes have the same roles, terms and logs in relation to one another, whichever they are
(Gulcan et al., "Model-guided fuzzing of distributed systems", 2025; Meng et al., "Greybox fuzzing of distributed systems", 2023). The
states are counted for the table of coverage; they do not guide the search.
"""

from __future__ import annotations

from collections.abc import Iterable

from splitbrain.harness.sim.env.host import SimulatedHost
from splitbrain.raftnode.replica import CANDIDATE, FOLLOWER, LEADER, PRE_CANDIDATE

# Of a code's 13 bits: the role, then three distances of two bits each, then four facts.
DOWN = 0
ROLES = {FOLLOWER: 1 << 10, PRE_CANDIDATE: 2 << 10, CANDIDATE: 3 << 10, LEADER: 4 << 10}

# Codes become one number as the coefficients of a polynomial do, modulo a prime: two states that share a number are not to
# be expected among a million.
BASE = 1_000_000_007
PRIME = (1 << 61) - 1


def hash_abstract_state(hosts: Iterable[SimulatedHost], commit: int, digest: bytes) -> int:
    """The abstract state of hosts that have all been started once.

    Of each node, in no order of theirs: its role, or that it is down; how far its term, the term of its last entry and its
    last index are behind the greatest of all nodes (0, 1, more); whether it knows all that is committed to be so, has it,
    is paused, and has what is not durable yet. `commit` is the highest index that was committed anywhere so far, and
    `digest` that of the log up to there. Of a node that is down only what it had made durable counts.
    """
    found = []
    for host in hosts:
        core = host.core
        last = core.log.last_index if host.up else core.durable
        found.append((host, core, core.term, core.log.term_at(last) or 0, last))
    _, _, terms, log_terms, lasts = zip(*found, strict=True)
    top_term, top_log_term, longest = max(terms), max(log_terms), max(lasts)
    codes = []
    for host, core, term, log_term, last in found:
        code = DOWN
        if host.up:
            code = ROLES[core.role]
            if core.commit < commit:
                code |= 8
            if core.durable < last:
                code |= 1
        if last >= commit and (commit < core.log.base or core.log.chain[commit - core.log.base] == digest):
            code |= 4
        if host.pause_count:
            code |= 2
        if term != top_term:
            code |= 256 if term + 1 == top_term else 512
        if log_term != top_log_term:
            code |= 64 if log_term + 1 == top_log_term else 128
        if last != longest:
            code |= 16 if last + 1 == longest else 32
        codes.append(code)
    codes.sort()
    state = 0
    for code in codes:
        state = (state * BASE + code + 1) % PRIME
    return state

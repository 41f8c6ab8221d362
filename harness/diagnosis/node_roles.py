"""Names the roles in which a node can serve a stale read.

One bug can affect several roles, though. For example, if followers serve reads from their local state, then so do
deposed leaders and restarted nodes. `EXPLAINED_ROLES` lists these cases.
"""

from __future__ import annotations

# These role names are stored in failure signatures, as in `stale-read/follower`, and in lists of known failures.
LEADER = "leader"
NEW_LEADER = "new-leader"
DEPOSED_LEADER = "deposed-leader"
RESTARTED = "restarted"
FOLLOWER = "follower"
UNKNOWN_ROLE = ""
UP_TO_DATE = "up-to-date"  # It showed later updates of other keys, so no stale read explains it.

EXPLAINED_ROLES = {
    UNKNOWN_ROLE: {RESTARTED},
    # A bug that lets followers serve stale reads also explains a stale read from a newly elected leader: when that node
    # served the read, it may still have been a follower, or still catching up. The bug does not explain a stale read
    # from an established leader (LEADER).
    FOLLOWER: {DEPOSED_LEADER, RESTARTED, NEW_LEADER},
    RESTARTED: {DEPOSED_LEADER},
    LEADER: {NEW_LEADER},
}
"""Maps a node's role to the other roles whose stale reads can come from the same bug.

For example, a bug that lets followers serve stale reads also explains stale reads from a deposed leader.
"""

"""The properties of figure 3, and durability, judged anew from all that nodes and disks hold: slow, plain, and blind to tricks.

These check the checks of `step.py`: they share with them only the list of what was committed, and compare entries
themselves, not digests of logs.
"""

from __future__ import annotations

from splitbrain.harness.sim.invariants.shadow_state import ClusterShadow, NodeShadow, agreed, broken, content
from splitbrain.raftnode.machine import KEY_VALUE, State, apply
from splitbrain.raftnode.messages import Configuration, Entry
from splitbrain.raftnode.replica import LEADER


def look_at_everything(record: ClusterShadow) -> int:
    """Raises BrokenInvariant. Returns how much there was to look at, in entries."""
    nodes = [record.nodes[name] for name in sorted(record.nodes)]
    for seen in nodes:
        if seen.up and (seen.host.core is not seen.core or seen.host.up != seen.up):
            broken("form", seen, "has begun or ended a life that nobody was told of")
        if len(seen.disk) != len(seen.entries) + 1:
            broken("form", seen, f"has {len(seen.entries)} entries on disk and {len(seen.disk) - 1} digests")
    logs = {seen.id: entries_of(record, seen) for seen in nodes if seen.up}
    election_safety(record, nodes)
    log_matching(nodes, logs)
    state_machine_safety(record, nodes, logs)
    leader_completeness(record, nodes, logs)
    durability(record, nodes)
    leaders_know(nodes, logs)
    memberships(nodes, logs)
    same_state(record, nodes)
    return sum(map(len, logs.values())) + sum(len(seen.entries) for seen in nodes)


def entries_of(record: ClusterShadow, seen: NodeShadow) -> list[Entry]:
    """The whole log of a node that is up: what its snapshot stands for is what was committed."""
    log = seen.core.log
    return [*record.entries[1 : log.base + 1], *log.entries_from(log.base + 1)]


def election_safety(record: ClusterShadow, nodes: list[NodeShadow]) -> None:
    """At most one leader in a term, among those that lead now."""
    for seen in nodes:
        if seen.up and seen.core.role == LEADER and record.leaders.get(seen.core.term) != seen.id:
            known = record.leaders.get(seen.core.term, "nobody")
            broken("election-safety", seen, f"leads term {seen.core.term}, which {known} is known to lead")


def log_matching(nodes: list[NodeShadow], logs: dict[str, list[Entry]]) -> None:
    """If two logs, in memory or on disk, have an entry of the same index and term, all before it is the same."""
    places: dict[tuple[int, int], tuple[Entry, int]] = {}  # (index, term): the entry, and the term of the one before it
    every = [(seen, log) for seen in nodes for log in (logs.get(seen.id, []), seen.entries)]
    judged: list[list[Entry]] = []
    for seen, log in sorted(every, key=lambda each: -len(each[1])):
        if any(log == other[: len(log)] for other in judged):
            continue  # the beginning of one that was looked at
        judged.append(log)
        before = 0
        for index, entry in enumerate(log, 1):
            term, found = entry.term, (entry, before)
            if places.setdefault((index, term), found) != found:
                broken("log-matching", seen, f"has another entry {index} of term {term}, or before it, than others")
            if term < before:
                broken("form", seen, f"has an entry of term {term} at index {index} behind one of term {before}")
            before = term


def state_machine_safety(record: ClusterShadow, nodes: list[NodeShadow], logs: dict[str, list[Entry]]) -> None:
    """Every node has committed what was committed."""
    for seen in nodes:
        if seen.up:
            commit = seen.core.commit
            if logs[seen.id][:commit] != record.entries[1 : commit + 1]:
                broken("state-machine-safety", seen, f"has committed something else up to index {commit}")


def leader_completeness(record: ClusterShadow, nodes: list[NodeShadow], logs: dict[str, list[Entry]]) -> None:
    """A leader has all entries up to the last one that was committed in its own term or an earlier one."""
    for seen in nodes:
        if seen.up and seen.core.role == LEADER:
            index = record.commit
            while record.committed_in[index] > seen.core.term:
                index -= 1
            first = first_difference(logs[seen.id], record.entries[1 : index + 1])
            if first <= index:
                broken("leader-completeness", seen, f"leads term {seen.core.term} without committed index {first}")


def first_difference(own: list[Entry], right: list[Entry]) -> int:
    """The first index at which a log is not as it should be; one behind the end if it is all there."""
    if own[: len(right)] == right:
        return len(right) + 1
    pairs = enumerate(zip(own, right, strict=False), 1)
    return next((index for index, (one, other) in pairs if one != other), len(own) + 1)


def leaders_know(nodes: list[NodeShadow], logs: dict[str, list[Entry]]) -> None:
    """What a leader takes for acknowledged is on that disk, unless that is in a later term by now; it goes on behind it."""
    disks = {seen.id: seen for seen in nodes}
    for seen in nodes:
        if not seen.up or seen.core.role != LEADER:
            continue
        for peer, progress in seen.core.progress.items():
            other, match = disks.get(peer), progress.match
            known = other is not None and other.disk_term <= seen.core.term
            if other is not None and known and other.entries[:match] != logs[seen.id][:match]:
                broken(
                    "match-is-true", seen, f"takes its log up to {match} for acknowledged by {peer}, whose disk differs"
                )
            if progress.next <= match:
                broken(
                    "match-is-true", seen, f"would send {peer} index {progress.next} next, which has {match} already"
                )


def durability(record: ClusterShadow, nodes: list[NodeShadow]) -> None:
    """Each committed entry is on a majority of disks, those of crashed nodes included."""
    if not record.commit_groups:
        return
    # Up to where each disk has what was committed.
    has = {seen.id: first_difference(seen.entries, record.entries[1:]) - 1 for seen in nodes}
    held = agreed(record.commit_groups, has)
    if held < record.commit:
        broken(
            "promise-kept", nodes[0], f"and the others have committed {record.commit}; a majority of disks has {held}"
        )


def memberships(nodes: list[NodeShadow], logs: dict[str, list[Entry]]) -> None:
    """In force is the last configuration of a log; along a log they follow one another as joint consensus has it."""
    for seen in nodes:
        if not seen.up:
            continue
        index, last = seen.core.configurations[0]
        for entry in logs[seen.id][index:]:
            if isinstance(entry.command, Configuration):
                if why := misplaced(last, entry.command):
                    broken("joint-consensus", seen, f"has a configuration in its log that {why}")
                last = entry.command
        if seen.core.configuration != last:
            broken("configuration-in-force", seen, f"goes by {seen.core.configuration}; the last one it has is {last}")


def misplaced(before: Configuration, after: Configuration) -> str:
    """What is wrong with a configuration that follows another one in a log; "" if nothing is (thesis 4.3)."""
    if before.old:
        return "" if (after.voters, after.old) == (before.voters, ()) else "does not complete the joint one before it"
    if after.old:
        return "" if after.old == before.voters else "joins other voters than those before it"
    same = set(after.voters) == set(before.voters) or not before.voters
    return "" if same else "changes the voters without a joint one before it"


def same_state(record: ClusterShadow, nodes: list[NodeShadow]) -> None:
    """The state of each node is what a right machine makes of the entries that it has applied, all of it."""
    state, at = State(), 0
    for seen in sorted((seen for seen in nodes if seen.up), key=lambda seen: seen.core.applied):
        core = seen.core
        for index in range(at + 1, core.applied + 1):
            apply(KEY_VALUE, state, record.entries[index], index, core.limits.sessions)
        at = core.applied
        if content(core.state) != content(state):
            broken("same-state", seen, f"has applied up to {at} and differs from a right machine")

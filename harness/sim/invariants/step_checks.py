"""What must hold of a cluster after every step: the properties of figure 3 of the paper, and sharper ones of a single step.

Only what the node that took the step has changed is looked at, against a record that grows with it, so that a step costs
O(1), or O(n) where a quorum is counted. Nothing here uses the rules of the core, since a planted bug
replaces those: quorums are counted here, and one right state machine beside the nodes says what their entries must result in. Invariants of a
single step turn a rare disaster into an immediate finding. A run ends at the first one that breaks, with its name and a sentence.
`reference.py` checks everything again now and then, slowly and simply. Messages are checked against the disk when they leave, and a restart against
what had left (`durability.py`).

name                     what must hold
election-safety          at most one leader is elected in a term (figure 3)
leader-append-only       a leader never cuts or overwrites its log (figure 3)
state-machine-safety     whoever commits an index commits the same log up to there, and never cuts it (figure 3)
leader-completeness      a leader has all that was committed in earlier terms (figure 3)
log-matching             entries of the same index and term have the same log before them (figure 3)
commit-on-quorum         a leader commits entries of its own term, which a majority of disks has; others follow (5.4.2);
                         while the configuration is joint that is one of each half, and learners do not count (thesis 4.3)
configuration-in-force   a node goes by the last configuration in its log, committed or not (thesis 4.1)
joint-consensus          voters change by a joint configuration, and one without the old ones once that is committed (thesis 4.3)
change-made              a change is answered once a configuration is committed that is what was asked for
one-change-at-a-time     a leader appends a configuration when the one before and an entry of its term are committed (thesis 4.1)
match-is-true            what a leader takes for acknowledged is on that follower's disk; next > match
promise-kept             terms, votes and acknowledgements are durable before they leave and are there after a restart;
                         what is committed stays on a majority of disks
form                     logs are contiguous, terms never fall along them, applied <= commit <= last; one persist a step
read-safety              a linearizable read sees all that was committed anywhere when it came
lease-kept               who has helped a leader to a lease gives no vote while that runs (thesis 6.4.1)
same-state               whoever has applied the same entries has the same state
monotonic                term, commit and applied never fall in a life
one-vote-a-term          one vote a term over all lives; a candidacy is a vote for oneself (5.2)
terms-rule               a higher term is adopted, a lower one changes nothing, none rises without a cause (5.1)
prevote-leaves-no-trace  a pre-vote changes neither term nor vote (thesis 9.6)
prevote-quorum           a candidacy follows a majority's pre-votes of that round (thesis 9.6)
transfer-told            who asks for votes for a transfer's sake was told to by its leader (thesis 3.10)
transfer-caught-up       who is told to stand has all of its leader's log on its disk (thesis 3.10)
vote-withheld            who hears a leader gives neither vote nor pre-vote (thesis 4.2.3, 9.6)
vote-quorum              a leader has the votes of a majority of distinct nodes, each durable
release-order            nothing leaves before the persist that it rests on
office-kept              a leader whose own disk has not answered for so long that it must resign serves nothing (thesis 6.2)
leader-is-itself         a leader follows and has voted for itself
exactly-once             a request is applied once, and its answer is what a right machine made of its own entry
commit-not-late          a leader commits as soon as a majority has acknowledged

What looks like an invariant and is none: that a node has all that the node has committed for which it votes; that a leader's own disk has what
it commits (a majority of others suffices, thesis 10.2.1). A crashed node is held to nothing, but its disk counts.
"""

from __future__ import annotations

from collections.abc import Sequence

from splitbrain.harness.sim.env.host import StepObserver
from splitbrain.harness.sim.invariants import durability, elections, full_checks, root_causes
from splitbrain.harness.sim.invariants.shadow_state import (
    ClusterShadow,
    InvariantViolation,
    NodeShadow,
    ObservedHost,
    agreed,
    broken,
    content,
    fingerprint,
    groups_of,
    is_quorum,
    whole_log,
)
from splitbrain.raftnode.messages import (
    AppendEntries,
    AppendReply,
    Arrived,
    Configuration,
    Effect,
    Entry,
    Event,
    Forgotten,
    InstallReply,
    Persist,
    Persisted,
    Read,
    Reply,
    Scan,
    Send,
    SnapshotReady,
)
from splitbrain.raftnode.replica import CANDIDATE, LEADER
from splitbrain.raftnode.storage import Recovered

__all__ = ["InvariantViolation", "InvariantChecker", "ObservedHost"]

# The plain versions are due after so many steps that change something, and after so many more for each entry that they look at.
PLAIN_EVERY = 1_000
PLAIN_EVERY_ENTRY = 10


class InvariantChecker(StepObserver):
    """Told of everything that happens to the nodes of one cluster; raises BrokenInvariant at the first thing wrong."""

    def __init__(self) -> None:
        self.shadow = ClusterShadow()
        self.changes = 0  # steps that changed anything
        self._nodes = self.shadow.nodes
        self._plain_at = PLAIN_EVERY

    def on_step(self, host: ObservedHost, event: Event, effects: list[Effect]) -> None:
        """It has ended; nothing that it asked for has been done yet."""
        seen = self._nodes[host.id]
        core = seen.core
        led = seen.role == LEADER
        if type(event) is Arrived:
            if seen.role == CANDIDATE:
                elections.judge_messages(seen, event, effects)
            else:
                for message in event.messages:
                    if message.term != seen.term:
                        elections.judge_messages(seen, event, effects)
                        break
            if event.requests:
                _note_requests(self.shadow, seen, event)
        elif type(event) is Persisted:
            if event.number > seen.number:
                broken("release-order", seen, f"hears of persist {event.number} as durable; its disk has {seen.number}")
        elif type(event) is Forgotten:
            _forget_requests(seen, event)
        elif type(event) is SnapshotReady:
            _on_snapshot(self.shadow, seen, event)
        if seen.put_off:
            _note_parked(seen)
        # One comparison of all that most steps leave as it is.
        state = (core.term, core.vote, core.role, core.leader, core.issued, core.commit, core.applied, seen.live[-1])
        if state != seen.state:
            self._on_change(seen, event, effects)
            seen.state = state
        if core.configuration is not seen.configurations[-1][1]:
            _on_configuration(seen)
        if core.role == LEADER:
            if led and seen.since:
                _on_slow_disk(seen)
            _on_leader(self.shadow, seen, event)
        seen.was_configured = seen.configurations[-1]

    def _on_change(self, seen: NodeShadow, event: Event, effects: list[Effect]) -> None:
        core, record = seen.core, self.shadow
        # A leader that is not among the voters any more commits that, and resigns in the same step (thesis 4.2.2).
        leads = core.role == LEADER or (seen.role == LEADER and seen.term == core.term)
        if core.issued != seen.issued:
            _on_persist(record, seen, effects)
        elif seen.live[-1] != seen.tip:
            broken("form", seen, "changes its log without writing it down")
        if core.term != seen.term or core.role != seen.role or core.vote != seen.vote:
            self._on_office(seen, event)
        if core.commit != seen.commit:
            index, committed = core.commit, record.committed
            follows = not leads and seen.commit < index < len(committed)
            if follows and index < len(seen.chain) and seen.chain[index] == committed[index]:
                seen.commit = index  # as nearly always
            else:
                _on_commit(record, seen, event, leads=leads)
        if core.applied != seen.applied:
            _on_applied(record, seen)
        if core.role == LEADER and (core.leader != seen.id or core.vote != seen.id):
            broken(
                "leader-is-itself", seen, f"leads term {core.term}, follows {core.leader!r}, voted for {core.vote!r}"
            )
        if core.leader != seen.leader:
            elections.judge_leader_followed(record, seen)
        self.changes += 1
        if self.changes >= self._plain_at:
            self.run_full_check()

    def on_durable(self, host: ObservedHost, batch: Sequence[Persist]) -> None:
        """The disk says that it has these; nothing that waits for them has left yet."""
        durability.reported_durable(self.shadow, self._nodes[host.id], batch)

    def on_send(self, host: ObservedHost, effects: Sequence[Send | Reply]) -> None:
        """Messages and answers are about to leave the node."""
        seen = self._nodes[host.id]
        durable = seen.number if seen.number < host.persisted else host.persisted
        for effect in effects:
            if effect.after > durable:
                sentence = f"releases what rests on persist {effect.after}; its disk has {seen.number}"
                broken("release-order", seen, sentence)
            if type(effect) is Reply:
                durability.answer_left(self.shadow, seen, effect)
            elif type(effect.message) is not AppendEntries or effect.message.term != seen.spoken:
                durability.message_left(self.shadow, seen, effect)

    def on_crash(self, host: ObservedHost) -> None:
        """The node is gone, and with it all that was not durable."""
        seen = self._nodes.get(host.id)
        if seen is not None:
            seen.up = False
            for forgotten in (
                seen.writing,
                seen.cuts,
                seen.since,
                seen.reads,
                seen.asked,
                seen.grants,
                seen.ballots,
                seen.put_off,
            ):
                forgotten.clear()

    def on_restart(self, host: ObservedHost, recovered: Recovered) -> None:
        """The node is back with what its disk had, and has not taken a step yet. A first start may be told, too."""
        seen = self._nodes.get(host.id) or self._register_node(host)
        durability.must_contain(seen, recovered, whole_log(self.shadow, host.core.log, seen))
        _begin_life(self.shadow, seen, host)
        _has_all_of_its_disk(seen, recovered)
        if recovered.loaded is not None:
            _restored(self.shadow, seen)
        durability.committed_is_durable(self.shadow, seen)

    def on_disk_replaced(self, host: ObservedHost) -> None:
        """The node, which was no member any more, has lost its disk: what comes back has promised nothing."""
        self._nodes.pop(host.id, None)

    def run_full_check(self) -> None:
        """Judges everything anew from what the nodes and their disks hold, the slow way. Due at the end of a run, too."""
        self._plain_at = self.changes + PLAIN_EVERY + PLAIN_EVERY_ENTRY * full_checks.look_at_everything(self.shadow)

    def _register_node(self, host: ObservedHost) -> NodeShadow:
        log = host.core.log
        seen = self._nodes[host.id] = NodeShadow(host, host.id, host.core, log, log.chain)
        seen.origin = host.core.configurations[0]
        _begin_life(self.shadow, seen, host)
        return seen

    def _on_office(self, seen: NodeShadow, event: Event) -> None:
        core = seen.core
        if core.term != seen.term or core.vote != seen.vote:
            elections.judge_term(self.shadow, seen, event)
        if core.term != seen.term or core.role != seen.role:
            elections.judge_role(self.shadow, seen)
        seen.term, seen.vote, seen.role = core.term, core.vote, core.role


def _begin_life(record: ClusterShadow, seen: NodeShadow, host: ObservedHost) -> None:
    """A core as a restart makes it: what it has is on its disk."""
    core = host.core
    log = core.log
    seen.host, seen.core, seen.log, seen.live, seen.up, seen.state = host, core, log, log.chain, True, ()
    seen.chain, seen.base = whole_log(record, log, seen), log.base
    seen.term, seen.vote, seen.role, seen.leader = core.term, core.vote, core.role, core.leader
    seen.commit, seen.applied, seen.issued, seen.number = core.commit, core.applied, core.issued, 0
    seen.disk = list(seen.chain)
    seen.entries = full_checks.entries_of(record, seen)
    seen.last, seen.tip = core.log.last_index, seen.chain[-1]
    seen.configurations = [seen.origin]
    _note_configurations(seen, 1, seen.entries)
    seen.was_configured = seen.configurations[-1]
    if core.configuration != seen.configuration:
        _on_configuration(seen)
    seen.snapshot = core.snapshot.last.index if core.snapshot is not None else 0
    durability.vote_durable(seen, core.term, core.vote)
    if core.log.last_term > core.term:
        broken("form", seen, f"has an entry of term {core.log.last_term} in term {core.term}")
    _note_entries(record, seen, log.base + 1)


def _has_all_of_its_disk(seen: NodeShadow, recovered: Recovered) -> None:
    """The core has the log that was found, but where a snapshot was put in place and the log behind it not yet begun."""
    last = recovered.base.index + len(recovered.entries)
    begun = recovered.loaded is not None and seen.base == seen.last == recovered.loaded.snapshot.last.index
    if seen.core.term != recovered.hard_state.term or (seen.last != last and not begun):
        broken("form", seen, "begins its life with something else than its disk had")


def _restored(record: ClusterShadow, seen: NodeShadow) -> None:
    """A state that comes from a snapshot is the one that a right machine has there, sessions and all."""
    core = seen.core
    index = core.applied
    if index > record.commit:
        broken("state-machine-safety", seen, f"restores a state of index {index}; {record.commit} is committed")
    if content(core.state) != record.content_at(index, core.limits.sessions):
        why = root_causes.of_restored(record, seen)
        broken("same-state", seen, f"has restored index {index} and differs from a right machine", why)


def _on_snapshot(record: ClusterShadow, seen: NodeShadow, event: SnapshotReady) -> None:
    """One is durable. Of one that came from a leader the state must be that of its index."""
    index = event.snapshot.last.index
    if index < seen.snapshot:
        broken("monotonic", seen, f"has a snapshot up to index {index} after one up to {seen.snapshot}")
    seen.snapshot = index
    committed = record.committed
    if index < len(committed) and (index >= len(seen.disk) or seen.disk[index] != committed[index]):
        # It stands for what is not on the disk otherwise yet, or is there no more.
        seen.disk, seen.entries = list(committed[: index + 1]), record.entries[1 : index + 1]
    if event.data is not None and seen.core.applied == index:
        _restored(record, seen)
        seen.commit = max(seen.commit, index)  # known from its leader, whoever leads now
        if not event.snapshot.configured[0]:
            seen.origin = event.snapshot.configured  # who joins had none
        seen.configurations = [seen.origin]
        _note_configurations(seen, 1, full_checks.entries_of(record, seen))


def _note_requests(record: ClusterShadow, seen: NodeShadow, event: Arrived) -> None:
    """What a read must see, and where a command stands in the log, if it does. `record` is as it was before the step."""
    core = seen.core
    for request in event.requests:
        ask, token = request.ask, request.token
        if not isinstance(ask, Read | Scan):
            index = core.waiting_at.get(token, 0)
            seen.asked[token] = (request, index, core.term)
            if not index and core.handover is not None:
                seen.put_off.add(token)
        elif not ask.stale:
            seen.reads[token] = record.commit


def _note_parked(seen: NodeShadow) -> None:
    """Where commands have come into the log that waited for the end of a transfer."""
    core = seen.core
    for token in sorted(token for token in seen.put_off if token in core.waiting_at):
        seen.put_off.discard(token)
        if token in seen.asked:
            seen.asked[token] = (seen.asked[token][0], core.waiting_at[token], core.term)
    if core.handover is None:
        seen.put_off.clear()


def _forget_requests(seen: NodeShadow, event: Forgotten) -> None:
    for token in event.tokens:
        seen.reads.pop(token, None)
        seen.asked.pop(token, None)


def _on_persist(record: ClusterShadow, seen: NodeShadow, effects: list[Effect]) -> None:
    core = seen.core
    persist = effects[0] if effects else None
    if type(persist) is not Persist or persist.number != core.issued or core.issued != seen.issued + 1:
        broken("form", seen, f"gives persist {core.issued} after {seen.issued}; one a step comes first of all effects")
    seen.issued = core.issued
    seen.since[persist.number] = seen.host.clock.now()
    first, live, base = persist.first, seen.live, seen.log.base
    if base != seen.base:
        _log_begins_later(record, seen, base, anew=persist.anew)
    if not first:
        if live[-1] != seen.tip:
            broken("form", seen, "changes its log without writing it down")
        return
    last = base + len(live) - 1
    chain = seen.chain
    chain[first:] = live[first - base :]
    if (first > seen.last + 1 and not persist.anew) or first + len(persist.entries) != last + 1:
        broken("form", seen, f"writes entries {first}..{first + len(persist.entries) - 1} of a log {seen.last}..{last}")
    if first <= seen.last:
        if core.role == LEADER == seen.role and core.term == seen.term:
            broken("leader-append-only", seen, f"leads term {core.term} and cuts its log from index {first} on")
        if first <= seen.commit and (seen.commit > last or chain[seen.commit] != record.committed[seen.commit]):
            broken("state-machine-safety", seen, f"cuts its log from {first} on and has committed up to {seen.commit}")
        seen.acked = min(seen.acked, first - 1)
        seen.cuts[persist.number] = first
    digests = seen.writing[persist.number] = chain[first:]
    _note_configurations(seen, first, persist.entries)
    if core.role == LEADER and seen.configurations[-1][0] >= first:
        _on_own_configuration(seen)
    seen.last, seen.tip = last, live[-1]
    if persist.entries and persist.entries[-1].term > core.term:
        broken("form", seen, f"has an entry of term {persist.entries[-1].term} in term {core.term}")
    if digests and digests[-1] not in record.known:
        _note_entries(record, seen, first)


def _note_configurations(seen: NodeShadow, first: int, entries: Sequence[Entry]) -> None:
    """What stands in the log from `first` on."""
    while seen.configurations[-1][0] >= first and len(seen.configurations) > 1:
        seen.configurations.pop()
    for index, entry in enumerate(entries, first):
        if type(entry.command) is Configuration:
            seen.configurations.append((index, entry.command))


def _on_configuration(seen: NodeShadow) -> None:
    """It is not the very one that is expected: then at least one like it."""
    core = seen.core
    if core.configuration != seen.configuration:
        index = seen.configurations[-1][0]
        has = f"has {seen.configuration} at index {index} of its log"
        broken(
            "configuration-in-force",
            seen,
            f"goes by {core.configuration} and {has}",
            root_causes.of_configuration(seen),
        )


def _on_own_configuration(seen: NodeShadow) -> None:
    """A leader has appended a configuration."""
    core, before = seen.core, seen.was_configured
    index, after = seen.configurations[-1]
    if len([each for each in seen.configurations if each[0] > before[0]]) > 1 or before[0] > core.commit:
        sentence = f"appends a configuration at index {index}; that at {before[0]} is not committed"
        broken("one-change-at-a-time", seen, sentence)
    if core.log.term_at(core.commit) != core.term:
        sentence = f"appends a configuration at index {index} before an entry of its term {core.term} is committed"
        broken("one-change-at-a-time", seen, sentence)
    if why := full_checks.misplaced(before[1], after):
        broken("joint-consensus", seen, f"appends a configuration at index {index} that {why}")


def _log_begins_later(record: ClusterShadow, seen: NodeShadow, base: int, *, anew: bool) -> None:
    """A snapshot stands for what the log has lost: that was committed. Anew: for a log that the node did not have."""
    committed = record.committed
    if base < seen.base:
        broken("monotonic", seen, f"has a log that begins behind index {base}, and began behind {seen.base} before")
    if base >= len(committed) or seen.live[0] != committed[base]:
        broken("state-machine-safety", seen, f"has a snapshot of index {base} for what was never committed")
    if anew:
        if seen.last > base:
            seen.acked = min(seen.acked, base)
        seen.chain = list(committed[: base + 1])
    elif seen.chain[base] != committed[base]:
        broken("state-machine-safety", seen, f"has a snapshot of index {base} for another log than its own")
    seen.base = base


def _note_entries(record: ClusterShadow, seen: NodeShadow, first: int) -> None:
    """Log matching, and terms that never fall. Once an entry is known, so is all before it."""
    log, chain, known, index = seen.core.log, seen.chain, record.known, seen.last
    while index >= first and chain[index] not in known:
        digest, term, before = chain[index], log.term_at(index) or 0, log.term_at(index - 1) or 0
        if before > term:
            broken("form", seen, f"has an entry of term {term} at index {index} behind one of term {before}")
        if record.places.setdefault((index, term), digest) != digest:
            broken("log-matching", seen, f"has another log up to index {index} of term {term} than others")
        known.add(digest)
        index -= 1


def _on_commit(record: ClusterShadow, seen: NodeShadow, event: Event, *, leads: bool) -> None:
    core, chain, committed = seen.core, seen.chain, record.committed
    index = core.commit
    if index < seen.commit:
        broken("monotonic", seen, f"falls from commit {seen.commit} to {index}")
    if index >= len(chain):
        broken("form", seen, f"commits up to {index} in a log that ends at {len(chain) - 1}")
    seen.commit = index
    if index < len(committed):
        if chain[index] != committed[index]:
            first = next(place for place, digest in enumerate(committed) if chain[place] != digest)
            sentence = f"commits another log up to index {index} than was committed, from index {first} on"
            broken("state-machine-safety", seen, sentence, root_causes.of_commit(event, index))
        if not leads:
            return
    if leads:
        term = core.log.term_at(index)
        if term != core.term:
            sentence = f"commits index {index} of term {term} by counting, as leader of term {core.term}"
            broken("commit-on-quorum", seen, sentence, root_causes.OWN_TERM)
        _is_on_quorum(record, seen, index)
    else:
        broken("commit-on-quorum", seen, f"commits index {index} as {core.role}; no leader has committed it")
    if index >= len(committed):
        if chain[record.commit] != committed[-1]:
            broken("state-machine-safety", seen, f"commits another log up to index {index} than was committed")
        record.grow(seen)
        leader = record.nodes.get(record.leaders.get(record.newest, ""))
        leads = leader is not None and leader.up and leader.term == record.newest and leader.role == LEADER
        if leader is not None and leads and (index > leader.last or leader.chain[index] != chain[index]):
            sentence = f"commits index {index} in term {core.term}; {leader.id} leads term {leader.term} without it"
            broken("leader-completeness", seen, sentence)


def _is_on_quorum(record: ClusterShadow, seen: NodeShadow, index: int) -> None:
    """A quorum has what a leader commits, and of each configuration among that its own quorum has it."""
    chain = seen.chain
    holders = record.holders(index, chain[index])
    # In one step more may be committed, and by that another configuration come into force.
    before, after = groups_of(seen.was_configured[1]), groups_of(seen.configuration)
    if is_quorum(after, holders):
        record.commit_groups = after
    elif is_quorum(before, holders):
        record.commit_groups = before
    else:
        where = ", ".join(holders) or "nobody"
        why = root_causes.of_copies(seen, holders, seen.configuration, seen.was_configured[1])
        broken("commit-on-quorum", seen, f"commits index {index}, which is on the disk of {where} only", why)
    for place, configuration in seen.configurations[1:]:
        if record.commit < place <= index:
            holders = record.holders(place, chain[place])
            if not is_quorum(groups_of(configuration), holders):
                where, why = ", ".join(holders) or "nobody", root_causes.of_copies(seen, holders, configuration)
                sentence = f"commits the configuration at index {place}, which is on the disk of {where} only"
                broken("commit-on-quorum", seen, sentence, why)


def _on_applied(record: ClusterShadow, seen: NodeShadow) -> None:
    core = seen.core
    index, before = core.applied, seen.applied
    if index < before:
        broken("monotonic", seen, f"falls from applied {before} to {index}")
    if index > core.commit:
        broken("form", seen, f"applies index {index} while {core.commit} is committed")
    seen.applied = index
    found = fingerprint(core.state, record.entries[index])
    if found != record.prints[index]:
        repeat = record.is_repeat(index)
        why = root_causes.REPEATED if repeat else root_causes.of_applied(record, seen, before, found)
        name = "exactly-once" if repeat else "same-state"
        broken(name, seen, f"has applied entry {index} and has another state than a right machine", why)


def _on_leader(record: ClusterShadow, seen: NodeShadow, event: Event) -> None:
    """What it takes for acknowledged by those who have answered in this step, and by its own disk."""
    core = seen.core
    moved = core.durable != seen.durable
    if moved:
        seen.durable = core.durable
        _own_copy_is_durable(seen)
    if seen.configurations[-1] != seen.was_configured or len(seen.matches) != len(core.progress):
        seen.matches = {peer: seen.matches.get(peer, 0) for peer in core.progress}
        moved = True
    if type(event) is Arrived:
        for message in event.messages:
            if (type(message) is AppendReply or type(message) is InstallReply) and message.follower in core.progress:
                progress = core.progress[message.follower]
                if progress.match != seen.matches[message.follower]:
                    _match_moved(record, seen, message.follower, progress.match)
                    moved = moved or progress.match > core.commit
                if progress.next <= progress.match:
                    sentence = f"would send {message.follower} index {progress.next} next, which has {progress.match}"
                    broken("match-is-true", seen, f"{sentence} already")
    if moved:
        held = agreed(groups_of(seen.configuration), {**seen.matches, seen.id: core.durable})
        if held > core.commit and core.log.term_at(held) == core.term:
            sentence = f"knows that a majority has index {held}, of its term, and has committed {core.commit} only"
            broken("commit-not-late", seen, sentence)


def _on_slow_disk(seen: NodeShadow) -> None:
    """A leader that has waited for its disk for too long resigns before it does anything else."""
    limit, now = seen.core.limits.check_quorum, seen.host.clock.now()
    number, since = next(iter(seen.since.items()))
    if limit and now - since >= limit:
        waits = f"waits for persist {number} of its own disk for {(now - since) // 1_000_000} ms"
        broken("office-kept", seen, f"{waits} and leads term {seen.core.term} all the same")


def _own_copy_is_durable(seen: NodeShadow) -> None:
    index = seen.durable
    if index >= len(seen.disk) or index >= len(seen.chain) or seen.disk[index] != seen.chain[index]:
        broken("match-is-true", seen, f"takes its log up to index {index} for durable; its disk does not have it")


def _match_moved(record: ClusterShadow, seen: NodeShadow, peer: str, match: int) -> None:
    """A follower that is in a higher term by now may have cut what it acknowledged."""
    if match < seen.matches[peer]:
        broken("match-is-true", seen, f"forgets that {peer} has acknowledged {seen.matches[peer]}: {match}")
    seen.matches[peer] = match
    other = record.nodes.get(peer)
    if other is None or other.disk_term > seen.core.term:
        return
    if match >= len(other.disk) or match >= len(seen.chain) or other.disk[match] != seen.chain[match]:
        broken("match-is-true", seen, f"takes its log up to {match} for acknowledged by {peer}, whose disk differs")

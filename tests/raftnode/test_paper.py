"""Tests statements of the paper and the thesis that neither the scenarios nor the random schedules cover."""

from __future__ import annotations

import itertools
from dataclasses import replace
from pathlib import Path

from splitbrain.raftnode.build import CURRENT
from splitbrain.raftnode.core import step
from splitbrain.raftnode.messages import (
    Append,
    AppendEntries,
    AppendReply,
    Arrived,
    Entry,
    Limits,
    Overwritten,
    Persist,
    Put,
    Read,
    Request,
    Send,
    Ticked,
)
from splitbrain.raftnode.replica import CANDIDATE, LEADER, PRE_CANDIDATE
from splitbrain.raftnode.server import Settings, compute_election_timeout_ns
from tests.support.raftnode.memory_cluster import MILLISECOND, MemoryCluster

SETTINGS = Settings("n1", "", ("", 0), ("", 0), ("n1",), {}, {}, "c", seed=7)


def make_cluster_with_leader(name: str, count: int = 3, limits: Limits | None = None) -> MemoryCluster:
    cluster = MemoryCluster([f"n{number}" for number in range(1, count + 1)], limits or Limits())
    cluster.elect(name)
    return cluster


def test_election_timeouts_are_spread_over_their_interval() -> None:
    """5.2: "election timeouts are chosen randomly from a fixed interval [...]. This spreads out the servers"."""
    low, high = CURRENT.limits.election_min, CURRENT.limits.election_max
    timeouts = [
        compute_election_timeout_ns(replace(SETTINGS, id=node), CURRENT, starts, term, attempt)
        for node, starts, term, attempt in itertools.product(("n1", "n2", "n3"), (1, 2), range(20), range(10))
    ]
    assert all(low <= timeout <= high for timeout in timeouts)
    assert len(set(timeouts)) == len(timeouts)
    for tenth in range(10):
        begin = low + (high - low) * tenth // 10
        share = sum(begin <= timeout < begin + (high - low) / 10 for timeout in timeouts) / len(timeouts)
        assert 0.05 < share < 0.15, f"the tenth from {begin} on is drawn about as often as the others"
    assert compute_election_timeout_ns(SETTINGS, CURRENT, 1, 1, 1) == compute_election_timeout_ns(
        SETTINGS, CURRENT, 1, 1, 1
    )


def test_requests_of_one_step_share_one_persist_and_one_message_per_follower() -> None:
    """Thesis 10.2.1, batching: many requests cost one disk write and one message to each follower."""
    cluster = make_cluster_with_leader("n1")
    requests = tuple(Request(token, Append("list", token)) for token in range(1, 65))
    effects = step(cluster.nodes["n1"].core, Arrived(requests=requests), cluster.now)
    (record,) = (effect for effect in effects if isinstance(effect, Persist))
    assert len(record.entries) == 64
    sent = [effect for effect in effects if isinstance(effect, Send)]
    assert sorted(effect.to for effect in sent) == ["n2", "n3"]
    for effect in sent:
        assert isinstance(effect.message, AppendEntries)
        assert effect.message.entries == record.entries
        assert effect.after < record.number, "the followers' disks work while the leader's own still does"


def test_reads_of_one_step_share_one_round() -> None:
    """Thesis 6.4: one round of heartbeats confirms all reads that arrived before it was sent."""
    cluster = make_cluster_with_leader("n1")
    before = cluster.nodes["n1"].core.round
    reads = tuple(Request(token, Read("x")) for token in range(1, 65))
    effects = step(cluster.nodes["n1"].core, Arrived(requests=reads), cluster.now)
    sent = [effect.message for effect in effects if isinstance(effect, Send)]
    assert [isinstance(message, AppendEntries) and message.round for message in sent] == [before + 1, before + 1]


def test_messages_of_one_step_get_one_acknowledgement() -> None:
    """By log matching, acknowledging the last entry also acknowledges all earlier ones (section 5.3)."""
    cluster = make_cluster_with_leader("n1", limits=Limits(entries_per_message=1))
    for number in range(5):
        cluster.submit("n1", Append("list", number))
    messages = tuple(packet.message for packet in cluster.network if packet.to == "n2")
    assert len(messages) == 5
    effects = step(cluster.nodes["n2"].core, Arrived(messages), cluster.now)
    (reply,) = (effect.message for effect in effects if isinstance(effect, Send))
    assert isinstance(reply, AppendReply)
    assert reply.match == cluster.nodes["n1"].core.log.last_index
    assert sum(isinstance(effect, Persist) for effect in effects) == 1


def test_persist_of_truncated_entries_does_not_make_their_replacements_durable() -> None:
    cluster = make_cluster_with_leader("n1")
    cluster.isolate("n1")
    cluster.lagging.add("n1")
    tokens = [cluster.submit("n1", Put("x", 1)), cluster.submit("n1", Put("x", 2))]
    new_entries = tuple(Entry(2, Put("x", number)) for number in (3, 4))
    cluster.heal()
    cluster.step("n1", Arrived((AppendEntries(2, "n2", 1, 1, new_entries, 1, 1),)))
    node = cluster.nodes["n1"]
    assert [(record.first, len(record.entries)) for record in node.writing] == [(2, 1), (3, 1), (2, 2)]
    cluster.sync("n1", 2)
    assert node.core.durable == 1, "only the entry before the truncation is durable"
    assert cluster.network == [], "nothing is acknowledged yet"
    cluster.sync("n1")
    assert node.core.durable == 3
    (reply,) = cluster.network
    assert isinstance(reply.message, AppendReply)
    assert (reply.to, reply.message.match) == ("n2", 3)
    assert not cluster.replies.keys() & set(tokens), "the outcomes are unknown until index 2 is committed"
    cluster.step("n1", Arrived((AppendEntries(2, "n2", 3, 2, (), 3, 2),)))
    assert [cluster.replies[token] for token in tokens] == [Overwritten(), Overwritten()]


def test_late_tick_starts_only_one_election() -> None:
    """A node that was paused for a minute has missed many timeouts, but campaigns only once (section 5.2)."""
    cluster = make_cluster_with_leader("n1")
    cluster.isolate("n3")
    cluster.now += 60_000 * MILLISECOND
    core = cluster.nodes["n3"].core
    attempt = core.election_attempt
    cluster.step("n3", Ticked())
    assert core.role == PRE_CANDIDATE
    assert core.election_attempt == attempt + 1
    cluster.step("n3", Ticked())
    assert core.election_attempt == attempt + 1
    assert core.deadline > cluster.now


def test_an_acknowledgement_given_in_an_earlier_term_does_not_count_in_a_later_one() -> None:
    """Section 5.1. n1 leads terms 1 and 3, and the entries that n2 acknowledged in term 1 are truncated in term 2."""
    cluster = make_cluster_with_leader("n1", 5)
    cluster.isolate("n1", "n2")
    for number in range(3):
        cluster.submit("n1", Put("x", number))
    cluster.deliver_all(only_to=["n2"])
    late = cluster.network[-1]
    cluster.network.clear()
    assert isinstance(late.message, AppendReply)
    assert (late.source, late.message.term, late.message.match) == ("n2", 1, 4)
    cluster.elect("n3")
    cluster.heal()
    for _ in range(3):
        cluster.heartbeat("n3")
    cluster.isolate("n2")
    cluster.elect("n1")
    assert (cluster.nodes["n1"].core.term, cluster.nodes["n1"].core.log.last_index) == (3, 3)
    assert len(cluster.nodes["n2"].entries) == 2
    n2 = cluster.nodes["n1"].core.progress["n2"]
    before = n2.match, n2.contact_at
    cluster.now += MILLISECOND
    cluster.step("n1", Arrived((late.message,)))
    assert (n2.match, n2.contact_at) == before == (0, before[1])


def test_a_candidates_own_vote_counts_when_it_is_durable() -> None:
    """Figure 2: votedFor is persistent state. The candidate needs its own durable vote and one other to win."""
    cluster = MemoryCluster(["n1", "n2", "n3"], Limits(pre_vote=False))
    for name in cluster.ids:
        cluster.step(name, Ticked())
    cluster.lagging.add("n1")
    cluster.tick("n1")
    assert cluster.network == []
    cluster.sync("n1")
    assert [packet.to for packet in cluster.network] == ["n2", "n3"]
    cluster.deliver(cluster.network.pop(0))
    core = cluster.nodes["n1"].core
    assert core.role == CANDIDATE
    cluster.deliver_all(only_to=["n1"])
    assert core.role == LEADER
    assert core.log.last_index == 1
    assert core.durable == 0
    cluster.sync("n1")
    assert core.durable == 1


def test_restart_rebuilds_the_state_from_the_log() -> None:
    """Figure 2: commitIndex and lastApplied are volatile, so a restart applies the whole log again."""
    cluster = make_cluster_with_leader("n1")
    for number in range(50):
        cluster.submit("n1", Append("list", number))
        cluster.deliver_all()
    for name in cluster.ids:
        cluster.restart(name)
        assert cluster.nodes[name].core.commit == 0
        assert cluster.nodes[name].core.state.data == {}
    cluster.elect("n2")
    assert all(node.core.state.data == {"list": list(range(50))} for node in cluster.nodes.values())


def test_every_scenario_starts_with_a_comment() -> None:
    for path in (Path(__file__).parent / "scenarios").glob("*.txt"):
        assert path.read_text(encoding="utf-8").startswith("# "), path.name

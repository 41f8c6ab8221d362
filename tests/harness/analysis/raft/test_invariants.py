"""Tests the invariant checks on event logs, with handwritten events and with simulated runs."""

from __future__ import annotations

import json
import time
from pathlib import Path

import pytest

from splitbrain.harness.analysis.raft.invariants import RaftCheck, check_raft_events, find_event_files
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import FailedCheck, convert_violations_to_failure_records
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.outcome import Check
from splitbrain.harness.sim.run import simulate
from splitbrain.harness.simenv.host import StepObserver
from tests.support.sampling import REPETITION, scaled_count, seeds

EventFields = dict[str, object]
NodeEvents = tuple[tuple[str, EventFields], ...]
NODES = ("n1", "n2", "n3")
BUFFERING_EVENT: EventFields = {"kind": "events-late"}


def start_event(
    term: int = 0, vote: str = "", last: int = 0, last_term: int = 0, digest: str = "00", snapshot: int = 0
) -> EventFields:
    log_end = {"last": last, "last_term": last_term, "digest": digest}
    return {"kind": "started", "term": term, "vote": vote, "commit": snapshot, "snapshot": snapshot, **log_end}


def candidacy_event(term: int) -> EventFields:
    return {"kind": "role", "role": "candidate", "term": term, "leader": ""}


def step_down_event(term: int) -> EventFields:
    return {"kind": "role", "role": "follower", "term": term, "leader": ""}


def vote_event(
    term: int, candidate: str, candidate_log_end: tuple[int, int] = (0, 0), voter_log_end: tuple[int, int] = (0, 0)
) -> EventFields:
    (last, last_term), (own_last, own_last_term) = candidate_log_end, voter_log_end
    log_ends = {"last": last, "last_term": last_term, "own_last": own_last, "own_last_term": own_last_term}
    return {"kind": "vote-granted", "term": term, "candidate": candidate, **log_ends}


def election_event(term: int, last: int = 0, last_term: int = 0, digest: str = "00") -> EventFields:
    log_end = {"last": last, "last_term": last_term, "digest": digest}
    return {"kind": "leader-elected", "term": term, "index": last + 1, **log_end}


def leader_known_event(term: int, leader: str) -> EventFields:
    return {"kind": "leader-known", "term": term, "leader": leader}


def append_event(first: int, last: int, term: int, digest: str) -> EventFields:
    return {"kind": "appended", "first": first, "last": last, "term": term, "digest": digest}


def truncation_event(first: int, last: int, term: int) -> EventFields:
    return {"kind": "cut", "from": first, "last": last, "term": term}


def commit_event(index: int, term: int, digest: str, own_term: int = 0) -> EventFields:
    return {"kind": "committed", "index": index, "term": term, "digest": digest, "in": own_term or term}


def durable_event(term: int, vote: str, last: int = 0, digest: str = "00") -> EventFields:
    return {"kind": "durable", "term": term, "vote": vote, "last": last, "digest": digest}


def configuration_event(index: int, voters: tuple[str, ...], old: tuple[str, ...] = ()) -> EventFields:
    return {"kind": "configured", "index": index, "term": 1, "voters": voters, "old": old, "learners": ()}


def snapshot_event(action: str, index: int, digest: str, **fields: object) -> EventFields:
    return {"kind": f"snapshot-{action}", "index": index, "term": 1, "digest": digest, **fields}


def compaction_event(index: int) -> EventFields:
    return {"kind": "compacted", "index": index, "last": 2}


def write_event_logs(nodes_dir: Path, *events: tuple[str, EventFields], nodes: tuple[str, ...] = NODES) -> None:
    """Writes one event log for each node. The position of an event in `events` becomes its timestamp."""
    for node in nodes:
        (nodes_dir / node).mkdir(parents=True)
        lines = [
            json.dumps({"v": 1, "t": time_ns, "node": node, **fields}, separators=(",", ":")) + "\n"
            for time_ns, (event_node, fields) in enumerate(events)
            if event_node == node
        ]
        (nodes_dir / node / "events.jsonl").write_text("".join(lines))


def check_event_sequence(nodes_dir: Path, *events: tuple[str, EventFields]) -> RaftCheck:
    write_event_logs(nodes_dir, *events)
    return check_raft_events(find_event_files(nodes_dir))


# In these events, n2 elects n1 in term 1, and both commit two entries. Node n3 only starts.
HEALTHY_START: NodeEvents = (
    *((node, start_event()) for node in NODES),
    ("n1", candidacy_event(1)),
    ("n2", vote_event(1, "n1")),
    ("n1", election_event(1)),
    ("n1", append_event(1, 1, 1, "aa")),
    ("n2", leader_known_event(1, "n1")),
    ("n2", append_event(1, 1, 1, "aa")),
    ("n1", commit_event(1, 1, "aa")),
    ("n1", append_event(2, 2, 1, "bb")),
    ("n2", append_event(2, 2, 1, "bb")),
    ("n1", commit_event(2, 1, "bb")),
    ("n2", commit_event(2, 1, "bb")),
)
LOG_END = (2, 1)  # After HEALTHY_START, the logs of n1 and n2 end at this index and term.

# Maps each case to its expected message, and to the events that follow HEALTHY_START.
VIOLATING_CASES: dict[str, tuple[str, NodeEvents]] = {
    "two leaders in one term": (
        "election-safety: two leaders in term 2: n1 and n2",
        (("n2", election_event(2, 2, 1, "bb")), ("n1", election_event(2, 2, 1, "bb"))),
    ),
    "a node follows an unelected leader": (
        "election-safety: n3 follows n2 in term 1, which n1 was elected in",
        (("n3", leader_known_event(1, "n2")),),
    ),
    "a leader without a majority": (
        "vote-quorum: n2 leads term 2 with the votes of n2 of 3 nodes",
        (("n2", candidacy_event(2)), ("n2", election_event(2, 2, 1, "bb"))),
    ),
    "two votes in a term": (
        "one-vote-a-term: n3 votes for n2 in term 2, in which it has voted for n1",
        (("n3", vote_event(2, "n1", LOG_END)), ("n3", vote_event(2, "n2", LOG_END))),
    ),
    "a candidacy after a vote": (
        "one-vote-a-term: n3 starts an election in term 2, in which it has voted for n1",
        (("n3", vote_event(2, "n1", LOG_END)), ("n3", candidacy_event(2))),
    ),
    "a second vote after a restart that recovered the first": (
        "one-vote-a-term: n3 votes for n2 in term 2, in which it has voted for n1",
        (("n3", durable_event(2, "n1")), ("n3", start_event(2, "n1")), ("n3", vote_event(2, "n2", LOG_END))),
    ),
    "a vote for an older log": (
        (
            "up-to-date-vote: n2 votes for n3 in term 2, whose log ends at index 9 of term 0;"
            " its own ends at index 2 of term 1"
        ),
        (("n2", vote_event(2, "n3", (9, 0), LOG_END)),),
    ),
    "a leader that truncates its log": (
        "leader-append-only: n1 leads term 1 and truncates its log from index 3 on",
        (("n1", append_event(3, 3, 1, "cc")), ("n1", truncation_event(3, 3, 1))),
    ),
    "a leader that lacks committed entries": (
        "leader-completeness: n3 leads term 2 with a log up to index 0; in earlier terms 2 was committed",
        (("n3", election_event(2)),),
    ),
    "a leader with entries that differ from the committed ones": (
        "leader-completeness: n3 leads term 3 with a log that differs from the committed log up to index 2",
        (
            ("n3", append_event(1, 2, 2, "xx")),
            ("n3", append_event(3, 3, 2, "yy")),
            ("n3", election_event(3, 3, 2, "yy")),
        ),
    ),
    "the same entry after different prefixes": (
        "log-matching: n1 and n3 have different logs up to index 2 of term 1",
        (("n3", append_event(1, 2, 1, "xx")),),
    ),
    "a truncation of entries that the node has committed": (
        "state-machine-safety: n2 truncates its log from index 2 on and has committed up to 2",
        (("n2", truncation_event(2, 2, 2)),),
    ),
    "a truncation of entries that other nodes have committed": (
        "state-machine-safety: n3 truncates its log from index 2 on in term 2; it had the committed log up to 2",
        (("n3", append_event(1, 2, 1, "bb")), ("n3", truncation_event(2, 2, 2))),
    ),
    "a commit of a different entry": (
        "state-machine-safety: committed logs differ at index 2: n1 (bb) and n3 (xx)",
        (("n3", append_event(1, 2, 2, "xx")), ("n3", commit_event(2, 2, "xx"))),
    ),
    "a commit of an older term by counting": (
        "commit-on-quorum: n2 commits index 3 of term 1 by counting, as leader of term 2",
        (
            ("n2", append_event(3, 3, 1, "cc")),
            ("n2", election_event(2, 3, 1, "cc")),
            ("n3", append_event(1, 3, 1, "cc")),
            ("n2", commit_event(3, 1, "cc", own_term=2)),
        ),
    ),
    "a commit of an entry that no majority has": (
        "commit-on-quorum: n1 commits index 3, which only n1 have in their logs",
        (("n1", append_event(3, 3, 1, "cc")), ("n1", commit_event(3, 1, "cc"))),
    ),
    "a restart without a vote": (
        "promise-kept: n3 starts in term 2 without a vote; its disk had one for n1",
        (("n3", vote_event(2, "n1", LOG_END)), ("n3", durable_event(2, "n1")), ("n3", start_event(2))),
    ),
    "a restart without a vote that elected a leader": (
        "promise-kept: n3 starts in term 1; its disk had term 2",
        (
            ("n1", candidacy_event(2)),
            ("n3", vote_event(2, "n1", LOG_END)),
            ("n1", {**election_event(2, 2, 1, "bb"), "votes": ["n1", "n3"]}),
            ("n3", start_event(1)),
        ),
    ),
    "a configuration that counts only once it is committed": (
        "configuration-in-force: n1 has had the configuration of index 3 in its log before, and uses it only now",
        (
            ("n1", configuration_event(0, NODES)),
            ("n1", append_event(3, 3, 1, "cc")),
            ("n1", configuration_event(3, NODES[:2], NODES)),
        ),
    ),
    "a restart in an older term": (
        "promise-kept: n3 starts in term 1; its disk had term 2",
        (("n3", durable_event(2, "")), ("n3", start_event(1))),
    ),
    "a restart with a shorter log": (
        "promise-kept: n2 starts with a log up to index 1; its disk had index 2",
        (("n2", durable_event(1, "n1", 2, "bb")), ("n2", start_event(1, "n1", 1, 1, "aa"))),
    ),
    "a restart with a different log": (
        "promise-kept: n2 starts with a log up to index 2 that differs from the one its disk had",
        (("n2", durable_event(1, "n1", 2, "bb")), ("n2", start_event(1, "n1", 2, 1, "xx"))),
    ),
    "a term that falls": (
        "monotonic: n1 falls from term 1 to 0",
        (("n1", step_down_event(0)),),
    ),
    "a commit that falls": (
        "monotonic: n1 commits up to 1; it had committed up to 2",
        (("n1", commit_event(1, 1, "aa")),),
    ),
    "voters that change without a joint configuration": (
        "joint-consensus: n1 leads term 1 and goes from voters n1, n2, n3 to n1, n2",
        (("n1", configuration_event(0, NODES)), ("n1", configuration_event(3, NODES[:2]))),
    ),
    "a second change while the first one is joint": (
        "joint-consensus: n1 leads term 1 and goes from voters n1, n2 and n1, n2, n3 to n1 and n1, n2",
        (
            ("n1", configuration_event(0, NODES)),
            ("n1", configuration_event(3, NODES[:2], NODES)),
            ("n1", configuration_event(4, NODES[:1], NODES[:2])),
        ),
    ),
    "a compaction before its snapshot is durable": (
        "snapshot-durable: n1 removes its log up to index 2; the snapshot on its disk is of index 1",
        (("n1", start_event(1, "n1", 2, 1, "bb", snapshot=1)), ("n1", compaction_event(2))),
    ),
    "a snapshot of an uncommitted log": (
        "state-machine-safety: n3 has a snapshot up to index 2 that differs from the committed log",
        (("n3", snapshot_event("kept", 2, "xx")),),
    ),
    "an installed snapshot that is older than the commit index": (
        "monotonic: n2 installs a snapshot of index 1; it had committed up to 2",
        (("n2", snapshot_event("installed", 1, "aa", stays=False)),),
    ),
    "a log that is kept after a conflicting snapshot": (
        "log-matching: n1 and n3 have different logs up to index 2 of term 1",
        (("n3", append_event(1, 4, 1, "xx")), ("n3", snapshot_event("installed", 2, "yy", stays=True))),
    ),
    "a gap in a log": (
        "form: n2 appends index 4 to a log that ends at index 2",
        (("n2", append_event(4, 4, 1, "dd")),),
    ),
    "a term that falls along a log": (
        "form: n2 has index 4 of term 1 after an entry of term 2",
        (("n2", append_event(3, 3, 2, "cc")), ("n2", append_event(4, 4, 1, "dd"))),
    ),
    "a commit beyond the log": (
        "form: n2 commits up to index 3 in a log that ends at index 2",
        (("n2", commit_event(3, 1, "bb")),),
    ),
}


@pytest.mark.parametrize("case", VIOLATING_CASES)
def test_violating_events_are_reported_with_rule_and_message(case: str, tmp_path: Path) -> None:
    message, events = VIOLATING_CASES[case]
    result = check_event_sequence(tmp_path, *HEALTHY_START, *events)
    assert result.verdict == "invalid"
    assert message in result.messages
    assert FailedCheck(Check.INVARIANT, message.split(":")[0]) in convert_violations_to_failure_records(result.findings)


# These events after HEALTHY_START may look suspicious, but a correct cluster can produce them.
LEGAL_CASES: dict[str, NodeEvents] = {
    "no further events": (),
    "a vote that was not durable is forgotten in a crash, and given to another candidate": (
        ("n3", vote_event(2, "n1", LOG_END)),
        ("n3", start_event(0)),
        ("n3", vote_event(2, "n2", LOG_END)),
    ),
    "a vote in a later term": (
        ("n2", vote_event(2, "n3", (3, 1), LOG_END)),
        ("n2", vote_event(3, "n1", LOG_END, LOG_END)),
    ),
    "entries that were not durable are lost in a crash": (
        ("n2", durable_event(1, "n1", 1, "aa")),
        ("n2", start_event(1, "n1", 1, 1, "aa")),
        ("n2", append_event(2, 2, 1, "bb")),
        ("n2", commit_event(2, 1, "bb")),
    ),
    "an uncommitted tail is truncated although it was durable": (
        ("n2", append_event(3, 4, 1, "xx")),
        ("n2", durable_event(1, "n1", 4, "xx")),
        ("n2", truncation_event(3, 4, 2)),
        ("n2", append_event(3, 3, 2, "cc")),
        ("n2", start_event(2, "", 3, 2, "cc")),
    ),
    "a lagging node truncates an old entry that other nodes commit later (figure 8)": (
        ("n3", append_event(1, 3, 1, "cc")),
        ("n1", append_event(3, 3, 1, "cc")),
        ("n1", step_down_event(4)),
        ("n1", candidacy_event(5)),
        ("n2", vote_event(5, "n1", (3, 1), LOG_END)),
        ("n1", election_event(5, 3, 1, "cc")),
        ("n2", append_event(3, 3, 1, "cc")),
        ("n1", append_event(4, 4, 5, "dd")),
        ("n2", append_event(4, 4, 5, "dd")),
        ("n1", commit_event(4, 5, "dd")),
        ("n3", truncation_event(3, 3, 4)),
    ),
    "a leader lacks an entry that is committed only in a later term": (
        ("n1", append_event(3, 3, 1, "cc")),
        ("n2", candidacy_event(2)),
        ("n3", vote_event(2, "n2", LOG_END)),
        ("n2", election_event(2, 2, 1, "bb")),
        ("n3", append_event(1, 3, 1, "cc")),
        ("n1", candidacy_event(3)),
        ("n3", vote_event(3, "n1", (3, 1), (3, 1))),
        ("n1", election_event(3, 3, 1, "cc")),
        ("n1", append_event(4, 4, 3, "dd")),
        ("n3", append_event(4, 4, 3, "dd")),
        ("n1", commit_event(4, 3, "dd")),
    ),
    "a node that is elected twice in one term is one leader": (("n1", election_event(1)),),
    "a change of the voters by a joint configuration": (
        ("n1", configuration_event(0, NODES)),
        ("n1", configuration_event(3, NODES[:2], NODES)),
        ("n1", configuration_event(4, NODES[:2])),
        ("n1", configuration_event(5, NODES[:2])),
    ),
    "a snapshot replaces a longer log, and a new log starts after it": (
        ("n3", append_event(1, 4, 1, "xx")),
        ("n3", durable_event(1, "", 4, "xx")),
        ("n3", snapshot_event("kept", 2, "bb")),
        ("n3", snapshot_event("installed", 2, "bb", stays=False)),
        ("n3", start_event(1, "", 2, 1, "bb", snapshot=2)),
        ("n3", append_event(3, 3, 1, "cc")),
    ),
    "a node dies before it reports that a snapshot has replaced its log": (
        ("n3", append_event(1, 4, 1, "xx")),
        ("n3", durable_event(1, "", 4, "xx")),
        ("n3", start_event(1, "", 2, 1, "bb", snapshot=2)),
    ),
    "a compaction keeps entries that the snapshot covers": (
        ("n1", start_event(1, "n1", 2, 1, "bb", snapshot=2)),
        ("n1", compaction_event(1)),
    ),
    "a log is compacted after its snapshot is durable": (
        ("n1", snapshot_event("taken", 2, "bb")),
        ("n1", compaction_event(2)),
    ),
}


@pytest.mark.parametrize("case", LEGAL_CASES)
def test_legal_events_are_all_checked_without_findings(case: str, tmp_path: Path) -> None:
    result = check_event_sequence(tmp_path, *HEALTHY_START, *LEGAL_CASES[case])
    assert (result.verdict, result.findings) == ("valid", [])
    assert result.lines == len(HEALTHY_START) + len(LEGAL_CASES[case])


def test_message_about_conflicting_commits_names_the_lowest_index(tmp_path: Path) -> None:
    result = check_event_sequence(
        tmp_path,
        ("n1", commit_event(1, 1, "aa")),
        ("n1", commit_event(3, 1, "cc")),
        ("n1", commit_event(4, 1, "dd")),
        ("n2", commit_event(4, 2, "xx")),
        ("n2", commit_event(3, 2, "yy")),
    )
    assert result.messages[0] == "state-machine-safety: committed logs differ at index 3: n1 (cc) and n2 (yy)"


def test_node_that_commits_a_different_entry_after_a_restart_conflicts_with_itself(tmp_path: Path) -> None:
    events = [("n1", commit_event(1, 1, "aa")), ("n1", start_event()), ("n1", commit_event(1, 2, "bb"))]
    result = check_event_sequence(tmp_path, *events)
    assert "state-machine-safety: committed logs differ at index 1: n1 (aa) and n1 (bb)" in result.messages


def test_malformed_lines_and_missing_event_files_are_skipped(tmp_path: Path) -> None:
    write_event_logs(tmp_path, *HEALTHY_START, nodes=(*NODES, "n4", "n5"))
    assert check_raft_events(find_event_files(tmp_path)).commits == 3
    with (tmp_path / "n1" / "events.jsonl").open("ab") as file:
        file.write(b'{"v":1,"kind":"committed","index":1,"dig\n\xff\x00"kind":"committed"\n')
        file.write(b'{"kind":"committed","index":"one","digest":"bb"}\n[]\n{"kind":"committed","index":1,"di')
    (tmp_path / "n4" / "events.jsonl").unlink()
    result = check_raft_events(find_event_files(tmp_path))
    assert (result.commits, result.leaders) == (3, 1)


def test_events_of_an_older_build_with_missing_fields_cause_no_findings(tmp_path: Path) -> None:
    """The first version of the events had neither the ends of logs nor the current term of a committing node."""
    old_start = {"kind": "started", "term": 0, "vote": "", "last": 0, "commit": 0}
    events: list[tuple[str, EventFields]] = [(node, old_start) for node in NODES]
    for term, node in ((1, "n1"), (2, "n3")):
        events.append((node, {"kind": "leader-elected", "term": term, "index": 1}))
        events.append((node, append_event(1, term, term, f"{term}")))
        events.append((node, {"kind": "committed", "index": term, "term": term, "digest": f"{term}"}))
    events.append(("n2", {"kind": "vote-granted", "term": 3, "candidate": "n3"}))
    assert check_event_sequence(tmp_path, *events).findings == []


@pytest.mark.parametrize(
    "n2_events, has_gap",
    [
        pytest.param([BUFFERING_EVENT, {"kind": "events-whole", "lost": 0}, {"kind": "ready"}], False, id="caught up"),
        pytest.param([BUFFERING_EVENT, {"kind": "events-whole", "lost": 3}], True, id="dropped events"),
        pytest.param([BUFFERING_EVENT, {"kind": "ready"}, start_event()], True, id="killed while buffering"),
        pytest.param([BUFFERING_EVENT], True, id="still buffering"),
    ],
)
def test_missing_vote_is_a_violation_only_if_the_event_log_has_no_gap(
    tmp_path: Path, n2_events: list[EventFields], *, has_gap: bool
) -> None:
    result = check_event_sequence(
        tmp_path,
        ("n1", start_event()),
        ("n1", candidacy_event(1)),
        *(("n2", event) for event in n2_events),
        ("n1", election_event(1)),
    )
    assert result.nodes_with_gaps == (["n2"] if has_gap else [])
    assert result.verdict == ("unknown" if has_gap else "invalid")
    assert bool(result.findings) is not has_gap


def test_two_leaders_in_one_term_are_a_violation_despite_a_gap(tmp_path: Path) -> None:
    events = ("n1", election_event(1)), ("n2", election_event(1)), ("n3", BUFFERING_EVENT)
    result = check_event_sequence(tmp_path, *events)
    assert (result.verdict, result.nodes_with_gaps) == ("invalid", ["n3"])
    assert [finding.rule for finding in result.findings] == ["election-safety"]


def test_conflicting_commits_are_a_violation_despite_a_gap(tmp_path: Path) -> None:
    events = ("n1", commit_event(1, 1, "aa")), ("n2", commit_event(1, 1, "bb")), ("n3", BUFFERING_EVENT)
    result = check_event_sequence(tmp_path, *events)
    assert "state-machine-safety: committed logs differ at index 1: n1 (aa) and n2 (bb)" in result.messages


def measure_check_cpu_seconds(nodes_dir: Path, commit_count: int) -> float:
    """Returns the CPU time for checking a correct run in which three nodes commit this many entries each."""
    events = list(HEALTHY_START[:6])
    for index in range(1, commit_count + 1):
        events += [(node, append_event(index, index, 1, f"{index:016x}")) for node in NODES]
        events += [(node, commit_event(index, 1, f"{index:016x}")) for node in NODES]
    write_event_logs(nodes_dir, *events)
    start_seconds = time.process_time()
    result = check_raft_events(find_event_files(nodes_dir))
    cpu_seconds = time.process_time() - start_seconds
    assert (result.commits, result.findings) == (3 * commit_count, [])
    return cpu_seconds


@pytest.mark.thorough
def test_check_time_grows_linearly_with_the_number_of_commits(tmp_path: Path) -> None:
    short_seconds = measure_check_cpu_seconds(tmp_path / "short", 1_000)
    long_seconds = measure_check_cpu_seconds(tmp_path / "long", 20_000)
    # A linear check takes 20 times as long, and a quadratic one would take 400 times as long.
    assert long_seconds < 100 * short_seconds


# --- Simulated runs ---


def check_events_of_chaos_run(seed: int, build: str, observer: StepObserver | None = None) -> tuple[RaftCheck, bool]:
    """Simulates a chaos run, and returns the check of its event logs and whether its history is linearizable."""
    plan = Plan(cluster="sim", faults=("chaos",), seed=seed, build=build)
    run = simulate(generate_scenario(plan), observer)
    is_linearizable = not any(finding.check == Check.HISTORY for finding in run.analysis.findings)
    return run.analysis.raft, is_linearizable


@pytest.mark.thorough
@pytest.mark.parametrize("seed_count", [40, pytest.param(200, marks=REPETITION)])
def test_event_logs_of_correct_nodes_have_no_findings_under_chaos(seed_count: int) -> None:
    event_count = 0
    for seed in seeds(1, seed_count + 1):
        result, _ = check_events_of_chaos_run(seed, "current")
        assert result.findings == [], seed
        event_count += result.lines
    assert event_count > scaled_count(500 * seed_count)


@pytest.mark.slow
@pytest.mark.parametrize(
    "bug, rule",
    [
        ("vote-twice", "one-vote-a-term"),
        pytest.param("vote-not-persisted", "promise-kept", marks=pytest.mark.thorough),
        pytest.param("term-not-persisted", "promise-kept", marks=pytest.mark.thorough),
        pytest.param("commits-older-term", "commit-on-quorum", marks=pytest.mark.thorough),
        pytest.param("leader-counts-itself-twice", "commit-on-quorum", marks=pytest.mark.thorough),
        pytest.param("truncates-on-reorder", "state-machine-safety", marks=pytest.mark.thorough),
        pytest.param("compacts-before-durable", "snapshot-durable", marks=pytest.mark.thorough),
    ],
)
def test_event_logs_expose_bugs_in_runs_with_a_linearizable_history(bug: str, rule: str) -> None:
    violated_rules: set[str] = set()
    invisible_to_clients_count = 0
    for seed in range(1, 101):
        # The plain observer checks nothing, so the run continues after the bug and only the event logs can show it.
        result, is_linearizable = check_events_of_chaos_run(seed, f"bug:{bug}", StepObserver())
        violated_rules |= {finding.rule for finding in result.findings}
        if result.findings and is_linearizable:
            invisible_to_clients_count += 1
        if invisible_to_clients_count >= scaled_count(3) and rule in violated_rules:
            break
    assert rule in violated_rules
    assert invisible_to_clients_count >= scaled_count(3)

"""The protocol's own invariants, judged from what the nodes wrote: each by lines that break it, and the right node by its runs."""

from __future__ import annotations

import json
import time
from pathlib import Path

import pytest

from splitbrain.harness.analysis.findings import Failure, extract_failures
from splitbrain.harness.analysis.raft.invariants import RaftCheck, check_raft_events, find_event_files
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.sim.invariants.step_checks import InvariantChecker
from splitbrain.harness.sim.run import simulate
from tests.support.sampling import seeds, some

Told = dict[str, object]
NODES = ("n1", "n2", "n3")


def started(
    term: int = 0, vote: str = "", last: int = 0, last_term: int = 0, digest: str = "00", snapshot: int = 0
) -> Told:
    end = {"last": last, "last_term": last_term, "digest": digest}
    return {"kind": "started", "term": term, "vote": vote, "commit": snapshot, "snapshot": snapshot, **end}


def stands(term: int) -> Told:
    return {"kind": "role", "role": "candidate", "term": term, "leader": ""}


def follows(term: int) -> Told:
    return {"kind": "role", "role": "follower", "term": term, "leader": ""}


def votes(term: int, candidate: str, theirs: tuple[int, int] = (0, 0), own: tuple[int, int] = (0, 0)) -> Told:
    (last, last_term), (own_last, own_last_term) = theirs, own
    logs = {"last": last, "last_term": last_term, "own_last": own_last, "own_last_term": own_last_term}
    return {"kind": "vote-granted", "term": term, "candidate": candidate, **logs}


def elected(term: int, last: int = 0, last_term: int = 0, digest: str = "00") -> Told:
    end = {"last": last, "last_term": last_term, "digest": digest}
    return {"kind": "leader-elected", "term": term, "index": last + 1, **end}


def heard(term: int, leader: str) -> Told:
    return {"kind": "leader-known", "term": term, "leader": leader}


def appended(first: int, last: int, term: int, digest: str) -> Told:
    return {"kind": "appended", "first": first, "last": last, "term": term, "digest": digest}


def cut(first: int, last: int, term: int) -> Told:
    return {"kind": "cut", "from": first, "last": last, "term": term}


def committed(index: int, term: int, digest: str, own_term: int = 0) -> Told:
    return {"kind": "committed", "index": index, "term": term, "digest": digest, "in": own_term or term}


def durable(term: int, vote: str, last: int = 0, digest: str = "00") -> Told:
    return {"kind": "durable", "term": term, "vote": vote, "last": last, "digest": digest}


def configured(index: int, voters: tuple[str, ...], old: tuple[str, ...] = ()) -> Told:
    return {"kind": "configured", "index": index, "term": 1, "voters": voters, "old": old, "learners": ()}


def snapshot(event: str, index: int, digest: str, **more: object) -> Told:
    return {"kind": f"snapshot-{event}", "index": index, "term": 1, "digest": digest, **more}


def compacted(index: int) -> Told:
    return {"kind": "compacted", "index": index, "last": 2}


def judge(folder: Path, *told: tuple[str, Told], nodes: tuple[str, ...] = NODES) -> RaftCheck:
    """The finding on what these nodes told, in this order of time."""
    for node in nodes:
        (folder / node).mkdir()
        lines = [
            json.dumps({"v": 1, "t": t, "node": node, **line}, separators=(",", ":"))
            for t, (who, line) in enumerate(told)
            if who == node
        ]
        (folder / node / "events.jsonl").write_text("".join(line + "\n" for line in lines))
    return check_raft_events(find_event_files(folder))


# n1 is elected in term 1 by n2, and both have its first two entries.
BEGINNING: tuple[tuple[str, Told], ...] = (
    *((node, started()) for node in NODES),
    ("n1", stands(1)),
    ("n2", votes(1, "n1")),
    ("n1", elected(1)),
    ("n1", appended(1, 1, 1, "aa")),
    ("n2", heard(1, "n1")),
    ("n2", appended(1, 1, 1, "aa")),
    ("n1", committed(1, 1, "aa")),
    ("n1", appended(2, 2, 1, "bb")),
    ("n2", appended(2, 2, 1, "bb")),
    ("n1", committed(2, 1, "bb")),
    ("n2", committed(2, 1, "bb")),
)
COMMON = (2, 1)  # where the logs of n1 and n2 end

WRONG: dict[str, tuple[str, tuple[tuple[str, Told], ...]]] = {
    "two are elected in a term": (
        "election-safety: two leaders in term 2: n1 and n2",
        (("n2", elected(2, 2, 1, "bb")), ("n1", elected(2, 2, 1, "bb"))),
    ),
    "a node follows whom nobody elected": (
        "election-safety: n3 follows n2 in term 1, which n1 was elected in",
        (("n3", heard(1, "n2")),),
    ),
    "a leader without a majority": (
        "vote-quorum: n2 leads term 2 with the votes of n2 of 3 nodes",
        (("n2", stands(2)), ("n2", elected(2, 2, 1, "bb"))),
    ),
    "two votes in a term": (
        "one-vote-a-term: n3 votes for n2 in term 2, in which it has voted for n1",
        (("n3", votes(2, "n1", COMMON)), ("n3", votes(2, "n2", COMMON))),
    ),
    "a candidacy after a vote": (
        "one-vote-a-term: n3 stands in term 2, in which it has voted for n1",
        (("n3", votes(2, "n1", COMMON)), ("n3", stands(2))),
    ),
    "another vote after a restart that still knew of the first": (
        "one-vote-a-term: n3 votes for n2 in term 2, in which it has voted for n1",
        (("n3", durable(2, "n1")), ("n3", started(2, "n1")), ("n3", votes(2, "n2", COMMON))),
    ),
    "a vote for an older log": (
        "up-to-date-vote: n2 votes for n3 in term 2, whose log ends at index 9 of term 0; its own ends at index 2 of term 1",
        (("n2", votes(2, "n3", (9, 0), COMMON)),),
    ),
    "a leader that cuts its log": (
        "leader-append-only: n1 leads term 1 and cuts its log from index 3 on",
        (("n1", appended(3, 3, 1, "cc")), ("n1", cut(3, 3, 1))),
    ),
    "a leader that lacks what was committed": (
        "leader-completeness: n3 leads term 2 with a log up to index 0; in earlier terms 2 was committed",
        (("n3", elected(2)),),
    ),
    "a leader that has something else": (
        "leader-completeness: n3 leads term 3 with another log up to index 2 than was committed before",
        (("n3", appended(1, 2, 2, "xx")), ("n3", appended(3, 3, 2, "yy")), ("n3", elected(3, 3, 2, "yy"))),
    ),
    "the same entry behind different logs": (
        "log-matching: n1 and n3 have index 2 of term 1 behind different logs",
        (("n3", appended(1, 2, 1, "xx")),),
    ),
    "a cut of what the node itself has committed": (
        "state-machine-safety: n2 cuts its log from index 2 on and has committed up to 2",
        (("n2", cut(2, 2, 2)),),
    ),
    "a cut of what others have committed": (
        "state-machine-safety: n3 cuts its log from index 2 on in term 2; it had what is committed up to 2",
        (("n3", appended(1, 2, 1, "bb")), ("n3", cut(2, 2, 2))),
    ),
    "a commit of something else": (
        "state-machine-safety: committed logs differ at index 2: n1 (bb) and n3 (xx)",
        (("n3", appended(1, 2, 2, "xx")), ("n3", committed(2, 2, "xx"))),
    ),
    "a commit of an older term by counting": (
        "commit-on-quorum: n2 commits index 3 of term 1 by counting, as leader of term 2",
        (
            ("n2", appended(3, 3, 1, "cc")),
            ("n2", elected(2, 3, 1, "cc")),
            ("n3", appended(1, 3, 1, "cc")),
            ("n2", committed(3, 1, "cc", own_term=2)),
        ),
    ),
    "a commit of what no majority has": (
        "commit-on-quorum: n1 commits index 3, which only n1 have in their logs",
        (("n1", appended(3, 3, 1, "cc")), ("n1", committed(3, 1, "cc"))),
    ),
    "a restart without a vote": (
        "promise-kept: n3 starts in term 2 without a vote; its disk had one for n1",
        (("n3", votes(2, "n1", COMMON)), ("n3", durable(2, "n1")), ("n3", started(2))),
    ),
    "a restart without a vote by which somebody was elected": (
        "promise-kept: n3 starts in term 1; its disk had term 2",
        (
            ("n1", stands(2)),
            ("n3", votes(2, "n1", COMMON)),
            ("n1", {**elected(2, 2, 1, "bb"), "votes": ["n1", "n3"]}),
            ("n3", started(1)),
        ),
    ),
    "a configuration that counts only once it is committed": (
        "configuration-in-force: n1 has had the configuration of index 3 in its log before, and goes by it only now",
        (("n1", configured(0, NODES)), ("n1", appended(3, 3, 1, "cc")), ("n1", configured(3, NODES[:2], NODES))),
    ),
    "a restart in an older term": (
        "promise-kept: n3 starts in term 1; its disk had term 2",
        (("n3", durable(2, "")), ("n3", started(1))),
    ),
    "a restart with a shorter log": (
        "promise-kept: n2 starts with a log up to index 1, and had told that its disk has index 2",
        (("n2", durable(1, "n1", 2, "bb")), ("n2", started(1, "n1", 1, 1, "aa"))),
    ),
    "a restart with another log": (
        "promise-kept: n2 starts with another log up to index 2 than its disk had",
        (("n2", durable(1, "n1", 2, "bb")), ("n2", started(1, "n1", 2, 1, "xx"))),
    ),
    "a term that falls": (
        "monotonic: n1 falls from term 1 to 0",
        (("n1", follows(0)),),
    ),
    "a commit that falls": (
        "monotonic: n1 commits up to 1; it had committed up to 2",
        (("n1", committed(1, 1, "aa")),),
    ),
    "voters that change without a joint configuration": (
        "joint-consensus: n1 leads term 1 and goes from voters n1, n2, n3 to n1, n2",
        (("n1", configured(0, NODES)), ("n1", configured(3, NODES[:2]))),
    ),
    "a second change while the first one is joint": (
        "joint-consensus: n1 leads term 1 and goes from voters n1, n2 and n1, n2, n3 to n1 and n1, n2",
        (
            ("n1", configured(0, NODES)),
            ("n1", configured(3, NODES[:2], NODES)),
            ("n1", configured(4, NODES[:1], NODES[:2])),
        ),
    ),
    "a log that goes before its snapshot is durable": (
        "snapshot-durable: n1 removes its log up to index 2; the snapshot on its disk is of index 1",
        (("n1", started(1, "n1", 2, 1, "bb", snapshot=1)), ("n1", compacted(2))),
    ),
    "a snapshot of something else": (
        "state-machine-safety: n3 has a snapshot of another log up to index 2 than was committed",
        (("n3", snapshot("kept", 2, "xx")),),
    ),
    "a snapshot of the past": (
        "monotonic: n2 installs a snapshot of index 1; it had committed up to 2",
        (("n2", snapshot("installed", 1, "aa", stays=False)),),
    ),
    "a log that goes on behind a snapshot of another one": (
        "log-matching: n1 and n3 have index 2 of term 1 behind different logs",
        (("n3", appended(1, 4, 1, "xx")), ("n3", snapshot("installed", 2, "yy", stays=True))),
    ),
    "a gap in a log": (
        "form: n2 appends index 4 to a log that ends at index 2",
        (("n2", appended(4, 4, 1, "dd")),),
    ),
    "a term that falls along a log": (
        "form: n2 has index 4 of term 1 behind an entry of term 2",
        (("n2", appended(3, 3, 2, "cc")), ("n2", appended(4, 4, 1, "dd"))),
    ),
    "a commit beyond the log": (
        "form: n2 commits up to index 3 in a log that ends at index 2",
        (("n2", committed(3, 1, "bb")),),
    ),
}


@pytest.mark.parametrize("what", WRONG)
def test_a_broken_invariant_is_named(what: str, tmp_path: Path) -> None:
    """These are judged after runs on local and Docker; their sources stand in the module's table."""
    sentence, lines = WRONG[what]
    found = judge(tmp_path, *BEGINNING, *lines)
    assert found.verdict == "invalid"
    assert sentence in found.messages
    assert Failure("invariant", sentence.split(":")[0]) in extract_failures(found.findings)


RIGHT: dict[str, tuple[tuple[str, Told], ...]] = {
    "nothing more": (),
    "a vote that was not durable is forgotten in a crash, and given to another": (
        ("n3", votes(2, "n1", COMMON)),
        ("n3", started(0)),
        ("n3", votes(2, "n2", COMMON)),
    ),
    "a vote in a later term": (("n2", votes(2, "n3", (3, 1), COMMON)), ("n2", votes(3, "n1", COMMON, COMMON))),
    "entries that were not durable are lost in a crash": (
        ("n2", durable(1, "n1", 1, "aa")),
        ("n2", started(1, "n1", 1, 1, "aa")),
        ("n2", appended(2, 2, 1, "bb")),
        ("n2", committed(2, 1, "bb")),
    ),
    "a tail that nobody committed is cut, also one that was durable": (
        ("n2", appended(3, 4, 1, "xx")),
        ("n2", durable(1, "n1", 4, "xx")),
        ("n2", cut(3, 4, 2)),
        ("n2", appended(3, 3, 2, "cc")),
        ("n2", started(2, "", 3, 2, "cc")),
    ),
    "an entry of an older term is cut by one who is behind, and committed by others later (figure 8)": (
        ("n3", appended(1, 3, 1, "cc")),
        ("n1", appended(3, 3, 1, "cc")),
        ("n1", follows(4)),
        ("n1", stands(5)),
        ("n2", votes(5, "n1", (3, 1), COMMON)),
        ("n1", elected(5, 3, 1, "cc")),
        ("n2", appended(3, 3, 1, "cc")),
        ("n1", appended(4, 4, 5, "dd")),
        ("n2", appended(4, 4, 5, "dd")),
        ("n1", committed(4, 5, "dd")),
        ("n3", cut(3, 3, 4)),
    ),
    "a leader of a term between need not have what a later one committed": (
        ("n1", appended(3, 3, 1, "cc")),
        ("n2", stands(2)),
        ("n3", votes(2, "n2", COMMON)),
        ("n2", elected(2, 2, 1, "bb")),
        ("n3", appended(1, 3, 1, "cc")),
        ("n1", stands(3)),
        ("n3", votes(3, "n1", (3, 1), (3, 1))),
        ("n1", elected(3, 3, 1, "cc")),
        ("n1", appended(4, 4, 3, "dd")),
        ("n3", appended(4, 4, 3, "dd")),
        ("n1", committed(4, 3, "dd")),
    ),
    "a node that is elected twice in one term is one leader": (("n1", elected(1)),),
    "a change of the voters by a joint configuration": (
        ("n1", configured(0, NODES)),
        ("n1", configured(3, NODES[:2], NODES)),
        ("n1", configured(4, NODES[:2])),
        ("n1", configured(5, NODES[:2])),
    ),
    "a snapshot takes the place of a longer log, and the log begins anew behind it": (
        ("n3", appended(1, 4, 1, "xx")),
        ("n3", durable(1, "", 4, "xx")),
        ("n3", snapshot("kept", 2, "bb")),
        ("n3", snapshot("installed", 2, "bb", stays=False)),
        ("n3", started(1, "", 2, 1, "bb", snapshot=2)),
        ("n3", appended(3, 3, 1, "cc")),
    ),
    "a node dies before it can tell that a snapshot has taken the place of its log": (
        ("n3", appended(1, 4, 1, "xx")),
        ("n3", durable(1, "", 4, "xx")),
        ("n3", started(1, "", 2, 1, "bb", snapshot=2)),
    ),
    "a log goes whose snapshot is durable": (("n1", snapshot("taken", 2, "bb")), ("n1", compacted(2))),
}


@pytest.mark.parametrize("what", RIGHT)
def test_what_looks_wrong_and_is_not_breaks_nothing(what: str, tmp_path: Path) -> None:
    found = judge(tmp_path, *BEGINNING, *RIGHT[what])
    assert (found.verdict, found.messages) == ("valid", [])
    assert found.lines == len(BEGINNING) + len(RIGHT[what])


def test_the_first_index_at_which_committed_logs_differ_is_named(tmp_path: Path) -> None:
    found = judge(
        tmp_path,
        ("n1", committed(1, 1, "aa")),
        ("n1", committed(3, 1, "cc")),
        ("n1", committed(4, 1, "dd")),
        ("n2", committed(4, 2, "xx")),
        ("n2", committed(3, 2, "yy")),
    )
    assert found.messages[0] == "state-machine-safety: committed logs differ at index 3: n1 (cc) and n2 (yy)"


def test_a_node_that_commits_something_else_in_a_later_life_is_convicted_by_itself(tmp_path: Path) -> None:
    lines = [("n1", committed(1, 1, "aa")), ("n1", started()), ("n1", committed(1, 2, "bb"))]
    found = judge(tmp_path, *lines)
    assert "state-machine-safety: committed logs differ at index 1: n1 (aa) and n1 (bb)" in found.messages


def test_torn_and_strange_lines_are_passed_over(tmp_path: Path) -> None:
    assert judge(tmp_path, *BEGINNING, nodes=(*NODES, "n4", "n5")).commits == 3
    with (tmp_path / "n1" / "events.jsonl").open("ab") as file:
        file.write(b'{"v":1,"kind":"committed","index":1,"dig\n\xff\x00"kind":"committed"\n')
        file.write(b'{"kind":"committed","index":"one","digest":"bb"}\n[]\n{"kind":"committed","index":1,"di')
    (tmp_path / "n4" / "events.jsonl").unlink()
    found = check_raft_events(find_event_files(tmp_path))
    assert (found.commits, found.leaders) == (3, 1)


def test_what_an_older_build_does_not_tell_is_not_judged(tmp_path: Path) -> None:
    """Events of version 1 had neither the ends of logs nor the term that a node is in."""
    old = {"kind": "started", "term": 0, "vote": "", "last": 0, "commit": 0}
    lines: list[tuple[str, Told]] = [(node, old) for node in NODES]
    for term, node in ((1, "n1"), (2, "n3")):
        lines += [(node, {"kind": "leader-elected", "term": term, "index": 1})]
        lines += [(node, appended(1, term, term, f"{term}"))]
        lines += [(node, {"kind": "committed", "index": term, "term": term, "digest": f"{term}"})]
    lines += [("n2", {"kind": "vote-granted", "term": 3, "candidate": "n3"})]
    assert judge(tmp_path, *lines).messages == []


LATE: Told = {"kind": "events-late"}


@pytest.mark.parametrize(
    "lines,gap",
    [
        ([LATE, {"kind": "events-whole", "lost": 0}, {"kind": "ready"}], False),
        ([LATE, {"kind": "events-whole", "lost": 3}], True),
        ([LATE, {"kind": "ready"}, started()], True),  # killed, and what waited in it with it
        ([LATE], True),
    ],
)
def test_nobody_is_accused_by_lines_that_may_be_missing(tmp_path: Path, lines: list[Told], gap: bool) -> None:  # noqa: FBT001
    """The votes of n2 are not there: without the gap n1 would lead by a minority."""
    told = [("n1", started()), ("n1", stands(1)), *(("n2", line) for line in lines), ("n1", elected(1))]
    found = judge(tmp_path, *told)
    assert found.nodes_with_gaps == (["n2"] if gap else [])
    assert found.verdict == ("unknown" if gap else "invalid")
    assert bool(found.messages) is not gap


def test_two_lines_that_contradict_each_other_convict_whatever_else_is_missing(tmp_path: Path) -> None:
    for name in ("elections", "commits"):
        (tmp_path / name).mkdir()
    found = judge(tmp_path / "elections", ("n1", elected(1)), ("n2", elected(1)), ("n3", LATE))
    assert (found.verdict, found.nodes_with_gaps) == ("invalid", ["n3"])
    assert [sentence.split(":")[0] for sentence in found.messages] == ["election-safety"]
    told = ("n1", committed(1, 1, "aa")), ("n2", committed(1, 1, "bb")), ("n3", LATE)
    found = judge(tmp_path / "commits", *told)
    assert "state-machine-safety: committed logs differ at index 1: n1 (aa) and n2 (bb)" in found.messages


def test_a_long_run_is_judged_at_once(tmp_path: Path) -> None:
    """Three nodes, 20,000 commits each."""
    lines: list[tuple[str, Told]] = list(BEGINNING[:6])
    for index in range(1, 20_001):
        lines += [(node, appended(index, index, 1, f"{index:016x}")) for node in NODES]
        lines += [(node, committed(index, 1, f"{index:016x}")) for node in NODES]
    began = time.process_time()
    found = judge(tmp_path, *lines)
    assert (found.commits, found.messages) == (60_000, [])
    assert time.process_time() - began < 6.0


# --- whole runs ---------------------------------------------------------------------------------------------------------


class Blind(InvariantChecker):
    """Sees nothing: what the nodes tell must convict them."""

    def on_step(self, *_: object) -> None: ...
    def on_crash(self, *_: object) -> None: ...
    def on_durable(self, *_: object) -> None: ...
    def run_full_check(self) -> None: ...
    def on_send(self, *_: object) -> None: ...
    def on_restart(self, *_: object) -> None: ...


def told_by_a_run(folder: Path, seed: int, build: str, watch: InvariantChecker | None = None) -> tuple[RaftCheck, bool]:
    """What the nodes of a chaotic run told, and whether its history is linearizable."""
    place = folder / f"{build}-{seed}".replace(":", "-")

    def keep(node: str, lines: bytes) -> None:
        (place / node).mkdir(parents=True)
        (place / node / "events.jsonl").write_bytes(lines)

    plan = Plan(cluster="sim", faults=("chaos",), seed=seed, build=build)
    done = simulate(generate_scenario(plan), watch, save_events=keep)
    return check_raft_events(find_event_files(place)), not any(
        each.check == "history" for each in done.judgement.findings
    )


@pytest.mark.thorough
def test_nodes_that_keep_the_invariants_are_never_accused(tmp_path: Path) -> None:
    """200 seeds of chaos: whatever crashes, power cuts and disks do to lines and logs, a right node says nothing wrong."""
    lines = 0
    for seed in seeds(1, 201):
        found, _ = told_by_a_run(tmp_path, seed, "current")
        assert found.messages == [], seed
        lines += found.lines
    assert lines > some(100_000)


CONVICTED = {
    "vote-twice": "one-vote-a-term",
    "vote-not-persisted": "promise-kept",
    "term-not-persisted": "promise-kept",
    "commits-older-term": "commit-on-quorum",
    "leader-counts-itself-twice": "commit-on-quorum",
    "truncates-on-reorder": "state-machine-safety",
    "compacts-before-durable": "snapshot-durable",
}


@pytest.mark.slow
@pytest.mark.parametrize(
    "bug",
    [pytest.param(bug, marks=[] if place % 3 == 0 else pytest.mark.thorough) for place, bug in enumerate(CONVICTED)],
)
def test_bugs_that_clients_hardly_see_are_told_by_the_nodes(bug: str, tmp_path: Path) -> None:
    """Measured in a sketch: "forgotten votes 1.1 % of seeds against 0 of 1,184"."""
    names: set[str] = set()
    unseen = 0
    for seed in range(1, 101):
        found, linearizable = told_by_a_run(tmp_path, seed, f"bug:{bug}", Blind())
        names |= {sentence.split(":")[0] for sentence in found.messages}
        unseen += bool(found.messages) and linearizable
        if unseen >= 3 and CONVICTED[bug] in names:
            break
    assert CONVICTED[bug] in names
    assert unseen >= 3, "seeds in which only the nodes tell of it"

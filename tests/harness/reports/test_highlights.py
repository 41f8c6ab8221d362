"""A run is told step by step: the chapters that there are, what each scene says, and that all nodes are as they were then."""

from __future__ import annotations

import gzip
from pathlib import Path

import msgspec
import pytest

from benchmarks.bugs import plan_of
from splitbrain.harness.analysis.findings import Finding
from splitbrain.harness.analysis.raft import invariants as raft_events
from splitbrain.harness.campaigns.detection_table import read_detections
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.reports.node_logs import TRACE, last_letters
from splitbrain.harness.reports.rule_descriptions import RULE_DESCRIPTIONS, find_violated_rule
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.visualiser_chapters import Chapter, Walkthrough, build_walkthrough
from splitbrain.harness.reports.visualiser_steps import ClusterStateTracker, VisualiserEvent
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.sim.invariants import step_checks
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.sample_run_folder import write_broken_invariant_run, write_run_folder


@pytest.fixture(scope="module")
def passed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A run of the right node with a cut-off leader."""
    out = tmp_path_factory.mktemp("played")
    plan = Plan(cluster="sim", faults=("partition:isolate-leader",), seconds=12.0, rate=60.0, seed=3, out=str(out))
    record = run_plan(plan, SilentProgress())
    assert record.outcome == "pass", record.reasons
    return Path(record.run)


def chapter(play: Walkthrough, title: str) -> Chapter:
    return next(each for each in play.chapters if each.title.startswith(title))


def says(found: Chapter) -> list[str]:
    return [scene.text for scene in found.steps]


def test_an_election_is_told_from_the_first_doubt_to_the_last_follower(passed: Path) -> None:
    told = says(chapter(build_walkthrough(read_run(passed)), "Election of"))
    assert "has had no contact with a leader" in told[0]
    assert "starts an election" in told[1]
    assert sum(" votes for " in each for each in told) >= 2
    (elected,) = [each for each in told if " is elected leader of term 1: " in each]
    assert elected.endswith("have voted for it, a majority of 5.")
    assert told.index(elected) > 3
    assert sum("follows it" in each for each in told) == 4


def test_the_votes_are_counted_while_they_come(passed: Path) -> None:
    scenes = chapter(build_walkthrough(read_run(passed)), "Election of").steps
    counts = [int(scene.tally.split(" has ")[1].split(";")[0]) for scene in scenes if " has " in scene.tally]
    assert counts == sorted(counts)
    assert counts[0] == 1
    assert all(scene.tally.endswith("3 are needed") for scene in scenes if scene.tally)


def test_an_entry_is_a_proposal_first_and_committed_at_every_node_in_the_end(passed: Path) -> None:
    scenes = chapter(build_walkthrough(read_run(passed)), "The life of an entry").steps
    index = scenes[0].focus
    assert scenes[0].text.startswith("A client asks")
    final = [sum(cell.final for node in scene.nodes for cell in node.cells if cell.index == index) for scene in scenes]
    assert final[0] == 0
    assert final == sorted(final)
    assert final[-1] == 5
    (cell,) = [cell for cell in scenes[-1].nodes[0].cells if cell.index == index]
    assert cell.says  # what was written stands there


def test_a_cut_shows_the_links_over_which_nothing_passes(tmp_path: Path) -> None:
    play = build_walkthrough(read_run(write_run_folder(tmp_path / "run", violation=True)))
    assert play.rule == RULE_DESCRIPTIONS["linearizable"]
    assert play.broken
    assert play.chapters[0].title == "Where it broke"
    last = play.chapters[0].steps[-1]
    assert last.text == "This answer is impossible: no order of the operations explains it."
    assert "A client asks" in play.chapters[0].steps[-2].text


def test_a_broken_rule_ends_the_first_chapter(tmp_path: Path) -> None:
    play = build_walkthrough(read_run(write_broken_invariant_run(tmp_path / "run")))
    assert play.chapters[0].steps[-1].text.startswith("Here a rule is broken: ")


def test_a_run_without_events_has_no_chapters(tmp_path: Path) -> None:
    (tmp_path / "run.json").write_bytes(msgspec.json.encode({"outcome": "pass", "plan": {"nodes": 3}}))
    assert build_walkthrough(read_run(tmp_path)).chapters == []


def test_what_was_cut_is_gone_and_what_a_snapshot_stands_for_too() -> None:
    stage = ClusterStateTracker(["n1"], {2: {1: "x = 1"}})
    actor = stage.nodes["n1"]
    for kind, fields in (
        ("appended", {"first": 1, "last": 4, "term": 2}),
        ("cut", {"from": 3}),
        ("compacted", {"index": 1}),
    ):
        stage.apply_event(VisualiserEvent(0, "n1", kind, fields))
    assert actor.terms == {2: 1}  # its own term is known, since it says something
    assert actor.last == 2


def test_a_node_that_starts_while_others_are_paused_runs() -> None:
    stage = ClusterStateTracker(["n1", "n2"], {})
    stage.apply_event(
        VisualiserEvent(0, "", "fault", {"fault": "f", "says": "", "begins": True, "paused": ["n1", "n2"]})
    )
    stage.apply_event(VisualiserEvent(1, "n1", "started", {"term": 1}))
    assert [stage.nodes[node].paused for node in ("n1", "n2")] == [False, True]


@pytest.mark.parametrize("module", [step_checks, raft_events], ids=lambda each: each.__name__.rpartition(".")[2])
def test_every_invariant_has_a_rule(module: object) -> None:
    """The tables at the heads of the modules name them all."""
    rows = (module.__doc__ or "").split("name  ", 1)[1].split("\n\n")[0].splitlines()[1:]
    named = {row.split()[0] for row in rows if row[:1].strip()}
    assert named
    assert named <= RULE_DESCRIPTIONS.keys()


def test_every_way_in_which_a_planted_bug_was_found_has_a_rule() -> None:
    for row in read_detections():
        for kind in ("invariant", "history", "liveness"):
            if row.failure is not None and row.failure.check == kind:
                finding = Finding(
                    "violation", kind, row.failure.kind if kind != "history" else "", promise="linearizable"
                )
                assert find_violated_rule([finding]), row


def test_the_last_messages_say_how_a_rule_came_to_be_broken(tmp_path: Path) -> None:
    """A follower says that it has an entry which it never got: the page shows it the question and the answer."""
    row = next(each for each in read_detections() if each.bug == "append-over-gap")
    record = run_plan(msgspec.structs.replace(plan_of(row.bug, row.seed), out=str(tmp_path)), SilentProgress())
    assert record.outcome == "violation"
    told = says(build_walkthrough(read_run(Path(record.run))).chapters[0])
    asked, answered, broken = told[-3:]
    assert " after entry " in asked
    assert "I have your log up to entry" in answered
    assert broken.startswith("Here a rule is broken")
    assert len(set(told)) == len(told)  # nothing is said twice


def test_what_was_held_for_long_is_told_when_it_comes(tmp_path: Path) -> None:
    records = [
        {"i": 0, "t": 0, "n": "n2", "k": "send", "to": "n1", "m": ["append", 1, 4, 1, 0, 3]},
        {"i": 1, "t": 7_000_000_000, "n": "n1", "k": "step", "c": [0], "e": ["AppendEntries"]},
    ]
    lines = b"".join(msgspec.json.encode(record) + b"\n" for record in records)
    (tmp_path / TRACE).write_bytes(gzip.compress(lines))
    (told,) = last_letters(tmp_path, "n1", offset=0)
    assert (told.at_ns, told.fields["late"]) == (6_999_999_999, 7.0)
    (tmp_path / TRACE).write_bytes(b"torn")
    assert last_letters(tmp_path, "n1", offset=0) == []


def test_damaged_files_cost_no_page(tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path / "run", violation=True)
    (folder / "log.jsonl.gz").write_bytes(gzip.compress(b'[1, 1, "x = 1"]\n' * 100)[:-20])
    for events in folder.glob("nodes/*/events.jsonl"):
        kinds = ("leader-elected", "cut", "appended", "committed", "role", "started", "configured", "no-such-kind")
        events.write_text(events.read_text() + "".join(f'{{"t": 5, "kind": "{kind}"}}\n' for kind in kinds) + "{torn")
    assert build_walkthrough(read_run(folder)).chapters

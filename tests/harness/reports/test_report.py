"""The page of a run and the files of a counterexample, without a browser."""

from __future__ import annotations

import base64
import gzip
import json
import os
import re
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from test_causes import STALE
from test_tables import folder_of, operation

from splitbrain.harness.__main__ import run_command_line
from splitbrain.harness.faults.catalog import SIMULTANEOUS_OUTAGE_TYPES
from splitbrain.harness.reports import run_loader
from splitbrain.harness.reports import timeline as timeline_module
from splitbrain.harness.reports.counterexample import counterexample_rows, describe_violation_context, porcupine
from splitbrain.harness.reports.headline import _claims, explain_outcome, further_reasons
from splitbrain.harness.reports.node_logs import clock_offset
from splitbrain.harness.reports.rule_descriptions import RULE_DESCRIPTIONS, find_violated_rule
from splitbrain.harness.reports.run_loader import RecordedFault, leaderships, outages, read_run, shorten
from splitbrain.harness.reports.run_report import evidence_lines, render_report, write_counterexample, write_report
from splitbrain.harness.reports.timeline import choose, label, timeline, who
from splitbrain.harness.reports.violation_causes import explain_violation_causes
from tests.support.harness.black_box_run import isolation_of, write_black_box_run
from tests.support.harness.sample_run_folder import (
    BROKEN_INVARIANT,
    SECOND,
    write_broken_invariant_run,
    write_run_folder,
)

FIVE_MEBIBYTES = 5 * 1024 * 1024


@pytest.fixture(scope="module")
def violation(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write_run_folder(tmp_path_factory.mktemp("report") / "violation", violation=True)


@pytest.fixture(scope="module")
def page(violation: Path) -> str:
    return render_report(violation)


def data_in(page: str, name: str) -> Any:
    found = re.search(rf'<script type="text/plain" id="{name}">(.*?)</script>', page, re.DOTALL)
    assert found is not None
    return json.loads(gzip.decompress(base64.b64decode(found.group(1))))


def without_scripts(page: str) -> str:
    return re.sub(r"<(script|style)\b.*?</\1>", "", page, flags=re.DOTALL)


def test_the_top_says_what_happened_and_how_to_do_it_again(page: str) -> None:
    """The outcome, its reason in one sentence, and the command to run it again."""
    banner = without_scripts(page).split("<main")[0]
    assert "Violation" in banner
    assert "Read by process 18005 of key r77 returned 9001" in banner
    assert 'data-copy="./splitbrain run --build bug:read-without-quorum --seed 7"' in banner
    assert "bug:read-without-quorum" in banner
    assert "5 local nodes" in banner


def test_the_operations_of_the_counterexample_stand_in_a_table_with_the_states_that_were_possible(
    violation: Path,
) -> None:
    found = counterexample_rows(read_run(violation))
    assert [(row.operation, row.result, row.node) for row in found] == [
        ("write 9001", "ok", "n5"),
        ("write 9002", "ok", "n5"),
        ("read", "9001", "n3"),
    ]
    assert [row.impossible for row in found] == [False, False, True]
    assert found[-1].states == "9002"


def test_of_two_convictions_the_whole_page_is_about_the_one_that_the_headline_tells(tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path, violation=True)
    told = json.loads((folder / "checks" / "register.json").read_text())
    other = {**told, "key": "a1", "explanation": "Read of a1 was wrong", "first_impossible": None, "core": []}
    (folder / "checks" / "append.json").write_text(json.dumps(other))
    assert [row.operation for row in counterexample_rows(read_run(folder))] == ["write 9001", "write 9002", "read"]


def test_an_operation_that_was_asked_more_than_once_says_of_whom(violation: Path, tmp_path: Path) -> None:
    folder = shutil.copytree(violation, tmp_path / "copy")
    lines = [json.loads(line) for line in (folder / "history.jsonl").read_text().splitlines()]
    for line in lines:
        if line["type"] == "ok" and line.get("value") == 9002:
            line["attempts"] = [{"node": "n1", "error": "timeout"}, {"node": "n5", "error": ""}]
    (folder / "history.jsonl").write_text("".join(json.dumps(line) + "\n" for line in lines))
    assert {row.operation: row.attempts_summary for row in counterexample_rows(read_run(folder))}[
        "write 9002"
    ] == "asked n1: timeout, n5: ok"
    assert "asked n1: timeout, n5: ok" in render_report(folder)


def add_outage(folder: Path, family: str, nodes: list[str], since: int, until: int) -> None:
    """A fault that takes some nodes out."""
    common = {"fault": f"{family}-9", "family": family, "kind": family, "resolved": {"nodes": nodes}}
    steps = [{**common, "t": since, "phase": "installed"}, {**common, "t": until, "phase": "healed"}]
    with (folder / "faults.jsonl").open("a") as file:
        file.writelines(json.dumps(step) + "\n" for step in steps)


def moment_of_violation(folder: Path) -> int:
    first = json.loads((folder / "checks" / "register.json").read_text())["first_impossible"]["invoke_index"]
    return next(op.start_ns for op in read_run(folder).operations if op.invocation.i == first)


def test_a_paused_node_that_is_killed_is_paused_no_longer(tmp_path: Path) -> None:
    """Started again, it runs, although the pause of the others lasts."""
    folder = write_run_folder(tmp_path, violation=True)
    at = moment_of_violation(folder)
    add_outage(folder, "pause", ["n1", "n2", "n4"], at - 3 * SECOND, at + SECOND)
    add_outage(folder, "kill", ["n2"], at - 2 * SECOND, at - SECOND)
    add_outage(folder, "power", ["n4"], at - 4 * SECOND, at - 2 * SECOND)  # it was down when the others were paused
    paused = {(each.node, each.start_ns, each.end_ns) for each in outages(read_run(folder), "pause")}
    assert paused == {("n1", at - 3 * SECOND, at + SECOND), ("n2", at - 3 * SECOND, at - 2 * SECOND)}


def test_the_page_says_which_fault_and_which_leaders_there_were_at_that_moment(violation: Path) -> None:
    """Engineers ask next: "which fault was active then, was it really effective; leader/term of every node then"."""
    told = {fact.name: fact.description for fact in describe_violation_context(read_run(violation))}
    assert told["Active fault"] == "partition (isolate-leader): n3 | n1 n2 n4 n5, 4.004 to 6.500 s, took effect"
    assert told["Leader"] == "n5, elected at 4.600 s in term 2"
    assert explain_outcome(read_run(violation))[1] == "The impossible answer came from n3, a deposed leader."
    assert explain_violation_causes(read_run(violation)) == [
        "n3 had been deposed 0.52 s before: n5 was elected at 4.600 s.",
        "n3 was cut off from n1, n2, n4 and n5, and still answered.",
    ]


def test_an_answer_by_a_node_that_is_being_elected_is_not_said_to_come_from_a_follower(tmp_path: Path) -> None:
    """Stores that write no events are asked now and then who leads."""
    folder = write_run_folder(tmp_path, violation=True)
    heard = moment_of_violation(folder) + SECOND // 5
    lines = [{"t": 1, "node": "n5", "kind": "leader-elected", "term": 1}]
    lines += [{"t": heard, "node": "n3", "kind": "leader-elected", "term": 2}]
    (folder / "cluster.jsonl").write_text("".join(json.dumps(line) + "\n" for line in lines))
    said = "The impossible answer came from n3, which was elected leader at about that time."
    assert said in explain_outcome(read_run(folder))


def test_a_page_about_another_store_has_no_terms(violation: Path, tmp_path: Path) -> None:
    folder = shutil.copytree(violation, tmp_path / "other")
    lines = (folder / "cluster.jsonl").read_text().splitlines(keepends=True)
    (folder / "cluster.jsonl").write_text("".join(each for each in lines if '"leader-elected"' in each))
    shutil.rmtree(folder / "nodes")
    page = render_report(folder)
    assert "n5, elected at 4.600 s<" in page
    assert data_in(page, "timeline-data")["terms"] is False
    assert re.findall(r"\bterm\b|Raft", without_scripts(page)) == []


def test_the_page_asks_no_network_for_anything(page: str) -> None:
    assert re.findall(r'(?:src|href)="(?!#|data:)(?:[a-z]+:)?//', without_scripts(page)) == []
    assert "default-src 'none'" in page
    assert "@import" not in page
    assert "url(" not in page.split("</style>", maxsplit=1)[0]


def test_what_a_log_or_a_value_says_is_text_and_not_markup(violation: Path, page: str) -> None:
    assert "<script>alert(" in (violation / "nodes" / "n3" / "stderr.log").read_text()
    assert "<script>alert(" not in page
    assert "&lt;script&gt;alert(" in page


def test_data_cannot_end_its_script(tmp_path: Path) -> None:
    events = operation(0, "write", 1, 2)
    events[0]["value"] = events[1]["value"] = "</script><script>alert(1)</script><!--"
    page = render_report(folder_of(tmp_path, events))
    assert "</script><script>alert(1)" not in page
    assert "alert(1)" in data_in(page, "timeline-data")["operations"]["label"][0]


def test_every_fault_stands_with_its_evidence_and_what_was_not_shown_says_so(tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path)
    lines = [json.loads(line) for line in (folder / "faults.jsonl").read_text().splitlines()]
    kept = [line for line in lines if (line["fault"], line["phase"]) != ("kill-1", "bitten")]
    (folder / "faults.jsonl").write_text("".join(json.dumps(line) + "\n" for line in kept))
    section = render_report(folder).split('id="faults"')[1].split("</section>")[0]
    assert section.count("no evidence") == 1
    assert "12 of 12 probes over cut links were dropped" in section
    assert "n5 before null, after 4377" in section


def test_floors_that_were_missed_stand_first_and_the_others_are_folded(tmp_path: Path) -> None:
    section = (
        render_report(write_run_folder(tmp_path, outcome="inconclusive")).split('id="floors"')[1].split("</section>")[0]
    )
    assert (
        section.index("elections after kills") < section.index("<details>") < section.index("register read operations")
    )
    assert "1 of 2 met" in section


@pytest.mark.parametrize(
    "outcome, words, section",
    [
        ("pass", "Pass", "Why this run passed"),
        ("inconclusive", "Inconclusive", "What was missing"),
        ("infrastructure", "Infrastructure failure", "What failed"),
    ],
)
def test_every_outcome_has_its_own_banner(tmp_path: Path, outcome: str, words: str, section: str) -> None:
    page = without_scripts(render_report(write_run_folder(tmp_path, outcome=outcome, seconds=3)))
    assert f'<body class="{outcome}">' in page
    assert words in page.split("</h1>")[0]
    assert section in page


def test_a_run_that_was_killed_before_its_end_still_has_a_page(tmp_path: Path) -> None:
    """A crash in a later phase loses nothing of an earlier one: what there is can be looked at."""
    (tmp_path / "run.json").write_text(json.dumps({"version": 1, "phase": "started", "seed": 3}))
    (tmp_path / "history.jsonl").write_text('{"i":0,"t":12,"type":"invo')
    (tmp_path / "faults.jsonl").write_text("{")
    page = without_scripts(write_report(tmp_path).read_text())
    assert "The run stopped in the phase &#39;started&#39;, before it was evaluated." in page
    assert "history.jsonl, line 1 is incomplete" in page
    assert "faults.jsonl, line 1 is incomplete" in page


@pytest.mark.parametrize("content", ['{"outcome": "pa', "[]"])
def test_without_its_facts_no_page_is_drawn_and_one_sentence_says_so(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], content: str
) -> None:
    folder = write_run_folder(tmp_path / "damaged", violation=False)
    (folder / "run.json").write_text(content)
    assert run_command_line(["report", str(folder)]) == 2
    assert "run.json is damaged" in capsys.readouterr().err


def test_a_violation_that_no_history_shows_has_a_page_without_a_counterexample(tmp_path: Path) -> None:
    folder = write_run_folder(tmp_path, seconds=2)
    facts = json.loads((folder / "run.json").read_text())
    facts |= {
        "outcome": "violation",
        "reasons": ["liveness: after all faults had healed, 3 of 40 keys could not be read"],
    }
    (folder / "run.json").write_text(json.dumps(facts))
    assert write_counterexample(folder) is None
    assert "After all faults had healed, 3 of 40 keys could not be read." in without_scripts(render_report(folder))


def test_the_timeline_opens_at_the_first_impossible_operation(page: str) -> None:
    data = data_in(page, "timeline-data")
    first = data["operations"]["start"][data["first"]]
    assert data["operations"]["label"][data["first"]] == "read \N{RIGHTWARDS ARROW} 9001"
    assert data["open"][0] < first < data["open"][1] < data["end"]
    assert data["keys"][data["key"]] == "r77"
    assert len(data["core"]) == 3


def section_of(page: str, name: str, *, before: bool = False) -> str:
    """The words of one section, as a reader meets them; or all that stands before it."""
    head, rest = without_scripts(page).split(f'<section id="{name}">')
    return head if before else rest.split("</section>")[0]


def test_a_fault_that_only_counts_does_not_claim_to_have_bitten_at_its_end(tmp_path: Path) -> None:
    """What was seen at the end of a fault says that it bit, and not that it took the fault's whole length to."""
    assert section_of(render_report(write_broken_invariant_run(tmp_path / "sim")), "faults").count("by its end") == 3
    local = section_of(render_report(write_run_folder(tmp_path / "local", seconds=3)), "faults")
    assert local.count("after 27 ms") == 3
    assert "by its end" not in local


def test_where_an_invariant_broke_the_page_is_about_that_moment(tmp_path: Path) -> None:
    """Engineers ask "which fault was active then, ... leader/term of every node then", of a broken invariant, too."""
    run = read_run(write_broken_invariant_run(tmp_path))
    data = timeline(run)
    assert data["broken"] == {"at": 8_500_000, "node": "n2", "sentence": BROKEN_INVARIANT}
    assert data["first"] == -1
    assert data["open"][0] == 5_500_000
    told = {fact.name: fact.description for fact in describe_violation_context(run)}
    assert told["Broken at"] == "8.500 s, at n2"
    assert told["Active fault"] == "kill leader: n5, 8.004 to 8.900 s, took effect"
    page = render_report(tmp_path)
    (last,) = [scene for scene in data_in(page, "shown-data") if scene["kind"] == "broken"]
    assert last["node"] == "n2"
    assert BROKEN_INVARIANT.partition(": ")[2] in last["says"]
    head = page.split("<main")[0]
    assert '<p class="headline">n2 leads' in head
    assert "<b>The broken rule:</b> An elected leader has every entry that was committed in earlier terms." in head
    assert BROKEN_INVARIANT not in section_of(page, "what"), "the headline has told it"


def test_of_a_big_history_the_operations_around_a_broken_invariant_are_sent(tmp_path: Path) -> None:
    data = timeline(read_run(write_broken_invariant_run(tmp_path)), most=50)
    assert data["window"][0] < 8_500_000 < data["window"][1]


def test_without_a_broken_invariant_there_is_no_moment(violation: Path, tmp_path: Path) -> None:
    assert timeline(read_run(violation))["broken"] is None
    passed = write_run_folder(tmp_path, seconds=2)
    assert timeline(read_run(passed))["broken"] is None


def test_the_length_of_a_run_is_rounded_and_says_where_it_was_over(tmp_path: Path) -> None:
    assert "14.12 s, ended at 8.50 s" in render_report(write_broken_invariant_run(tmp_path)).split("<main")[0]


def test_floors_that_a_violation_left_unmet_are_folded(tmp_path: Path) -> None:
    folder = write_broken_invariant_run(tmp_path)
    facts = json.loads((folder / "run.json").read_text())
    facts["floors"][1]["met"] = False
    (folder / "run.json").write_text(json.dumps(facts))
    assert "1 requirement was not met" in section_of(render_report(folder), "floors").split("<table>")[0]


def test_what_nodes_wrote_is_judged_without_a_budget_and_without_operations(tmp_path: Path) -> None:
    row = (
        section_of(render_report(write_broken_invariant_run(tmp_path)), "checks")
        .split("<b>invariants</b>")[1]
        .split("</tr>")[0]
    )
    assert re.findall(r'<td class="number">(.*?)</td>', row) == ["", "", "", ""]


def test_a_node_without_power_is_down_and_leads_no_more(tmp_path: Path) -> None:
    folder = write_broken_invariant_run(tmp_path)
    lines = (folder / "faults.jsonl").read_text().replace('"family":"kill"', '"family":"power"')
    (folder / "faults.jsonl").write_text(lines)
    data = timeline(read_run(folder))
    assert [(span["node"], span["start"]) for span in data["outages"]] == [("n5", 8_004_000)]
    assert {span["node"]: span["end"] for span in data["leaders"]}["n5"] == 8_004_000


def test_a_pass_opens_on_the_whole_run(tmp_path: Path) -> None:
    data = timeline(read_run(write_run_folder(tmp_path, seconds=2)))
    assert data["open"] == [0, data["end"]]
    assert data["first"] == -1


def test_of_a_big_history_the_operations_around_the_violation_are_sent_and_those_of_the_core_always(
    violation: Path,
) -> None:
    run = read_run(violation)
    data = timeline(run, most=300)
    assert not data["whole"]
    assert len(data["operations"]["start"]) <= 300
    assert len(data["core"]) == 3
    low, high = data["window"]
    inside = [operation for operation in run.operations if low < operation.start_ns / 1000 < high]
    assert len(inside) > 250
    assert {operation.invocation.i for operation in inside} <= set(data["operations"]["index"])
    counted = sum(sum(data["density"][type_]) for type_ in ("ok", "fail", "info"))
    assert counted == len(run.operations)


def test_choosing_keeps_the_core_even_where_it_is_far_away(violation: Path) -> None:
    run = read_run(violation)
    first, last = run.operations[0], run.operations[-1]
    chosen, _ = choose(run.operations, last, "r24", {first.invocation.i}, 10, last.start_ns)
    assert first in chosen


@pytest.mark.slow
@pytest.mark.thorough
def test_a_page_of_a_hundred_thousand_operations_stays_below_five_mebibytes(tmp_path: Path) -> None:
    """Peers, idea 9: "file opens without network ... < 5 MB for 100 k ops"."""
    folder = write_run_folder(tmp_path, violation=True, seconds=34, rate=3000, concurrency=60)
    assert len(read_run(folder).operations) > 100_000
    assert write_report(folder).stat().st_size < FIVE_MEBIBYTES


def test_a_deposed_leader_is_drawn_for_as_long_as_it_believes_that_it_leads(violation: Path) -> None:
    spans = {
        (span.node, span.term): (span.start_ns / SECOND, span.end_ns and span.end_ns / SECOND)
        for span in leaderships(read_run(violation))
    }
    assert spans["n3", 1] == (-0.35, 6.55)
    assert spans["n5", 2] == (4.6, 8.004)  # until it was killed
    assert spans["n2", 3] == (8.5, None)


def test_nobody_leads_between_the_death_of_a_leader_and_the_next_election(violation: Path) -> None:
    reigns = {span["node"]: (span["start"], span["end"]) for span in timeline(read_run(violation))["elected"]}
    assert reigns["n5"] == (4_600_000, 8_004_000)


@pytest.mark.parametrize(
    "edges, words",
    [
        ([("n3", "n1"), ("n1", "n3"), ("n3", "n2"), ("n2", "n3")], "n3 | n1 n2"),
        ([("n1", "n3"), ("n2", "n3")], "n1 n2 \N{RIGHTWARDS ARROW WITH STROKE} n3"),
        ([("n3", "n1"), ("n3", "n2")], "n3 \N{RIGHTWARDS ARROW WITH STROKE} n1 n2"),
        (
            [("n1", "n3"), ("n3", "n2")],
            "n1 \N{RIGHTWARDS ARROW WITH STROKE} n3; n3 \N{RIGHTWARDS ARROW WITH STROKE} n2",
        ),
        ([(a, b) for a in ("n1", "n2", "n3") for b in ("n1", "n2", "n3") if a != b], "every link of n1 n2 n3"),
        ([], ""),
    ],
)
def test_a_cut_is_told_by_its_sides(edges: list[tuple[str, str]], words: str) -> None:
    assert who(RecordedFault("f", "partition", "x", "x", resolved={"edges": edges})) == words


def test_node_events_are_shown_at_their_moments_by_the_elections_that_both_clocks_saw(
    violation: Path, page: str
) -> None:
    (elected,) = [scene for scene in data_in(page, "shown-data") if "is elected leader of term 2" in scene["says"]]
    assert (elected["node"], elected["t"]) == ("n5", round(4.6 * SECOND))
    assert clock_offset(read_run(violation), {}) is None


def test_where_nobody_knows_when_the_lines_of_logs_came_their_ends_are_shown(page: str) -> None:
    """As in runs of earlier releases."""
    assert "n3 listens" in section_of(page, "nodes")


def test_the_lines_of_logs_stand_at_their_times_between_answers_faults_and_leaders(tmp_path: Path) -> None:
    hostile = "<img src=x onerror=alert(1)></script> election won"
    logs = {"n1": [(1.5, "listens"), (2.6, hostile)], "n2": [(2.4, '{"level": "warn", "ts": 1, "msg": "lost n1"}')]}
    cut = ("partition", "isolate-leader", isolation_of("n1"), 2.0, 4.0)
    folder = write_black_box_run(tmp_path / "run", STALE, faults=[cut], leaders=[(0, "n1"), (2.5, "n2")], logs=logs)
    page = render_report(folder)
    assert "<img" not in page
    assert "the last lines of its log" not in page
    scenes = data_in(page, "shown-data")
    assert [scene["says"] for scene in scenes] == [
        "n1 is the leader now.",
        "A client asks n1 to write 1 at x. The answer is: done.",
        "n1 logs: listens",
        "A fault begins: partition (isolate-leader), n1 | n2 n3.",
        "n2 logs: warn lost n1",
        "n2 is the leader now.",
        f"n1 logs: {hostile}",
        "A client asks n2 to write 2 at x. The answer is: done.",
        "A client asks n1 to read at x. The answer is: 1.",
        "This answer is impossible: no order of the operations explains it.",
    ]
    assert [node["role"] for node in scenes[-1]["nodes"]] == ["deposed", "leader", "follower"]
    assert "n1 was cut off from n2 and n3, and still answered." in section_of(page, "what", before=True)
    assert "- n1 was cut off from n2 and n3, and still answered." in explained(folder)


def explained(folder: Path) -> str:
    place = write_counterexample(folder)
    assert place is not None
    return (place / "explain.md").read_text()


def test_a_counterexample_has_its_four_files(violation: Path) -> None:
    place = write_counterexample(violation)
    assert place is not None
    assert {path.name for path in place.iterdir()} == {"core.jsonl", "explain.md", "window.html", "porcupine.json"}
    core = [json.loads(line) for line in (place / "core.jsonl").read_text().splitlines()]
    assert [op["f"] for op in core] == ["write", "write", "read"]
    assert "| **impossible**: the state is 9002 |" in (place / "explain.md").read_text()
    picture = data_in((place / "window.html").read_text(), "timeline-data")
    assert len(picture["operations"]["start"]) == 3


def test_a_verdict_on_all_keys_at_once_is_shown_at_the_key_of_the_wrong_answer(violation: Path, tmp_path: Path) -> None:
    """As of a bank, whose balances add up to too much."""
    folder = shutil.copytree(violation, tmp_path / "bank")
    file = folder / "checks" / "register.json"
    check = json.loads(file.read_text())
    file.write_text(json.dumps({**check, "key": None}))
    assert f'Key "{check["key"]}", model' in explained(folder)
    assert data_in(render_report(folder), "timeline-data")["key"] >= 0


def test_what_a_store_answered_is_text_in_the_summary_for_a_bug_report(violation: Path, tmp_path: Path) -> None:
    """It is pasted into pages that show HTML and Markdown."""
    folder = shutil.copytree(violation, tmp_path / "odd")
    odd = "<img src=x onerror=alert(1)> [x](http://x.test) \x1b[2J|"
    for path in (folder / "checks").glob("*.json"):
        check = json.loads(path.read_text())
        path.write_text(json.dumps({**check, "explanation": odd, "possible_states": [odd]}))
    write_counterexample(folder)
    text = (folder / "counterexample" / "explain.md").read_text()
    safe = r"\<img src=x onerror=alert(1)> [x\](http://x.test) \\x1b[2J\|"
    assert f"\n\n{safe}\n\n" in text
    assert f"the state is {safe} |" in text
    assert "<img" not in text.replace(r"\<img", "")


def porcupine_of(violation: Path) -> dict[str, Any]:
    return porcupine(read_run(violation))


def test_porcupines_picture_has_ranks_for_times_and_no_end_for_what_is_unknown(violation: Path) -> None:
    """Start and End are 100 x rank, Original* are decimal strings, and operations in no order are drawn red."""
    picture = porcupine_of(violation)
    (part,) = picture["Partitions"]
    told = {op["Description"]: op for op in part["History"]}
    assert set(told) == {
        "write 9001",
        "write 9002",
        "cas 9001 \N{RIGHTWARDS ARROW} 9003",
        "read \N{RIGHTWARDS ARROW} 9002",
        "read \N{RIGHTWARDS ARROW} 9001",
    }
    assert told["cas 9001 \N{RIGHTWARDS ARROW} 9003"]["OriginalEnd"] == str(2**63 - 1)
    assert told["write 9001"]["OriginalStart"] == "4910000000"
    assert told["write 9001"]["End"] < told["write 9002"]["Start"] < told["write 9002"]["End"]
    moments = {op[side] for op in (*part["History"], *picture["Annotations"]) for side in ("Start", "End")}
    assert sorted(moments) == [100 * rank for rank in range(len(moments))]
    impossible = part["History"].index(told["read \N{RIGHTWARDS ARROW} 9001"])
    assert str(impossible) not in part["Largest"]
    assert [step["StateDescription"] for step in part["PartialLinearizations"][0]] == ["9001", "9002", "9002"]


def test_porcupines_picture_notes_faults_and_elections(violation: Path) -> None:
    notes = {(note["Tag"], note["Description"]): note for note in porcupine_of(violation)["Annotations"]}
    assert notes["nemesis", "isolate-leader"]["BackgroundColor"] == "#E9DCA0"
    assert notes["n5", "leader of term 2"]["Start"] == notes["n5", "leader of term 2"]["End"]


@pytest.mark.parametrize(
    "value, text",
    [
        (None, "null"),
        ("x" * 100, '"' + "x" * 70 + "\N{HORIZONTAL ELLIPSIS}"),
        (list(range(1000)), None),
    ],
)
def test_long_values_are_shortened_and_lists_keep_their_end(value: Any, text: str | None) -> None:
    told = shorten(value)
    assert len(told) <= 72
    if text is None:
        assert told.startswith("[1000 elements")
        assert told.endswith("998 999]")
    else:
        assert told == text


def test_evidence_is_told_in_words() -> None:
    assert evidence_lines({"packets_dropped": {"n1->n2": 12}, "probe": "blocked", "seen": [1, 2]}) == [
        "packets dropped: n1->n2 12",
        "probe: blocked",
        "seen: 1, 2",
    ]
    assert evidence_lines({"frames_dropped": {"a>b": 0, "b>a": 1, "c>a": 5, "a>c": 0}}) == [
        "frames dropped: 6 over 4, most of them c>a 5, b>a 1"
    ]


def test_a_label_says_what_was_asked_and_what_came_back(tmp_path: Path) -> None:
    events = [*operation(0, "read", 1, 2), *operation(1, "cas", 3, 4, "fail", value=[1, 2])]
    events[2]["value"] = [1, 2]
    run = read_run(folder_of(tmp_path, events))
    assert [label(each) for each in run.operations] == ["read \N{RIGHTWARDS ARROW} 1", "cas 1 \N{RIGHTWARDS ARROW} 2"]


def test_a_failing_report_leaves_the_old_page_whole(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    folder = write_run_folder(tmp_path, seconds=1)
    before = write_report(folder).read_bytes()
    broken: Callable[..., Any] = {}.__getitem__
    monkeypatch.setattr(timeline_module, "density", lambda *_: broken("density"))
    with pytest.raises(KeyError, match="density"):
        write_report(folder)
    assert (folder / "report.html").read_bytes() == before


@pytest.mark.parametrize(
    "sentence, claim",
    [
        ("Read of r1 returned 5: nobody wrote it", "Read of r1 returned 5"),
        (
            'Read returned {"account-0": 190, "account-1": 42}: money from nothing',
            'Read returned {"account-0": 190, "account-1": 42}',
        ),
        ("Every order leaves {account-0: 30}", "Every order leaves {account-0: 30}"),
        ('Read returned "a: b" at event 3', 'Read returned "a: b" at event 3'),
        ("n2 has another state (keys: 2 instead of 1)", "n2 has another state (keys: 2 instead of 1)"),
    ],
)
def test_a_headline_is_not_cut_within_a_value(sentence: str, claim: str) -> None:
    assert next(_claims(sentence), (sentence, ""))[0] == claim


def test_the_cause_comes_before_what_clients_saw_of_it(tmp_path: Path) -> None:
    run = read_run(write_run_folder(tmp_path / "run", violation=True))
    seen = run.metadata["reasons"][0]
    parted = "safety: state-machine-safety: committed logs differ at index 1778: n1 and n2"
    lost = "safety: promise-kept: n3 starts with a log up to index 1775, and had told that its disk has index 1826"
    late = "not earned: elections: required at least 1, observed 0"
    run.metadata["reasons"] = [seen, parted, lost, late]
    sentences = explain_outcome(run)
    assert sentences[0] == "n3 starts with a log up to index 1775, and had told that its disk has index 1826."
    assert sentences[1].startswith("The impossible answer came from ")
    assert sentences[2].startswith("Read by process ")
    assert further_reasons(run) == [parted, late]
    assert find_violated_rule(run.findings) == RULE_DESCRIPTIONS["promise-kept"]
    run.metadata |= {"reasons": [parted, lost], "explanation": None}
    assert (len(explain_outcome(run)), further_reasons(run)) == (1, [parted])


def test_an_update_is_shown_whose_leader_was_deposed_before_it_answered(tmp_path: Path) -> None:
    run = read_run(write_run_folder(tmp_path / "run", violation=True))
    assert run.invalid_verdict is not None
    write = next(each for each in run.operations if each.invocation.f == "write" and each.node == "n5")
    assert write.completion is not None
    run.invalid_verdict["core"].append({"invoke_index": write.invocation.i})
    before = explain_violation_causes(run)
    run.cluster_events.append({"t": write.completion.t - 1, "node": "n5", "kind": "resigned"})
    (says,) = (each for each in explain_violation_causes(run) if each not in before)
    assert says.startswith("n5 was deposed at ")
    assert says.endswith(f"in the middle of write {write.invocation.value}, and then acknowledged it.")


def test_a_report_is_not_drawn_anew_where_its_history_is_gone(tmp_path: Path) -> None:
    run = write_run_folder(tmp_path / "results" / "runs" / "20261124T101500.000Z-a")
    write_report(run)
    before = (run / "report.html").read_bytes()
    (run / "history.jsonl").unlink()
    assert run_command_line(["report", str(run), "--out", str(tmp_path / "results")]) == 2
    assert (run / "report.html").read_bytes() == before


def test_a_pass_says_no_more_than_what_was_promised(tmp_path: Path) -> None:
    run = write_run_folder(tmp_path / "run")
    assert "The history is linearizable: a single correct machine could have given all answers." in render_report(run)
    facts = json.loads((run / "run.json").read_text())
    facts["reasons"] = ["as promised (sequential); every fault took effect and recovered"]
    (run / "run.json").write_text(json.dumps(facts))
    page = render_report(run)
    assert "The history is as promised (sequential). It has " in page
    assert "single correct machine" not in page


def test_a_file_with_any_name_is_linked_and_stays_a_file(tmp_path: Path) -> None:
    run = write_run_folder(tmp_path / "run")
    for name in (b"javascript:alert(1)", b"a#b?c%", b"\xff"):
        (run / os.fsdecode(name)).write_text("")
    page = render_report(run)
    assert 'href="javascript%3Aalert%281%29"' in page
    assert 'href="a%23b%3Fc%25"' in page
    assert 'href="%FF"' in page


def test_around_a_violation_on_a_busy_key_all_clients_are_drawn(tmp_path: Path) -> None:
    run = read_run(write_run_folder(tmp_path / "run", violation=True))
    for each in run.operations:
        each.invocation.key = "r77"
    data = timeline(run, most=400)
    near, far = data["window"]
    shown = sum(near <= start <= far for start in data["operations"]["start"])
    assert shown >= 200
    assert data["keyWhole"] is False


def test_reports_know_which_faults_end_nodes() -> None:
    """They read files alone, and have the list for themselves."""
    assert run_loader.NODE_DOWN_FAMILIES == SIMULTANEOUS_OUTAGE_TYPES

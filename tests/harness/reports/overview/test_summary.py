"""Tests the headline and the details of anomalies without a traced update."""

import json

import msgspec
import pytest
from msgspec.structs import replace

from splitbrain.harness.commands.show import _print_counterexample
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.reports.animation.selection import _query_all_updates
from splitbrain.harness.reports.counterexample import build_counterexample_table_rows
from splitbrain.harness.reports.overview.responses import describe_response
from splitbrain.harness.reports.overview.summary import build_overview
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.run_report import render_report, write_counterexample
from splitbrain.harness.reports.text.findings import describe_failure_signature
from splitbrain.harness.reports.text.sentences import split_explanation_into_short_lines
from splitbrain.harness.util.units import SECOND
from tests.support.harness.black_box_run import STALE_READ_AT_N1, write_black_box_run


def test_wrong_read_in_a_transaction_is_named_in_plain_words(tmp_path):
    append = [["append", "k", 1]]
    operations = [
        (1, 1.1, "txn", append, append, "n1"),
        (2, 2.1, "txn", [["r", "k", None]], [["r", "k", [1, 1]]], "n2"),
    ]
    run = read_run(write_black_box_run(tmp_path, operations, model="list-append"))
    run.stored.findings = msgspec.convert(
        [{"outcome": "violation", "check": "history", "rule": "duplicate-elements", "subject": "mine"}], list[Finding]
    )
    overview = build_overview(run)
    assert overview.headline == "a read returned an element twice (duplicate-elements, workload mine)"
    assert overview.events[-1].startswith("2.100 s: wrong response: n2")


def test_story_starts_when_the_keys_were_first_used(tmp_path):
    operations = [(9, 9.1, "txn", [["r", "k", None]], [["r", "k", [7]]], "n2")]
    run = read_run(write_black_box_run(tmp_path, operations, model="list-append"))
    assert build_overview(run).story.start_ns == 9 * SECOND


def test_name_of_an_anomaly_stays_with_its_example():
    line = f"garbage-read: a transaction read {'a very ' * 30}long value."
    assert split_explanation_into_short_lines(line) == [line]


def test_details_do_not_repeat_the_headline(tmp_path):
    run = read_run(write_black_box_run(tmp_path, STALE_READ_AT_N1))
    run.stored.findings = msgspec.convert(
        [
            {
                "outcome": "violation",
                "check": "history",
                "subject": "mine",
                "headline": "Wrong key",
                "evidence": "It is b.",
            }
        ],
        list[Finding],
    )
    run.invalid_verdict.update(fate=None, explanation="Wrong key.\nIt is b.")
    assert build_overview(run).details == ["It is b."]


def test_details_say_why_an_update_may_have_been_skipped(tmp_path):
    overwrite = [(4, 4.1, "write", 3, 3, "n2"), (5, 5.1, "read", None, 3, "n1")]
    run = read_run(write_black_box_run(tmp_path, [*STALE_READ_AT_N1, *overwrite]))
    headline = "Stale read or skipped update"
    run.stored.findings = msgspec.convert(
        [{"outcome": "violation", "check": "history", "subject": "mine", "headline": headline}], list[Finding]
    )
    overview = build_overview(run)
    assert overview.headline == headline
    assert overview.details[0].endswith("Nothing shows whether n1 applied it later or skipped it.")


def test_watch_is_described_in_words(tmp_path):
    operation = read_run(write_black_box_run(tmp_path, STALE_READ_AT_N1)).operations[-1]
    operation.invocation.f = "watch"
    operation.completion.value = {"stream": "n1#1", "events": [[3, "a", 1], [5, "a", 2], {"progress": 9}]}
    assert describe_response(operation, "x", None).text == "rev 3 to 5, progress 9"
    assert describe_failure_signature("watch-missing-event/delete").startswith("a watch skipped a change (")


def test_details_and_story_are_about_the_finding_of_the_headline(tmp_path):
    run = read_run(write_black_box_run(tmp_path, [*STALE_READ_AT_N1, (90, 90.5, "read", None, 77, "n3")]))
    finding = {"rule": "key-omitted", "evidence": "It lacks b.", "proof": [run.operations[0].invocation.i]}
    run.stored.findings = msgspec.convert(
        [{"outcome": "violation", "check": "history", "subject": "mine", **finding}], list[Finding]
    )
    overview = build_overview(run)
    assert overview.headline.startswith("a response left out a key")
    assert overview.details == ["It lacks b."]
    assert overview.story.incident.first_wrong == run.operations[0]


def test_story_of_a_divergence_starts_at_its_onset(tmp_path):
    run = read_run(write_black_box_run(tmp_path, STALE_READ_AT_N1))
    common = {"outcome": "violation", "check": "history", "subject": "mine"}
    run.stored.findings = msgspec.convert([{**common, "rule": "updates-diverged"}], list[Finding])
    run.stored.symptoms = msgspec.convert(
        [{**common, "rule": "revision-reused", "at_ns": SECOND // 10, "explained_by": "updates-diverged"}],
        list[Finding],
    )
    overview = build_overview(run)
    assert overview.opening == ["No fault had taken effect until 0.100 s."]
    assert overview.events[0].startswith("0.100 s: an earlier wrong response")


def test_details_of_a_cycle_are_its_dependencies(tmp_path):
    operations = [
        (1, 2, "txn", [["r", read, None], ["append", written, 1]], [["r", read, []], ["append", written, 1]], "n1")
        for read, written in ("ab", "ba")
    ]
    run = read_run(write_black_box_run(tmp_path, operations, model="list-append"))
    run.stored.findings = msgspec.convert(
        [{"outcome": "violation", "check": "history", "rule": "G2-item", "subject": "mine"}], list[Finding]
    )
    first, second, conclusion = build_overview(run).details
    assert first.startswith("T1 did not observe")
    assert second.startswith("T2 did not observe")
    assert conclusion.startswith("These transactions have no order")


def test_symptoms_are_named_and_their_checks_are_explained(tmp_path):
    run = read_run(write_black_box_run(tmp_path, STALE_READ_AT_N1))
    common = {"outcome": "violation", "check": "history"}
    run.stored.findings = msgspec.convert([{**common, "rule": "lost-update", "subject": "mine"}], list[Finding])
    run.stored.symptoms = msgspec.convert(
        [{**common, "rule": rule} for rule in ("lost-write", "wrong-entry", "wrong-entry")], list[Finding]
    )
    verdict = {"workload": "ordered", "verdict": "invalid", "reason": "It listed b.", "per_key": []}
    (run.folder / "checks" / "ordered.json").write_text(json.dumps(verdict))
    assert build_overview(run).other_violations == [
        "probably caused by the same bug: a response had an entry that the key did not have then (wrong-entry)"
    ]
    explained, _, other = render_report(run.folder).partition("<b>ordered</b>")
    row = other.partition("</tr>")[0]
    assert "as explained above" in explained
    assert "It listed b." in row
    assert ">0<" not in row


def test_further_logged_error_is_quoted(tmp_path):
    run = read_run(write_black_box_run(tmp_path, STALE_READ_AT_N1))
    run.stored.findings = msgspec.convert(
        [
            {"outcome": "violation", "check": "history", "rule": "stale-read", "subject": "mine"},
            {"outcome": "violation", "check": "log", "rule": "oops", "evidence": "n1 logged an error at 1.0 s\n`oops`"},
        ],
        list[Finding],
    )
    assert build_overview(run).other_violations[0].endswith("at 1.0 s: `oops`")


def test_cas_shows_no_loss_if_a_stale_read_explains_it_too(tmp_path):
    operations = [
        (1.0, 1.2, "write", 1, 1, "n1"),
        (1.1, 1.3, "write", 2, 2, "n1"),
        (2.0, 3.0, "cas", [2, 3], [2, 3], "n1"),
        (2.1, 2.2, "read", None, 1, "n2"),
        (4.0, 4.1, "read", None, 1, "n2"),
        (5.0, 5.1, "read", None, 3, "n1"),
    ]
    assert (
        read_run(write_black_box_run(tmp_path, operations, model="cas-register")).checks[0]["rule"] == "stale-or-lost"
    )


def test_further_crash_is_named_with_its_error(tmp_path):
    run = read_run(write_black_box_run(tmp_path, STALE_READ_AT_N1))
    run.stored.findings = msgspec.convert(
        [
            {"outcome": "violation", "check": "exit", "part": error, "evidence": "n1 exited unexpectedly"}
            for error in ("bad index", "torn log")
        ],
        list[Finding],
    )
    assert build_overview(run).other_violations == ["safety: exit: n1 exited unexpectedly: torn log"]


@pytest.mark.parametrize(
    "process, in_terminal, in_files", [(49, "9 as process 49", "client 9 as process 49"), (9, "9", "client 9")]
)
def test_client_with_a_new_process_number_is_shown_with_both(tmp_path, capsys, process, in_terminal, in_files):
    folder = write_black_box_run(tmp_path, STALE_READ_AT_N1)
    events = [json.loads(line) for line in (folder / "history.jsonl").read_text().splitlines()]
    wrong = read_run(folder).invalid_verdict["first_impossible"]["process"]
    for event in events:
        if event["process"] == wrong:
            event.update(process=process, worker=9)
    (folder / "history.jsonl").write_text("".join(f"{json.dumps(event)}\n" for event in events))
    verdict = folder / "checks/mine.json"
    verdict.write_text(verdict.read_text().replace(f'"process": {wrong},', f'"process": {process},'))

    _print_counterexample(build_counterexample_table_rows(read_run(folder)))
    assert f"  {in_terminal}  " in capsys.readouterr().out
    assert f"| {in_files} |" in (write_counterexample(folder) / "explain.md").read_text()
    assert f"<td>{in_files}</td>" in render_report(folder)


def test_animation_numbers_clients_as_the_timeline_does(tmp_path):
    run = read_run(write_black_box_run(tmp_path, STALE_READ_AT_N1))
    for operation in run.operations:
        operation.invocation = replace(operation.invocation, process=49, worker=9)
    assert "Client 9 asks" in str(_query_all_updates(run, {}).extra_events[0])


def test_order_that_cannot_exist_is_explained_beside_its_signature():
    assert (
        describe_failure_signature("no-order")
        == "responses that contradict each other in every order of the operations"
    )

"""Tests the findings for broken properties, their signatures, and the coverage of properties over several runs."""

import pytest

from splitbrain.harness.analysis.broken_properties import MAX_FINDINGS
from splitbrain.harness.diagnosis.failure import Failure, Match, match_accepted, match_failure
from splitbrain.harness.diagnosis.signatures import compute_finding_signature, compute_violation_signatures
from splitbrain.harness.migrations.namings import Naming
from splitbrain.harness.nodes.assertions.records import Assertion, PropertyState
from splitbrain.harness.reports.coverage.properties import format_property_lines, summarize_properties
from splitbrain.harness.reports.text.findings import describe_failure_signature
from splitbrain.harness.search.history import SearchHistory, SearchRunRecord, SearchTotals
from splitbrain.harness.util.units import SECOND
from tests.support.harness.aliases import make_old_mark
from tests.support.harness.fake_campaign import find_mark_status
from tests.support.harness.scripted_run import START_NS, ScriptedRun, judge_crash


@pytest.fixture
def run(tmp_path):
    return ScriptedRun(tmp_path)


def break_property(run, name, node="n1", seconds=1, **more):
    at_ns = START_NS + seconds * SECOND
    run.log.nodes.broken_assertions.append(Assertion(node, name, PropertyState.BROKEN, at_ns, **more))


def test_property_is_one_violation_at_its_first_node_even_under_a_fault(run):
    run.add_fault("disk", "n2", 1, 5)
    break_property(run, "terms never fall", "n1", 4)
    break_property(run, "terms never fall", "n2", 3, location="raft.go:7, in step", details='{"term": 1}')
    (finding,) = (each for each in run.analyze_findings() if each.is_failure)
    assert (finding.outcome, finding.node, finding.at_ns) == ("violation", "n2", 3 * SECOND)
    assert finding.lines == [
        "n2 broke the property 'terms never fall'",
        "its condition was false at 3.0 s",
        "asserted at raft.go:7, in step",
        'details: {"term": 1}',
        "n1 broke it too",
        "its assertions: nodes/n2/assertions.jsonl",
    ]


@pytest.mark.parametrize(
    "family, changes, is_excused",
    [
        ("disk", {}, True),
        ("disk", {"seconds": 7}, True),
        ("disk", {"seconds": 1}, False),
        ("disk", {"seconds": 60}, False),
        ("disk", {"details": '{"err": "I/O error: Connection reset by peer"}'}, False),
        ("compound", {}, False),
        ("disk", {"node": "n1"}, False),
        ("disk", {"details": '{"err": "entry 88 was overwritten"}'}, False),
        ("disk", {"is_unreachable": False}, False),
        ("memory", {}, False),
        ("kill", {}, False),
    ],
)
def test_unreachable_that_quotes_an_injected_error_is_excused(run, family, changes, is_excused):
    """NATS 2.15.1 reaches this one whenever a write fails."""
    run.add_fault(family, "n2", 2, 5)
    details = '{"err": "write msgs/2.blk: no space left on device", "n.group": "S-R3F"}'
    fields = {"node": "n2", "seconds": 3, "is_unreachable": True, "details": details, **changes}
    break_property(run, "Raft encountered write error", **fields)
    assert any(each.is_violation for each in run.analyze_findings()) is not is_excused
    assert any("Raft encountered write error" in each for each in run.analysis.caveats) is is_excused


@pytest.mark.parametrize(
    "one, other", [("wal", "wal/synced"), ("rule 1", "rule 2"), ("restarted", "a"), ("leader", "leader: a"), ("", "a")]
)
def test_mark_covers_only_its_own_property(run, one, other):
    break_property(run, one)
    break_property(run, other)
    marked, seen = (Failure(f"kv: {each}") for each in compute_violation_signatures(run.analyze_findings()))
    assert describe_failure_signature(marked.signature) == f"kv: a node broke a property: '{one}'"
    assert match_accepted(marked, marked) is Match.SAME
    assert match_failure(marked, seen) is match_failure(seen, marked) is Match.DIFFERENT


def test_properties_beyond_the_limit_are_a_failure_of_their_own(run):
    for number in range(MAX_FINDINGS + 1):
        break_property(run, f"rule {number}", seconds=number)
    *_, last, more = compute_violation_signatures(run.analyze_findings())
    assert (last, more) == (f"property/'rule {MAX_FINDINGS - 1}'", "property/more")


def test_search_lists_what_no_run_has_reached_since_the_store_changed():
    history = SearchHistory()

    def add_run(fingerprint, **states):
        properties = {name: PropertyState(state) for name, state in states.items()}
        history.add_run(SearchRunRecord(SearchTotals(), [], fingerprint=fingerprint, properties=properties))
        return format_property_lines(summarize_properties([history.properties]))

    assert add_run("v1") == []
    add_run("v1", a="reached", b="declared", c="never-true", d="declared")
    assert add_run("v1", a="declared", b="broken", c="declared", d="declared") == [
        "the store's properties: 2 of 4 reached",
        "never reached: d",
        "reached, but never true: c",
    ]
    assert add_run("v2", a="declared") == ["the store's properties: 0 of 1 reached", "never reached: a"]


def test_property_does_not_hide_a_cluster_that_never_came_up(run):
    run.log.nodes.startup_failure = "n1 accepted no connections"
    break_property(run, "marked")
    assert [each.rule for each in run.analyze_findings() if each.is_failure] == ["'marked'", "start"]


@pytest.mark.parametrize("text", ["", "cannot open the log\n"])
def test_greeting_of_the_sdk_does_not_rename_an_exit(text):
    greeting = 'Assertion output will be sent to: "/tmp/a/sdk.jsonl"\n\n'
    plain, greeted = (compute_finding_signature(judge_crash(text + more, 1)) for more in ("", greeting))
    assert greeted == plain


@pytest.mark.parametrize("signature", ["kv: property/'terms never fall'", "kv: broken-invariant/money is kept"])
def test_mark_with_a_sentence_is_not_taken_for_one_of_an_early_release(signature):
    known = [make_old_mark(signature, format=Naming.CRASH_SITES)]
    assert find_mark_status(known, signature, "current") == "known"
    assert find_mark_status(known, "kv: property/'another one'", "current") is None

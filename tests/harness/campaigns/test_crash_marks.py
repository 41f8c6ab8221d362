"""Tests which crashes a mark or a stored scenario covers, whichever release has written it."""

import pytest
from msgspec.structs import replace

from splitbrain.harness.campaigns.bisection.bisected_failure import BisectedFailure
from splitbrain.harness.campaigns.compare.violations import BuildFailures, Excess
from splitbrain.harness.campaigns.config import read_campaign
from splitbrain.harness.campaigns.known_failures import read_known_failures
from splitbrain.harness.campaigns.mark_typos import find_typos_by_runs, find_typos_in_signatures
from splitbrain.harness.campaigns.observations import TargetObservations
from splitbrain.harness.campaigns.regressions import save_failure_as_regression_test
from splitbrain.harness.campaigns.sightings import Target
from splitbrain.harness.commands.declarations.triage import TriageArgs
from splitbrain.harness.commands.triage import list_or_mark_campaign_failures
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.conditions import ConditionSet
from splitbrain.harness.diagnosis.failure import Failure, identify
from splitbrain.harness.diagnosis.findings import FailedCheck, Finding
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.diagnosis.observation import Observation, Sighting
from splitbrain.harness.diagnosis.presence import Presence
from splitbrain.harness.driver.scenario import generate_scenario, record_failure
from splitbrain.harness.failures.replay_scenario_loader import load_run_or_scenario_to_replay
from splitbrain.harness.failures.same_failure import find_expected_failure, has_headline, judge_findings
from splitbrain.harness.failures.scenario_paths import encode_portable_scenario
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.aliases import make_aliases
from tests.support.harness.crash_logs.recorder import HERE, read_logs
from tests.support.harness.fake_campaign import make_result_with_findings, run_campaign_with_findings
from tests.support.harness.run_file_edits import update_json_file
from tests.support.harness.scripted_run import capture_stack, judge_crash

EVIDENCE_OF_1_1 = 'evidence = ["needs no conditions: its message identifies it"]\n'
FORMER_SIGNATURES = {
    "go-nil-map": "exit/panic assignment to entry in nil map",
    "rust-unwrap": "exit/thread # (#) panicked at store.rs # called `Option unwrap()` on a `None` value in store.rs",
    "jvm-logged": "exit/EOFException",
    "silent": "exit/signal 11",
}


def list_crashes(name):
    """Returns one crash, the same after a rebuild, and another one with the same message."""
    if name == "silent":
        return [judge_crash("", -11, stack=capture_stack(function, "main")) for function in ("load", "load", "apply")]
    return [judge_crash(*log) for log in read_logs(HERE / f"logs/{name}.txt")]


def run_night(folder, *findings):
    return [group.status for group in run_campaign_with_findings(folder, *([each] for each in findings)).groups]


def triage(folder, **options):
    list_or_mark_campaign_failures(TriageArgs("nightly", results=str(folder / "results"), **options))
    return read_known_failures(folder / "known.toml")


def write_old_mark(folder, signature, more=""):
    (folder / "known.toml").write_text(f'[[failure]]\nsignature = "{signature}"\n{more}')


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize("name", FORMER_SIGNATURES)
def test_mark_covers_its_crash_after_a_rebuild_but_not_another_function(tmp_path, name):
    first, moved, other = list_crashes(name)
    run_night(tmp_path, first)
    (entry,) = triage(tmp_path, known_="all")
    assert "needs no conditions" in entry.evidence[0]
    assert (run_night(tmp_path, moved), run_night(tmp_path, other)) == (["known"], ["new"])


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("more", ["", EVIDENCE_OF_1_1], ids=["1.0", "1.1"])
@pytest.mark.parametrize("name", FORMER_SIGNATURES)
def test_old_mark_covers_what_it_covered_and_warns_of_several_crashes(tmp_path, capsys, name, more):
    first, _, other = list_crashes(name)
    write_old_mark(tmp_path, FORMER_SIGNATURES[name], more)
    for finding in (first, other):
        assert run_night(tmp_path, finding) == ["known"]
        triage(tmp_path)
        assert ("2 different crashes" in capsys.readouterr().out) == (finding is other)
    write_old_mark(tmp_path, FORMER_SIGNATURES[name], f'{more}status = "fixed"\n')
    assert run_night(tmp_path, other) == ["back"]


@pytest.mark.parametrize("cuts", [("no start", "no start # is"), ("no start # is", "no start")])
def test_old_mark_that_matches_one_run_covers_the_same_error_in_the_others(tmp_path, cuts):
    """Releases before 1.0 cut an error at a place that depended on the length of its paths."""
    crash = Finding(Outcome.VIOLATION, Check.EXIT, part="no start # is empty", evidence="n1 exited")
    write_old_mark(tmp_path, "exit/no start")
    assert run_night(tmp_path, *(replace(crash, aliases=make_aliases("1.0", f"exit/{cut}")) for cut in cuts)) == [
        "known"
    ]


def test_one_crash_under_an_old_mark_can_be_marked_as_fixed(tmp_path):
    first, _, other = list_crashes("silent")
    write_old_mark(tmp_path, "exit/signal 11", EVIDENCE_OF_1_1)
    run_night(tmp_path, first)
    triage(tmp_path, fixed="all")
    assert (run_night(tmp_path, first), run_night(tmp_path, other)) == (["back"], ["known"])


def test_campaign_of_an_earlier_release_can_be_marked_after_the_upgrade(tmp_path):
    crash = list_crashes("silent")[0]
    run_night(tmp_path, replace(crash, part="signal 11", aliases=()))
    update_json_file(tmp_path / "results/nightly/findings.json", version=1)
    triage(tmp_path, known_="all")
    assert run_night(tmp_path, crash) == ["known"]


def test_new_mark_of_a_bare_signal_does_not_cover_a_crash_with_a_stack(tmp_path):
    run_night(tmp_path, judge_crash("", -11))
    triage(tmp_path, known_="all")
    assert run_night(tmp_path, list_crashes("silent")[0]) == ["new"]


@pytest.mark.parametrize(
    "fields, words",
    [
        ('"attr":{"error":"torn record"}}', "torn record"),
        (r'"error":"open \"wal\": no space"}', r"open \"wal\": no space"),
        ('"detail":"crc mismatch"}', "crc mismatch"),
    ],
)
def test_last_words_in_json_lose_only_their_routine_fields(fields, words):
    line = '{"t":{"$date":"2027-01-05T02:00:00"},"s":"F","ctx":"conn7","msg":"Giving up",' + fields
    assert judge_crash(f"{line}\n", 1).last_words == (f"Giving up: {words}",)


def test_unknown_layout_is_not_called_identified_and_shows_its_last_words(tmp_path, capsys):
    one, other = (judge_crash(f"{reason} at 17\nFATAL giving up\n", 1) for reason in ("torn record", "stale term"))
    run_night(tmp_path, one)
    (entry,) = triage(tmp_path, known_="all")
    assert entry.evidence == ("none yet for further conditions",)
    assert run_night(tmp_path, other) == ["known"]
    capsys.readouterr()
    triage(tmp_path)
    output = capsys.readouterr().out
    assert all(words in output for words in ("not identified", "torn record at #", "stale term at #"))


@pytest.mark.parametrize("name", FORMER_SIGNATURES)
def test_shrunk_and_kept_scenario_of_an_earlier_release_recognizes_its_crash(tmp_path, name):
    stored = replace(generate_scenario(Plan()), failure=FailedCheck("exit"), signature=FORMER_SIGNATURES[name])
    (tmp_path / "scenario.json").write_bytes(encode_portable_scenario(stored, tmp_path))
    assert "scenario.json" in save_failure_as_regression_test(tmp_path, tmp_path / "regressions.toml")
    scenario = load_run_or_scenario_to_replay(tmp_path, str(tmp_path / "scenario.json")).scenario
    expected, crash = find_expected_failure(scenario), list_crashes(name)[0]
    assert has_headline(expected, [crash])
    assert not judge_findings(expected, [judge_crash("FATAL giving up\n", 1)]).is_same_or_related
    assert BisectedFailure(expected).find_time_ns(make_result_with_findings(Plan(), crash))


def test_offset_tells_crashes_apart_only_within_one_build(tmp_path):
    first = judge_crash("", -11, stack=capture_stack(None, build_id="aa11"))
    other, rebuilt = (
        judge_crash("", -11, stack=capture_stack("memcpy", None, build_id=id_)) for id_ in ("aa11", "bb22")
    )
    run_night(tmp_path, first)
    (entry,) = triage(tmp_path, known_="all")
    assert entry.evidence == ("none yet for further conditions",)
    assert (run_night(tmp_path, other), run_night(tmp_path, rebuilt)) == (["new"], ["known"])
    run_night(tmp_path, rebuilt, judge_crash("", -11, stack=capture_stack(None, build_id="bb22")))
    assert "covered 2 different crashes" in (tmp_path / "results/nightly/summary.md").read_text()
    a, b = ([make_result_with_findings(Plan(), each)] for each in (first, rebuilt))
    assert Excess(BuildFailures(b), BuildFailures(a)).failures == []
    assert BisectedFailure(identify(first)).find_time_ns(*b)


def test_mark_of_release_1_1_does_not_cover_what_only_starts_with_its_name_today(tmp_path):
    write_old_mark(tmp_path, "exit/panic no route", EVIDENCE_OF_1_1)
    assert run_night(tmp_path, judge_crash("thread 'main' panicked at src/net.rs:4:5:\nno route\n", 101)) == ["new"]


def crash_in(*functions, **more):
    return judge_crash("", -11, stack=capture_stack(*functions, **more))


def test_mark_and_scenario_of_release_1_2_cover_what_they_covered(tmp_path, capsys):
    first, other = (crash_in("flush", "log_fatal", function) for function in ("load", "apply"))
    write_old_mark(tmp_path, "exit/signal 11/in flush", "format = 3\n")
    for finding in (first, other):
        assert run_night(tmp_path, finding) == ["known"]
        triage(tmp_path)
        assert ("2 different crashes" in " ".join(capsys.readouterr().out.split())) == (finding is other)
    assert run_night(tmp_path, crash_in("load")) == ["new"]
    assert has_headline(Failure("exit/signal 11/in flush"), [first])
    assert judge_findings(identify(first), [other]).presence is not Presence.SAME


def test_new_mark_and_scenario_do_not_cover_what_release_1_2_called_the_same(tmp_path):
    run_night(tmp_path, crash_in("flush", "main"))
    triage(tmp_path, known_="all")
    other = crash_in("flush", "log_fatal", "load")
    assert run_night(tmp_path, other) == ["new"]
    expected = find_expected_failure(record_failure(generate_scenario(Plan()), None, [crash_in("flush", "main")]))
    other = replace(other, aliases=())  # The plan of a new scenario asks for none.
    assert not has_headline(expected, [other])
    assert not BisectedFailure(expected).find_time_ns(make_result_with_findings(Plan(), other))


@pytest.mark.parametrize(
    "crashes, fork",
    [
        ([("apply", 4)], "hiccup has the callers apply, load"),
        ([("load", 4), ("load", 9)], "they are in hiccup (kv.c:4), hiccup (kv.c:9)"),
        ([("load", 9)], None),
    ],
    ids=["other caller", "other line", "moved by a rebuild"],
)
def test_night_and_triage_say_if_a_mark_covers_different_stacks(tmp_path, capsys, crashes, fork):
    run_night(tmp_path, crash_in("hiccup", "load"))
    triage(tmp_path, known_="all")
    assert run_night(tmp_path, *(crash_in("hiccup", caller, line=line) for caller, line in crashes)) == ["known"]
    triage(tmp_path)
    for text in (" ".join(capsys.readouterr().out.split()), (tmp_path / "results/nightly/summary.md").read_text()):
        assert fork in text if fork else "different stacks" not in text


@pytest.mark.parametrize(
    "signature, hint",
    [
        ("crashng: exit/the disk is full", "did you mean 'crashing: exit/the disk is full'"),
        ("exit/the disk is full", "names no tested store"),
        ("crashing: exti/the disk is full", "did you mean exit"),
        ("crashing: exit/the disk is ful", "has matched no crash"),
        ("crashing: exit/the disk is full ", "remove the space"),
        ("crashing:exit/the disk is full", "a space must follow"),
        ("3fa9c1", "the id of a failure"),
        ("crashing: a node exited unexpectedly: the disk is full", "no title"),
        ("crashing: exit/the disk is full", None),
        ("crashing: exit/the term went back", None),
        ("etcd: exit/the disk is full", None),
    ],
)
def test_mark_that_can_match_nothing_gets_one_warning(signature, hint):
    run = Observation("run", ConditionSet(), (Sighting(Failure("exit/the disk is full")),))
    known, nights = (
        [KnownFailure(signature, example="run")],
        [TargetObservations(Target("crashing", "crashing: "), [run])],
    )
    warnings = [*find_typos_in_signatures(known), *find_typos_by_runs(known, nights)]
    assert [hint in warning for warning in warnings] == ([True] if hint else [])


@pytest.mark.parametrize("read", [read_known_failures, read_campaign])
def test_merge_conflict_is_named(tmp_path, read):
    (tmp_path / "a.toml").write_text('# note\n<<<<<<< HEAD\nname = "a"\n=======\nname = "b"\n>>>>>>> topic\n')
    with pytest.raises(UsageError, match="merge conflict at line 2"):
        read(tmp_path / "a.toml")


def test_mark_of_an_outage_from_release_1_3_covers_what_it_covered_and_warns_of_several(tmp_path, capsys):
    outage = Finding(
        Outcome.VIOLATION, Check.LIVENESS, "reads", aliases=make_aliases("1.3", "liveness/reads/ERROR no key")
    )
    first, other = replace(outage, part="node"), replace(outage, part="no table")
    write_old_mark(tmp_path, outage.aliases[0].signature, "format = 3\n")
    for finding in (first, other):
        assert run_night(tmp_path, finding) == ["known"]
        triage(tmp_path)
        assert ("2 different outages" in " ".join(capsys.readouterr().out.split())) == (finding is other)
    assert has_headline(Failure(outage.aliases[0].signature), [first])

"""Tests which steps and log lines the story of a violation names, and that it states only what the run recorded."""

import msgspec
import pytest

from splitbrain.checker.watches.anomalies import ALGORITHM as WATCH_ALGORITHM
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.faults.custom_fault import CUSTOM_FAULT_MECHANISM
from splitbrain.harness.faults.step import FINAL_RESTART_ID, FOLLOW_UP_SUFFIX, Effect
from splitbrain.harness.migrations.fault_steps import restore_steps
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.causes.experiment import Trial, conclude_experiment, write_experiment
from splitbrain.harness.reports.causes.story import tell_story
from splitbrain.harness.reports.causes.suspects import list_suspect_steps
from splitbrain.harness.reports.counterexample import build_counterexample_table_rows
from splitbrain.harness.reports.overview.picture import draw_picture
from splitbrain.harness.reports.overview.summary import build_overview
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.run_report import write_counterexample
from splitbrain.harness.reports.steps.reader import list_fault_steps
from splitbrain.harness.reports.timeline import build_timeline_data
from splitbrain.harness.util.units import SECOND
from tests.support.harness.black_box_run import STALE_READ_AT_N1, write_black_box_run
from tests.support.harness.recorded_faults import crash, isolation, make_fault, node_fault, power_cut, step
from tests.support.harness.run_file_edits import update_json_file

LOST_WRITE = [
    (1.0, 1.01, "write", 1, 1, "n1"),
    (2.0, 2.01, "write", 2, 2, "n1"),
    (9.0, 9.01, "read", None, 1, "n2"),
    (9.1, 9.11, "read", None, 1, "n1"),
]
LOST_AT_ITS_WRITER = [*LOST_WRITE[:2], LOST_WRITE[3]]


@pytest.fixture
def load(tmp_path):
    def load_run(operations, *faults, **options):
        run = read_run(write_black_box_run(tmp_path, operations, **options))
        run.faults = list(faults)
        restore_steps(run.faults, run.nodes)
        return run

    return load_run


def kill(node, start):
    return node_fault("kill", [node], start, start + 0.2)


def add_exit(run, node, seconds, error):
    run.stored.findings = msgspec.convert(
        [{"outcome": "violation", "check": "exit", "node": node, "at_ns": seconds * SECOND}], list[Finding]
    )
    run.cluster_events.append({"t": seconds * SECOND, "node": node, "kind": "process-exited", "first_error": error})
    return run


def test_story_leads_with_the_suspect_and_then_follows_the_time(load):
    run = load(LOST_WRITE, kill("n2", 2.2), power_cut(2.5, n1=["wal"], n3=[]), leaders=[(0, "n1"), (4, "n2")])
    story = tell_story(run)
    assert story.nodes == ["n1", "n2"]
    assert story.lines[:4] == [
        (
            "At 2.500 s, 0.49 s after the acknowledgement, n1 and n3 lost power (down until 2.700 s);"
            " n1 lost unsynced data in `wal`."
        ),
        "2.010 s: n1 (leader) acknowledged write 2.",
        "2.200 s: n2 was killed (down until 2.400 s).",
        "9.010 s: wrong response: n2 (had become leader by 4.000 s) returned 1.",
    ]


@pytest.mark.parametrize(
    "suspect, other",
    [
        pytest.param(node_fault("disk", ["n1"], 1.5, 3), power_cut(4, n1=["wal"]), id="syncs failed"),
        pytest.param(isolation("n1", 1.5, 3), kill("n2", 8), id="the writer was cut off"),
        pytest.param(power_cut(2.1, n2=["wal"], n3=["wal"]), kill("n1", 2.05), id="the replicas lost data"),
        pytest.param(kill("n2", 1.9), kill("n1", 2.1), id="the witness missed the update"),
        pytest.param(kill("n2", 5), power_cut(1.2, n1=["wal"]), id="the power cut came too early"),
        pytest.param(isolation("n2", 1.5, 3), kill("n2", 3.5), id="the restart only exposed the damage"),
    ],
)
def test_step_is_chosen_by_its_effect(load, suspect, other):
    assert tell_story(load(LOST_WRITE, other, suspect)).told_steps[0].fault_id == suspect.id


@pytest.mark.parametrize(
    "fault",
    [
        pytest.param(power_cut(9.05, n1=["wal"]), id="after the first wrong response"),
        pytest.param(kill("n2", 9.005), id="while the response was on its way"),
        pytest.param(make_fault("compound", {}, step(3, line="n1 leads")), id="only observed"),
    ],
)
def test_step_that_cannot_matter_is_never_named(load, fault):
    story = tell_story(load(LOST_WRITE, fault))
    assert story.steps == []
    assert story.lines[0].startswith("No fault")


@pytest.mark.parametrize("other", [power_cut(2.1, n3=["wal"]), isolation("n1", 1.5, 2.5)])
def test_restart_of_a_lasting_leader_goes_before_what_happened_to_its_replicas(load, other):
    run = load(LOST_AT_ITS_WRITER, other, kill("n1", 3), leaders=[(0, "n1")])
    assert tell_story(run).steps[0].fault_id == "kill@3"


def test_power_cut_that_the_value_survived_is_not_the_suspect(load):
    operations = [*LOST_AT_ITS_WRITER, (5.0, 5.01, "read", None, 2, "n1"), (6.0, None, "write", 3, None, "n1")]
    story = tell_story(load(operations, power_cut(3, n1=["wal"])))
    assert story.told_steps == []
    assert story.lines[0].startswith("No fault hit the nodes involved from 5.000 s")
    assert story.lines[2:4] == [
        "5.010 s: the update was seen at n1.",
        "6.000 s: sent, with unknown outcome: write of 3.",
    ]


def test_leader_that_is_paused_while_its_response_is_on_the_way_has_not_been_deposed(load):
    story = tell_story(load(LOST_WRITE, node_fault("pause", ["n1"], 2.009, 5), leaders=[(0, "n1"), (4, "n2")]))
    assert "2.010 s: n1 (leader when the request was sent) acknowledged write 2." in story.lines


@pytest.mark.parametrize("leaders", [[(0, "n1")], [(0, "n2"), (2.05, "n1")]])
def test_duplicate_is_traced_to_the_attempt_at_the_leader(load, leaders):
    operations = [(2.0, 4.0, "append", 1, 1, "n2"), (5.0, 5.01, "read", None, [1, 1], "n3")]
    run = load(operations, isolation("n2", 1.5, 2.5), isolation("n1", 2.1, 4), leaders=leaders, model="append")
    run.operations[0].completion.attempts = [{"node": "n1", "error": "not the leader"}, {"node": "n2"}]
    story = tell_story(run)
    assert (story.nodes[0], story.told_steps[0].start_ns) == ("n1", 2.1 * SECOND)


def test_killed_node_that_last_had_the_value_is_worth_a_look(load):
    operations = [*LOST_WRITE, (3.0, 3.01, "read", None, 2, "n3")]
    assert tell_story(load(operations, node_fault("kill", ["n2", "n3"], 4, 5))).nodes == ["n2", "n3"]


def test_story_has_the_first_wrong_response_although_the_value_was_seen_later(load):
    earlier = [(3.0, 3.01, "read", None, 1, "n2"), (3.1, 3.11, "read", None, 2, "n1")]
    later = [(second, second + 0.01, "read", None, 1, f"n{second % 2 + 1}") for second in range(10, 30)]
    assert tell_story(load([*LOST_WRITE, *earlier, *later])).lines[2:5] == [
        "3.010 s: n2 gave an earlier wrong response for this key.",
        "3.110 s: the update was seen at n1.",
        "9.010 s: wrong response: n2 returned 1.",
    ]


def test_first_wrong_response_is_the_one_that_returned_first(load):
    story = tell_story(load([*LOST_WRITE, (8.0, 9.05, "read", None, 1, "n3")]))
    assert "9.010 s: n2 gave an earlier wrong response for this key." in story.lines


def test_each_update_with_an_unknown_outcome_has_its_own_time(load):
    story = tell_story(load([*LOST_WRITE, (5.0, None, "write", 3, None, "n1"), (6.0, None, "write", 4, None, "n1")]))
    assert "5.000 s: sent, with unknown outcome: write of 3 and write of 4 (at 6.000 s)." in story.lines


def test_story_of_a_counter_has_the_last_good_sum(load):
    operations = [(1.0, 1.01, "add", 3, None, "n1"), (2.0, 2.01, "read", None, 3, "n1")]
    story = tell_story(load([*operations, (3.0, 3.01, "read", None, 0, "n1")], model="counter"))
    assert story.lines[1:3] == ["2.010 s: n1 returned 3.", "3.010 s: wrong response: n1 returned 0."]


def test_story_of_an_element_that_two_clients_took_at_once_begins_with_its_insertion(load):
    removals = [(3.0, 3.2, "dequeue", None, 7, "n2"), (3.1, 3.3, "dequeue", None, 7, "n3")]
    story = tell_story(load([(1.0, 1.01, "enqueue", 7, 7, "n1"), *removals], kill("n1", 2), model="queue"))
    assert story.lines[1] == "1.010 s: n1 acknowledged enqueue 7."
    assert story.nodes == ["n1"]


def test_only_final_reads_say_what_a_node_has_at_the_end(load):
    run = load(LOST_WRITE)
    for response in run.invalid_verdict["fate"]["last_responses"]:
        response["is_final"] = response["event"]["node"] == "n2"
    assert tell_story(run).lines[-1] == (
        "At the end: n2 answered without the update; n1 answered without the update when last read, at 9.110 s;"
        " n3 served no final read."
    )


def test_last_response_is_told_even_if_it_cannot_show_the_update(load):
    run = load(LOST_WRITE)
    for response in run.invalid_verdict["fate"]["last_responses"]:
        response.update(is_final=False, has_update=None, value="7")
    assert "n1 returned 7 when last read, at 9.110 s" in tell_story(run).lines[-1]


def test_wrong_response_can_be_the_last_one_of_its_node(load):
    run = load(LOST_WRITE)
    fate = run.invalid_verdict["fate"]
    fate["last_responses"] = [{"event": fate["first_wrong"], "value": "1", "has_update": False, "is_final": False}]
    assert "without the update when last read, at" in tell_story(run).lines[-1]


def test_nodes_are_not_called_unobserved_if_the_key_was_not_traced(load):
    operations = [(1.0, 1.01, "append", 1, 1, "n1"), (2.0, 2.01, "read", None, [1, 1], "n1")]
    story = tell_story(load(operations, model="append"))
    assert story.incident.fate.anomaly == "duplicated"
    assert "no final read" not in " ".join(story.lines)


def test_experiment_overrules_the_ranking(load):
    run = load(LOST_WRITE, power_cut(3, n1=["wal"]), kill("n1", 5))
    write_experiment(run.folder, conclude_experiment(Trial(runs=5), [Trial("a kill", ("kill@5",), 5, 5)]))
    assert tell_story(run).told_steps[0].fault_id == "kill@5"
    write_experiment(run.folder, conclude_experiment(Trial(failed=1, runs=1), []))
    assert tell_story(run).steps == []
    assert tell_story(run).lines[0] == "2.010 s: n1 acknowledged write 2."


@pytest.mark.parametrize(
    "partition, is_stated",
    [
        (isolation("n1", 2, 4), True),
        (isolation("n1", 3.095, 4), False),  # It may not have been installed yet.
        (isolation("n1", 3.105, 4), False),
        (isolation("n1", 2, 3.105), False),
        (isolation("n1", 2, 4, "flapping"), False),
        (isolation("n1", 2, 4, "clients-cut"), False),
    ],
)
def test_node_responded_while_cut_off_only_if_it_was_so_throughout(load, partition, is_stated):
    text = " ".join(tell_story(load(STALE_READ_AT_N1, partition)).lines)
    assert ("n1 returned 1 while cut off from n2 and n3" in text) == is_stated


@pytest.mark.parametrize(
    "later, role", [([], "deposed; n2 had become leader by 2.500 s"), ([(3.15, "n1")], "elected at about that time")]
)
def test_node_that_may_just_have_been_reelected_is_not_called_deposed(load, later, role):
    story = tell_story(load(STALE_READ_AT_N1, leaders=[(0, "n1"), (2.5, "n2"), *later]))
    assert f"3.110 s: wrong response: n1 ({role}) returned 1." in story.lines


def test_follower_is_not_said_to_know_the_new_leader(load):
    story = tell_story(load(STALE_READ_AT_N1, leaders=[(0, "n3"), (2.5, "n2")]))
    assert "3.110 s: wrong response: n1 (the last known leader was n2) returned 1." in story.lines


def test_custom_fault_is_named_with_what_it_observed(load):
    fault = node_fault("reshard", ["n3"], 4, 5, observed="a slot moved")
    fault.phases[0].evidence["mechanism"] = CUSTOM_FAULT_MECHANISM
    assert "the fault reshard started on n3 (a slot moved)" in tell_story(load(LOST_WRITE, fault)).lines[0]


def test_compound_fault_with_clock_skew_adds_its_caveat(load):
    fault = make_fault("compound", {}, step(2, line="stopped the monotonic clock of n1"), kind="stopped-clock")
    assert "bounded clock drift" in tell_story(load(STALE_READ_AT_N1, fault)).lines[-1]


def test_dependency_cycle_has_no_single_wrong_response(load):
    write_skew = [
        (1.0, 1.2, "txn", [["r", "a", None], ["append", "b", 1]], [["r", "a", []], ["append", "b", 1]], "n1"),
        (1.1, 1.3, "txn", [["r", "b", None], ["append", "a", 2]], [["r", "b", []], ["append", "a", 2]], "n2"),
        (2.0, 2.1, "txn", [["r", "a", None], ["r", "b", None]], [["r", "a", [2]], ["r", "b", [1]]], "n3"),
    ]
    lines = tell_story(load(write_skew, model="list-append", key="txn")).lines
    assert "last response involved" in lines[-1]
    assert "wrong response" not in " ".join(lines)


def test_watch_is_told_from_its_opening_and_may_be_served_while_cut_off(load):
    run = load(STALE_READ_AT_N1, kill("n1", 0.2), isolation("n1", 2, 4))
    run.invalid_verdict["way"] = WATCH_ALGORITHM
    for operation in run.operations[0], run.operations[2]:
        operation.completion.value = {"stream": "w1"}
    assert tell_story(run).lines == [
        "At 2.000 s, n1 was cut off from n2 and n3.",
        "1.000 s: watch w1 was opened.",
        "3.110 s: the wrong response came from n1.",
    ]


def test_broken_user_invariant_is_told_from_the_previous_response(load):
    operations = [*LOST_AT_ITS_WRITER, (5.0, 5.01, "read", None, 2, "n1")]
    run = load(operations, kill("n1", 3), kill("n1", 6))
    run.invalid_verdict.update(rule="broken-invariant", fate=None, core=[])
    assert [told.fault_id for told in tell_story(run).told_steps] == ["kill@6"]


def test_replica_that_differs_is_told_by_its_lost_files_however_old(load):
    run = load(LOST_WRITE[:2], power_cut(3, n2=["db"]), kill("n2", 40), power_cut(45, n1=["db"]))
    run.stored.findings = msgspec.convert(
        [{"outcome": "violation", "check": Check.REPLICAS, "node": "n2", "at_ns": 50 * SECOND}], list[Finding]
    )
    assert [told.fault_id for told in tell_story(run).told_steps] == ["power@3", "kill@40"]


@pytest.mark.parametrize("last_type, suspect", [("fail", "kill@40"), ("ok", "power@3")])
def test_lagging_replica_that_has_stopped_serving_is_told_from_its_last_work(load, last_type, suspect):
    operations = [*LOST_WRITE[:2], (30.0, 30.01, "read", None, 2, "n2"), (45.0, 45.01, "read", None, 2, "n2")]
    run = load(operations, power_cut(3, n2=["db"]), kill("n2", 40))
    run.operations[-1].completion.type = last_type
    finding = {"outcome": "violation", "check": Check.REPLICAS, "part": "lag", "node": "n2", "at_ns": 50 * SECOND}
    run.stored.findings = msgspec.convert([finding], list[Finding])
    assert tell_story(run).steps[0].fault_id == suspect


def test_failed_start_names_the_lost_files_and_skips_no_start(load):
    operations = [*LOST_WRITE[:2], (4.9, 4.91, "read", None, 2, "n2")]
    run = load(operations, crash("n2", 3, lost=["snap"], kills=[("n2", 5)]), kill("n2", 8))
    assert tell_story(add_exit(run, "n2", 6, "bad checksum")).lines == [
        (
            "At 3.000 s, n2 lost power before syncing `log` while it was restarting (down until 3.500 s);"
            " `snap` lost unsynced data."
        ),
        "5.000 s: n2 was killed (down until 5.500 s).",
        "6.000 s: n2 exited, after 2 starts since 3.000 s: bad checksum.",
    ]


def test_fatal_error_leads_to_the_earlier_step_and_log_line_about_its_file(load):
    logs = {"n2": [(1, "saved 0042.snap"), (1, "saved 0041.snap")]}
    run = load(LOST_WRITE[:2], power_cut(10, n2=["0042.snap"]), power_cut(20, n2=["wal"]), logs=logs)
    story = tell_story(add_exit(run, "n2", 21, "cannot read 0042.snap"))
    assert story.steps[0].fault_id == "power@10"
    assert [line.text for line in story.quotes] == ["saved 0042.snap"]


def test_rare_lines_are_quoted_in_the_order_of_the_log(load):
    common = [(2 + number / 5, f"warning: request {number} took long") for number in range(36)]
    rare = [(4.3, "opening the store"), (4.3, "error: dropped a torn record"), (4.3, "applied 7 records")]
    logs = {"n1": [(-0.2, "first start"), *sorted([*common, *rare], key=lambda line: line[0])]}
    story = tell_story(load(LOST_WRITE, kill("n1", 4), logs=logs))
    assert [line.text for line in story.quotes] == [text for _, text in rare]


def test_first_log_line_that_mentions_the_written_value_is_quoted(load):
    logs = {"n1": [(3.15, 'applied {"x": 2}'), (3.2, 'applied {"x": 2} again')]}
    assert [line.text for line in tell_story(load(STALE_READ_AT_N1, logs=logs)).quotes[:1]] == ['applied {"x": 2}']


def test_without_a_known_leader_the_nodes_that_clients_asked_are_not_blamed_for_a_shared_loss(load):
    run = load(LOST_WRITE, kill("n3", 3), kill("n2", 5))
    for response in run.invalid_verdict["fate"]["last_responses"]:
        response["is_final"] = True
    story = tell_story(run)
    assert (story.nodes, story.told_steps[0].fault_id) == (["n3"], "kill@3")


def test_failover_right_after_the_update_goes_before_a_later_power_cut(load):
    failover, leaders = isolation("n1", 2.05, 4), [(0, "n1"), (3, "n2"), (5, "n1")]
    run = load(LOST_AT_ITS_WRITER, failover, power_cut(8, n1=["wal"]), leaders=leaders)
    assert tell_story(run).told_steps[0].fault_id == failover.id


def test_failover_counts_if_it_is_noticed_after_the_wrong_response(load):
    run = load(LOST_WRITE, isolation("n2", 1.5, 3), power_cut(7, n2=["wal"]), leaders=[(0, "n1"), (9.05, "n2")])
    assert tell_story(run).steps[0].fault_id == "partition@1.5"


def test_former_leader_did_not_carry_the_update(load):
    run = load(LOST_WRITE[:3], node_fault("kill", ["n3"], 0.5, 3), kill("n2", 5), leaders=[(0, "n3"), (0.9, "n1")])
    assert tell_story(run).steps[0].fault_id == "kill@5"


def test_stale_read_is_told_by_the_fault_in_force_rather_than_a_recent_power_cut(load):
    operations = [*LOST_WRITE[:3], (9.2, 9.21, "read", None, 2, "n2")]
    assert tell_story(load(operations, power_cut(7.5, n2=["wal"]), isolation("n2", 8, 10))).steps[0].links


@pytest.mark.parametrize(
    "line, first",
    [
        ("held back one connection from n1 to n2", Effect.BAD_LINKS),
        ("slowed all round trips by 9 ms", Effect.PAUSE),
        ("began to hold the disk of n2", Effect.PAUSE),
    ],
)
def test_mild_step_comes_first_only_if_the_same_fault_aimed_it_at_the_node(load, line, first):
    fault = make_fault("compound", {}, step(1.5, line=line), step(2.005, line="paused n1"))
    assert tell_story(load(LOST_WRITE[:3], fault)).steps[0].effect is first


@pytest.mark.parametrize("at", [0.5, 1.7])
def test_restart_of_a_third_node_that_set_the_stage_is_told(load, at):
    steps = step(at, line="cut the power of n3"), step(at + 0.1, line="started n3"), step(1.5, line="isolated n2")
    story = tell_story(load(LOST_WRITE[:3], make_fault("compound", {}, *steps)))
    assert [told.text for told in story.told_steps] == ["n2 was cut off", "n3 lost power"]


@pytest.mark.parametrize(
    "fault_id, between, expected",
    [
        (FINAL_RESTART_ID, [], [3, 20]),
        (f"power-1{FOLLOW_UP_SUFFIX}", [], [3, 20]),
        ("kill-1", [], [20, 3]),
        (FINAL_RESTART_ID, [kill("n2", 6)], [20]),
    ],
)
def test_restart_exposes_the_data_loss_of_the_previous_one(load, fault_id, between, expected):
    restart = kill("n2", 20)
    restart.id = fault_id
    run = load([(19.0, 19.01, "write", 1, 1, "n2")], power_cut(3, n2=["wal"]), *between, restart)
    story = tell_story(add_exit(run, "n2", 21, "bad checksum"))
    assert [told.start_ns / SECOND for told in story.told_steps] == expected


@pytest.mark.parametrize("check", ["replicas", "liveness"])
def test_failure_that_would_have_prevented_the_final_restart_leads_with_it(load, check):
    restart = node_fault("kill", ["n1", "n2", "n3"], 20, 20.2)
    restart.id = FINAL_RESTART_ID
    run = load([(3.0, 3.01, "write", 1, 1, "n2"), (30.0, None, "read", None, None, "n2")], kill("n2", 3.5), restart)
    run.stored.findings = msgspec.convert(
        [{"outcome": "violation", "check": check, "at_ns": 22 * SECOND}], list[Finding]
    )
    assert tell_story(run).told_steps[0].fault_id == FINAL_RESTART_ID


def test_final_restart_is_told_however_many_faults_came_closer_to_the_update(load):
    restart = kill("n2", 8)
    restart.id = FINAL_RESTART_ID
    story = tell_story(load(LOST_WRITE, *(kill("n2", 2.1 + number / 2) for number in range(8)), restart))
    assert story.told_steps[1].fault_id == FINAL_RESTART_ID


def test_torn_file_is_named_as_such(load):
    cut = node_fault("power", ["n2"], 3, 4, lost={"n2": {"paths": ["wal", "db"], "torn_paths": ["wal"]}})
    assert "`wal` (torn) and `db` lost unsynced data" in tell_story(load(LOST_WRITE, cut)).lines[0]


def test_crash_that_names_a_file_is_told_by_the_last_fault_that_damaged_it(load):
    run = load(LOST_WRITE[:2], power_cut(3, n2=["1.wal"]), power_cut(20, n2=["1.wal"]))
    assert tell_story(add_exit(run, "n2", 21, "cannot read 1.wal")).steps[0].fault_id == "power@20"


def test_responses_of_a_node_that_may_be_the_wrong_one_do_not_narrow_the_window(load):
    reads = [(second, second + 0.01, "read", None, 2, "n3") for second in (5, 6)]
    run = load([LOST_WRITE[0], (2.0, None, "write", 2, None, "n3"), *reads, LOST_WRITE[2]], isolation("n3", 1.5, 3))
    assert "n3 was cut off" in tell_story(run).told_steps[0].text


def load_early_expiry(folder, faults, leaders):
    operations = [(1, 1.1, "write", 1, 1, "n2"), (18, 18.1, "write", 2, 2, "n2"), (19, 19.1, "read", None, None, "n2")]
    run = read_run(write_black_box_run(folder, operations, faults=faults, leaders=leaders))
    run.operations[1].invocation.f, run.operations[1].invocation.value = "renew", None
    finding = {"rule": "expired-early", "evidence": "Gone.", "proof": [op.invocation.i for op in run.operations]}
    run.stored.findings = msgspec.convert(
        [{"outcome": "violation", "check": "history", "subject": "mine", **finding}], list[Finding]
    )
    return run


def test_early_expiry_is_told_from_the_last_renewal_and_suspects_the_former_leader(tmp_path):
    faults = [("kill", "kill", {"nodes": ["n2"]}, 2, 3), ("pause", "pause", {"nodes": ["n1"]}, 4, 18.5)]
    run = load_early_expiry(tmp_path, faults, [(0, "n1"), (6, "n2")])
    story = tell_story(run)
    assert "n1 was paused" in story.lines[0]
    assert story.incident.update is run.operations[1]


@pytest.mark.parametrize("resumed_at, expected", [(17.5, "n1 was paused"), (7, "cut off halfway")])
def test_early_expiry_after_a_pause_that_ended_before_the_last_renewal(tmp_path, resumed_at, expected):
    pause = ("pause", "pause", {"nodes": ["n1"]}, 4, resumed_at)
    faults = [pause, ("request", "truncated", {"nodes": ["n2"]}, 17.5, 20)]
    assert expected in tell_story(load_early_expiry(tmp_path, faults, [(0, "n1"), (6, "n2")])).lines[0]


def test_window_opens_at_the_last_right_response_of_the_node_that_went_wrong(load):
    reads = [(5.0, 5.01, "read", None, 2, "n2"), (8.0, 8.01, "read", None, 2, "n3")]
    logs = {"n2": [(3.3, "error: dropped a torn record"), (6.3, "error: no snapshot")]}
    story = tell_story(load([*LOST_WRITE[:3], *reads], power_cut(3, n2=["wal"]), kill("n2", 6), logs=logs))
    assert [told.fault_id for told in story.steps] == ["kill@6"]
    assert [line.text for line in story.quotes] == ["error: no snapshot"]


def test_fault_in_force_at_the_update_goes_before_a_later_power_cut(load):
    run = load(LOST_WRITE[:3], isolation("n2", 1.5, 3), power_cut(7, n1=["wal"], n2=["wal"]), leaders=[(0, "n1")])
    assert "n2 was cut off" in tell_story(run).lines[0]


def test_value_that_its_writer_lost_is_told_by_the_first_loss_of_data(load):
    faults = node_fault("pause", ["n1"], 2.05, 2.5), kill("n1", 4), power_cut(6, n1=["wal"]), power_cut(8, n1=["wal"])
    assert tell_story(load(LOST_AT_ITS_WRITER, *faults, leaders=[(0, "n1")])).steps[0].fault_id == "power@6"


def test_bystander_is_named_as_such(load):
    story = tell_story(load(LOST_WRITE, kill("n3", 3), leaders=[(0, "n1")]))
    assert story.lines[0].startswith("No fault hit the nodes involved from 2.000 s to 9.010 s; elsewhere, at 3.000 s")


def test_without_a_leader_the_clock_that_stamped_the_surviving_write_comes_first(load):
    operations = [LOST_WRITE[0], (5.0, 5.01, "write", 2, 2, "n2"), *LOST_WRITE[2:]]
    run = load(operations, node_fault("clock", ["n1"], 0.5, 1.5), isolation("n2", 4.5, 6))
    assert tell_story(run).steps[0].fault_id == "clock@0.5"


def test_both_reads_are_shown_if_either_may_be_wrong(load):
    writes = [(1.0, 1.2, "write", 1, 1, "n1"), (1.1, 1.3, "write", 2, 2, "n1")]
    story = tell_story(load([*writes, (2.0, 2.01, "read", None, 2, "n2"), (3.0, 3.01, "read", None, 1, "n3")]))
    assert [line for line in story.lines if "response:" in line] == [
        "2.010 s: conflicting response: n2 returned 2.",
        "3.010 s: conflicting response: n3 returned 1.",
    ]


def test_table_marks_both_conflicting_responses(load):
    writes = [(1.0, 1.2, "write", 1, 1, "n1"), (1.1, 1.3, "write", 2, 2, "n1")]
    run = load([*writes, (2.0, 2.01, "read", None, 2, "n2"), (3.0, 3.01, "read", None, 1, "n3")])
    folder = write_counterexample(run.folder)
    markdown = (folder / "explain.md").read_text()
    assert (markdown.count("**conflicting**"), markdown.count("**impossible**")) == (2, 0)
    assert (folder / "window.html").read_text().count(">conflicting</strong>") == 2


@pytest.mark.parametrize(
    "head, difference", [([0, 2], "a list that lacks 1"), ([1, 0, 2], "a list that has 1 at position 1")]
)
def test_long_lists_show_their_difference(load, head, difference):
    appends = [(1 + max(value, 2) / 50, 1.01 + max(value, 2) / 50, "append", value, value, "n1") for value in range(40)]
    reads = [(3.0, 3.01, "read", None, list(range(40)), "n1"), (4.0, 4.01, "read", None, [*head, *range(3, 40)], "n2")]
    assert f"n2 returned {difference}." in " ".join(tell_story(load([*appends, *reads], model="append")).lines)


def load_forked_lists(load, extra):
    """Only n2 has applied the appends of `extra`, whose outcome is unknown. 300 is appended between the two reads."""
    shared = list(range(40))
    operations = [(1 + value / 50, 1.01 + value / 50, "append", value, value, "n1") for value in shared]
    operations += [(2.0, None, "append", value, None, "n2") for value in extra]
    operations += [
        (2.5, 2.51, "append", 200, 200, "n1"),
        (3.0, 3.01, "read", None, [*shared, 200], "n1"),
        (3.5, 3.51, "append", 300, 300, "n1"),
        (4.0, 4.01, "read", None, [*shared, *extra, 200, 300], "n2"),
    ]
    return load(operations, model="append")


def test_list_does_not_lack_what_was_appended_after_it_was_read(load):
    text = " ".join(tell_story(load_forked_lists(load, [100])).lines)
    assert "n1 returned a list that lacks 100." in text
    assert "n2 returned a list that has 100." in text


def test_picture_does_not_cut_an_element_in_two(load):
    run = load_forked_lists(load, range(100, 105))
    assert "lacks 100, 101, 102 and …" in [moment.text for moment in draw_picture(run, tell_story(run)).moments]


def test_own_exit_is_neither_told_nor_drawn_as_a_kill(load):
    run = load(LOST_WRITE)
    run.cluster_events.append({"t": 4 * SECOND, "node": "n2", "kind": "process-exited", "first_error": "panic: full"})
    assert "4.000 s: n2 exited by itself: panic: full." in tell_story(run).lines
    assert [outage.family for outage in build_timeline_data(run).outages] == ["exit"]


def test_leader_is_not_called_current_if_its_successor_is_noticed_right_afterwards(load):
    story = tell_story(load(STALE_READ_AT_N1, leaders=[(0, "n1"), (3.15, "n2")]))
    assert "3.110 s: wrong response: n1 (leader, replaced at about that time) returned 1." in story.lines


def test_hung_node_is_told_from_its_own_last_response(load):
    run = load([(1.0, 1.01, "write", 1, 1, "n2"), (7.0, 7.01, "write", 2, 2, "n1")], kill("n2", 3), kill("n1", 8))
    run.stored.findings = msgspec.convert(
        [{"outcome": "violation", "check": "liveness", "rule": "reads", "node": "n2"}], list[Finding]
    )
    story = tell_story(run)
    assert (story.nodes, story.steps[0].fault_id) == (["n2"], "kill@3")


def test_each_violation_has_its_own_suspects_whatever_the_experiment_says_of_the_first(load):
    run = load(LOST_WRITE, kill("n1", 3), kill("n3", 12))
    write_experiment(run.folder, conclude_experiment(Trial(failed=1, runs=1), []))
    finding = Finding(Outcome.VIOLATION, Check.EXIT, node="n3", at_ns=13 * SECOND)
    assert list_suspect_steps(run, finding, list_fault_steps(run))[0].fault_id == "kill@12"


def test_counterexample_has_the_update_of_the_headline(load):
    run = load(LOST_WRITE)
    run.invalid_verdict["core"] = []
    assert "write 2" in [row.operation for row in build_counterexample_table_rows(run)]


def test_power_cut_that_undid_a_rename_is_not_called_harmless(load):
    cut = node_fault("power", ["n1"], 2.5, 2.7, lost={"n1": {"paths": [], "names": 2}})
    assert tell_story(load(LOST_WRITE, cut)).opening[0].endswith("; unsynced changes to file names were undone.")


@pytest.mark.parametrize(
    "edges, direction", [([["n1", "n2"], ["n1", "n3"]], "to"), ([["n2", "n1"], ["n3", "n1"]], "from")]
)
def test_one_way_cut_is_told_with_its_direction(load, edges, direction):
    partition = isolation("n1", 2, 4)
    partition.resolved["edges"] = edges
    lines = tell_story(load(STALE_READ_AT_N1, partition)).lines
    assert f"3.110 s: wrong response: n1 returned 1 while its links {direction} n2 and n3 were cut." in lines


def test_leadership_that_ended_at_time_zero_does_not_last_forever(load):
    run = load(STALE_READ_AT_N1, leaders=[(-1, "n1"), (2.5, "n2")])
    run.cluster_events.append({"t": 0, "node": "n1", "kind": "resigned"})
    assert "3.110 s: wrong response: n1 (the last known leader was n2) returned 1." in tell_story(run).lines


@pytest.mark.parametrize("seconds, role", [(2.9, "seen as leader at 2.900 s"), (2.4, "the last known leader was n2")])
def test_leader_that_only_a_compound_fault_saw_counts_as_seen(load, seconds, role):
    fault = make_fault("compound", {}, step(seconds, line="n1 leads"), step(4, line="n1 leads"))
    story = tell_story(load(STALE_READ_AT_N1, fault, leaders=[(2.5, "n2")]))
    assert f"3.110 s: wrong response: n1 ({role}) returned 1." in story.lines


def test_refusal_names_the_other_nodes_that_were_tried(load):
    run = load([(2.0, 4.0, "append", 1, 1, "n2"), (5.0, 5.01, "read", None, [1, 1], "n3")], model="append")
    run.operations[0].completion.type = "fail"
    run.operations[0].completion.attempts = [{"node": node} for node in ("n3", "n1", "n3", "n2")]
    assert "n2 refused append 1 (also tried at n3 and n1 since 2.000 s)." in " ".join(tell_story(run).lines)


def test_response_that_lacks_another_element_is_neither_good_nor_wrong_for_having_this_one(load):
    appends = [(value, value + 0.01, "append", value, value, "n3") for value in (1, 2)]
    results = [([2], "n2"), ([2], "n2"), *[([1], node) for node in ("n1", "n2", "n3")] * 4]
    reads = [(at, at + 0.01, "read", None, *result) for at, result in enumerate(results, start=3)]
    run = load([*appends, *reads], model="append")
    captions = [(moment.caption, moment.text) for moment in draw_picture(run, tell_story(run)).list_columns()]
    assert captions[1:4] == [("wrong", "[2]"), ("last seen", "has 2"), ("wrong", "lacks 2")]


@pytest.mark.parametrize(
    "rule, earlier_seconds, is_other_bug, suspect_seconds",
    [
        ("updates-diverged", 0.8, False, [0.5]),
        ("updates-diverged", 0.8, True, [8]),
        ("lost-update", 3, False, []),
        ("lost-update", 3, True, [8]),
        ("lost-update", 0.8, False, [8]),
    ],
)
def test_window_closes_with_the_first_wrong_response_of_the_key(
    load, rule, earlier_seconds, is_other_bug, suspect_seconds
):
    run, earlier_ns = load(LOST_WRITE, kill("n2", 0.5), kill("n2", 8)), round(earlier_seconds * SECOND)
    fate = run.checks[0]["fate"]
    fate["earlier_wrong"] = {**fate["first_wrong"], "return_time": earlier_ns}
    finding = {"outcome": "violation", "check": "history", "subject": "mine", "rule": rule}
    run.stored.findings = msgspec.convert(
        [finding, *is_other_bug * [{**finding, "rule": "stale-read", "at_ns": earlier_ns}]], list[Finding]
    )
    story = tell_story(run)
    assert [step.start_ns / SECOND for step in story.told_steps] == suspect_seconds
    assert list_suspect_steps(run, run.findings[0], list_fault_steps(run)) == story.steps


def test_crash_is_told_with_every_step_of_its_fault_on_that_node(load):
    fault = make_fault(
        "compound",
        {},
        step(2, step=1, effect=Effect.CUT_OFF, nodes=["n3"], text="n3 was cut off", links=[("n3", "n1"), ("n3", "n2")]),
        step(2.1, step=2, effect=Effect.ADMIN, nodes=["n3"], text="n3 was asked to remove n2"),
        step(2.1001, undoes=2, nodes=["n3"]),
        step(7, step=3, effect=Effect.PAUSE, nodes=["n3"], text="n3 was paused"),
        kind="isolated-removal",
    )
    first, _, last = tell_story(add_exit(load([(5, 5.1, "read", None, None, "n3")], fault), "n3", 6, "panic")).events
    assert first == "2.100 s: n3 was asked to remove n2."
    assert last.endswith("the leader is cut off, and asked to remove all other members.")


def test_crash_gets_a_text_for_a_bug_report(tmp_path):
    folder = write_black_box_run(tmp_path, LOST_WRITE[:2], faults=[("kill", "one", {"nodes": ["n1"]}, 3, 4)])
    finding = {"outcome": "violation", "check": "exit", "node": "n1", "at_ns": 5 * SECOND, "evidence": "n1 exited <b>"}
    update_json_file(folder / "run.json", outcome="violation", findings=[finding], system={"version": "7.1"})
    (path,) = write_counterexample(folder).iterdir()
    assert path.name == "explain.md"
    assert all(text in path.read_text() for text in (r"n1 exited \<b>", "n1 was killed", "7.1"))


def test_response_that_arrives_after_a_slow_power_cut_began_is_explained(load):
    cut = step(
        3.05, step=1, effect=Effect.POWER_CUT, nodes=["n3", "n1"], text="n3 and n1 lost power", age_ns=SECOND // 20
    )
    fault = make_fault("power", {}, cut, step(4, undoes=1, nodes=["n3", "n1"]))
    overview = build_overview(load([*LOST_AT_ITS_WRITER, (3.04, 3.07, "read", None, 2, "n1")], fault))
    assert "n1 lost power, which took 50 ms" in overview.opening[0]
    assert "3.070 s: the update was seen at n1, in a response that left n1 before it went down." in overview.events
    assert "last good, sent while still up" in [moment.caption for moment in overview.picture.moments]


def test_good_response_is_not_called_the_last_if_another_follows(load):
    reads = [(3, 3.01, "read", None, 2, "n1"), (9.002, 9.004, "read", None, 2, "n3")]
    captions = {moment.caption for moment in build_overview(load([*LOST_WRITE, *reads])).picture.moments}
    assert captions & {"good", "last good"} == {"good"}


@pytest.mark.parametrize("seconds, is_told", [(2, True), (6, False)])
def test_wrong_response_before_the_suspect_step_is_told_first(load, seconds, is_told):
    run = load(LOST_WRITE, kill("n2", 5))
    earlier = {"outcome": "violation", "check": "history", "subject": "append", "at_ns": seconds * SECOND}
    run.stored.symptoms = msgspec.convert([earlier], list[Finding])
    assert ("workload append was already wrong" in tell_story(run).opening[0]) == is_told


def test_series_of_crashes_is_told_with_the_last_one(load):
    run = add_exit(load(LOST_WRITE[:2], crash("n2", 5, lost=["log"], kills=[("n2", 3)])), "n2", 6, "")
    assert [line.partition(" s:")[0] for line in tell_story(run).events] == ["3.000", "5.000", "6.000"]


def test_line_of_every_start_is_quoted_from_the_start_that_failed(load):
    logs = {"n2": [(3.5, "INFO recovering"), (5.5, "INFO recovering")]}
    run = add_exit(load(LOST_WRITE[:2], crash("n2", 5, lost=["log"], kills=[("n2", 3)]), logs=logs), "n2", 6, "")
    assert [line.at_ns / SECOND for line in tell_story(run).quotes] == [5.5]


@pytest.mark.parametrize("node, is_listed", [("n1", True), ("n3", False)])
def test_loss_lists_the_earlier_crashes_of_the_node_that_acknowledged(load, node, is_listed):
    lines = tell_story(load(LOST_WRITE, kill(node, 0.3), power_cut(2.5, n1=["wal"]))).lines
    assert ("Before it acknowledged the update, n1 had gone down at 0.300 s." in lines) == is_listed


def test_loss_lists_the_earlier_crashes_of_a_leader_to_which_the_node_may_have_forwarded(load):
    lines = tell_story(load(LOST_WRITE, kill("n3", 0.3), power_cut(2.5, n1=["wal"]), leaders=[(0.6, "n3")])).lines
    assert "n1 may only have forwarded the update to the leader n3, which had gone down at 0.300 s." in lines


@pytest.mark.parametrize("error, is_retry", [("timeout", True), ("not the leader", False)])
def test_duplicate_begins_with_its_retry(load, error, is_retry):
    run = load([(2.0, 4.0, "append", 1, 1, "n2"), (5.0, 5.01, "read", None, [1, 1], "n3")], model="append")
    run.operations[0].completion.attempts = [{"node": "n1", "error": error}, {"node": "n2", "error": ""}]
    overview = build_overview(run)
    assert (overview.opening[0] == "The append 1 timed out at n1, and the client repeated it at n2.") == is_retry
    assert any(moment.caption == "sent; timed out" for moment in overview.picture.moments) == is_retry


@pytest.mark.parametrize(
    "operations", [LOST_WRITE, [*LOST_WRITE[:2], (9.0, 9.01, "cas", [1, 3], [1, 3], "n2")]], ids=["read", "cas"]
)
def test_loss_says_that_the_write_whose_value_came_back_was_retried(load, operations):
    run = load(operations, model="cas-register")
    run.operations[0].completion.attempts = [{"node": "n3", "error": "timeout"}, {"node": "n1", "error": ""}]
    assert tell_story(run).opening[0].endswith("So that write may have taken effect twice.")

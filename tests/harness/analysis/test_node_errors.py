"""Tests that logged errors and exits become findings, unless a fault excuses them, and are grouped by cause."""

import pytest
from msgspec.structs import replace

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.cluster import Fault, FaultProgress, NodeEvent
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.error_signature import error_signature
from splitbrain.harness.diagnosis.failure import Match, identify
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.diagnosis.signatures import (
    compute_violation_signatures,
)
from splitbrain.harness.failures.same_failure import has_repeat
from splitbrain.harness.faults.compound.catalog import COMPOUND_FAULTS
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.reports.text.findings import format_finding_as_line, format_finding_for_terminal
from splitbrain.harness.util.units import SECOND
from tests.support.harness.aliases import list_aliases, make_old_mark
from tests.support.harness.fake_campaign import find_mark_status
from tests.support.harness.scripted_run import NIL, PANIC, STACK, ScriptedRun

FULL_DISK_PANIC = f"panic: write /data/wal: no space left on device{STACK}"
CLOCK_PANIC = f"panic: the clock went back{STACK}"


@pytest.fixture
def run(tmp_path):
    return ScriptedRun(tmp_path)


def test_logged_error_names_the_node_the_time_and_how_to_ignore_it(run):
    run.add_fault("pause", "n2", 3, 5)
    run.write_output("n2", 1, "serving\n")
    run.write_output("n2", 6.5, NIL)
    run.write_output("n1", 9, NIL)
    (finding,) = run.analyze_findings()
    pattern = r"panic: runtime error: invalid memory address or nil pointer dereference.*\smain.apply"
    assert format_finding_for_terminal(finding) == [
        "safety: log: n2 logged an error at 6.5 s",
        "`panic: runtime error: invalid memory address or nil pointer dereference`",
        "in main.apply",
        "logged 2 times in this run, by n1, n2",
        "its log: nodes/n2/stderr.log",
        f"if this error is harmless, add {pattern!r} to `log_ignore` in the adapter",
    ]
    assert "\n" not in format_finding_as_line(finding)


def test_adapter_adds_and_ignores_patterns(run):
    run.write_output("n1", 1, f"{NIL}{PANIC}index is corrupt\ncache is corrupt\n")
    findings = run.analyze_findings(log_errors=("corrupt",), log_ignore=("main.apply", "has a gap", "^cache"))
    assert compute_violation_signatures(findings) == ("log/index is corrupt",)


def test_process_is_exposed_to_a_failed_sync_until_it_ends(run):
    run.add_fault("disk", "n1", 2, 3)
    run.write_output("n1", 1, PANIC.replace("gap", "hole"))
    run.outputs["n1"].mark_exposure("disk-1")
    run.write_output("n1", 2, FULL_DISK_PANIC)
    run.outputs["n1"].mark_start(exposed_to=["disk-1"])
    run.write_output("n1", 3, FULL_DISK_PANIC.replace("apply", "load"))
    run.outputs["n1"].mark_start()
    run.write_output("n1", 4, NIL)
    assert [finding.at_ns // SECOND for finding in run.analyze_findings()] == [1, 4]


@pytest.mark.parametrize("family", ["clock", "members"])
@pytest.mark.parametrize(
    "node, seconds, is_reported",
    [("n1", 2, True), ("n1", 4, False), ("n1", 6, False), ("n1", 9, True)],
)
def test_node_may_panic_while_its_clock_is_wrong_or_it_is_removed(run, family, node, seconds, is_reported):
    run.add_fault(family, "n1", 3, 5)
    run.write_output(node, seconds, CLOCK_PANIC)
    assert bool(run.analyze_findings()) == is_reported


@pytest.mark.parametrize("changes_clock", [True, False])
def test_node_may_panic_while_a_compound_fault_changes_a_clock(run, changes_clock):
    kind = next(name for name, move in COMPOUND_FAULTS.items() if ("clock" in move.fault_types) == changes_clock)
    run.add_fault("compound", "n3", 3, 5, kind)
    run.exit_node("n1", 4, CLOCK_PANIC, crashed=True)
    run.write_output("n2", 4, NIL)
    assert [finding.node for finding in run.analyze_findings()] == (["n2"] if changes_clock else ["n1", "n2"])


def test_only_the_node_that_a_compound_fault_removes_may_exit(run):
    run.add_fault("compound", "n3", 3, 5, "interrupted-removal")
    run.log.faults.steps[0].resolved["leaving"] = ["n1"]
    for node in ("n1", "n2"):
        run.exit_node(node, 4, PANIC, crashed=True)
    assert [finding.node for finding in run.analyze_findings()] == ["n2"]


def test_request_that_removed_nobody_excuses_no_panic(run):
    run.add_fault("compound", "n3", 3, 5, "isolated-removal")
    run.log.faults.steps[0].resolved["leaving"] = ["n1", "n2"]
    run.log.faults.steps[-1].evidence["members_unchanged"] = True
    run.exit_node("n1", 4, PANIC, crashed=True)
    assert [finding.node for finding in run.analyze_findings()] == ["n1"]


def test_node_that_was_not_added_again_is_not_accused(run):
    run.add_fault("members", "n1", 3, 5)
    run.log.faults.steps.pop()  # No recovery was seen.
    run.log.faults.steps[0].resolved["leaving"] = ["n1"]
    run.exit_node("n1", 4, PANIC, crashed=True)
    run.log.final.unresponsive_nodes = [("register", "n1")]
    assert not any(finding.is_violation for finding in run.analyze_findings())


def test_failed_start_gives_its_first_error_and_blames_no_fault(run):
    parameters = {"phase": "catch-up", "method": "kill before", "point": "create snap/*.snap"}
    run.log.schedule = (Fault("crash-1", "crash", "kill", ("one",), parameters, 0, 1),)
    run.log.faults.steps.append(
        FaultProgress("crash-1", "bitten", 0, {"nodes": ["n2"]}, {"point": parameters["point"]})
    )
    run.log.final.unresponsive_nodes = [("register", "n2")]
    run.outputs["n2"].mark_start()
    for seconds in (2, 4):
        run.exit_node("n2", seconds, PANIC, crashed=False)
    (finding,) = run.analyze_findings()
    assert finding.lines == [
        "n2 could not start again",
        "its first error: panic: the log has a gap at 17",
        "in main.apply",
        "exit status 2 at 2.0 s",
    ]


@pytest.mark.parametrize("text", [PANIC, NIL, "thread 'main' panicked at src/a.rs:1:2:\nindex out of bounds: 3\n"])
def test_panic_that_ends_a_node_is_one_finding(run, text):
    run.exit_node("n1", 1, text, crashed=True)
    assert [finding.check for finding in run.analyze_findings()] == ["exit"]


def test_process_that_cannot_bind_its_address_has_not_served(run):
    run.exit_node("n1", 1, "FATAL listen tcp 10.0.0.1:80: bind: address already in use\n", crashed=True, at_start=True)
    assert run.analyze_findings() == []


def test_failed_starts_are_grouped_by_their_error_and_old_known_failures_match(run):
    run.log.final.unresponsive_nodes = [("register", node) for node in ("n1", "n2", "n3")]
    run.exit_node("n1", 1, "2024-01-02 03:04:05 FATAL cannot open /r/n1/data/0007.snap (index 7)\n", crashed=False)
    run.exit_node("n2", 2, "2025-11-12 13:14:15 FATAL cannot open /q/n2/data/00af.snap (index 175)\n", crashed=False)
    run.exit_node("n3", 3, "error: peer n1 is slow\n", crashed=False, code=-11)
    findings = run.analyze_findings()
    assert format_finding_for_terminal(findings[0])[0] == "safety: exit: n1 could not start again"
    signatures = compute_violation_signatures(findings)
    assert signatures == ("exit/FATAL cannot open # (index #)", "exit/signal 11")
    first, second = (f"etcd: {signature}" for signature in signatures)
    assert find_mark_status([KnownFailure("etcd: exit")], first, "etcd") == "known"
    assert [find_mark_status([KnownFailure(first)], signature, "etcd") for signature in (first, second)] == [
        "known",
        None,
    ]


@pytest.mark.parametrize(
    "last_served, silent, checks",
    [
        (20, "n2", ["log"]),
        (30, "n2", ["log"]),
        (2, "n2", ["liveness", "log"]),
        (20, "n1 n2", ["liveness", "log"]),
    ],
    ids=["halted", "served a while longer", "stuck before", "another node too"],
)
def test_panic_explains_only_a_later_outage_of_its_node(run, last_served, silent, checks):
    read = {"process": 0, "f": "read", "key": "r0", "workload": "register", "node": "n2", "t": last_served * SECOND}
    run.log.history = [
        {**read, "value": None, "i": index, "type": phase} for index, phase in enumerate(("invoke", "ok"))
    ]
    run.log.final.unresponsive_nodes = [("register", node) for node in silent.split()]
    run.add_fault("pause", "n1", 31, 32)
    for seconds in (20, 30):
        run.write_output("n2", seconds, "thread 'raft' panicked at src/a.rs:1:2:\nindex out of bounds: 3\n")
    assert sorted(finding.check for finding in run.analyze_findings()) == checks


@pytest.mark.parametrize("reason", ["restarted", "excused"])
def test_panic_explains_no_outage_after_a_restart_or_if_it_is_excused(run, reason):
    run.log.final.unresponsive_nodes = [("register", "n2")]
    run.write_output("n2", 1, PANIC)
    if reason == "restarted":
        run.exit_node("n2", 5, "INFO serving\n" * 30, crashed=True, code=0, output=[])
        run.log.operations.completions.append((60 * SECOND, "register", "read", "fail"))
    findings = run.analyze_findings(expected_crashes=("has a gap",) if reason == "excused" else ())
    assert "liveness" in [finding.check for finding in findings if finding.is_violation]


@pytest.mark.parametrize(
    "exited, last_exit_seconds, is_reported", [("n1 n2", 95, False), ("n1 n2", 1, True), ("n1", 95, True)]
)
def test_exits_explain_an_outage_only_while_they_keep_a_majority_down(run, exited, last_exit_seconds, is_reported):
    run.log.final.unresponsive_nodes = [("register", node) for node in ("n1", "n2", "n3")]
    run.log.operations.completions.append((100 * SECOND, "register", "read", "fail"))
    for node in exited.split():
        run.exit_node(node, last_exit_seconds, PANIC, crashed=True)
    assert ("liveness" in [finding.check for finding in run.analyze_findings()]) == is_reported


@pytest.mark.parametrize("is_healed, outcome", [(True, "violation"), (False, "inconclusive")])
def test_node_that_runs_but_does_not_serve_is_quoted(run, is_healed, outcome):
    run.log.final.unresponsive_nodes = [("register", "n2")]
    if not is_healed:
        run.add_fault("pause", "n2", 1, 2)
        run.log.faults.steps.pop()
    for node in ("n1", "n2"):
        run.write_output(node, 1, f"ERROR {node} has no metrics provider\n")
    run.write_output("n2", 2, "ERROR dial: connection refused\n[WRN] Error decrypting stream 7\n")
    (finding,) = run.analyze_findings()
    assert finding.outcome == outcome
    assert finding.lines[:2] == ["n2 runs, but does not serve", "its first error: [WRN] Error decrypting stream 7"]
    if is_healed:
        assert compute_violation_signatures([finding]) == ("liveness/reads/node",)
        assert list_aliases(finding, "1.3") == ["liveness/reads/[WRN] Error decrypting stream #"]


@pytest.mark.parametrize(
    "one, other, signature",
    [
        (
            '{"level":"fatal","ts":"2024-01-02T03:04:05.6Z","msg":"failed to recover","error":"snap: no file 7"}',
            '{"level":"fatal","ts":"2025-11-12T13:14:15.1Z","msg":"failed to recover","error":"snap: no file 81","sta',
            "failed to recover snap no file #",
        ),
        (
            "41 [Peer[myid=1](plain=[0:0:0]:2181)] ERROR org.kv.Peer - epoch 0xa is older than 10.0.0.1:80",
            "5123 [main-3] ERROR org.kv.Peer - epoch 0x1f is older than 10.0.0.22:8080",
            "ERROR Peer - epoch # is older than #",
        ),
        (
            "Mon Jan  2 03:04:05 panic: tocommit(7) of deadbeefcafebabe is out of range: 'a' in data/n1/wal",
            "Sat Dec 26 13:14:15 panic: tocommit(12) of 8e9e05c52164694d is out of range: 'b' in /x/y.tmp",
            "panic tocommit(#) of # is out of range # in #",
        ),
    ],
)
def test_error_signature_ignores_times_ids_and_paths(one, other, signature):
    assert error_signature(one) == error_signature(other) == signature


@pytest.mark.parametrize("node, seconds, is_reported", [("n1", 2, True), ("n1", 20, False), ("n2", 20, True)])
def test_node_may_stop_at_any_time_after_a_bit_has_flipped_on_its_disk(run, node, seconds, is_reported):
    run.add_fault("rot", "n1", 3, 5)
    run.exit_node(node, seconds, PANIC, crashed=True)
    assert [finding.outcome for finding in run.analyze_findings()] == (["violation"] if is_reported else [])


@pytest.mark.parametrize("node, is_reported", [("n1", False), ("n2", True)])
def test_only_the_damaged_node_may_stop_with_a_failed_assertion(run, node, is_reported):
    run.add_fault("rot", "n1", 3, 5)
    run.exit_node(node, 20, "assertion failed: checksum == expected", crashed=True)
    assert [finding.check for finding in run.analyze_findings()] == (["assertion"] if is_reported else [])


@pytest.mark.parametrize("exits", [True, False])
def test_run_is_inconclusive_if_the_node_with_a_flipped_bit_never_serves_again(run, exits):
    run.add_fault("rot", "n1", 3, 5)
    if exits:
        run.exit_node("n1", 20, PANIC, crashed=False)
    run.log.final.unresponsive_nodes = [("register", "n1")]
    (finding,) = run.analyze_findings()
    assert (finding.outcome, finding.node) == ("inconclusive", "n1")
    assert "had been damaged" in format_finding_as_line(finding)


def test_flipped_bit_on_one_node_does_not_excuse_another_unresponsive_node(run):
    run.add_fault("rot", "n1", 3, 5)
    run.log.final.unresponsive_nodes = [("register", "n1"), ("register", "n2")]
    assert [(each.outcome, each.check) for each in run.analyze_findings()] == [
        ("violation", "liveness"),
        ("inconclusive", "silent"),
    ]


def test_flipped_bit_on_one_node_does_not_excuse_keys_that_no_node_can_read(run):
    run.add_fault("rot", "n1", 3, 5)
    run.log.final.unresponsive_nodes, run.log.final.unread_keys, run.log.final.read_count = (
        [("register", "n1")],
        ["k"],
        2,
    )
    assert [(each.outcome, each.check) for each in run.analyze_findings()] == [
        ("violation", "liveness"),
        ("inconclusive", "silent"),
    ]


@pytest.mark.parametrize(
    "system, code, last_line, check",
    [
        ("splitbrain", 70, "", "assertion"),
        ("splitbrain", 1, "the log is damaged, so what this node has promised is lost", "assertion"),
        ("splitbrain", 1, "the snapshot is damaged. What this node has promised is lost", "assertion"),
        ("store.py", 70, "", "exit"),
        ("store.py", 101, "assertion failed: term > 0", "assertion"),
    ],
)
def test_exit_is_classified_by_the_hooks_of_its_store(system, code, last_line, check):
    log = create_empty_run_log(Plan(system=system), ())
    log.record_exit(NodeEvent("n1", "process-exited", 0, {"code": code, "last_lines": [last_line]}), 0)
    assert analyze_run(log).findings[0].check == check


@pytest.mark.parametrize("exits", [True, False])
def test_signature_does_not_depend_on_the_length_of_paths(run, exits):
    for node, folder in (("n1", "/short"), ("n2", "/long" * 36)):
        error = f"FATAL cannot recover {folder}/wal since {folder}/shadow is missing\n"
        if exits:
            run.exit_node(node, 1, error, crashed=True)
        else:
            run.write_output(node, 1, error)
    (signature,) = compute_violation_signatures(run.analyze_findings(log_errors=("^FATAL",)))
    assert signature.endswith("/FATAL cannot recover # since # is missing")


@pytest.mark.parametrize("frame", ["", " in open_log"])
def test_known_error_that_an_earlier_release_cut_short_still_matches(frame):
    start = "kv: exit/RuntimeError the log # cannot be recovered, because its shadow file # is missing. Do not"
    known = [make_old_mark(f"{start} delet{frame}"), make_old_mark("kv: exit/signal 1")]
    assert find_mark_status(known, f"{start} delete it{frame}", "kv") == "known"
    for other in (f"{start} move it{frame}", "kv: exit/signal 11"):
        assert find_mark_status(known, other, "kv") is None


@pytest.mark.parametrize("check, field", [("exit", "part"), ("log", "rule")])
@pytest.mark.parametrize(
    "error, earlier",
    [
        (f"FATAL cannot open '{'/long' * 80}': it is empty", "FATAL cannot open '#"),
        (f'{{"level":"FATAL","msg":"no start","error":"{"/long" * 80} is empty"}}', "no start"),
        ("FATAL the epoch, c, is old", "FATAL the epoch, c, is old"),
    ],
    ids=["path", "json", "hex"],
)
def test_error_is_also_recognized_by_its_signature_in_earlier_releases(run, check, field, error, earlier):
    if check == "exit":
        run.exit_node("n1", 1, f"{error}\n", crashed=True)
    else:
        run.write_output("n1", 1, f"{error}\n")
    (finding,) = run.analyze_findings(log_errors=("FATAL",))
    assert identify(finding).varying_alias == f"{check}/{earlier}"
    assert has_repeat(identify(replace(finding, **{field: earlier})), [finding])


@pytest.mark.parametrize(
    "ending, other_ending",
    [("", " Caused by EOF"), (" in open", " Caused by EOF in open"), (" in open", " in open_log")],
)
def test_known_error_covers_no_longer_error_that_begins_alike(ending, other_ending):
    start = "kv: exit/RuntimeError the log # cannot be recovered, because its shadow file # is missing or damaged"
    assert find_mark_status([KnownFailure(start + ending)], start + other_ending, "kv") is None


def test_io_errors_of_rust_are_told_apart(run):
    run.exit_node("n1", 1, 'Error: Io(Os { code: 17, kind: AlreadyExists, message: "File exists" })\n', crashed=True)
    run.exit_node("n2", 2, 'Error: Io(Os { code: 2, kind: NotFound, message: "No such file" })\n', crashed=True)
    first, second = map(identify, run.analyze_findings())
    assert first.signature == 'exit/Error Io(Os (code #, kind AlreadyExists, message "File exists"))'
    assert list_aliases(second, "1.1") == ["exit/Error Io(Os #)/NotFound"]
    assert make_old_mark("exit/Error Io(Os #)").match(first, "kv") is Match.SAME


def test_another_io_error_of_rust_is_not_the_same_violation(run):
    error = 'Error: Io(Os {{ code: 2, kind: {}, message: "failed" }})\n'
    run.exit_node("n1", 1, error.format("NotFound"), crashed=True)
    run.exit_node("n2", 2, error.format("AlreadyExists"), crashed=True)
    first, second = run.analyze_findings()
    assert has_repeat(identify(first), [replace(first, node="n3")])
    assert not has_repeat(identify(first), [second])


@pytest.mark.parametrize(
    "cluster, text, outcome",
    [("local", FULL_DISK_PANIC, "infrastructure"), ("local", NIL, "inconclusive"), ("external", NIL, "violation")],
)
def test_full_disk_excuses_only_crashes_that_name_it_on_nodes_that_use_it(run, cluster, text, outcome):
    run.log.plan, run.log.machine.was_disk_full = replace(run.log.plan, cluster=cluster), True
    run.write_output("n2", 1, text)
    assert [finding.outcome for finding in run.analyze_findings()] == [outcome]


def test_logged_io_errors_of_rust_do_not_hide_each_other(run):
    error = 'Error: Io(Os {{ code: 2, kind: {}, message: "failed" }})\n'
    run.exit_node("n1", 1, error.format("NotFound"), crashed=True)
    run.write_output("n2", 2, error.format("AlreadyExists") + error.format("InvalidData"))
    assert set(compute_violation_signatures(run.analyze_findings(log_errors=("^Error",)))) == {
        "exit/Error Io(Os (code #, kind NotFound, message #))",
        "log/Error Io(Os (code #, kind AlreadyExists, message #))",
        "log/Error Io(Os (code #, kind InvalidData, message #))",
    }


@pytest.mark.parametrize("epoch", ["7", "c", "1c", "ab"])
def test_error_signature_ignores_short_hexadecimal_number(epoch):
    signature = error_signature(f"The current epoch, {epoch}, cannot be older, a zxid says")
    assert signature == "The current epoch, #, cannot be older, a zxid says"


@pytest.mark.parametrize("later, name", [("", ""), ("ERROR the log has a gap\n", "ERROR the log has a gap")])
def test_routine_warning_does_not_name_a_node_that_does_not_serve(run, later, name):
    run.log.final.unresponsive_nodes = [("register", "n2")]
    run.write_output("n2", 2, f'[WARN] no previous entry: error="not found"\n{later}')
    (finding,) = run.analyze_findings()
    assert list_aliases(finding, "1.3") == [f"liveness/reads/{name}".removesuffix("/")]
    assert "no previous entry" in list_aliases(finding, "1.0")[0]


def test_signature_leaves_out_the_arrow_before_an_assertion() -> None:
    assert error_signature("==> log.c:7 'idx > 0' is not true") == "log.c # 'idx > #' is not true"


@pytest.mark.parametrize("last_served, checks", [(1, ["log"]), (25, ["liveness", "log"])])
def test_panics_of_a_majority_explain_a_dead_cluster_only_if_it_died_with_them(run, last_served, checks):
    read = {"process": 0, "f": "read", "key": "r0", "workload": "register", "node": "n2", "t": last_served * SECOND}
    run.log.history = [{**read, "value": None, "i": i, "type": phase} for i, phase in enumerate(("invoke", "ok"))]
    run.log.final.unread_keys, run.log.final.read_count = ["r0"], 1
    for node in ("n1", "n3"):
        run.write_output(node, 1, PANIC)
    assert sorted(finding.check for finding in run.analyze_findings()) == checks

"""Tests each rule of `excuses.py` together with its opposite, and the findings that follow from the answers."""

import pytest

from splitbrain.harness.analysis.review.excuses import suggest_pattern
from splitbrain.harness.diagnosis.failure import Match, identify
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.migrations.namings import Naming
from splitbrain.harness.record.subjects import Shortage
from splitbrain.harness.util.units import SECOND
from tests.support.harness.aliases import make_old_mark
from tests.support.harness.scripted_run import NIL, PANIC, STACK, ScriptedRun, capture_stack

ASSERTION = "kv: log.c:12: append: Assertion `index > 0' failed.\n"
KEY_ERROR = 'Traceback (most recent call last):\n  File "a.py", line 1, in f\nKeyError: 1\n'
WATCHDOG = "FATAL watchdog: no progress for too long, aborting\n"
RUST_ASSERTION = "thread 'flush' panicked at src/status.rs:4:5:\nassertion failed: commit <= last\n"
FIELDS = '"ctx":"JournalFlusher with a rather long name",' + '"attribute":"unchanged",' * 20
LONG_LINE = f'{{"level":"FATAL",{FIELDS}"msg":"cannot write","error_str":"No space left on device"}}\n'
DISK, WRITES, MEMORY = ("disk", "n1", "full"), ("disk", "n1", "no-space"), ("memory", "n1", None)
CLOCK, PAUSE = ("clock", "n2", None), ("pause", "n1", None)
OWN_KILL, PEER_KILL = ("kill", "n1", None), ("kill", "n2", None)
START, FAILS_FAST = {"crashed": False}, {"crashed": False, "fails_fast": True, "at_start": False}
COMPOSE_START = {"crashed": False, "exposed_to": ["the start of the cluster"]}
WORKER, SHUTDOWN = {"kind": "worker-crashed"}, {"kind": "crashed-at-shutdown"}


def panic(message):
    return f"panic: {message}{STACK}"


@pytest.fixture
def run(tmp_path):
    return ScriptedRun(tmp_path)


def crash(run, fault, output, code, **fields):
    if fault:
        run.add_fault(fault[0], fault[1], 3, 5, fault[2])
    if fault in {DISK, WRITES, MEMORY}:
        fields["exposed_to"] = [f"{fault[0]}-1"]
        run.outputs["n1"].mark_exposure(f"{fault[0]}-1")
    if fields.get("crashed") is False and "at_start" not in fields:
        run.outputs["n1"].mark_start(exposed_to=fields.get("exposed_to", ()))
    run.exit_node("n1", 4, output, code=code, **{"crashed": True, **fields})


def answer(run, **declared):
    findings = run.analyze_findings(**declared)
    if not findings:
        return "explained" if run.analysis.excused_crashes else "unnoticed"
    (finding,) = findings
    return "unexplained" if finding.is_unexplained else finding.outcome


@pytest.mark.parametrize(
    "fault, output, code, fields, expected",
    [
        (WRITES, panic("write /data/wal: no space left on device"), 2, {}, "explained"),
        (WRITES, "assertion failed: wrote, errno 28\n", -6, {}, "explained"),
        (WRITES, '{"level":"panic","error":"input/output error"}\n' + panic("cannot save"), 2, {}, "explained"),
        (WRITES, "WARN input/output error\n" + panic("entry 88 was overwritten"), 2, {}, "unexplained"),
        (WRITES, "assertion failed: index > 0\n", -6, {}, "unexplained"),
        (WRITES, "no space left on device: Segmentation fault\n", 1, {}, "violation"),
        (DISK, "no space left on device: Segmentation fault\n", 1, {}, "explained"),
        (DISK, panic("out of memory"), 2, {}, "unexplained"),
        (MEMORY, f"fatal error: runtime: out of memory{STACK}", 2, {}, "explained"),
        (MEMORY, f"runtime/cgo: pthread_create failed\nSIGABRT: abort{STACK}", 2, {}, "explained"),
        (None, panic("write /data/wal: no space left on device"), 2, {}, "violation"),
        (None, "FATAL Too many open files\n", 1, {}, "violation"),
        (None, "", -9, {}, "unexplained"),
        (CLOCK, "FATAL clock offset is more than 500 ms\n", 1, {}, "explained"),
        (CLOCK, "FATAL the lease is gone\n", 1, {}, "explained"),
        (PAUSE, "FATAL clock offset is more than 500 ms\n", 1, {}, "unexplained"),
        (CLOCK, "FATAL invariant violated: two leaders in term 7\n", 1, {}, "unexplained"),
        (CLOCK, panic("commit index moved backwards"), 2, {}, "violation"),
        (CLOCK, panic("entry 88 applied a second time"), 2, {}, "violation"),
        (CLOCK, "assertion failed: the clock is monotonic\n", -6, {}, "unexplained"),
        (CLOCK, WATCHDOG, -6, {}, "unexplained"),
        (None, WATCHDOG, -6, {}, "violation"),
        (PAUSE, WATCHDOG, -6, FAILS_FAST, "explained"),
        (None, "giving up\n", 1, FAILS_FAST, "explained"),
        (None, PANIC, 2, FAILS_FAST, "unexplained"),
        (None, ASSERTION, -6, FAILS_FAST, "violation"),
        (None, NIL, 2, FAILS_FAST, "violation"),
        (None, "", -11, FAILS_FAST, "violation"),
        (OWN_KILL, "FATAL the lock is still held\n", 1, START, "explained"),
        (PEER_KILL, panic("dial tcp 10.0.0.2:80: connection refused"), 2, START, "explained"),
        (OWN_KILL, panic("dial tcp 10.0.0.2:80: connection refused"), 2, START, "unexplained"),
        (PEER_KILL, "Error: not connected\n", 1, {"at_start": True}, "explained"),
        (PEER_KILL, "Error: not connected\n", 1, {"at_start": True, "has_answered": True}, "unexplained"),
        (None, "Error: not connected\n", 1, {"at_start": True, "has_answered": True}, "violation"),
        (None, "FATAL log is corrupt: reached end of file inside entry 88\n", 1, START, "unexplained"),
        (PEER_KILL, "FATAL committed entry 88 is missing\n", 1, START, "unexplained"),
        (PEER_KILL, "PANIC: could not locate a valid checkpoint record\n", 1, START, "unexplained"),
        (CLOCK, "FATAL giving up\n", 1, START, "unexplained"),
        (CLOCK, panic("replay reached index 70, but 88 is committed"), 2, START, "violation"),
        (None, "AssertionError: entries 70 and 88 are not connected\n", 1, START, "violation"),
        (WRITES, f"ERROR no space left\n{RUST_ASSERTION}", 101, {}, "unexplained"),
        (WRITES, "ERROR no space left\n" + panic("cannot apply entry 88: it was overwritten"), 2, {}, "unexplained"),
        (OWN_KILL, panic("lock is held by two sessions"), 2, START, "unexplained"),
        (OWN_KILL, "FATAL lock table disagrees with the log\n", 1, START, "unexplained"),
        (WRITES, LONG_LINE, -6, {}, "explained"),
        (WRITES, LONG_LINE.replace("No space left on device", "bad page"), -6, {}, "unexplained"),
        (WRITES, "[ERROR] InnoDB: Operating system error 5\nINFO a\nINFO b\n" + ASSERTION, -6, {}, "unexplained"),
        (WRITES, "[ERROR] system error 5\nINFO a\nINFO b\nassertion failed: rc == 0\n", -6, {}, "explained"),
        (WRITES, '{"s":"E","error":"No space left"}\n{"s":"F","msg":"Fatal assertion"}\n', -6, {}, "explained"),
        (OWN_KILL, panic("peer 3 is ahead of the log"), 2, START, "unexplained"),
        (OWN_KILL, "FATAL the log has a gap\n", 1, START, "unexplained"),
        (OWN_KILL, PANIC, 2, START, "violation"),
        (PEER_KILL, "FATAL giving up\n", 1, START, "explained"),
        (PEER_KILL, panic("no quorum"), 2, START, "explained"),
        (PEER_KILL, PANIC, 2, START, "unexplained"),
        (PEER_KILL, ASSERTION, -6, START, "violation"),
        (None, "giving up\n", 1, COMPOSE_START, "explained"),
        (None, KEY_ERROR, 1, COMPOSE_START, "unexplained"),
        (None, "", -11, COMPOSE_START, "violation"),
        (None, "", -11, WORKER, "violation"),
        (None, "", -6, WORKER, "violation"),
        (DISK, "", -6, WORKER, "explained"),
        (DISK, "", -11, WORKER, "violation"),
        (None, "", -11, SHUTDOWN, "violation"),
        (None, PANIC, 2, SHUTDOWN, "unexplained"),
        (None, KEY_ERROR, 1, SHUTDOWN, "unexplained"),
        (None, KEY_ERROR.replace("KeyError: 1", "asyncio.exceptions.CancelledError"), 1, SHUTDOWN, "explained"),
        (CLOCK, 'time="06:00:00" level=fatal msg="commit index moved backwards"\n', 1, {}, "unexplained"),
        (CLOCK, 'time="06:00:00" level=fatal msg="time went backwards"\n', 1, {}, "explained"),
        (OWN_KILL, panic("index 9 is beyond the commit after the election timeout"), 2, START, "unexplained"),
        (PEER_KILL, "assertion failed: the term rose after the timeout\n", -6, START, "unexplained"),
        (PEER_KILL, panic("cannot decode peers"), 2, START, "unexplained"),
    ],
    ids=lambda value: str(value)[:30],
)
def test_answer(run, fault, output, code, fields, expected):
    crash(run, fault, output, code, **fields)
    assert answer(run, fails_fast=fields.get("fails_fast", False)) == expected


@pytest.mark.parametrize(
    "fault, output, code, pattern, expected",
    [
        (DISK, PANIC, 2, "has a gap", "explained"),
        (DISK, PANIC, 2, "has a hole", "unexplained"),
        (None, ASSERTION, -6, "index > 0", "explained"),
        (MEMORY, "", -11, "^signal 11$", "explained"),
        (WRITES, "", -11, "^signal 11$", "violation"),
    ],
)
def test_declared_crash(run, fault, output, code, pattern, expected):
    crash(run, fault, output, code)
    assert answer(run, expected_crashes=(pattern,)) == expected


@pytest.mark.parametrize("output, code", [(PANIC, 2), ("", -6), ("assertion failed: a[0] > 1\n", -6)])
def test_unexplained_crash_has_the_signature_of_a_violation_and_suggests_a_working_pattern(tmp_path, output, code):
    findings = []
    for fault in (None, DISK):
        (folder := tmp_path / str(bool(fault))).mkdir()
        crash(run := ScriptedRun(folder), fault, output, code)
        findings += run.analyze_findings()
    violation, unexplained = findings
    assert compute_finding_signature(unexplained) == compute_finding_signature(violation)
    pattern = unexplained.evidence.split("by design, add ")[1].split(" to `expected_crashes`")[0][1:-1]
    assert answer(run, expected_crashes=(pattern,)) == "explained"


@pytest.mark.parametrize(
    "output, expected",
    [(NIL, "violation"), (ASSERTION, "violation"), (PANIC, "explained"), ("FATAL: terminating\n", "unnoticed")],
)
def test_error_logged_during_the_final_shutdown(run, output, expected):
    assert answer(run, shutdown_output=output, log_errors=("FATAL",)) == expected


@pytest.mark.parametrize("fault, expected", [(DISK, "explained"), (None, "violation")])
def test_declared_error_in_the_report_of_an_exit_needs_a_fault(run, fault, expected):
    crash(run, fault, "[FATAL] fsync() returned 5\nmysqld got signal 6 ;\n", -6, **FAILS_FAST)
    assert answer(run, fails_fast=True, log_errors=("got signal",)) == expected


@pytest.mark.parametrize("last_seconds, checks", [(60, ["liveness"]), (5, ["exit"])])
def test_explained_exit_stands_for_a_silent_node_only_while_it_may_keep_it_down(run, last_seconds, checks):
    crash(run, DISK, "FATAL cannot write\n", 1)
    run.log.final.unresponsive_nodes = [("register", "n1")]
    run.log.operations.completions.append((last_seconds * SECOND, "register", "read", "fail"))
    assert [finding.check for finding in run.analyze_findings()] == checks


@pytest.mark.parametrize("code, count", [(-11, 1), (139, 1), (1, 2)])
def test_crash_that_a_wrapper_passes_on_is_one_finding(run, code, count):
    run.exit_node("n1", 4, "", crashed=True, code=-11, stack=capture_stack("apply"), **WORKER)
    run.exit_node("n1", 5, "", crashed=True, code=code)
    assert len(run.analyze_findings()) == count


def test_worker_crash_that_its_parent_has_logged_keeps_the_signature_of_the_log(run):
    run.exit_node("n1", 4, "", crashed=True, code=-11, **WORKER)
    run.write_output("n1", 4, "[7] LOG:  server process (PID 9) was terminated by signal 11: Segmentation fault\n")
    assert [finding.check for finding in run.analyze_findings()] == ["log"]


@pytest.mark.parametrize(
    "output, code, outcome, signature",
    [
        (None, None, "infrastructure", "liveness/start"),
        ("FATAL no such flag\n", 1, "infrastructure", "exit/FATAL no such flag"),
        (KEY_ERROR, 1, "infrastructure", "exit/KeyError"),
        ("", -11, "violation", "exit/signal 11"),
        (ASSERTION, -6, "violation", "log/"),
    ],
)
def test_cluster_that_never_came_up_has_a_signature(run, output, code, outcome, signature):
    run.log.ending.completed, run.log.nodes.startup_failure = False, "n1 did not come up"
    if code:
        crash(run, None, output, code, crashed=False, starts_again=False)
    (finding,) = [finding for finding in run.analyze_findings() if finding.is_failure]
    assert (finding.outcome, run.analysis.outcome) == (outcome, outcome)
    assert compute_finding_signature(finding).startswith(signature)


def test_nodes_that_never_came_up_get_no_advice_to_expect_their_crash(run):
    run.log.ending.completed, run.log.nodes.startup_failure = False, "n1 did not come up"
    for node in ("n1", "n2"):
        run.exit_node(node, 0, "Error: Could not find or load main class\n", crashed=False, code=1, starts_again=False)
    evidence = "\n".join(finding.evidence for finding in run.analyze_findings())
    assert "check how the adapter starts" in evidence
    assert "expected_crashes" not in evidence


@pytest.mark.parametrize("code, is_blamed", [(1, True), (-11, False)])
def test_stall_explains_a_failed_start_but_no_memory_error(run, code, is_blamed):
    run.log.nodes.startup_failure, run.log.machine.shortages = "n1 did not come up", [(0, Shortage.STALL)]
    crash(run, None, "", code, crashed=False, starts_again=False)
    assert any(finding.is_failure for finding in run.analyze_findings()) != is_blamed


@pytest.mark.parametrize(
    "shortage, seconds, output, code, fields, expected",
    [
        (Shortage.OOM_KILL, 4, "", -9, {}, "infrastructure"),
        (Shortage.OOM_KILL, 4, "", -9, {"has_memory_limit": True}, "unexplained"),
        (Shortage.OOM_KILL, 30, "", -9, {}, "unexplained"),
        (Shortage.OOM_KILL, 4, "", -11, {}, "violation"),
        (Shortage.LOW_MEMORY, 4, "FATAL out of memory\n", 1, {}, "unexplained"),
        (Shortage.LOW_MEMORY, 4, PANIC, 2, {}, "violation"),
        (Shortage.STALL, 4, "FATAL out of memory\n", 1, {}, "violation"),
    ],
)
def test_machine_is_blamed_only_for_a_measured_shortage_that_fits(
    run, shortage, seconds, output, code, fields, expected
):
    run.log.machine.shortages = [(seconds * SECOND, shortage)]
    crash(run, None, output, code, **fields)
    assert answer(run) == expected


@pytest.mark.parametrize("seconds, expected", [(3.5, "explained"), (1, "unexplained")])
def test_error_explains_a_crash_only_if_it_came_just_before(run, seconds, expected):
    run.write_output("n1", seconds, "ERROR cannot write: no space left on device\n")
    crash(run, WRITES, panic("cannot persist the log"), 2)
    assert answer(run) == expected


@pytest.mark.parametrize(
    "line, pattern",
    [
        (LONG_LINE, "No space left on device"),
        ('{"level":"fatal","ctx":"the thread that flushes journals","msg":"bad page"}', "bad page"),
        ("12:00 [the thread that flushes journals] [ERROR] [FATAL] bad page 7", "bad page"),
        ('{"s":"F","id":23089,"msg":"Fatal assertion","attr":{"msgid":50853}}', "Fatal assertion[^0-9]+50853"),
        ("12:00 F ASSERT [conn7] Fatal assertion 50853 at src/wt_util.cpp 574", "Fatal assertion[^0-9]+50853"),
    ],
)
def test_suggested_pattern_names_the_cause(line, pattern):
    assert suggest_pattern(line) == pattern


def test_slow_handler_is_one_crash(run):
    run.add_fault("disk", "n1", 3, 5, "no-space")
    run.outputs["n1"].mark_exposure("disk-1")
    run.write_output("n1", 4, "[FATAL] cannot write: No space left on device\n[ERROR] mockd got signal 6 ;\n")
    run.exit_node("n1", 9, "", code=-6, exposed_to=["disk-1"], handler_ns=5 * SECOND, **FAILS_FAST)
    assert answer(run, fails_fast=True, log_errors=("got signal",)) == "explained"
    assert len(run.analysis.excused_crashes) == 1


@pytest.mark.parametrize(
    "line, expected",
    [
        ('{"s":"F","c":"ASSERT","msg":"Fatal assertion","attr":{"msgid":50853}}', "violation"),
        ("FATAL Invariant failure: the log is shorter than its index", "violation"),
        ("12:00 ERROR assertion failed: index > 0", "violation"),
        ("12:00 DEBUG assertion failed: index > 0", "unnoticed"),
        ("FATAL:  the database system is starting up", "unnoticed"),
    ],
)
def test_assertion_counts_although_its_process_lives_on(run, line, expected):
    run.write_output("n1", 4, f"{line}\n")
    assert answer(run) == expected


def test_excused_exit_hides_no_assertion_about_something_else(run):
    run.write_output("n1", 3.5, "ERROR assertion failed: index > 0\nINFO serving\n")
    run.add_fault("clock", "n2", 3, 5)
    run.exit_node("n1", 4, "INFO serving\n" * 30 + "FATAL clock offset is more than 500 ms\n", code=1, crashed=True)
    assert answer(run) == "violation"


def test_exit_is_named_by_its_last_error_and_its_earlier_mark_still_covers_it(run):
    last = "Error: Transport endpoint is not connected\n"
    run.exit_node("n1", 4, last, crashed=True, code=1)
    run.exit_node("n2", 4, f"[ERROR] the runtime is being shut down\n{last}", crashed=True, code=1)
    alone, after_noise = map(identify, run.analyze_findings())
    assert alone.signature == after_noise.signature
    mark = make_old_mark("exit/[ERROR] the runtime is being shut down", format=Naming.OWN_FRAMES)
    assert (mark.match(after_noise, "kv"), mark.match(alone, "kv")) == (Match.SAME, Match.DIFFERENT)


@pytest.mark.parametrize("exits", [True, False])
@pytest.mark.parametrize(
    "line",
    ['{"s":"F","id":23089,"msg":"Fatal assertion","attr":{"msgid":N}}', "12:00 FATAL Fatal assertion N at a.cpp 5"],
)
def test_mark_of_a_numbered_assertion_covers_no_other_unless_it_is_an_earlier_one(run, line, exits):
    for node, number in ("n1", "50853"), ("n2", "40507"):
        text = line.replace("N", number) + "\n"
        if exits:
            run.exit_node(node, 4, text, crashed=True, code=-6)
        else:
            run.write_output(node, 4, text)
    first, second = map(identify, run.analyze_findings())
    new, earlier = (make_old_mark(name, format=Naming.OWN_FRAMES) for name in first.all_signatures[:2])
    assert [new.match(each, "kv") for each in (first, second)] == [Match.SAME, Match.DIFFERENT]
    assert [earlier.match(each, "kv") for each in (first, second)] == [Match.SAME, Match.SAME]


def test_flood_of_ignored_panics_hides_no_other_in_the_same_file(run):
    flood = "thread 'flush' panicked at src/status.rs:12:5:\ncalled `Option::unwrap()` on a `None` value\n"
    run.write_output("n1", 4, flood * 1200 + RUST_ASSERTION + flood * 10)
    assert answer(run, log_ignore=("unwrap",)) == "violation"


def test_ignored_panic_takes_its_logged_assertion_with_it(run):
    run.write_output("n1", 4, f"ERROR apply: assertion failed\n{RUST_ASSERTION}")
    assert answer(run, log_ignore=("status.rs",)) == "unnoticed"


def test_errors_beyond_the_tenth_are_a_failure_of_their_own(run):
    run.write_output("n1", 4, "".join(panic(f"no {letter}") for letter in "ghijklmnopq"))
    assert compute_finding_signature(run.analyze_findings()[-1]) == "log/more errors"
    assert [each.part_of for each in run.analysis.lowered] == ["log/more errors"]

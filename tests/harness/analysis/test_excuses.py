"""Tests the manual's table of excused crashes, on scripted runs and on real processes."""

import json
import re

import pytest

from splitbrain.harness.diagnosis.findings import worst_outcome
from splitbrain.harness.nodes.crash_kinds import classify_crash
from splitbrain.harness.nodes.crashes.record import Crash, CrashKind
from tests.support.harness import dying_store
from tests.support.harness.scripted_run import NIL, PANIC, ScriptedRun
from tests.support.sampling import REPETITION
from tests.support.source_tree import ROOT

TARGET, BYSTANDER = "n1", "n2"
OUTCOMES = {"expected": "pass", "unexplained": "inconclusive", "inconclusive": "inconclusive", "violation": "violation"}
REDIS_REPORT = "used_memory:1\n" * 200 + "Suspect RAM error? Use redis-server --test-memory to verify it.\n"


def list_cells():
    section = (ROOT / "docs/oracles.md").read_text().split("## Expected crashes")[1].split("\n## ")[0]
    header, *rows = [line.strip("| ").split(" | ") for line in section.splitlines() if line.count(" | ") == 5]
    assert header[1:] == list(dying_store.DEATHS)
    return [
        (re.search(r"`([\w:-]+)`", row[0])[1], death, node, cell.split(", ")[index])
        for row in rows
        for death, cell in zip(header[1:], row[1:], strict=True)
        for node, index in ((TARGET, 0), (BYSTANDER, -1))
    ]


@pytest.fixture
def run(tmp_path):
    return ScriptedRun(tmp_path)


def test_panic_of_redis_6_is_no_memory_error_although_it_ends_in_sigsegv():
    assert classify_crash(Crash(message="Guru Meditation: cannot write #aof.c:12"), {"code": -11}) is CrashKind.ABORT


@pytest.mark.parametrize("fault, death, node, expected", list_cells())
def test_table(run, fault, death, node, expected):
    fault, _, kind = fault.removesuffix("-one").partition(":")
    run.add_fault(fault, TARGET, 3, 5, "isolate-leader" if fault == "partition" else kind)
    exposed_to = [f"{fault}-1"] if fault in {"disk", "memory"} and node == TARGET else []
    for fault_id in exposed_to:
        run.outputs[node].mark_exposure(fault_id)
    message, code = dying_store.DEATHS[death]
    run.exit_node(node, 4, f"{message}\n", crashed=True, code=code, exposed_to=exposed_to)
    if death == "crash loop":
        run.log.nodes.down = [node]
        for seconds in (10, 20, 30):
            run.exit_node(node, seconds, f"{message}\n", crashed=False, code=code)
    findings = run.analyze_findings()
    if expected == "expected":
        (crash,) = run.analysis.excused_crashes
        message = "" if death == "memory error" else message  # Its last line is routine.
        assert (findings, crash.node, crash.kind, crash.message, crash.count) == ([], node, death, message, 1)
    else:
        assert {finding.node for finding in findings} == {node}
        assert worst_outcome(finding.outcome for finding in findings) == OUTCOMES[expected]
        assert all(finding.is_unexplained for finding in findings) == (expected == "unexplained")


def list_real_cells():
    """The store has no members, `memory` kills its target first, and the other rows excuse nothing."""
    marks = {TARGET: pytest.mark.thorough, BYSTANDER: REPETITION}
    return [
        pytest.param(*cell, marks=[] if cell[:3] == ("disk", "memory error", TARGET) else marks[cell[2]])
        for cell in list_cells()
        if cell[0] in {"clock", "disk", "rot"}
    ]


@pytest.mark.thorough
@pytest.mark.slow
@pytest.mark.parametrize("fault, death, node, expected", list_real_cells())
def test_table_on_real_nodes(tmp_path, splitbrain, fault, death, node, expected):
    schedule = [{"fault": f"{fault}:{TARGET}", "at_seconds": 1.4, "duration_seconds": 6}]
    (tmp_path / "faults.json").write_text(json.dumps(schedule))
    options = ["--nodes=3", "--rate=20", "--time=10", "--schedule=faults.json", "--skip-adapter-check"]
    settings = [f"--system={dying_store.__file__}", f"--set=victim={node}", f"--set=death={death}"]
    output = splitbrain("run", *options, *settings, cwd=tmp_path)
    folder = tmp_path / "results/latest"
    result = json.loads((folder / "run.json").read_text())
    if "faults do not work here" in result["reasons"][0]:
        pytest.skip(f"{fault} faults do not work on this machine")
    assert result["outcome"] == OUTCOMES[expected], output.stdout
    if expected == "expected":
        assert [(crash["node"], crash["kind"]) for crash in result["excused_crashes"]] == [(node, death)]
        assert f"1 crash: {death} of {node}" in output.stdout
        assert f"1 crash: {death} of {node}" in (folder / "report.html").read_text()
        assert '"excuse"' in (folder / "cluster.jsonl").read_text()


@pytest.mark.parametrize(
    "output, code, kind",
    [
        (
            f"7:M # ==> log.c:7 'idx > 0' is not true\n7:M # Redis 6 crashed by signal: 11\n{REDIS_REPORT}",
            -11,
            "failed assertion",
        ),
        (f"7:M # Redis 6.2.5 crashed by signal: 11, si_code: 1\n{REDIS_REPORT}", 139, "memory error"),
        ('Traceback (most recent call last):\n  File "a.py", line 1, in f\nAssertionError\n', 1, "failed assertion"),
        ('Traceback (most recent call last):\n  File "a.py", line 1, in f\nKeyError: 1\n', 1, "failed assertion"),
        ("thread 'main' panicked at a.rs:1:2:\nattempt to subtract with overflow\n", 101, "failed assertion"),
        ("KeyError: 'logged'\nfatal: the clock offset is too large\n", 7, "deliberate exit"),
        ("==1==ERROR: AddressSanitizer: heap-use-after-free\n", 1, "memory error"),
        ("SIGSEGV: segmentation violation\n" + "rax 0x0\n" * 30, 2, "memory error"),
        ("Segmentation fault\nthe server has stopped\n", 1, "memory error"),
        ("error: slow peer\nAssertionError\nshutting down\n", 1, "failed assertion"),
        ("FATAL: clock offset invariant violated\n", 1, "deliberate exit"),
        (NIL, 2, "memory error"),
        (PANIC, 2, "abort"),
        (f"\x1b[31m{PANIC}", 2, "abort"),
        ("", 134, "abort"),
    ],
    ids=lambda value: str(value)[:20],
)
def test_kind_follows_from_the_output_and_the_signal(run, output, code, kind):
    run.add_fault("rot", TARGET, 3, 5)
    run.exit_node(TARGET, 4, output, crashed=True, code=code)
    run.analyze_findings()
    (crash,) = run.analysis.excused_crashes
    assert (crash.kind, crash.count) == (kind, 1)
    assert "RAM" not in crash.message


def test_excused_error_is_recorded_although_its_process_goes_on(run):
    run.add_fault("rot", TARGET, 3, 5)
    run.write_output(TARGET, 4, NIL + NIL)
    assert run.analyze_findings() == []
    (crash,) = run.analysis.excused_crashes
    assert (crash.signature[:9], crash.count) == ("log/panic", 2)


@pytest.mark.parametrize("exits", [False, True])
def test_clock_explains_a_declared_error_only_as_the_message_of_a_deliberate_exit(run, exits):
    run.add_fault("clock", TARGET, 3, 5)
    run.write_output(TARGET, 4, "FATAL: the clock has jumped\n")
    if exits:
        run.exit_node(TARGET, 4, "", crashed=True)
    assert bool(run.analyze_findings(log_errors=("FATAL",))) != exits


REDIS_CRASHES = [
    "7:C 01 Jan 2024 # === ASSERTION FAILED ===\n7:C 01 Jan 2024 # ==> log.c:7 'idx > 0' is not true\n",
    "=== VALKEY BUG REPORT START: Cut & paste starting from here ===\n7:C # valkey 9.1.0 crashed by signal: 11, si\n",
]
POSTGRESQL_CRASHES = [
    'TRAP: failed Assert("n > 0"), File: "heapam.c", Line: 7, PID: 9\n',
    "2024-01-01 [7] LOG:  server process (PID 9) was terminated by signal 11: Segmentation fault\n",
]


@pytest.mark.parametrize("output", [*REDIS_CRASHES, *POSTGRESQL_CRASHES], ids=range(4))
def test_crash_of_a_child_process_is_a_violation(run, output):
    run.write_output(TARGET, 4, output)
    assert [finding.check for finding in run.analyze_findings(fails_fast=True)] == ["log"]


@pytest.mark.parametrize("output", REDIS_CRASHES, ids=range(2))
def test_exit_of_redis_is_one_finding_with_its_earlier_signature(run, output):
    run.exit_node(TARGET, 4, output + REDIS_REPORT, crashed=True, code=-11)
    assert [finding.part.split("/")[0] for finding in run.analyze_findings()] == ["signal 11"]


@pytest.mark.parametrize(
    "output, is_excused",
    [
        ("panic: lease 7 has two owners\n", False),
        ("panic: revoked lease 7 still has keys\n", False),
        ("panic: lost the leader lease\n", True),
        ("panic: leader lease is stale\n", True),
        ("panic: lease 7 could not be renewed\n", True),
        ("renewed lease 7\napplying\n", False),
        ("thread 'main' panicked at src/lease.rs:1:2:\nno such entry\n", False),
        ("panic: mvcc: required revision is a future revision\n", False),
        ("thread 'main' panicked at src/a.rs:1:2:\nunwrap on an `Err` value: SystemTimeError(1.2s)\n", True),
        ("F0101 10:00:00.1 7 hybrid.cc:9] Too big clock skew\n    @ 0x1 main\n", True),
    ],
    ids=range(10),
)
def test_clock_explains_an_abort_only_by_its_own_message(run, output, is_excused):
    run.add_fault("clock", TARGET, 3, 5)
    run.exit_node(BYSTANDER, 4, output, crashed=True, code=-6)
    assert bool(run.analyze_findings()) != is_excused


def test_different_aborts_with_one_signal_are_both_recorded(run):
    run.add_fault("rot", TARGET, 3, 5)
    for message in ("the disk has failed", "the log has a gap"):
        run.exit_node(TARGET, 4, f"F0101 10:00:00.1 7 log.cc:9] {message}\n", crashed=True, code=-6)
    run.analyze_findings()
    assert len(run.analysis.excused_crashes) == 2


def test_routine_error_does_not_displace_the_last_words(run):
    run.add_fault("rot", TARGET, 3, 5)
    run.exit_node(TARGET, 4, "[ERROR] a peer has a newer term\ngiving up\n", crashed=True)
    run.analyze_findings()
    assert run.analysis.excused_crashes[0].message == "[ERROR] a peer has a newer term (and then: giving up)"


@pytest.mark.parametrize("ignored", [(), ("gap",)])
@pytest.mark.parametrize(
    "output",
    [
        'Traceback (most recent call last):\n  File "s.py", line 3, in recover\nAssertionError: gap in the log\n',
        "ERROR Assert failure: (log.cc:7) 'gap == 0'\n",
        "kv: log.c:12: append: Assertion `!gap' failed.\n",
    ],
    ids=range(3),
)
def test_failed_assertion_counts_even_at_a_start(run, output, ignored):
    run.exit_node(TARGET, 4, output, crashed=False, code=1)
    assert [finding.outcome for finding in run.analyze_findings(log_ignore=ignored)] == (
        [] if ignored else ["violation"]
    )

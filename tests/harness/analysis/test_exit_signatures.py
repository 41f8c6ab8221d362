"""Tests that an exit is named after its own message or top stack frame, and never after a routine line."""

import os

import pytest

from splitbrain.harness.util.units import SECOND
from tests.support.harness.aliases import list_aliases
from tests.support.harness.scripted_run import NIL, PANIC, STACK, ScriptedRun

BANNER = "7:M # <raft>\n\n!!!!!!!!\n\x1b[31mKV PANIC\x1b[0m\n!!!!!!!!\n\nthe log starts at 7\n\n"
BUG_REPORT = (
    "=== REDIS BUG REPORT START: Cut & paste starting from here ===\n7:M # Redis 6.2.5 crashed by signal: {}, si_code\n"
    "Backtrace:\nredis-server *:1(sigsegvHandler+0x1)[0x1]\n/lib/libc.so.6(gsignal+0xc7)[0x2]\n/a/kv.so(+0x28)[0x3]\n"
    "/a/kv.so(applyEntry+0xab)[0x4]\n" + "used_memory:1\n" * 200 + "Suspect RAM error? Use --test-memory.\n"
)
GLOG_STACK = "    @     0x7f1 google::LogMessage::Fail()\n    @     0x7f2 (unknown)\n    @     0x7f3 kv::Log::Cut()\n"
THREADS = "8 bio_aof\nredis-server *:1(bioProcessBackgroundJobs+0x1)[0x1]\n\n7 redis-server *"
ROUTINE = "ERROR peer 2 is slow\nINFO critical section entered\nERROR peer 3 is slow\n"
GO_EOF = f"panic: EOF{STACK}"
RUST_CHAIN = "Error: cannot open\n\nCaused by:\n    0: reading\n    1: bad checksum\n"
MODULE = (
    "7:M # <kv> bad log\n7:M # Module /a/kv.so initialization failed. Module not loaded\n"
    "7:M # Can't load module from /a/kv.so: server aborting\n"
)
JAVA_ERROR = "ERROR sync failed\njava.io.EOFException\n\tat a.b.C.d(C.java:1)\nINFO following\n"
JVM_CRASH = (
    "#\n# A fatal error has been detected by the Java Runtime Environment:\n#\n#  SIGSEGV (0xb) at pc=0x1, pid=1\n"
    "# Problematic frame:\n# C  [libkv.so+0x1]  kv::Get()+0x1\n"
)
CRASHES = [
    (
        "kv: a.c:7: cut: Assertion `n > 0' failed.\n" + BUG_REPORT.format(6),
        -6,
        "kv a.c # cut Assertion `n > #' failed.",
    ),
    (BANNER, 1, "KV PANIC/the log starts at #"),
    (BANNER + BUG_REPORT.format(6), -6, "signal 6/KV PANIC/the log starts at #"),
    (BUG_REPORT.format(11), -11, "signal 11/crashed by signal #/in applyEntry"),
    ("became leader\n" + BUG_REPORT.format(6), -6, "signal 6/crashed by signal #/in applyEntry"),
    (f"F0101 10:00:00.1 7 a.cc:9] Check failed: ok\n{GLOG_STACK}", -6, "signal 6/a.cc #] Check failed ok"),
    (f"*** SIGSEGV (@0x0) received by PID 7; stack trace: ***\n{GLOG_STACK}", -11, "signal 11/SIGSEGV/in kv Log Cut"),
    ('Traceback (most recent call last):\n  File "a.py", line 1, in cut\nAssertionError\n', 1, "AssertionError/in cut"),
    (PANIC, 2, "panic the log has a gap at #"),
    ("thread 'a' panicked at src/a.rs:1:2:\nno entry\nnote: run with\n", -6, "thread # panicked at # no entry"),
    (
        'Exception in thread "main" java.io.EOFException\n\tat a.Log.read(Log.java:1)\n',
        1,
        "Exception in thread # EOFException in Log.read",
    ),
    ("==1==ERROR: AddressSanitizer: SEGV\n    #0 0x1 in cut a.c:1\n", 1, "ERROR AddressSanitizer SEGV in cut"),
    ("the term went back\nAborted (core dumped)\n", 134, "signal 6/the term went back"),
    ("\x1b[31mthe term went back\x1b[0m\nshutting down\n", 1, "the term went back"),
    ("ERROR bad checksum\nINFO closing files\nERROR Exiting JVM with code 1\n", 1, "ERROR bad checksum"),
    ("bad checksum: exiting\n", 1, "bad checksum exiting"),
    ("applied 1\napplied 2\n", -6, "signal 6"),
    ("INFO became leader\n", 1, "status 1"),
    ("FATAL cannot parse the INFO reply\n", 1, "FATAL cannot parse the INFO reply"),
    ("WARN non-fatal: slow disk\nERROR the log has a gap\n", 1, "ERROR the log has a gap"),
    (BUG_REPORT.format(11).replace("Backtrace:", THREADS), -11, "signal 11/crashed by signal #/in applyEntry"),
    ("became leader\n", -11, "signal 11"),
    (GO_EOF, 2, "panic EOF/in main.apply"),
    (GO_EOF.replace("main.", "log.Panic(0x1)\n\t/log.go:1\nmain."), 2, "panic EOF/in main.apply"),
    (RUST_CHAIN, 1, "Error cannot open/bad checksum"),
    ("Error: cannot open\n\nCaused by:\n    a gap\n\nStack backtrace:\n   0: main\n", 1, "Error cannot open/a gap"),
    (MODULE, 1, "M # Can't load module from # server aborting/<kv> bad log"),
    (JAVA_ERROR + "ERROR the log has a gap\n", 1, "ERROR the log has a gap"),
    (JAVA_ERROR + "ERROR Exiting Store.\n", 1, "ERROR sync failed EOFException"),
    ("the log has a gap\n" * 2, 1, "the log has a gap"),
    ("ERROR gap at 1\nERROR gap at 2\n", 1, "ERROR gap at #"),
    (JVM_CRASH, -6, "signal 6/SIGSEGV/in kv Get"),
]
# `CRASHES` has the names of release 1.1. These have changed.
CURRENT_NAMES = {
    "kv a.c # cut Assertion `n > #' failed.": "Assertion `n > #' failed./in cut",
    "signal 11/crashed by signal #/in applyEntry": "signal 11/crashed by signal #/at kv.so+0x28",
    "signal 6/crashed by signal #/in applyEntry": "signal 6/crashed by signal #/at kv.so+0x28",
    "signal 6/a.cc #] Check failed ok": "signal 6/a.cc #] Check failed ok/in kv::Log::Cut",
    "signal 11/SIGSEGV/in kv Log Cut": "signal 11/SIGSEGV/in kv::Log::Cut",
    "AssertionError/in cut": "AssertionError/in a.cut",
    "panic the log has a gap at #": "panic the log has a gap at #/in main.apply",
    "thread # panicked at # no entry": "panic no entry/at src a.rs",
    "Exception in thread # EOFException in Log.read": "EOFException/in Log.read",
    "ERROR AddressSanitizer SEGV in cut": "AddressSanitizer SEGV/in cut",
    "ERROR sync failed EOFException": "EOFException/at C.d",  # The node went on working after it.
    "signal 6/SIGSEGV/in kv Get": "signal 6/SIGSEGV/in kv::Get",
}


@pytest.fixture
def run(tmp_path):
    return ScriptedRun(tmp_path)


@pytest.mark.parametrize("output, code, name", CRASHES, ids=range(len(CRASHES)))
def test_exit_has_one_name_whatever_came_before(run, output, code, name):
    run.exit_node("n1", 1, output, crashed=True, code=code)
    run.exit_node("n2", 2, ROUTINE + output, crashed=True, code=code)
    findings = run.analyze_findings()
    assert [finding.part for finding in findings] == [CURRENT_NAMES.get(name, name)] * 2
    assert all(list_aliases(finding, "1.1") == [f"exit/{name}"] for finding in findings)
    assert not any("\x1b" in finding.evidence or "RAM" in finding.evidence for finding in findings)


def test_line_from_long_before_an_exit_does_not_name_it(run):
    run.write_output("n1", 1, "became leader\n")
    os.utime(run.folder / "n1" / "stderr.log", (0, 0))
    run.exit_node("n1", 9, "", crashed=True, code=1)
    (finding,) = run.analyze_findings()
    assert (finding.part, list_aliases(finding, "1.0")) == ("status 1", ["exit/became leader"])


def test_logged_crash_of_redis_keeps_its_released_name(run):
    run.write_output("n1", 1, BUG_REPORT.format(11))
    (finding,) = run.analyze_findings()
    assert (*list_aliases(finding, "1.1"), list_aliases(finding, "1.0")[0].removeprefix("log/")) == (
        "log/crashed by signal # in applyEntry",
        "crashed by signal #",
    )


def test_each_distinct_crash_of_a_node_is_a_finding(run):
    for seconds, output in enumerate([PANIC, NIL, PANIC]):
        run.exit_node("n1", seconds, output, crashed=True)
    run.exit_node("n1", 3, BANNER, crashed=False)
    run.log.final.unresponsive_nodes = [("register", "n1")]
    findings = run.analyze_findings()
    assert [(finding.check, finding.at_ns // SECOND) for finding in findings] == [("exit", 0), ("exit", 1), ("exit", 3)]
    assert findings[2].lines[:2] == ["n1 could not start again", "its first error: KV PANIC: the log starts at 7"]


@pytest.mark.parametrize("output", [GO_EOF, RUST_CHAIN, MODULE, "the log has a gap\n"])
def test_crash_loop_has_one_name_that_the_released_one_covers(run, output):
    for seconds in range(5):
        run.exit_node("n1", seconds, output, crashed=True)
    (finding,) = run.analyze_findings()
    assert not list_aliases(finding, "1.0")

"""Tests that the readers tell crashes apart, on the logs of real programs and on invented ones in stores' layouts."""

import json

import pytest

from splitbrain.harness.diagnosis.failure import identify, needs_conditions
from splitbrain.harness.nodes.crashes.exit_reader import read_crash
from tests.support.harness.aliases import list_aliases
from tests.support.harness.crash_logs.recorder import HERE, read_logs
from tests.support.harness.scripted_run import ScriptedRun, capture_stack, judge_crash

FILES = sorted([*HERE.glob("logs/*.txt"), *HERE.glob("layouts/*.txt")])
SIGNATURES = json.loads((HERE / "signatures.json").read_text())  # Releases 1.1 and 1.2 have computed their own.
# The layouts whose two crashes share a signature without a captured stack, and whether their last words differ
MERGED = {
    "engine-assertion": True,
    "erlang-prefixed": True,
    "frames-as-info": False,
    "numbered-frames": True,
    "outermost-first": True,
    "zig-panic": True,
}
ROUTINE = "ERROR peer 2 is slow\nINFO became leader\nERROR peer 3 is slow\nINFO serving\n"
RUST_PANIC = "thread 'peer' panicked at src/net.rs:4:5:\nno route\n"


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_one_crash_has_one_signature_that_another_does_not_share_if_identified(path):
    (text, status), again, other = read_logs(path)
    first, expected = identify(judge_crash(text, status)), SIGNATURES[path.stem]
    assert first.signature == expected["now"] == identify(judge_crash(ROUTINE + again[0], again[1])).signature
    if path.stem in MERGED:
        assert needs_conditions(first.signature)
        assert (judge_crash(text, status).last_words != judge_crash(*other).last_words) == MERGED[path.stem]
    else:
        assert first.signature != identify(judge_crash(*other)).signature
    assert expected["1.1"] in list_aliases(first, "1.1")
    assert list_aliases(first, "1.2") == [expected.get("1.2", expected["now"])]


def test_default_layout_of_each_runtime_is_identified():
    unidentified = [path.stem for path in sorted(HERE.glob("logs/*")) if needs_conditions(SIGNATURES[path.stem]["now"])]
    assert unidentified == ["python-native", "rust-full-index"]  # Their frames may only be callers of what crashed.


@pytest.mark.parametrize(
    "functions, site",
    [
        (["__memmove_avx_unaligned_erms", "kv::Log<int>::cut(unsigned long) [clone .cold]"], "in kv::Log::cut"),
        (["raise", "abort", "kv_assert_failed", "cut.part.0", "main"], "in kv_assert_failed from cut"),
        (["raise", "abort", "assert_failed", "cut", "main"], "in cut"),
        (["write_line", "log_fatal", "check_quorum"], "at write_line from log_fatal from check_quorum"),
        (["load_or_panic", "main"], "in load_or_panic from main"),
        (["die", "check_term", "check_all", "serve"], "in die from check_term from check_all from serve"),
        (["kv::Sink::send", "google::LogMessage::Flush", "google::LogMessageFatal::~LogMessageFatal", "cut"], "in cut"),
        (["flush", "log_fatal", "cut", "main"], "in flush from log_fatal from cut"),
        (["cut", "a", "b", "c", "d", "catch_panic", "main"], "in cut"),
        (["raise", "dump_state", "__restore_rt", "cut", "main"], "in cut"),
        (["raise", "abort", "die", "cut", "main"], "in die from cut"),
        (["raise", "abort", "die", "txn_abort", "serve"], "in die from txn_abort from serve"),
        (["core::ptr::write::h0123456789abcdef", "kv::cut::h0123456789abcdef"], "in kv::cut"),
        (["leaf", *["walk", "visit"] * 32], "in visit"),
        (["abort", None, "main"], "at kv+0x101"),
    ],
)
def test_site_is_the_first_frame_of_the_stores_own_code(functions, site):
    assert read_crash({"code": -11, "stack": capture_stack(*functions)}).site == site


@pytest.mark.parametrize(
    "later, status, name",
    [
        ("", -11, "signal 11"),
        ("INFO serving\nFATAL the log has a gap\n", 1, "FATAL the log has a gap"),
        ("INFO serving\n" * 30, 1, "status 1"),
        ("INFO serving\n", 101, "panic no route/at src net.rs"),
    ],
)
def test_panic_that_a_process_has_outlived_does_not_name_its_exit(later, status, name):
    assert judge_crash(RUST_PANIC + later, status).part == name


def test_silent_crash_quotes_no_routine_line_and_says_why_it_has_no_stack():
    finding = judge_crash("INFO started\n", -11, stack={"frames": [], "missing": "it was turned off"})
    assert finding.lines[1:3] == ["it logged no reason", "no stack: it was turned off"]
    assert finding.last_words == ("(no stack: it was turned off)",)


WORK = "INFO compaction done\n"
BACKTRACE = "stack backtrace:\n   0: rust_begin_unwind\n   1: kv::send\n             at ./src/net.rs:4:5\n"
UNWRAP = "thread 'main' panicked at src/net.rs:4:5:\ncalled `Result::unwrap()` on an `Err` value: "
HANDLED = 'Traceback (most recent call last):\n  File "kv.py", line 3, in handle\n'
UNCAUGHT = HANDLED.replace("\n", '\n  File "kv.py", line 9, in <module>\n', 1)
LOGGED = "ERROR Cannot register\njavax.management.JMException: kv\n\tat org.kv.Jmx.register(Jmx.java:4)\n"
WAITING = "\n\ngoroutine 1 [chan receive]:\nmain.main()\n\t/src/kv.go:4 +0x1\n"


def make_output(*texts, is_fresh=True):
    return [{"lines": text.splitlines(), "is_fresh": is_fresh} for text in texts]


@pytest.mark.parametrize(
    "output, fields",
    [
        (make_output(f"{HANDLED}ValueError: bad request\nthe term went back"), {}),
        (make_output(f"{HANDLED}ValueError: bad request", "CRITICAL the term went back"), {}),
        (make_output(f"{HANDLED}ValueError: bad request", is_fresh=False), {}),
        (make_output(RUST_PANIC + BACKTRACE, is_fresh=False), {}),
        (make_output(f"{RUST_PANIC}{BACKTRACE}Error: the term went back"), {}),
        (make_output(f"{RUST_PANIC}{BACKTRACE}INFO connection closed\n{WORK * 50}"), {}),
        (make_output(RUST_PANIC + BACKTRACE), {"code": -6, "stack": capture_stack("abort", "flush")}),
        (make_output(RUST_PANIC.replace("src/", "/cargo/git/checkouts/raft/src/")), {}),
        (make_output(f"{LOGGED}{WORK}ERROR the term went back, exiting"), {}),
        (make_output(f"{LOGGED}{WORK}WARN the term went back"), {}),
        (make_output(f"SIGSEGV: segmentation violation{WAITING}"), {}),
        (make_output(""), {"code": -6, "stack": capture_stack("abort", "node::Abort", "v8::internal::Invoke")}),
        (make_output("kv: a.c:12: must: Assertion `rc == 0' failed."), {"code": -6}),
    ],
)
def test_stack_that_may_not_be_the_bugs_does_not_identify_it(output, fields):
    assert not read_crash({"code": 1, "output": output, **fields}).is_identified


@pytest.mark.parametrize(
    "output, site",
    [
        (make_output(f"{HANDLED}KeyError: 1\nINFO shutting down"), "in kv.handle"),
        (make_output(f"{UNCAUGHT}KeyError: 1", is_fresh=False), "in kv.handle"),
        (make_output(f"{UNCAUGHT}KeyError: 1\nERROR:asyncio:Task was destroyed but it is pending!"), "in kv.handle"),
        (make_output(f"{RUST_PANIC}{BACKTRACE}Error: task 4 panicked"), "in kv::send"),
        (make_output(f"{LOGGED}{WORK}ERROR Exiting JVM with code 1"), "in Jmx.register"),
        (make_output(LOGGED.replace("\t", "\tat org.agrona.Buf.get(Buf.java:9)\n\t")), "in Buf.get from Jmx.register"),
    ],
)
def test_error_that_ends_a_process_identifies_its_bug(output, site):
    assert read_crash({"code": 1, "output": output}).site == site


@pytest.mark.parametrize(
    "text",
    [
        UNWRAP + "StorageError { index: 4, source: REASON }\n" + BACKTRACE,
        f"{UNWRAP}the server failed\n\nCaused by:\n    0: in the log\n    1: REASON\n{BACKTRACE}",
        f"WARN health check failed for n2\n{WORK}ERROR REASON\n",
        f"INFO installed a handler for signal SIGSEGV\n{WORK}FATAL REASON\n",
        f"WARN a worker received signal 11\n{WORK * 50}FATAL REASON\n",
        "F240501 10:00:00.1 12 kv/x.go:4 [n1] 5  REASON\nF240501 10:00:00.1 12 kv/x.go:4 [n1] 5 !goroutine 1\n",
    ],
)
def test_signature_has_the_reason(text):
    assert "Truncated" in judge_crash(text.replace("REASON", "Truncated"), 1).part


def test_warning_before_a_silent_abort_is_no_part_of_its_name():
    assert judge_crash("WARN slow disk\n", -6, stack=capture_stack("abort", "flush")).part == "signal 6/in flush"


def test_assertion_in_a_system_library_is_one_finding_named_with_its_caller(tmp_path):
    stack, run = capture_stack("uv_close", "drop_peer"), ScriptedRun(tmp_path)
    stack["frames"][0]["module"] = "/usr/lib/libuv.so.1"
    run.exit_node("n1", 1, "kv: core.c:12: uv_close: Assertion `open' failed.\n", crashed=True, code=-6, stack=stack)
    (finding,) = run.analyze_findings()
    assert finding.part.endswith("in uv_close from drop_peer")


@pytest.mark.parametrize(
    "text, is_serving, is_bug",
    [
        (f"{HANDLED}KeyError: 1\nclock skew too large, exiting\n", True, False),
        (f"INFO installed a handler for signal SIGSEGV\n{WORK}FATAL skew too large\n", True, False),
        (f"{HANDLED}AssertionError: term\nERROR a task is pending\n{WORK * 6}", True, True),
        (f"{HANDLED}AssertionError\ncannot reach any peer\n", False, False),
        ("WARN type assertion failed, using the default\nERROR cannot join: timed out\n", False, False),
        ("ERROR Health Check failed: connection refused\n", False, False),
        ("FATAL Check failed: rc == 0 Timeout while joining\n", False, False),
        ("FATAL Check failed: java.net.SocketTimeoutException\n", False, False),
        ("FATAL Check failed: `join` gave connection refused for 'n2'\n", False, False),
        ("FATAL Check failed: timeout > 0\n", False, True),
        ("FATAL Check failed: !peer.timedOut\n", False, True),
        ("FATAL failed assert(election_timeout)\n", False, True),
        ('{"s":"F","msg":"Fatal assertion","error":"HostUnreachable: failed to connect"}\n', False, False),
    ],
)
def test_only_a_bug_voids_the_excuse_of_a_start_or_a_clock(tmp_path, text, is_serving, is_bug):
    run = ScriptedRun(tmp_path)
    if is_serving:
        run.add_fault("clock", "n1", 0, 5)
    run.exit_node("n1", 1, text, crashed=is_serving, code=1)
    assert any(finding.is_violation for finding in run.analyze_findings()) == is_bug


def test_function_that_aborts_silently_may_be_a_helper_whatever_its_name():
    stack = capture_stack("raise", "abort", "kv_bail", "compact", "main")
    assert judge_crash("", -6, stack=stack).part == "signal 6/in kv_bail from compact"


def test_panic_without_debug_information_says_what_its_name_covers():
    text = f"{UNWRAP}Eof\nstack backtrace:\n   0: rust_begin_unwind\n   1: kv::load\n"
    assert "inlined" in judge_crash(text, 101).evidence
    assert needs_conditions(identify(judge_crash(text.replace("load", "main"), 101)).signature)


@pytest.mark.parametrize(
    "layout, first, second",
    [
        (UNWRAP.replace(":4:", ":%s:") + "Eof\nstack backtrace:\n   0: rust_begin_unwind\n   1: kv::serve\n", 4, 9),
        ("panic: open /data/%s: no such file" + WAITING.replace("chan receive", "running"), "wal", "vote"),
        (
            r'{"level":"fatal","error":"open /data/%s: no such file","stacktrace":"main.start\n\t/src/kv.go:4"}',
            "wal",
            "vote",
        ),
    ],
    ids=["inlined", "panic", "zap"],
)
def test_site_that_may_only_be_a_caller_leaves_it_to_the_last_words(layout, first, second):
    one, other = (judge_crash(layout % each, 2) for each in (first, second))
    assert "/at " in one.part
    assert one.last_words != other.last_words


@pytest.mark.parametrize(
    "heading, frame",
    [
        ('Exception in thread "main" java.lang.IllegalStateException: closed\n', "\tat org.%s(A.java:1)\n"),
        ("Unhandled exception. System.InvalidOperationException: closed\n", "   at %s()\n"),
    ],
    ids=["jvm", "dotnet"],
)
def test_unknown_library_is_named_with_its_caller(heading, frame):
    functions = ["btree.Page.get", "btree.Tree.get", "kv.log.Log.load", "kv.Server.start", "cli.Command.run"]
    finding = judge_crash(heading + "".join(frame % each for each in functions), 1)
    assert finding.part.endswith("/in Page.get from Log.load")


RUNNING = WAITING.replace("chan receive", "running")
JVM_BANNER = (
    "# A fatal error has been detected by the Java Runtime Environment:\n#\n"
    "#  SIGSEGV (0xb) at pc=0x7f, pid=4, tid=5\n#\n# Problematic frame:\n# %s\n#\n"
    "# An error report file with more information is saved as:\n# /data/hs_err_pid4.log\n"
)
MAIN_PANIC = "thread 'main' panicked at src/net.rs:4:5:\n%s\n" + BACKTRACE
TITLED = (
    'TRAP: failed Assert("held > 0"), File: "latch.c", Line: 8, PID: 1\n'
    "%s(ExceptionalCondition+0x5)[0x9e]\n%s(ReleaseLatch+0xa)[0x87]\n%s[0x57]\n"
)


def list_signatures(tmp_path, text, code):
    """Without an exit status, the process lives on."""
    tmp_path.mkdir(exist_ok=True)
    run = ScriptedRun(tmp_path)
    if code:
        run.exit_node("n1", 1, text, crashed=True, code=code)
    else:
        run.write_output("n1", 1, text)
    return [identify(finding).signature for finding in run.analyze_findings()]


@pytest.mark.parametrize(
    "layout, code, variants, ending",
    [
        (
            TITLED,
            None,
            ["postgres: kv 10.0.0.1(431) COMMIT", "postgres: kv [local] idle (aborted)", "pg"],
            "ReleaseLatch",
        ),
        (JVM_BANNER % "C  [libkvjni%s.so+0x16]", -6, ["10017087991580865401", "-372270521851"], "libkvjni#.so+0x16"),
        (
            JVM_BANNER % "C  [kv-%s.so+0x16]",
            -6,
            ["3f2a9c1e-7b4d-4e8a-9c21-5d6e7f8a9b0c", "a8XkQz", "k3j9x2ab"],
            "kv-#.so+0x16",
        ),
        ("panic: no entry%s" + RUNNING, 2, ["", " [recovered]", " [recovered, repanicked]"], "no entry/in main.main"),
        ("panic: unexpected message type %s" + RUNNING, 2, ["MsgApp", "MsgVote"], "type #/in main.main"),
        (MAIN_PANIC % "cannot handle %s", 101, ["Ping", "Vote(true)", "Append { kind: Noop }"], "handle #/in kv::send"),
        (MAIN_PANIC % "end byte index 9 is out of bounds of `%s`", 101, ["ab", "c d"], "bounds/in kv::send"),
    ],
    ids=["title", "number", "uuid", "repanic", "constant", "enum", "text"],
)
def test_one_crash_has_one_name_and_one_entry(tmp_path, layout, code, variants, ending):
    runs = [list_signatures(tmp_path / str(n), layout.replace("%s", each), code) for n, each in enumerate(variants)]
    (signature,) = {name for names in runs for name in names}
    assert all(runs)
    assert signature.endswith(ending)


@pytest.mark.parametrize(
    "message",
    [
        "the loop stopped: %s",
        "fsync gave Os { code: 5, kind: %s }",
        "can't apply entry: %s",
        "failed to apply message: %s",
        "the step failed with %s",
        "assertion failed: role == %s",
        "%s",
    ],
)
def test_variant_of_an_error_tells_crashes_apart(message):
    assert "Corrupt" in identify(judge_crash(MAIN_PANIC % message % "Corrupt", 101)).signature


@pytest.mark.parametrize(
    "frame, ids, site",
    [
        ("V  [libjvm.so+0xf5]  Unsafe_GetLong+0x74", "pid=4, tid=5", "in Index.read"),
        ("V  [libjvm.so+0xf5]  Unsafe_GetLong+0x74", "pid=4, tid=9", "at Unsafe_GetLong"),
        ("J 91% c2 org.kv.Log.scan(J)J (6 bytes) @ 0x7f [0x7e+0x1]", "", "in Log.scan"),
    ],
    ids=["file in a container", "file of another crash", "compiled"],
)
def test_crash_of_the_jvm_is_named_after_its_java_frames(tmp_path, frame, ids, site):
    run = ScriptedRun(tmp_path)
    (tmp_path / "n1/data").mkdir()
    frames = f"{frame}\nj  sun.misc.Unsafe.getLong(J)J+4 jdk.unsupported@17\nJ 7 c1 org.kv.Index.read(J)J (8 bytes)\n"
    (tmp_path / "n1/data/hs_err_pid4.log").write_text(f"# {ids}\n\nNative frames: (J=compiled Java code)\n{frames}\n")
    run.exit_node("n1", 1, JVM_BANNER % frame, crashed=True, code=-6)
    (finding,) = run.analyze_findings()
    assert finding.part == f"signal 6/SIGSEGV/{site}"

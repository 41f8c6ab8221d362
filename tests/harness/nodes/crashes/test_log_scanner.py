"""Tests that the log scanner finds the bug reports of language runtimes, but nothing that correct stores log."""

import re
from textwrap import indent

import pytest

from splitbrain.harness.analysis.review.logged_errors import suggest_ignore_pattern
from splitbrain.harness.migrations.crashes.causes import find_logged_frame
from splitbrain.harness.nodes.crashes.log_scanner import scan_log
from splitbrain.harness.nodes.crashes.runtimes.catalog import RUNTIMES

GO_STACK = (
    "\ngoroutine 7 [running]:\npanic({0x1, 0x2})\n\t/go/panic.go:8\nexample.org/kv/raft.(*Log).apply(0x0)\n\t/a.go:4\n"
)
JAVA_STACK = "\tat java.base/java.util.HashMap.get(HashMap.java:5)\n\tat org.kv.Learner.sync(Learner.java:655)\n"
TRACEBACK = (
    'Traceback (most recent call last):\n  File "threading.py", line 9, in run\n    self._target()\n'
    '  File "kv.py", line 2, in apply\n    state[key]\n'
)
JAVA_WRAPPER = "java.io.IOException: failed\n\tat org.kv.Peer.run(Peer.java:3)\nCaused by: "
HANDLED_TRACEBACK = 'Traceback (most recent call last):\n  File "kv.py", line 7, in load\n    cache[key]\n'
CHAIN = "\nDuring handling of the above exception, another exception occurred:\n\n"

GROUP = (
    '  + Exception Group Traceback (most recent call last):\n  |   File "kv.py", line 5, in serve\n'
    "  | ExceptionGroup: unhandled errors in a TaskGroup (2 sub-exceptions)\n  +-+------ 1 ------\n"
    f"{indent(HANDLED_TRACEBACK, '    | ')}    | ConnectionResetError\n    +------ 2 ------\n"
    f"{indent(TRACEBACK, '    | ')}    | %s\n    +------------\n"
)
GO_BUGS = (
    "assignment to entry in nil map",
    "close of closed channel",
    "send on closed channel",
    "interface conversion: interface {} is string, not int",
    "sync: negative WaitGroup counter",
)
RUST_BUGS = (
    "range end index 5 out of range for slice of length 2",
    "slice index starts at 3 but ends at 1",
    "end byte index 5 is out of bounds of `ab`",
    "removal index (is 4) should be < len (is 2)",
)

BUG_REPORTS_WITH_FRAMES = [
    *((f"panic: {bug}\n{GO_STACK}", None) for bug in GO_BUGS),
    *((f"http: panic serving 10.0.0.1:5: {bug}{GO_STACK}", "raft.(*Log).apply") for bug in GO_BUGS),
    (f"http2: panic serving 10.0.0.1:5: close of nil channel{GO_STACK}", None),
    *((f"thread 'a' panicked at src/log.rs:4:5:\n{bug}\n", None) for bug in RUST_BUGS),
    (f"Unhandled exception in client_connected_cb\ntransport: <Transport>\n{TRACEBACK}AssertionError\n", None),
    (f"ERROR:asyncio:Exception in callback tick()\nhandle: <Timer>\n{TRACEBACK}KeyError: 1\n", None),
    (f"Fatal error: protocol.data_received() call failed.\nprotocol: <P>\ntransport: <T>\n{TRACEBACK}KeyError\n", None),
    (f"Task exception was never retrieved\nfuture: <Task>\n{GROUP % 'AssertionError: two leaders'}", None),
    (f"Exception in thread raft:\n{GROUP % 'KeyError: 1'}", None),
    ("7:C 01 Jan 2024 # ==> log.c:7 'idx > 0' is not true\n", None),
    ("=== REDIS BUG REPORT START: Cut & paste starting from here ===\n7:C # Redis 7 crashed by signal: 11\n", None),
    ('TRAP: failed Assert("n > 0"), File: "heapam.c", Line: 7, PID: 9\n', None),
    ("[7] LOG:  server process (PID 9) was terminated by signal 11: Segmentation fault\n", None),
    (f"panic: runtime error: index out of range [5] with length 3\n{GO_STACK}", "raft.(*Log).apply"),
    (f"2024/01/02 03:04:05 http: panic serving 10.0.0.1:5: runtime error: nil map{GO_STACK}", "raft.(*Log).apply"),
    (f"fatal error: concurrent map writes\n{GO_STACK}", "raft.(*Log).apply"),
    (
        "WARNING: DATA RACE\nWrite at 0xc0 by goroutine 7:\n  runtime.mapassign()\n      /m.go:1\n  main.put()\n",
        "main.put",
    ),
    ("thread '<unnamed>' (204) panicked at src/wal.rs:1:40:\nassertion `left == right` failed\n", "wal.rs"),
    ("thread 'io' panicked at 'index out of bounds: the len is 0', src/wal.rs:4:5\n", "wal.rs"),
    (
        (
            "==20==ERROR: AddressSanitizer: heap-use-after-free on address 0x60\nREAD of size 4\n"
            "    #0 0x7f4c in __interceptor_memcpy x.inc:827\n    #1 0x556a in apply /a.c:6\n"
        ),
        "apply",
    ),
    ("WARNING: ThreadSanitizer: data race (pid=2)\n  Read of size 4:\n    #0 bump /a.c:7 (t+0x13ff)\n", "bump"),
    ("src/a.c:7:3: runtime error: signed integer overflow: 2147483646 + 2\n", "a.c"),
    ("kv: a.c:7: main: Assertion `term > 0' failed.\n", None),
    ("Assertion failed: term > 0 (a.c: main: 7)\n", None),
    ("F0102 03:04:05.678901  4242 log.cc:12] Check failed: index > 0\n", None),
    ("*** stack smashing detected ***: terminated\n", None),
    ("double free or corruption (out)\n", None),
    ("free(): double free detected in tcache 2\n", None),
    (f'WARN Exception when following\njava.lang.NullPointerException: "pif" is null\n{JAVA_STACK}', "Learner.sync"),
    (f"ERROR failed\njava.util.ConcurrentModificationException\n{JAVA_STACK}", "Learner.sync"),
    (f'INFO up\nException in thread "t-1" java.lang.ArrayIndexOutOfBoundsException: 3\n{JAVA_STACK}', "Learner.sync"),
    ("# A fatal error has been detected by the Java Runtime Environment:\n", None),
    ("    exception error: {assertEqual,[{module,kv_log},\n", "kv_log"),
    (f"Exception in thread Thread-1 (apply):\n{TRACEBACK}KeyError: 'x'\n", "apply"),
    (f"Task exception was never retrieved\nfuture: <Task finished>\n{TRACEBACK}AssertionError\n", "apply"),
    (f"Exception in thread T:\n{HANDLED_TRACEBACK}OSError: closed\n{CHAIN}{TRACEBACK}TypeError: None\n", "apply"),
    (f"ERROR failed\n{JAVA_WRAPPER}java.lang.NullPointerException\n{JAVA_STACK}", "Learner.sync"),
    (f'INFO up\nException in thread "t" {JAVA_WRAPPER}java.lang.NullPointerException\n{JAVA_STACK}', "Learner.sync"),
    (f"INFO up\nWARN failed: {JAVA_WRAPPER}java.lang.NullPointerException\n{JAVA_STACK}", "Learner.sync"),
    (f"Exception in thread T:\n{TRACEBACK}AssertionError\n{CHAIN}{HANDLED_TRACEBACK}OSError: closed\n", "apply"),
    ("Fatal Python error: Segmentation fault\n", None),
]
ABORT_REPORTS = [
    f"panic: the log has a gap\n{GO_STACK}",
    f"panic: unreachable\n{GO_STACK}",
    "thread 'main' panicked at src/wal.rs:4:5:\nbad checksum\n",
    "terminate called after throwing an instance of 'std::logic_error'\n  what():  gap\n",
    "Kernel pid terminated (application_controller)\n",
    "Crash dump is being written to: erl_crash.dump...done\n",
]
HARMLESS_OUTPUTS = [
    f"http: panic serving 10.0.0.1:5: the client has gone{GO_STACK}",
    f"Unhandled exception in client_connected_cb\ntransport: <Transport>\n{TRACEBACK}BrokenPipeError\n",
    f"Task exception was never retrieved\nfuture: <Task>\n{GROUP % 'TimeoutError'}",
    f"WARN closing\njava.io.IOException: ZooKeeperServer not running\n{JAVA_STACK}",
    f'Exception in thread "peer" java.net.SocketException: Connection reset\n{JAVA_STACK}',
    f"WARN torn record\njava.lang.IndexOutOfBoundsException: 3\n{JAVA_STACK}",
    f"WARN Ignoring exception during shutdown\njava.lang.NullPointerException\n{JAVA_STACK}",
    f"12:00 DEBUG probing\njava.lang.NullPointerException\n{JAVA_STACK}",
    f"DEBUG probing\n{JAVA_WRAPPER}java.lang.NullPointerException\n{JAVA_STACK}",
    f"Exception in thread T:\n{HANDLED_TRACEBACK}KeyError: 'x'\n{CHAIN}{TRACEBACK}BrokenPipeError: Broken pipe\n",
    f"DEBUG probing: {JAVA_WRAPPER}java.lang.NullPointerException\n{JAVA_STACK}",
    f"DEBUG probing\nof n2\n{JAVA_WRAPPER}java.lang.NullPointerException\n{JAVA_STACK}",
    f"ERROR:root:request failed\n{TRACEBACK}KeyError: 'x'\n",
    f"Exception in thread Thread-9:\n{TRACEBACK}BrokenPipeError: [Errno 32] Broken pipe\n",
    "thread 'peer' panicked at src/net.rs:4:5:\ncalled `Result::unwrap()` on an `Err` value: ConnectionReset\n",
    "thread 'peer' panicked at src/net.rs:4:5:\nattempt to connect to peer failed: Connection refused\n",
    f"FINE: probing\njava.lang.NullPointerException\n{JAVA_STACK}",
    f"12:00 [debug] probing\njava.lang.NullPointerException\n{JAVA_STACK}",
    "==7==ERROR: LeakSanitizer: detected memory leaks\n",
    "=CRASH REPORT====\n    exception error: no match of right hand side value {error,closed}\n",
    'put key=a value="panic: runtime error: x"\nput key=b value=java.lang.NullPointerException\n',
    # A store may also print stored values on separate lines, without a stack trace.
    "panic: at the disco\njava.lang.NullPointerException\nfatal error: none\n",
    '{"level":"info","on-panic: ":"restart","msg":"Assertion `x\' failed."}\n',
]


def scan_log_content(tmp_path, content, patterns=()):
    path = tmp_path / "stderr.log"
    path.write_bytes(content if isinstance(content, bytes) else content.encode())
    return list(scan_log(path, 0, path.stat().st_size, patterns))


@pytest.mark.parametrize("report, frame", BUG_REPORTS_WITH_FRAMES)
def test_bug_report_is_found_once_with_its_stack_frame(tmp_path, report, frame):
    (error,) = scan_log_content(tmp_path, f"starting\n{report}serving\n")
    assert (find_logged_frame(error), error.pattern.may_be_deliberate) == (frame, False)
    assert error.crash.message in " ".join(report.split())
    assert re.search(suggest_ignore_pattern(error), f"{error.crash.message}\n{error.crash.location}")


@pytest.mark.parametrize("report", ABORT_REPORTS)
def test_abort_is_marked_as_possibly_deliberate(tmp_path, report):
    (error,) = scan_log_content(tmp_path, report)
    assert error.pattern.may_be_deliberate


def test_every_default_pattern_has_an_example():
    lines = [report for report, _ in BUG_REPORTS_WITH_FRAMES] + ABORT_REPORTS
    examples = [text[start.start() :] for text in lines for start in re.finditer(r"(?m)^", text)]
    patterns = [pattern for runtime in RUNTIMES for pattern in runtime.patterns]
    untested = [pattern.marker for pattern in patterns if not any(map(re.compile(pattern.report).match, examples))]
    assert untested == []


@pytest.mark.parametrize("text", HARMLESS_OUTPUTS)
def test_routine_log_output_is_not_an_error(tmp_path, text):
    assert scan_log_content(tmp_path, text) == []


def test_extra_patterns_of_an_adapter_match_single_lines(tmp_path):
    errors = scan_log_content(
        tmp_path, "ok\n\x1b[31mDATA corrupt\x1b[0m at 7\r\ndata\ncorrupt", [r"(?i)^data\s+corrupt"]
    )
    assert [(error.offset, error.crash.message) for error in errors] == [(3, "DATA corrupt at 7")]


def test_binary_data_and_endless_lines_do_not_hide_an_error(tmp_path):
    noise = bytes(range(256)) * 4000 + b"panic: " * 500_000
    (error,) = scan_log_content(tmp_path, noise + b"\n" + ABORT_REPORTS[0].encode() + noise, ["corrupt"])
    assert (error.offset, error.crash.message) == (len(noise) + 1, "panic: the log has a gap")


def test_truncated_log_has_no_errors(tmp_path):
    (tmp_path / "stderr.log").touch()
    assert list(scan_log(tmp_path / "stderr.log", 10, 500)) == []


def test_bug_in_an_exception_group_has_the_site_of_its_member(tmp_path):
    (error,) = scan_log_content(tmp_path, f"Task exception was never retrieved\nfuture: <T>\n{GROUP % 'KeyError: 1'}")
    assert (error.crash.gist, error.crash.site) == (("KeyError: 1",), "in kv.apply")

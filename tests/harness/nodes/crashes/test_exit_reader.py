"""Tests that the readers tell crashes apart, on the logs of real programs and on invented ones in stores' layouts."""

import json

import pytest

from splitbrain.harness.diagnosis.failure import identify, needs_conditions
from splitbrain.harness.nodes.crashes.exit_reader import read_crash
from tests.support.harness.crash_logs.recorder import HERE, read_logs
from tests.support.harness.scripted_run import capture_stack, judge_crash

FILES = sorted([*HERE.glob("logs/*.txt"), *HERE.glob("layouts/*.txt")])
SIGNATURES = json.loads((HERE / "signatures.json").read_text())  # Those under "1.1" were computed by that release.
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
    assert expected["1.1"] in first.former_signatures


def test_default_layout_of_each_runtime_is_identified():
    unidentified = [path.stem for path in HERE.glob("logs/*") if needs_conditions(SIGNATURES[path.stem]["now"])]
    assert unidentified == ["python-native"]  # Its frames are only the callers of the code that crashed.


@pytest.mark.parametrize(
    "functions, site",
    [
        (["__memmove_avx_unaligned_erms", "kv::Log<int>::cut(unsigned long) [clone .cold]"], "in kv::Log::cut"),
        (["raise", "abort", "kv_assert_failed", "cut.part.0", "main"], "in cut"),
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
        ("INFO serving\n", 101, "panic no route/in src net.rs"),
    ],
)
def test_panic_that_a_process_has_outlived_does_not_name_its_exit(later, status, name):
    assert judge_crash(RUST_PANIC + later, status).part == name


def test_silent_crash_quotes_no_routine_line_and_says_why_it_has_no_stack():
    finding = judge_crash("INFO started\n", -11, stack={"frames": [], "missing": "it was turned off"})
    assert finding.lines[1:3] == ["it logged no reason", "no stack: it was turned off"]

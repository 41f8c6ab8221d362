"""Errors in the nodes' logs and exits become findings, unless a fault excuses them, and are grouped by their cause."""

import json
from types import SimpleNamespace

import pytest

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.analysis.error_signature import error_signature
from splitbrain.harness.analysis.failure_signature import violation_signatures
from splitbrain.harness.analysis.node_exits import record_exit
from splitbrain.harness.analysis.node_logs import capture_logs
from splitbrain.harness.analysis.run_log import create_run_log
from splitbrain.harness.campaigns.known_failures import KnownFailure, lookup_known_status
from splitbrain.harness.cluster import NANOSECONDS, Fault, FaultProgress, NodeEvent
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.faults.compound.catalog import COMPOUND_FAULTS
from splitbrain.harness.nodes.log_timestamps import LOG_TIMES_FILE
from splitbrain.harness.nodes.node_output import NodeOutput
from splitbrain.harness.reports.format_findings import format_reason, verdict_lines

STACK = "\n\ngoroutine 1 [running]:\nmain.apply(0x0)\n\t/src/kv.go:4\n"
PANIC = f"panic: the log has a gap at 17{STACK}"
NIL = f"panic: runtime error: invalid memory address or nil pointer dereference{STACK}"
START_NS = 100 * NANOSECONDS  # of the run, by the cluster's clock


class Run:
    """A run of three nodes whose output and faults the test writes."""

    def __init__(self, folder):
        self.folder = folder
        self.log = create_run_log(Plan(nodes=3, system="store.py", workloads=("register",)), ())
        self.log.start_ns, self.log.completed = START_NS, True
        self.log.completions.append((0, "register", "read", "ok"))
        self.outputs = {}
        for node in self.log.plan.node_ids:
            (folder / node).mkdir()
            self.outputs[node] = NodeOutput(folder / node)
            self.outputs[node].mark_serving()

    def write(self, node, seconds, text):
        with (self.folder / node / "stderr.log").open("a") as file:
            file.write(text)
            note = ["stderr.log", START_NS + round(seconds * NANOSECONDS), file.tell()]
        with (self.folder / node / LOG_TIMES_FILE).open("a") as file:
            file.write(json.dumps(note) + "\n")

    def fault(self, family, node, start, end, kind=None):
        parameters = {"order": self.log.plan.node_ids, "offset_ms": 1000}
        fault = Fault(
            f"{family}-1", family, kind or family, (node,), parameters, start * NANOSECONDS, end * NANOSECONDS
        )
        self.log.schedule += (fault,)
        for phase, at in (("installed", fault.at), ("healed", fault.until), ("heal-shown", fault.until)):
            self.log.fault_steps.append(FaultProgress(fault.id, phase, at, {"nodes": [node]}))

    def exit(self, node, seconds, text, *, crashed, code=2):
        self.write(node, seconds, text)
        fields = {"code": code, "crashed": crashed, "starts_again": True, **self.outputs[node].exit_details()}
        record_exit(self.log, NodeEvent(node, "process-exited", 0, fields), seconds * NANOSECONDS)
        self.outputs[node].mark_start()

    def findings(self, **declared):
        offer = SimpleNamespace(**{"log_errors": (), "log_ignore": (), "fails_fast": False, **declared})
        capture_logs(self.log, self.outputs, offer, START_NS + 60 * NANOSECONDS)
        self.write("n3", 61, NIL)  # while the cluster is shut down
        return [finding for finding in analyze_run(self.log).findings if finding.check != "requirement"]


@pytest.fixture
def run(tmp_path):
    return Run(tmp_path)


def test_a_logged_error_names_the_node_the_time_the_fault_and_how_to_ignore_it(run):
    run.fault("pause", "n2", 3, 5)
    run.write("n2", 1, "serving\n")
    run.write("n2", 6.5, NIL)
    run.write("n1", 9, NIL)
    (finding,) = run.findings()
    assert verdict_lines(finding) == [
        "safety: log: n2 logged an error at 6.5 s",
        "`panic: runtime error: invalid memory address or nil pointer dereference`",
        "in main.apply",
        "1.5 s after the end of pause-1 (pause n2)",
        "logged 2 times in this run, by n1, n2",
        "its log: nodes/n2/stderr.log",
        "if this error is harmless, add 'main.apply' to `log_ignore` in the adapter",
    ]
    assert "\n" not in format_reason(finding)


def test_an_adapter_adds_and_ignores_patterns(run):
    run.write("n1", 1, f"{NIL}{PANIC}index is corrupt\ncache is corrupt\n")
    findings = run.findings(log_errors=("corrupt",), log_ignore=("main.apply", "has a gap", "^cache"))
    assert violation_signatures(findings) == ("log/index is corrupt",)


def test_a_process_is_excused_from_a_failed_sync_until_it_ends(run):
    run.write("n1", 1, PANIC.replace("gap", "hole"))
    run.outputs["n1"].excuse_errors("disk-1")
    run.write("n1", 2, PANIC)
    run.outputs["n1"].mark_start(excused_by=["disk-1"])
    run.write("n1", 3, NIL.replace("apply", "load"))
    run.outputs["n1"].mark_start()
    run.write("n1", 4, NIL)
    assert [finding.at_ns // NANOSECONDS for finding in run.findings()] == [1, 4]


@pytest.mark.parametrize("family", ["clock", "members"])
@pytest.mark.parametrize(
    "node, seconds, counts", [("n1", 2, True), ("n1", 4, False), ("n1", 6, False), ("n1", 9, True), ("n2", 4, True)]
)
def test_a_node_may_panic_while_its_clock_is_wrong_or_it_is_removed(run, monkeypatch, family, node, seconds, counts):
    monkeypatch.setattr("splitbrain.harness.analysis.run_log.describe", lambda fault, **_: fault.family)
    run.fault(family, "n1", 3, 5)
    run.write(node, seconds, PANIC)
    assert bool(run.findings()) == counts


@pytest.mark.parametrize("changes_clock", [True, False])
def test_a_node_may_panic_while_a_compound_fault_changes_a_clock(run, changes_clock):
    kind = next(name for name, move in COMPOUND_FAULTS.items() if ("clock" in move.fault_types) == changes_clock)
    run.fault("compound", "n3", 3, 5, kind)
    run.exit("n1", 4, PANIC, crashed=True)
    run.write("n2", 4, NIL)
    assert [finding.node for finding in run.findings()] == ([] if changes_clock else ["n1", "n2"])


def test_a_failed_start_names_its_crash_point(run):
    parameters = {"phase": "catch-up", "method": "kill before", "point": "create snap/*.snap"}
    run.log.schedule = (Fault("crash-1", "crash", "kill", ("one",), parameters, 0, 1),)
    run.log.progress.append(FaultProgress("crash-1", "bitten", 0, {"nodes": ["n2"]}, {"point": parameters["point"]}))
    run.log.unresponsive_nodes = [("register", "n2")]
    run.outputs["n2"].mark_start()
    for seconds in (2, 4):
        run.exit("n2", seconds, PANIC, crashed=False)
    (finding,) = run.findings()
    assert finding.lines == [
        "n2 was killed before creating `snap/*.snap` while it was catching up, and could not start again",
        "its first error: panic: the log has a gap at 17",
        "exit status 2 at 2.0 s",
    ]


LOSS = {"files": 2, "paths": ["wal.log", "snap.json"]}


@pytest.mark.parametrize(
    "family, evidence, is_killed_later, expected",
    [
        ("crash", {"point": "sync wal.log", "lost": LOSS}, False, ["snap.json and wal.log"]),
        ("power", {"lost": {"n2": {**LOSS, "files": 12}}}, False, ["snap.json, wal.log and 10 other files"]),
        ("power", {"lost": {"n1": LOSS, "n2": {"files": 0, "paths": []}}}, False, []),
        ("power", {"lost": {"n2": LOSS}}, True, []),
    ],
)
def test_a_failed_start_after_a_power_cut_names_the_damaged_files(run, family, evidence, is_killed_later, expected):
    parameters = {"order": ["n2"], "phase": "serving", "method": "power cut before", "point": "sync wal.log"}
    run.log.schedule = (Fault("cut-1", family, "power", ("one",), parameters, 0, 1),)
    run.log.progress.append(FaultProgress("cut-1", "bitten", 0, {"nodes": ["n2"]}, evidence))
    if is_killed_later:
        run.fault("kill", "n2", 1, 2)
        run.log.progress.append(FaultProgress("kill-1", "bitten", NANOSECONDS, {"nodes": ["n2"]}))
    run.log.unresponsive_nodes = [("register", "n2")]
    run.outputs["n2"].mark_start()
    run.exit("n2", 3, PANIC, crashed=False)
    (finding,) = run.findings()
    lines = [line for line in finding.lines if "unsynced" in line]
    assert lines == [f"the power cut lost unsynced data in {names}" for names in expected]


@pytest.mark.parametrize("text, counts", [(PANIC, False), (NIL, True)])
def test_a_store_that_fails_fast_may_abort_but_not_dereference_nil(run, text, counts):
    run.exit("n1", 1, text, crashed=False)
    assert bool(run.findings(fails_fast=True)) == counts


def test_a_start_may_abort_if_a_later_one_succeeds(run):
    run.outputs["n1"].mark_start()
    run.exit("n1", 1, PANIC, crashed=False)
    assert run.findings() == []


@pytest.mark.parametrize("text", [PANIC, NIL, "thread 'main' panicked at src/a.rs:1:2:\nindex out of bounds: 3\n"])
def test_a_panic_that_ends_a_node_is_one_finding(run, text):
    run.exit("n1", 1, text, crashed=True)
    assert [finding.check for finding in run.findings()] == ["exit"]


def test_a_process_that_cannot_bind_its_address_has_not_served(run):
    run.exit("n1", 1, "FATAL listen tcp 10.0.0.1:80: bind: address already in use\n", crashed=True)
    assert run.findings() == []


@pytest.mark.parametrize(
    "error", ["panic: write /data/wal: no space left on device", "fatal error: runtime: out of memory"]
)
def test_a_lack_of_the_hosts_resources_is_recognized_in_a_go_panic(run, error):
    run.exit("n1", 1, f"{error}{STACK}", crashed=True)
    assert [finding.outcome for finding in run.findings()] == ["infrastructure"]


def test_failed_starts_are_grouped_by_their_error_and_old_known_failures_match(run):
    run.log.unresponsive_nodes = [("register", node) for node in ("n1", "n2", "n3")]
    run.exit("n1", 1, "2024-01-02 03:04:05 FATAL cannot open /r/n1/data/0007.snap (index 7)\n", crashed=False)
    run.exit("n2", 2, "2025-11-12 13:14:15 FATAL cannot open /q/n2/data/00af.snap (index 175)\n", crashed=False)
    run.exit("n3", 3, "error: peer n1 is slow\n", crashed=False, code=-11)
    findings = run.findings()
    assert verdict_lines(findings[0])[0] == "safety: exit: n1 could not start again"
    signatures = violation_signatures(findings)
    assert signatures == ("exit/FATAL cannot open # (index #)", "exit/signal 11")
    first, second = (f"etcd: {signature}" for signature in signatures)
    assert lookup_known_status([KnownFailure("etcd: exit")], first, "etcd") == "known"
    assert [lookup_known_status([KnownFailure(first)], signature, "etcd") for signature in (first, second)] == [
        "known",
        None,
    ]


@pytest.mark.parametrize("is_healed, outcome", [(True, "violation"), (False, "inconclusive")])
def test_a_node_that_runs_but_does_not_serve_is_quoted(run, is_healed, outcome):
    run.log.unresponsive_nodes = [("register", "n2")]
    if not is_healed:
        run.fault("pause", "n2", 1, 2)
        run.log.progress.pop()
    for node in ("n1", "n2"):
        run.write(node, 1, f"ERROR {node} has no metrics provider\n")
    run.write("n2", 2, "ERROR dial: connection refused\n[WRN] Error decrypting stream 7\n")
    (finding,) = run.findings()
    assert finding.outcome == outcome
    assert finding.lines[:2] == ["n2 runs, but does not serve", "its first error: [WRN] Error decrypting stream 7"]
    if is_healed:
        assert violation_signatures([finding]) == ("liveness/reads/[WRN] Error decrypting stream #",)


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
def test_one_error_has_one_signature(one, other, signature):
    assert error_signature(one) == error_signature(other) == signature


@pytest.mark.parametrize("node, seconds, counts", [("n1", 2, True), ("n1", 20, False), ("n2", 20, True)])
def test_a_node_may_stop_at_any_time_after_a_bit_has_flipped_on_its_disk(run, node, seconds, counts):
    run.fault("rot", "n1", 3, 5)
    run.exit(node, seconds, PANIC, crashed=True)
    assert [finding.outcome for finding in run.findings()] == (["violation"] if counts else [])


@pytest.mark.parametrize("exits", [True, False])
def test_a_run_is_inconclusive_if_the_node_with_a_flipped_bit_never_serves_again(run, exits):
    run.fault("rot", "n1", 3, 5)
    if exits:
        run.exit("n1", 20, PANIC, crashed=False)
    run.log.unresponsive_nodes = [("register", "n1")]
    (finding,) = run.findings()
    assert (finding.outcome, finding.node) == ("inconclusive", "n1")
    assert "a bit had flipped" in format_reason(finding)


def test_a_flipped_bit_on_one_node_does_not_excuse_the_silence_of_another(run):
    run.fault("rot", "n1", 3, 5)
    run.log.unresponsive_nodes = [("register", "n1"), ("register", "n2")]
    assert [(finding.outcome, finding.check) for finding in run.findings()] == [("violation", "liveness")]


def test_a_flipped_bit_on_one_node_does_not_excuse_keys_that_no_node_can_read(run):
    run.fault("rot", "n1", 3, 5)
    run.log.unresponsive_nodes, run.log.unread_keys, run.log.final_read_count = [("register", "n1")], ["k"], 2
    assert [(finding.outcome, finding.check) for finding in run.findings()] == [("violation", "liveness")]

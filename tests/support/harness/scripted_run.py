"""A run without processes, for tests of what the analysis makes of logs and exits."""

import json
import tempfile
from pathlib import Path
from types import SimpleNamespace

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.cluster import Fault, FaultProgress, NodeEvent
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.nodes.log_times import LOG_TIMES_FILE
from splitbrain.harness.nodes.output import NodeOutput
from splitbrain.harness.record.node_logs import record_log_positions, record_log_rules, record_shutdown_output
from splitbrain.harness.record.run_log import create_empty_run_log
from splitbrain.harness.util.units import SECOND
from tests.support.harness.aliases import ALL_NAMINGS

STACK = "\n\ngoroutine 1 [running]:\nmain.apply(0x0)\n\t/src/kv.go:4\n"
PANIC = f"panic: the log has a gap at 17{STACK}"
NIL = f"panic: runtime error: invalid memory address or nil pointer dereference{STACK}"
START_NS = 100 * SECOND  # the start of the run on the cluster's clock


class ScriptedRun:
    """A run of three nodes, whose output, faults and exits the test scripts."""

    def __init__(self, folder):
        self.folder = folder
        self.log = create_empty_run_log(
            Plan(nodes=3, system="store.py", workloads=("register",), alias_namings=ALL_NAMINGS), ()
        )
        self.log.times.start_ns, self.log.ending.completed = START_NS, True
        self.log.operations.completions.append((0, "register", "read", "ok"))
        self.outputs = {}
        for node in self.log.plan.node_ids:
            (folder / node).mkdir()
            self.outputs[node] = NodeOutput(folder / node)
            self.outputs[node].mark_serving()

    def write_output(self, node, seconds, text):
        with (self.folder / node / "stderr.log").open("a") as file:
            file.write(text)
            timestamp_entry = ["stderr.log", START_NS + round(seconds * SECOND), file.tell()]
        with (self.folder / node / LOG_TIMES_FILE).open("a") as file:
            file.write(json.dumps(timestamp_entry) + "\n")

    def add_fault(self, family, node, start, end, kind=None):
        parameters = {"order": self.log.plan.node_ids, "offset_ms": 1000}
        fault = Fault(f"{family}-1", family, kind or family, (node,), parameters, start * SECOND, end * SECOND)
        self.log.schedule += (fault,)
        for phase, at in (("installed", fault.at), ("healed", fault.until), ("heal-shown", fault.until)):
            self.log.faults.steps.append(FaultProgress(fault.id, phase, at, {"nodes": [node]}))

    def exit_node(self, node, seconds, text, *, crashed, code=2, kind="process-exited", **more):
        self.write_output(node, seconds, text)
        fields = {"code": code, "crashed": crashed, "starts_again": True, **self.outputs[node].exit_details(60), **more}
        self.log.record_exit(NodeEvent(node, kind, 0, fields), seconds * SECOND)
        self.outputs[node].mark_start()

    def analyze_findings(self, shutdown_output="", **declared):
        defaults = {"log_errors": (), "log_ignore": (), "expected_crashes": (), "fails_fast": False}
        record_log_rules(self.log, SimpleNamespace(**{**defaults, **declared}))
        record_log_positions(self.log, self.outputs, START_NS + 60 * SECOND)
        self.write_output("n3", 61, shutdown_output)
        record_shutdown_output(self.log, self.outputs)
        self.analysis = analyze_run(self.log)
        return [finding for finding in self.analysis.findings if finding.check != "requirement"]


def judge_crash(text, code, **fields):
    """Returns the finding for a node that exits after this output."""
    with tempfile.TemporaryDirectory() as folder:
        run = ScriptedRun(Path(folder))
        run.exit_node("n1", 1, text, crashed=True, code=code, **fields)
        return run.analyze_findings()[0]


def record_crash(log, node, at_ns, **fields):
    """Records an exit that nothing explains."""
    log.record_exit(NodeEvent(node, "process-exited", 0, {"code": 0, "starts_again": True, **fields}), at_ns)


def capture_stack(*functions, **more):
    frames = enumerate(functions, start=0x100)
    shared = {"module": "/bin/kv", "file": "kv.c", "line": 4, **more}
    return {"frames": [{"offset": offset, "function": name, **shared} for offset, name in frames]}

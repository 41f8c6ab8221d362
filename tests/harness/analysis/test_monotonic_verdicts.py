"""Tests that more trouble never improves a verdict: a red run stays red, and keeps its failures.

Each seed draws a defect and a change. The real loop records both runs in virtual time, in which a timeout takes about a
second, as on real nodes.
"""

import itertools
import json
import random
from types import SimpleNamespace

import pytest

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.nodes.log_times import LOG_TIMES_FILE
from splitbrain.harness.nodes.output import NodeOutput, OutputSpan
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.record.node_logs import record_log_positions, record_log_rules
from splitbrain.harness.runner.run_log_file import read_run_log
from splitbrain.harness.util.units import SECOND
from tests.harness.analysis.test_liveness import NODES, Store, either, error, fail_share, kill, record, refusal
from tests.support.harness import corpus
from tests.support.harness.scripted_run import NIL, PANIC
from tests.support.sampling import tiered_params

pytestmark = pytest.mark.slow

ALL = ("read", "write", "cas")
FAULTS = (kill(3, 4), kill(15, 16, number=2))
LATE = 17  # The lasting defects begin after the last fault, and so after the delays.
CHANGES = ("second defect", "more clients", "unreadable log", "longer log")


class SlowTimeouts(Store):
    def __init__(self, misbehave, seed):
        super().__init__(misbehave)
        self.draw = random.Random(seed).uniform

    def _schedule_report(self, delay_ns, report):
        is_timeout = any(each.error == "timeout" for each in getattr(report, "attempts", ()))
        super()._schedule_report(round(self.draw(0.5, 1.5) * SECOND) if is_timeout else delay_ns, report)


def hang(rng):
    """Everything times out, apart from a few requests in the middle."""
    answers = itertools.count(-rng.choice([0, 1, 5]))

    def misbehave(_request, node, seconds):
        is_lucky = seconds > 9 and next(answers) < 0
        return error(node, "timeout") if 4 <= seconds < 14 and not is_lucky else None

    return misbehave


def fail_at(name, make_attempt, kinds):
    return lambda request, node, at: make_attempt(node) if node == name and request.f in kinds and at > LATE else None


SERVICE_DEFECTS = {
    "hang": hang,
    "late recovery": lambda rng: fail_share(1, kinds=ALL, start=4, end=rng.uniform(8, 14)),
    "no reads at a node": lambda _: fail_at("n2", error, ("read",)),
    "refusing node": lambda _: fail_at("n3", refusal, ("read",)),
    "no updates": lambda _: fail_share(1, kinds=("write", "cas"), start=LATE),
    "no cas": lambda _: fail_share(1, lambda node: error(node, "no index"), ("cas",), start=LATE),
    "dead cluster": lambda _: fail_share(1, kinds=ALL, start=LATE),
}
DEFECTS = (*SERVICE_DEFECTS, "panic", "replicas")
# The requests of each fail anyway under these, so that nothing could show it.
MASKS = {"refusing node": {"dead cluster"}, "hang": {"late recovery"}, "late recovery": {"hang"}}


def record_run(folder, seed, defects, change=""):
    behaviours = [SERVICE_DEFECTS[name](random.Random(seed)) for name in defects if name in SERVICE_DEFECTS]
    clients = random.Random(seed).randint(20, 60) if change == "more clients" else 6
    log = record(SlowTimeouts(either(*behaviours), seed), FAULTS, seconds=20, clients=clients)
    if "replicas" in defects:
        log.findings.append(Finding(Outcome.VIOLATION, Check.REPLICAS, evidence="n1 and n2 differ in key r1"))
    outputs = {node: NodeOutput(folder / node) for node in NODES}
    for node, output in outputs.items():
        (folder / node).mkdir(parents=True)
        output.mark_serving()
        text = "INFO serving\n"
        if change == "longer log":
            text += "".join(f"INFO applied entry {index}\n{NIL}" for index in range(1500))
        text += PANIC if "panic" in defects and node == "n1" else ""
        (folder / node / "stderr.log").write_text(text)
        (folder / node / LOG_TIMES_FILE).write_text(json.dumps(["stderr.log", log.times.start_ns + SECOND, len(text)]))
    record_log_rules(log, SimpleNamespace(log_errors=(), log_ignore=(), expected_crashes=(), fails_fast=False))
    record_log_positions(log, outputs, log.times.start_ns + log.last_completion_ns)
    if change == "unreadable log":
        (folder / "n3/stderr.log").unlink()
    return log


def assert_no_better(before, after):
    """An outage's signature may gain or lose details. Its rule stays."""

    def name(signature):
        return "/".join(signature.split("/")[:2])

    failures = [each for each in after.findings if each.is_failure]
    assert failures
    assert after.outcome == Outcome.VIOLATION or before.outcome != Outcome.VIOLATION
    kept = [compute_finding_signature(each) for each in (*failures, *after.symptoms)]
    kept += [each.signature for each in after.lowered if each.part_of]
    assert {name(compute_finding_signature(each)) for each in before.findings if each.is_failure} <= set(
        map(name, kept)
    )


@pytest.mark.parametrize("seed", tiered_params(range(144), gate=range(12)))
def test_change_keeps_every_failure(tmp_path, seed):
    rng = random.Random(seed)
    defect, change = DEFECTS[seed % len(DEFECTS)], CHANGES[seed % len(CHANGES)]
    other = rng.choice([each for each in DEFECTS if each != defect and each not in MASKS.get(defect, ())])
    before = analyze_run(record_run(tmp_path / "before", seed, [defect]))
    assert before.outcome == Outcome.VIOLATION
    defects = [defect, other] if change == "second defect" else [defect]
    assert_no_better(before, analyze_run(record_run(tmp_path / "after", seed, defects, change)))


def test_unreadable_log_keeps_the_failures_of_real_runs(tmp_path):
    red = [name for name in corpus.list_names() if "\nviolation: " in (corpus.CORPUS / f"{name}.txt").read_text()]
    for name in random.Random(1).sample(red, 4):
        log = read_run_log(corpus.unpack(name, tmp_path))
        before = analyze_run(log)
        log.nodes.logs.spans["n1"].insert(0, OutputSpan(tmp_path / "missing.log", 0, 1, served=True))
        after = analyze_run(log)
        assert_no_better(before, after)
        assert Check.LOG in [each.check for each in after.skipped_checks]

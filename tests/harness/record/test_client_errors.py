"""Tests that a bug in the adapter is shown with its line, and is never taken for a violation by the store."""

import json
import queue
from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.adapters.api import Node, System
from splitbrain.harness.adapters.clients.adapter_bugs import PersistentErrorDetector
from splitbrain.harness.adapters.clients.threads import ClientGroup
from splitbrain.harness.cluster import Completion, OperationAttempt, OperationRequest
from splitbrain.harness.commands.run_output import print_run_result
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.record.client_errors import FailedOperation, list_most_frequent_errors
from splitbrain.harness.reports.run_report import render_report
from splitbrain.harness.runner import real_cluster_session
from splitbrain.harness.runner.run import run_scenario
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.util.units import SECOND
from tests.support.harness.fake_cluster import FakeCluster, correct_response

BUG = "KeyError: 'value' (mine.py:12, in read)"
FAILED_BY_BUG = OperationAttempt("n1", error="KeyError: 'value'", body={"adapter_error": BUG})


class BuggyAdapter(System):
    def read(self, node, key):
        if key == "missing field":
            return {}["value"]
        if key == "not a number":
            return int(key)
        if key == "passed on":
            raise ValueError("the store is busy")
        raise TimeoutError

    def write(self, node, key):  # The parameter `value` is missing on purpose.
        pass


def run_first_attempt(f, key, value=None):
    results = queue.SimpleQueue()
    group = ClientGroup(BuggyAdapter(), [Node("n1", 1, "127.0.0.1", 1, Path())], "n1", results.put)
    group.start_client(iter([OperationRequest(0, "c0-1", f, key, value, "", SECOND // 5, SECOND)]))
    return results.get(timeout=60).attempts[0]


@pytest.mark.parametrize("key, name", [("missing field", "KeyError"), ("not a number", "ValueError")])
def test_programming_error_is_marked_with_its_line_and_logged(key, name, capsys):
    error = run_first_attempt("read", key).adapter_error
    assert error.startswith(name)
    assert "(test_client_errors.py:" in error
    assert capsys.readouterr().err.count("Traceback") == 1


def test_wrong_method_signature_is_reported_at_the_method():
    line = BuggyAdapter.write.__code__.co_firstlineno
    assert run_first_attempt("write", "k", 1).adapter_error.endswith(f"(test_client_errors.py:{line}, in write)")


@pytest.mark.parametrize("key", ["passed on", "timeout"])
def test_errors_of_the_store_are_not_blamed_on_the_adapter(key):
    assert run_first_attempt("read", key).adapter_error is None


@pytest.fixture
def run_with(tmp_path, monkeypatch):
    def run_with_responses(respond):
        """Runs against a cluster in virtual time. `respond(request, seconds)` returns None for a correct response."""
        cluster = FakeCluster()

        def respond_or_default(request, state):
            return respond(request, cluster.now() / SECOND) or correct_response(request, state)

        cluster.respond = respond_or_default
        monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", lambda **_: cluster)
        plan = Plan(seconds=12.0, rate=100.0, concurrency=10, recovery_seconds=1.0, out=str(tmp_path))
        return run_scenario(generate_scenario(plan), SilentProgress(), report=False)

    return run_with_responses


def test_method_that_keeps_raising_stops_the_run_early(run_with):
    result = run_with(lambda request, _: FAILED_BY_BUG if request.f == "read" else None)
    assert result.outcome == "infrastructure"
    assert f"the adapter is wrong: read operations keep raising {BUG}" in result.reasons[0]
    assert not any(finding.check == "requirement" for finding in result.findings)
    last_event = json.loads(Path(result.run, "history.jsonl").read_text().splitlines()[-1])
    assert last_event["t"] < 3 * SECOND


def test_final_reads_that_fail_in_the_adapter_are_not_a_liveness_violation(run_with):
    def respond(request, seconds):
        return msgspec.structs.replace(FAILED_BY_BUG, node=request.preferred_node) if seconds > 12 else None

    result = run_with(respond)
    assert result.outcome == "infrastructure"
    assert BUG in result.reasons[0]


def test_adapter_error_on_one_key_does_not_hide_that_no_other_key_is_served(run_with):
    def respond(request, seconds):
        if seconds <= 12:
            return None
        return FAILED_BY_BUG if request.key == "r0" else OperationAttempt("n1", error="timeout")

    result = run_with(respond)
    assert (result.outcome, result.findings[0].check) == ("violation", "liveness")
    assert any(error.in_adapter for error in result.client_errors)


def test_rare_programming_error_does_not_stop_a_run():
    detector = PersistentErrorDetector(SECOND)
    for second in range(20):
        assert not detector.record_error("read", second * SECOND, healthy=True)
        for _ in range(100):
            detector.record_success("read")


@pytest.mark.thorough
@pytest.mark.slow
def test_reads_that_never_worked_are_not_a_liveness_violation(run_with, capsys):
    result = run_with(lambda *_: OperationAttempt("n1", error="wrong <password>"))
    assert result.outcome == "inconclusive"
    assert "--rate" not in " ".join(result.reasons)
    print_run_result(result)
    assert f"{result.client_errors[0].count} x wrong <password>" in capsys.readouterr().out
    assert "<td>wrong &lt;password&gt;</td>" in render_report(Path(result.run))


def test_reads_that_stop_working_are_a_liveness_violation(run_with):
    result = run_with(lambda _, seconds: OperationAttempt("n1", error="timeout") if seconds > 12 else None)
    assert (result.outcome, result.findings[0].check) == ("violation", "liveness")


def test_pass_shows_programming_errors_that_occurred_only_under_faults(run_with, capsys):
    def respond(request, seconds):
        if 5 < seconds < 7:
            return FAILED_BY_BUG if request.f == "read" else OperationAttempt("n1", error="timeout")
        return None

    result = run_with(respond)
    assert result.outcome == "pass", result.reasons
    print_run_result(result)
    printed = capsys.readouterr().out
    assert f"adapter bug: {BUG} in read" in printed
    assert "x timeout" not in printed


def test_programming_error_is_shown_even_if_a_later_attempt_succeeds(tmp_path, monkeypatch):
    class RetryAfterBugCluster(FakeCluster):
        def submit(self, request):
            attempts = (FAILED_BY_BUG,) if request.f == "read" else ()
            self._schedule_report(
                0, Completion(request.worker, request.op, (*attempts, correct_response(request, self._state)))
            )

    monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", lambda **_: RetryAfterBugCluster())
    plan = Plan(seconds=10.0, rate=100.0, concurrency=10, faults=(), out=str(tmp_path))
    result = run_scenario(generate_scenario(plan), SilentProgress(), report=False)
    assert result.outcome == "pass"
    assert [(error.message, error.in_adapter) for error in result.client_errors] == [(BUG, True)]


def test_adapter_check_warnings_are_printed_with_the_outcome(run_with, monkeypatch, capsys):
    monkeypatch.setattr("splitbrain.harness.runner.run.check_adapter", lambda *_: {"warnings": ["read() returns None"]})
    print_run_result(run_with(lambda *_: None))
    assert "caution     adapter check: read() returns None" in capsys.readouterr().out


def test_errors_that_differ_only_in_ids_are_counted_together():
    messages = ["key r1 is locked", "key r22 is locked", "status 500", "status 503"]
    failed = [FailedOperation(0, "register", "read", (OperationAttempt("n1", error=message),)) for message in messages]
    counts = [(error.message, error.count) for error in list_most_frequent_errors(failed)]
    assert counts == [("key r1 is locked", 2), ("status 500", 1), ("status 503", 1)]


def test_an_error_with_line_breaks_is_shown_as_one_line():
    failed = [FailedOperation(0, "register", "read", (OperationAttempt("n1", error="status 502:\r\nno storage\n"),))]
    assert [error.message for error in list_most_frequent_errors(failed)] == ["status 502: no storage"]

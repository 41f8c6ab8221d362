"""Runs steps of the adapter check once on a running cluster, and records which of them have to be repeated."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Sequence
from difflib import get_close_matches
from functools import partial

import msgspec

from splitbrain.harness.adapter_check.cluster_test_fixture import (
    CheckFixture,
    NodeCrashedError,
    NoResponseError,
)
from splitbrain.harness.adapter_check.declared_methods import list_operation_methods
from splitbrain.harness.adapter_check.findings import AdapterFinding, FindingCollector
from splitbrain.harness.adapter_check.step_catalog import CheckStep
from splitbrain.harness.adapters.clients.adapter_bugs import IGNORED_HTTP_ERROR
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.record.client_errors import CAS_REJECTIONS
from splitbrain.harness.util.errors import HostError

# If an operation in a check step fails, the step is tried at least this many times. A single failure proves little,
# because on a busy machine the store may be electing a new leader.
MIN_STEP_ATTEMPTS = 3
FIRST_ELECTION_SECONDS = 10.0
STEP_RETRY_INTERVAL_SECONDS = 0.3
# Matches the errors that always indicate a bug in the adapter, no matter how the store responded.
ADAPTER_BUG_ERRORS = re.compile(
    f"(Attribute|Import|ModuleNotFound|Name|NotImplemented|UnboundLocal)Error|{IGNORED_HTTP_ERROR}"
)


class ClusterCheckResult(msgspec.Struct):
    """The result of testing an adapter on one cluster.

    It lists the problems found. It also lists the steps that must run again, because a problem counts only if it
    recurs.
    """

    collector: FindingCollector
    steps_run: list[str] = []
    steps_to_repeat: list[CheckStep] = []
    """The check steps that found a problem, and those that never ran because the check stopped early."""
    partly_run_steps: list[CheckStep] = []
    """The check steps that found no problem, but ran after another step had found one.

    These steps may have skipped the adapter method that seemed broken.
    """
    command: list[str] = []
    called_methods: set[str] = set()
    is_complete: bool = False


def run_adapter_check_steps(
    fixture: CheckFixture,
    print_message: Callable[[str], None],
    steps: Sequence[CheckStep],
    confirmed_findings: Collection[AdapterFinding],
) -> ClusterCheckResult:
    """Runs the check steps in order. Stops early if an operation never gets a response, or if a node crashes.

    `confirmed_findings` names the adapter methods that are known to be broken. The steps skip those methods, because
    calling them would make correct methods look broken too.
    """
    collector = FindingCollector(fixture.capabilities)
    collector.findings += confirmed_findings
    collector.notes += _find_misspelled_methods(fixture.capabilities.methods)
    result = ClusterCheckResult(collector)
    election_seconds = fixture.scale_timeout(FIRST_ELECTION_SECONDS)
    for index, step in enumerate(steps):
        earlier_finding_count = len(collector.findings)
        try:
            if not _is_step_applicable(fixture, step, election_seconds):
                continue
            print_message(step.description)
            result.steps_run.append(step.description)
            _retry_until_responsive(partial(step.check, fixture, collector), fixture, election_seconds)
        except (NoResponseError, ClusterError) as error:
            _record_aborted_step(fixture, collector, error)
            result.steps_to_repeat += steps[index:]
            return result
        except HostError as error:
            result.steps_run = [description for description in result.steps_run if description != step.description]
            collector.notes.append(f"{step.description} could not be tried: {error}")
        if len(collector.findings) > earlier_finding_count:
            result.steps_to_repeat.append(step)
        elif len(collector.findings) > len(confirmed_findings):
            result.partly_run_steps.append(step)
        # Stop allowing extra time for an election. That time was needed because a new cluster may have no leader yet.
        # Now that a step has finished without disrupting the cluster, assume that a leader exists.
        if not step.is_disruptive:
            election_seconds = 0.0
    result.is_complete = True
    return result


def _find_misspelled_methods(methods: Sequence[str]) -> list[str]:
    """Returns a note for each adapter method whose name looks like a misspelling of an unimplemented operation."""
    operations = list_operation_methods()
    notes = []
    for method in sorted(set(methods) - operations - {"ready"}):
        if matches := get_close_matches(method, operations - set(methods), n=1, cutoff=0.8):
            notes.append(f"{method}() is not an operation: did you mean {matches[0]}()?")
    return notes


def _is_step_applicable(fixture: CheckFixture, step: CheckStep, election_seconds: float) -> bool:
    if not fixture.has_methods(*step.required_methods) or (step.needs_network_control and not fixture.network):
        return False
    # `applies_to` may send operations to the store, to learn which transactions the store supports. Those operations
    # fail while there is no leader, so retry the call.
    return bool(_retry_until_responsive(partial(step.applies_to, fixture), fixture, election_seconds))


def _record_aborted_step(
    fixture: CheckFixture, collector: FindingCollector, error: NoResponseError | ClusterError
) -> None:
    """Records the error that aborted a check step as a problem with the adapter.

    The problem is only a warning if the store may have caused the error. If a node exited, and the adapter declares
    that its nodes exit by design (`fails_fast`), only a note is added.
    """
    if isinstance(error, NoResponseError) and str(error).startswith(tuple(CAS_REJECTIONS)):
        cause = "the store compares wrongly"
        if len(fixture.cluster.nodes) > 1:
            cause = "the nodes do not share their data (a store without replication needs --nodes 1)"
        problem = f"is refused although the expected value was just written: {error}"
        collector.add_finding(error.method, problem, "Compare the value in the form in which it is stored", cause)
    elif isinstance(error, NoResponseError):
        is_adapter_bug = ADAPTER_BUG_ERRORS.match(str(error)) or fixture.sends_no_request(error.method, error.value)
        store_explanation = None if is_adapter_bug else "the store does not respond"
        problem = f"gets no response although there is no fault: {error}"
        collector.add_finding(error.method, problem, "Fix this method first", store_explanation)
    elif isinstance(error, NodeCrashedError):
        if fixture.capabilities.fails_fast:
            collector.notes.append(f"the check needs running nodes, even if the adapter sets `fails_fast`: {error}")
        else:
            problem = f"starts nodes that do not keep running: {error}"
            advice = "See the logs of the nodes, and set `fails_fast = True` if the store exits by design"
            collector.add_finding("command", problem, advice, "the store has crashed")
    else:
        message = str(error).removeprefix("the adapter is wrong: ")
        collector.findings.append(AdapterFinding(method="", location="", problem=message, advice=""))


def _retry_until_responsive(action: Callable[[], object], fixture: CheckFixture, election_seconds: float) -> object:
    """Calls `action` until it no longer raises `NoResponseError`, and returns its result.

    Gives up once `election_seconds` have passed and at least MIN_STEP_ATTEMPTS attempts have failed.
    """
    deadline = fixture.now_seconds() + election_seconds
    attempt_count = 0
    while True:
        attempt_count += 1
        try:
            return action()
        except NoResponseError:
            if attempt_count >= MIN_STEP_ATTEMPTS and fixture.now_seconds() > deadline:
                raise
            fixture.poll_cluster(STEP_RETRY_INTERVAL_SECONDS)

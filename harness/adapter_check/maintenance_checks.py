"""Checks an adapter's maintenance actions, such as compaction, and its `local_state` method.

Each check first writes some data to the cluster.
"""

from __future__ import annotations

from splitbrain.harness.adapter_check.cluster_test_fixture import (
    POLL_INTERVAL_SECONDS,
    CheckFixture,
    NoResponseError,
    expected_read_result,
)
from splitbrain.harness.adapter_check.findings import FindingCollector
from splitbrain.harness.adapters.clients.results import format_value
from splitbrain.harness.adapters.cluster_admin_actions import MAINTENANCE_TIMEOUT_SECONDS
from splitbrain.harness.adapters.loader import AdapterError, AdapterProgrammingError
from splitbrain.workloads.adapter_checks import REPLICATION_TIMEOUT_SECONDS

# How long reads may keep failing after a maintenance action such as a compaction, which may trigger an election.
RECOVERY_TIMEOUT_SECONDS = 10.0
FIX_ACTION_ADVICE = "Fix the method, or remove it from `maintenance`"


def check_maintenance_actions(fixture: CheckFixture, collector: FindingCollector) -> None:
    """Checks that each maintenance action, such as compaction, works on some node and leaves the data unchanged."""
    for action in fixture.capabilities.maintenance:
        samples = write_sample_data(fixture)
        _check_action_completes(fixture, collector, action)
        for read, key, expected in samples:
            actual = _read_after_recovery(fixture, read, key, expected)
            if actual != expected:
                problem = (
                    f"changes the data: {read}() then returns {format_value(actual)} instead of"
                    f" {format_value(expected)}"
                )
                advice = "List only actions that keep all data in `maintenance`"
                collector.add_finding(action, problem, advice, "the store loses data during this action")


def write_sample_data(fixture: CheckFixture) -> list[tuple[str, str, object]]:
    """Writes one register and one list, if the adapter supports them.

    Returns (name of the read method, key, expected value) for each.
    """
    samples = []
    for read, update in fixture.read_update_pairs:
        key, value = fixture.new_key(), fixture.new_value()
        fixture.run_or_raise(update, key, value)
        samples.append((read, key, expected_read_result(read, value)))
    return samples


def _check_action_completes(fixture: CheckFixture, collector: FindingCollector, action: str) -> None:
    """Checks that a maintenance action, such as a compaction, completes on at least one node."""
    last_error = None
    for node in fixture.cluster.nodes:
        try:
            if fixture.call_adapter(node, action, fixture.scale_timeout(MAINTENANCE_TIMEOUT_SECONDS)) is not False:
                return
        except AdapterProgrammingError as error:
            collector.add_finding(action, f"raises {error}", FIX_ACTION_ADVICE)
            return
        except AdapterError as error:
            last_error = error
    if last_error is None:
        collector.notes.append(f"{action}() returns False on every node, so maintenance faults do nothing with it")
    else:
        problem = f"completes on no node: {last_error}"
        collector.add_finding(action, problem, FIX_ACTION_ADVICE, "the store refuses this action")


def _read_after_recovery(fixture: CheckFixture, read: str, key: str, expected: object) -> object:
    """Reads a key until it has the value `expected` or time runs out, and returns the last value.

    Failed reads are retried while the store recovers. Raises `NoResponseError` if they still fail at the deadline.
    """
    deadline = fixture.now_seconds() + fixture.scale_recovery_timeout(RECOVERY_TIMEOUT_SECONDS)
    while True:
        try:
            return fixture.read_until_equal(read, key, expected, home=fixture.home)
        except NoResponseError:
            if fixture.now_seconds() > deadline:
                raise
            fixture.poll_cluster(POLL_INTERVAL_SECONDS)


def check_local_state_has_written_keys(fixture: CheckFixture, collector: FindingCollector) -> None:
    """Checks that the written keys appear in each node's copy of the data, as the adapter's `local_state` returns it.

    Each node gets some time to catch up. A problem only adds a note to the report and does not fail the adapter,
    because a node that lacks a key may be a bug of the store, which the run should judge.
    """
    keys = {key for _, key, _ in write_sample_data(fixture)}
    operator = fixture.cluster.context.admin
    deadline = fixture.now_seconds() + REPLICATION_TIMEOUT_SECONDS
    for node in fixture.nodes:
        while (state := operator.fetch_local_state(node)) is None or not keys <= state.keys():
            if fixture.now_seconds() > deadline:
                if state is not None:
                    problem = f"local_state({node}) lacks the key {min(keys - state.keys())!r}, which was written"
                elif errors := operator.recent_errors(["local_state"]):
                    problem = errors[0]
                else:
                    problem = f"local_state({node}) returns no dict"
                collector.notes.append(f"{problem}; to compare replicas, it must return a dict from key to value")
                return
            fixture.poll_cluster(POLL_INTERVAL_SECONDS)

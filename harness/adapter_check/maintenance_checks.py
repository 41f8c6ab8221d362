"""Checks an adapter's maintenance actions and its `local_state`, each on a cluster that holds some data."""

from __future__ import annotations

from splitbrain.harness.adapter_check.findings import AdapterFindings
from splitbrain.harness.adapter_check.fixture import FRESH_SECONDS, LOOK_SECONDS, CheckFixture, NoResponseError, holding
from splitbrain.harness.adapters.cluster_operator import MAINTENANCE_TIMEOUT_SECONDS
from splitbrain.harness.adapters.loader import AdapterError, AdapterProgrammingError
from splitbrain.harness.adapters.return_values import format_value

RECOVERY_SECONDS = 10.0  # after an action, which may force an election


def check_maintenance(bench: CheckFixture, findings: AdapterFindings) -> None:
    """Each action must work on some node, and must leave the data as it was."""
    for action in bench.offer.maintenance:
        written = _write_samples(bench)
        _call_action(bench, findings, action)
        for read, key, expected in written:
            actual = _read_after_recovery(bench, read, key, expected)
            if actual != expected:
                problem = f"changes the data: {read}() then returns {format_value(actual)} instead of {format_value(expected)}"
                advice = "List only actions that keep all data in `maintenance`"
                findings.add(action, problem, advice, "the store loses data during this action")


def _write_samples(bench: CheckFixture) -> list[tuple[str, str, object]]:
    """Writes a register and a list, as far as the adapter can. Returns the read method, key and value of each."""
    samples = []
    for read, write in bench.pairs:
        key, value = bench.key(), bench.number()
        bench.need(write, key, value)
        samples.append((read, key, holding(read, value)))
    return samples


def _call_action(bench: CheckFixture, findings: AdapterFindings, action: str) -> None:
    """Calls the action on one node after the other, until it completes."""
    last_error = None
    for node in bench.nodes:
        try:
            if bench.ask(node, action, MAINTENANCE_TIMEOUT_SECONDS * max(1.0, bench.offer.time_scale)) is not False:
                return
        except AdapterProgrammingError as error:
            findings.add(action, f"raises {error}", "Fix the method, or remove it from `maintenance`")
            return
        except AdapterError as error:
            last_error = error
    if last_error is None:
        findings.notes.append(f"{action}() returns False on every node, so maintenance faults do nothing with it")
    else:
        advice = "Fix the method, or remove it from `maintenance`"
        findings.add(action, f"completes on no node: {last_error}", advice, "the store refuses this action")


def _read_after_recovery(bench: CheckFixture, read: str, key: str, expected: object) -> object:
    """Reads until the value is the expected one, or time is up. Raises `Unclear` if the store does not respond."""
    deadline = bench.now() + RECOVERY_SECONDS * max(1.0, bench.offer.time_scale)
    while True:
        try:
            return bench.until(read, key, expected, home=bench.home, seconds=FRESH_SECONDS)
        except NoResponseError:
            if bench.now() > deadline:
                raise
            bench.wait(LOOK_SECONDS)


def check_local_state(bench: CheckFixture, findings: AdapterFindings) -> None:
    """Every node's state should come to hold a key that was written.

    A problem is only a note, because an older adapter may have a method of this name that serves another purpose.
    """
    keys = {key for _, key, _ in _write_samples(bench)}
    operator = bench.cluster.context.admin
    deadline = bench.now() + FRESH_SECONDS
    for node in bench.nodes:
        while (state := operator.fetch_local_state(node)) is None or not keys <= state.keys():
            if bench.now() > deadline:
                if state is None:
                    problem = next(
                        iter(operator.recent_errors(["local_state"])), f"local_state({node}) returns no dict"
                    )
                else:
                    problem = f"local_state({node}) lacks the key {min(keys - state.keys())!r}, which was written"
                findings.notes.append(f"{problem}; to compare replicas, it must return a dict from key to value")
                return
            bench.wait(LOOK_SECONDS)

"""Checks an adapter's support for watches on a healthy cluster.

This covers the method `watch_changes`, and the revision numbers that `write` and `delete` return.
"""

from __future__ import annotations

from typing import Any

from splitbrain.harness.adapter_check.cluster_test_fixture import REPLICATION_TIMEOUT_SECONDS, CheckFixture
from splitbrain.harness.adapter_check.findings import FindingCollector
from splitbrain.harness.adapters.validate_operation_results import format_value
from splitbrain.harness.adapters.watch_api import WATCH_METHOD

ADVICE = "Compare the method with its description in docs/watches.md"


class WatchFailedError(Exception):
    """A watch has ended with an error. The exception's message is the text of that error."""


def check_watches(fixture: CheckFixture, collector: FindingCollector) -> None:
    """Checks that a watch on a key prefix delivers the changes of matching keys, and no others.

    Three changes are tested: a write before the watch starts, a write during the watch, and a delete that a resumed
    watch must deliver.
    """
    try:
        _check_changes(fixture, collector)
    except WatchFailedError as error:
        # A broken watch causes only a warning, and the other checks go on, because the user may not need watches. For
        # example, a user may subclass etcd's adapter to add authentication, and never update the inherited watch
        # method.
        problem = f"fails although there is no fault: {error}"
        collector.add_finding(WATCH_METHOD, problem, ADVICE, "the store does not serve watches")


def _check_changes(fixture: CheckFixture, collector: FindingCollector) -> None:
    prefix = f"{fixture.new_key()}."
    steps = (
        ("write", f"{prefix}a", fixture.new_value(), False, "for a write before the watch"),
        ("write", f"{prefix}b", fixture.new_value(), False, "for a write during the watch"),
        ("delete", f"{prefix}a", None, True, "for a delete, after resuming"),
    )
    for f, key, value, resume, situation in steps:
        fixture.run_or_raise("write", fixture.new_key(), fixture.new_value())
        revision = fixture.run_or_raise(f, key, value)
        if type(revision) is not int:
            # This write or delete did not return its revision, perhaps because a subclass has overridden the method.
            # Add a note instead of failing the adapter, because only the `watch` workload needs revisions.
            collector.notes.append(f"{f}() does not return the revision of its change, which the workload watch needs")
            return
        changes = _receive_changes(fixture, prefix, revision, resume=resume)
        if changes != [[revision, key, value]]:
            problem = f"yields {format_value(changes)} instead of {format_value([[revision, key, value]])} {situation}"
            collector.add_finding(WATCH_METHOD, problem, ADVICE, "the store's watch is wrong")
            return
    _check_delete_of_missing_key(fixture, collector, prefix)


def _check_delete_of_missing_key(fixture: CheckFixture, collector: FindingCollector, prefix: str) -> None:
    """Checks that the adapter's `delete` does not claim to have changed anything if the key does not exist.

    The harness treats any number that `delete` returns as the revision of a change, and expects watches to deliver that
    change. A faulty adapter may return a count of keys or the store's current revision instead. A run would then blame
    the store for losing a change that never happened.
    """
    key, last_key = f"{prefix}missing", f"{prefix}c"
    revision = fixture.run_or_raise("delete", key)
    if type(revision) is not int:
        return
    last_revision = fixture.run_or_raise("write", last_key, fixture.new_value())
    if [revision, key, None] not in _receive_changes(fixture, prefix, last_revision, resume=False):
        problem = f"returns {revision} for a key that does not exist, but no watch delivers such a change"
        collector.add_finding("delete", problem, "Return None if nothing was deleted", "the store's watch is wrong")


def _receive_changes(fixture: CheckFixture, prefix: str, revision: int, *, resume: bool) -> list[Any]:
    """Collects the changes that a watch delivers, until it has delivered the change at `revision` or time runs out.

    Progress notifications are ignored, because a buggy store may send one ahead of the change. This check looks only
    for bugs in the adapter, and leaves bugs in the store to `splitbrain run`.
    """
    request = {"watcher": 0, "until": revision, "resume": resume}
    deadline = fixture.now_seconds() + REPLICATION_TIMEOUT_SECONDS
    changes: list[Any] = []
    while all(change[0] < revision for change in changes) and fixture.now_seconds() < deadline:
        result = fixture.run_operation(WATCH_METHOD, prefix, request)
        if not result.is_ok:
            raise WatchFailedError(result.error)
        changes += [event for event in result.value["events"] if isinstance(event, list)]
        request = {"watcher": 0}
    return changes

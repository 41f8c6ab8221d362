"""A finding of the adapter check counts only if it shows twice, and the logs of the nodes are then kept."""

from __future__ import annotations

import itertools
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from splitbrain.harness.adapter_check import outage_checks
from splitbrain.harness.adapter_check.cluster_test_fixture import NoResponseError
from splitbrain.harness.adapter_check.conformance import (
    INCOMPLETE_CHECK_WARNING,
    AdapterCheckResult,
    run_adapter_check,
)
from splitbrain.harness.adapter_check.findings import FindingCollector
from splitbrain.harness.adapter_check.step_catalog import CheckFunction, CheckStep
from splitbrain.harness.adapters.catalog import PreparedAdapter, find_and_set_up_adapter
from splitbrain.harness.cluster import ClusterError, NodeEvent
from splitbrain.harness.topology import make_uniform_topology
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.units import SECOND

ADAPTER = """
from splitbrain.systems import System

class MyStore(System):
    def read(self, node, key):
        pass
"""


class IdleCluster:
    """A fake cluster without processes, whose nodes have written one small and one large file."""

    def __init__(self, adapter: PreparedAdapter, folder: Path, reports: list[Any]) -> None:
        self.adapter = adapter
        self.topology = adapter.capabilities.describe_topology(("n1", "n2", "n3"))
        self.backend = SimpleNamespace(network=None, list_caveats=list, no_network_reason="this cluster has no network")
        self.overrun_error = None
        self.client_processes = SimpleNamespace(called_methods=set(), call_adapter=lambda *_, **__: ["my-store"])
        self._reports = reports
        self._seconds = itertools.count()
        (folder / "nodes").mkdir()
        (folder / "nodes/stderr.log").write_text("out of memory")
        (folder / "nodes/large").write_bytes(bytes(2 << 20))

    def now(self) -> int:
        """Advances the clock by a second on each call."""
        return next(self._seconds) * SECOND

    def poll(self, _until_ns: int) -> list[Any]:
        return self._reports

    def close(self) -> None:
        """Does nothing, because there are no processes."""


@pytest.fixture(scope="module")
def loaded_adapter(tmp_path_factory: pytest.TempPathFactory) -> PreparedAdapter:
    file = tmp_path_factory.mktemp("adapter") / "my_store.py"
    file.write_text(ADAPTER)
    return find_and_set_up_adapter(str(file), "", {"cluster": "local"}, print)


@pytest.fixture
def adapter(loaded_adapter: PreparedAdapter, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> PreparedAdapter:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return loaded_adapter


def run_on_idle_cluster(
    adapter: PreparedAdapter,
    *checks: CheckFunction,
    reports: tuple[Any, ...] = (),
    disruptive_check: CheckFunction | None = None,
) -> AdapterCheckResult:
    def open_cluster(*, adapter: PreparedAdapter, folder: Path, **_: Any) -> Any:
        return IdleCluster(adapter, folder, list(reports))

    steps = [CheckStep(f"check {number}", check) for number, check in enumerate(checks)]
    if disruptive_check:
        steps.append(CheckStep("disruptive check", disruptive_check, is_disruptive=True))
    return run_adapter_check(adapter, open_cluster, print, steps)


def make_failing_check(times: int, store_explanation: str | None = None, method: str = "read") -> CheckFunction:
    """Returns a check that has a finding in its first `times` runs."""
    runs = itertools.count()

    def check(_fixture: object, collector: FindingCollector) -> None:
        if next(runs) < times:
            collector.add_finding(method, "is wrong", "Fix it", store_explanation)

    return check


def test_a_finding_that_shows_once_is_only_a_note(adapter: PreparedAdapter) -> None:
    result = run_on_idle_cluster(adapter, make_failing_check(1))
    assert (result.findings, result.warnings) == ([], [])
    (note,) = [note for note in result.notes if "read()" in note]
    assert note.startswith("this happened once, and not again: read() (my_store.py:5) is wrong.")


def test_a_finding_that_shows_twice_counts_and_keeps_the_small_logs(adapter: PreparedAdapter) -> None:
    result = run_on_idle_cluster(adapter, make_failing_check(2))
    assert [finding.message for finding in result.findings] == ["read() (my_store.py:5) is wrong. Fix it"]
    saved_files = [file for file in Path(result.log_folder).rglob("*") if file.is_file()]
    assert {file.name for file in saved_files} == {"stderr.log"}
    assert saved_files[0].read_text() == "out of memory"


def make_check_that_needs(method: str, check: CheckFunction) -> CheckFunction:
    """Returns a check that is skipped if `method` has a finding."""

    def run_unless_skipped(fixture: Any, collector: FindingCollector) -> None:
        if not collector.has_finding_for(method):
            check(fixture, collector)

    return run_unless_skipped


def test_a_finding_that_shows_once_does_not_hide_a_mistake_from_later_steps(adapter: PreparedAdapter) -> None:
    check_write = make_check_that_needs("read", make_failing_check(2, method="write"))
    result = run_on_idle_cluster(adapter, make_failing_check(1), check_write)
    assert [finding.method for finding in result.findings] == ["write"]


def test_a_crash_on_the_other_cluster_does_not_hide_a_mistake_from_later_steps(adapter: PreparedAdapter) -> None:
    def crash(_fixture: object, _collector: object) -> None:
        raise NoResponseError("is_leader", "timeout")

    check_write = make_check_that_needs("read", make_failing_check(2, method="write"))
    result = run_on_idle_cluster(adapter, make_failing_check(1), check_write, disruptive_check=crash)
    assert [finding.method for finding in result.findings] == ["write"]
    assert not result.is_complete


def test_repeated_steps_do_not_turn_a_confirmed_mistake_into_a_warning(adapter: PreparedAdapter) -> None:
    check_freshness = make_check_that_needs("read", make_failing_check(2, "the store is stale"))
    result = run_on_idle_cluster(adapter, make_failing_check(2), make_failing_check(1, method="cas"), check_freshness)
    assert ([finding.method for finding in result.findings], result.warnings) == (["read"], [])


@pytest.mark.parametrize("explanations", [(None, "the store is stale"), ("the store is stale", None)])
def test_a_warning_on_one_cluster_does_not_hide_a_mistake_on_the_other(adapter, explanations) -> None:
    check, disruptive_check = (make_failing_check(2, explanation) for explanation in explanations)
    result = run_on_idle_cluster(adapter, check, disruptive_check=disruptive_check)
    assert ([finding.method for finding in result.findings], result.warnings) == (["read"], [])


def test_an_internal_error_on_one_cluster_cancels_the_steps_on_the_other(adapter: PreparedAdapter) -> None:
    cancellations = []

    def await_cancellation(fixture: Any, _collector: object) -> None:
        cancellations.append(fixture._cancelled.wait(timeout=120))
        fixture.poll_cluster(9)

    def raise_internal_error(_fixture: object, _collector: object) -> None:
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        run_on_idle_cluster(adapter, await_cancellation, disruptive_check=raise_internal_error)
    assert cancellations == [True]


@pytest.mark.parametrize("usual, once", [(None, "the store is stale"), ("the store is stale", None)])
def test_a_warning_and_a_mistake_do_not_confirm_each_other(adapter, usual, once) -> None:
    explanations = itertools.chain([usual, once], itertools.repeat(usual))

    def check_read(_fixture: object, collector: FindingCollector) -> None:
        collector.add_finding("read", "is wrong", "Fix it", next(explanations))

    result = run_on_idle_cluster(adapter, check_read)
    (finding,) = [*result.findings, *result.warnings]
    assert finding.is_warning == (usual is not None)
    assert sum(note.startswith("this happened once, and not again") for note in result.notes) == 1


def test_a_repeated_mistake_replaces_a_confirmed_warning(adapter: PreparedAdapter) -> None:
    round_numbers = itertools.count()

    def check_read(_fixture: object, collector: FindingCollector) -> None:
        round_number = next(round_numbers)
        collector.add_finding("read", "is wrong", "Fix it", "the store is stale" if round_number < 2 else None)
        if round_number > 0:  # This new finding forces a third round.
            collector.add_finding("write", "is wrong", "Fix it")

    result = run_on_idle_cluster(adapter, check_read)
    assert {finding.method for finding in result.findings} == {"read", "write"}
    assert result.warnings == []


def test_a_step_that_this_machine_cannot_run_is_not_counted(adapter: PreparedAdapter) -> None:
    def need_missing_feature(_fixture: object, _collector: object) -> None:
        raise HostError("no raw sockets")

    result = run_on_idle_cluster(adapter, need_missing_feature, make_failing_check(0))
    assert result.steps_run == ["check 1"]
    assert "check 0 could not be tried: no raw sockets" in result.notes


def test_a_dismissed_finding_does_not_confirm_a_later_one(adapter: PreparedAdapter) -> None:
    result = run_on_idle_cluster(adapter, make_failing_check(1), make_check_that_needs("read", make_failing_check(1)))
    assert (result.findings, result.warnings) == ([], [])


def test_the_check_is_incomplete_if_each_round_has_a_new_finding(adapter: PreparedAdapter) -> None:
    numbers = itertools.count()

    def fail_in_a_new_way(_fixture: object, collector: FindingCollector) -> None:
        collector.add_finding(f"method{next(numbers)}", "is wrong", "Fix it")

    result = run_on_idle_cluster(adapter, fail_in_a_new_way)
    assert (result.findings, result.is_complete) == ([], False)
    assert not result.has_passed
    assert result.metadata["warnings"] == [INCOMPLETE_CHECK_WARNING]
    assert list(Path(result.log_folder).rglob("stderr.log"))
    assert any(note.startswith("the check is incomplete") for note in result.notes)


def test_a_mistake_that_alternates_between_two_methods_is_confirmed(adapter: PreparedAdapter) -> None:
    methods = itertools.cycle(["read", "write"])

    def blame_next_method(_fixture: object, collector: FindingCollector) -> None:
        collector.add_finding(next(methods), "is wrong", "Fix it")

    assert [finding.method for finding in run_on_idle_cluster(adapter, blame_next_method).findings] == ["read"]


def test_a_finding_is_retried_although_a_method_that_it_needs_has_a_confirmed_finding(adapter: PreparedAdapter) -> None:
    runs = itertools.count()

    def check_cas_and_write(_fixture: object, collector: FindingCollector) -> None:
        if next(runs) > 0 and not collector.has_finding_for("write"):
            collector.add_finding("cas", "is wrong", "Fix it")
        collector.add_finding("write", "is wrong", "Fix it")

    result = run_on_idle_cluster(adapter, check_cas_and_write)
    assert {finding.method for finding in result.findings} == {"write", "cas"}


def test_the_steps_after_a_confirmed_finding_are_not_repeated(adapter: PreparedAdapter) -> None:
    steps_run = []
    run_on_idle_cluster(adapter, make_failing_check(2), lambda _fixture, _collector: steps_run.append("second"))
    assert steps_run == ["second"]


def test_a_finding_that_the_store_may_have_caused_is_a_warning_with_both_explanations(adapter: PreparedAdapter) -> None:
    result = run_on_idle_cluster(adapter, make_failing_check(2, "the store loses data"))
    assert result.findings == []
    (warning,) = result.metadata["warnings"]
    assert "Either the store loses data, or the adapter is wrong" in warning


def test_a_crash_of_the_store_is_only_a_warning(adapter: PreparedAdapter) -> None:
    crash = NodeEvent(node="n1", kind="process-exited", at=0, fields={"code": 139, "last_lines": ["SIGSEGV"]})
    result = run_on_idle_cluster(adapter, lambda fixture, _: fixture.poll_cluster(9), reports=(crash,))
    assert result.findings == []
    assert not result.is_complete
    assert [warning.method for warning in result.warnings] == ["command"]
    assert "n1 exited unexpectedly (exit 139); its last lines: SIGSEGV" in result.warnings[0].problem


@pytest.mark.parametrize(
    "error, is_adapter_bug",
    [
        ("AttributeError: 'Node' object has no attribute 'adress' (my_store.py:6, in connect)", True),
        ("ignored-http-error: read() (my_store.py:5) ignored a response with status 421", True),
        ("timeout (my_store.py:6, in read)", False),
    ],
)
def test_an_operation_that_never_succeeds_is_a_warning_unless_its_error_shows_an_adapter_bug(
    adapter: PreparedAdapter, error: str, *, is_adapter_bug: bool
) -> None:
    def get_no_response(_fixture: object, _collector: object) -> None:
        raise NoResponseError("read", error)

    result = run_on_idle_cluster(adapter, get_no_response)
    (finding,) = result.findings if is_adapter_bug else result.warnings
    assert finding.problem == f"gets no response although there is no fault: {error}"


def test_a_mismatch_is_a_response(adapter: PreparedAdapter, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(IdleCluster, "nodes", ("n1", "n2", "n3"), raising=False)

    def get_mismatch(_fixture: object, _collector: object) -> None:
        raise NoResponseError("cas", "cas-mismatch")

    (warning,) = run_on_idle_cluster(adapter, get_mismatch).warnings
    assert "respon" not in warning.message
    assert "--nodes 1" in warning.message


def test_steps_after_an_aborted_step_run_in_the_next_round(adapter: PreparedAdapter) -> None:
    errors = [ClusterError("a client died")]
    steps_run = []

    def fail_once(_fixture: object, _collector: object) -> None:
        if errors:
            raise errors.pop()

    result = run_on_idle_cluster(adapter, fail_once, lambda _fixture, _collector: steps_run.append("second"))
    assert (result.findings, steps_run) == ([], ["second"])


@pytest.mark.parametrize("durable", [True, False])
def test_the_leader_is_killed_for_a_failover_only_if_the_store_is_durable(
    *, durable: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    killed: list[str] = []
    capabilities = SimpleNamespace(durable=durable, method_locations={})
    fixture = SimpleNamespace(
        capabilities=capabilities,
        topology=make_uniform_topology(("n1", "n2"), has_leader=True),
        now_seconds=float,
        scale_timeout=float,
    )
    monkeypatch.setattr(outage_checks, "_poll_leaders", lambda *_: (["n1"], []))
    monkeypatch.setattr(outage_checks, "_measure_failover", lambda _fixture, _collector, leader: killed.append(leader))
    outage_checks.check_single_leader(cast("Any", fixture), FindingCollector(cast("Any", capabilities)))
    assert killed == ["n1"] * durable

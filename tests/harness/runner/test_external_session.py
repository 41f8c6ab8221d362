"""A full or evicting external store ends the run, and is blamed only for what came before."""

import json
import socket
from itertools import count
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from splitbrain.harness.adapters.bystanders import Capacity, is_full_store_error
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.capacity_monitor import CapacityMonitor, StoreFullError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.footprint import estimate_written_bytes
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.series import open_series
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.workloads.catalog import BUILT_IN_WORKLOADS
from tests.support.harness import filling_store


@pytest.mark.parametrize("when_full", ["refuse", "evict"])
@pytest.mark.parametrize("has_bug", [False, pytest.param(True, marks=pytest.mark.thorough)])
def test_a_full_store_ends_the_series(tmp_path, when_full, has_bug):
    progress = SilentProgress()
    progress.print_message = Mock()
    with socket.create_server(("127.0.0.1", 0)) as node, open_series() as series:
        plan = Plan(
            system=filling_store.__file__,
            options=(f"when_full={when_full}", f"has_bug={has_bug}"),
            cluster="elsewhere",
            at=(f"127.0.0.1:{node.getsockname()[1]}",),
            i_own=("127.0.0.1",),
            nodes=1,
            workloads=("append",),
            faults=(),
            seconds=20.0,
            concurrency=1,
            out=str(tmp_path),
        )
        (result,) = series.run_each(range(2), lambda _: run_plan(plan, progress, report=False))
    assert result.outcome == (Outcome.VIOLATION if has_bug else Outcome.INFRASTRUCTURE), result.reasons
    assert sum("the store is full" in reason for reason in result.reasons) == 1
    assert Path(result.run, "after-eviction.jsonl").exists() == (when_full == "evict")
    prefix = json.loads(Path(result.run, "footprint.json").read_text())["prefix"]
    assert f"MB under the prefix {prefix}" in str(progress.print_message.call_args_list)


def test_a_nearly_full_store_gets_no_load():
    with pytest.raises(StoreFullError, match="nearly full: n1 has 500 kB left"):
        CapacityMonitor(lambda _: Capacity(500_000), count().__next__).start(["n1"], Mock())


@pytest.mark.parametrize("counts, since_ns", [([5, 5, 5], None), ([5, 0, 0], None), ([5, 5, 6, 6], 1), ([5, 2], 0)])
def test_only_new_evictions_count_also_across_a_restart(counts, since_ns):
    monitor = CapacityMonitor(Mock(side_effect=[Capacity(evicted_keys=n) for n in counts]), count().__next__)
    for _ in counts:
        monitor.check_node("n1")
    assert monitor.evictions_since_ns == since_ns


def test_an_eviction_after_the_last_poll_is_noticed():
    monitor = CapacityMonitor(measure := Mock(return_value=Capacity()), count().__next__)
    monitor.start(["n1"], Mock())
    measure.return_value = Capacity(evicted_keys=1)
    monitor.finish()
    assert monitor.error


def test_a_node_that_cannot_be_measured_is_named(caplog):
    monitor = CapacityMonitor(Mock(side_effect=ClusterError("NOPERM")), count().__next__)
    monitor.start(["n1"], Mock())
    assert "NOPERM" in caplog.text
    assert "NOPERM" in monitor.list_caveats()[0]


def test_large_values_dominate_the_estimate():
    plan = Plan(system="mine.py", workloads=("ordered",))
    assert estimate_written_bytes(plan) > 5 * estimate_written_bytes(replace(plan, skip_requests=("value:large",)))


def test_the_variants_of_other_workloads_are_known_to_be_harmless():
    """Only those of `ordered` and of clients can be withheld from an external cluster."""
    kinds = {kind for workload in BUILT_IN_WORKLOADS if workload.name != "ordered" for kind in workload.request_kinds}
    assert kinds == {
        *("cas", "cas:missing-key", "delete", "revoke", "expire", "persist", "write:permanent"),
        *("write:if-absent", "write:if-exists", "add:timed", "delete:timed", "read:exists"),
        "scan:timed",  # It is withheld together with `scan`.
    }


@pytest.mark.parametrize(
    "error",
    [
        *("ERR Out of memory", "SERVER_ERROR out of memory storing object", "IO error: Max allowed space was reached"),
        *("quota exceeded", "PutObject: 403 QuotaExceeded", "ENOSPC", "out of disk space", "store is full"),
        *("HTTP 507", "507", "OSError: the store answered 507"),
    ],
)
def test_errors_of_a_full_store(error):
    assert is_full_store_error(error)


@pytest.mark.parametrize("error", ["ThrottlingQuotaExceeded", "rate quota exceeded", "no key 507", "queue is full"])
def test_errors_of_a_store_with_room(error):
    assert not is_full_store_error(error)

"""Tests that each fault type takes effect and heals on real nodes, without the cost of a whole run for each."""

import time
from contextlib import closing

import pytest
from msgspec.structs import replace

from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import generate_scenario
from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES
from tests.support.harness.installed_stores import skip_unless_installed
from tests.support.harness.local_clusters import (
    INTERMEDIATE_PHASES,
    TIMEOUT_SECONDS,
    ClusterObserver,
    eventually,
    make_write_request,
    open_cluster_in,
)

pytestmark = pytest.mark.slow

# A compound fault needs a run, which compound/test_sick_leaders.py makes.
BUILTIN_STORE_TYPES = [name for name in SCHEDULABLE_TYPES if name not in {"hold", "compound"}]
PENDING_PHASES = {FaultPhase.REQUESTED, FaultPhase.INSTALLED}
VARIANTS = {"restart": "restart:rolling"}  # The other restarts report their effect only when they are healed.


@pytest.fixture(scope="module")
def observer(cache, tmp_path_factory):
    with closing(open_cluster_in(tmp_path_factory.mktemp("run"), families=BUILTIN_STORE_TYPES)) as cluster:
        yield ClusterObserver(cluster)


def can_all_clients_write(observer):
    requests = [make_write_request(worker, node, 1, 1.0) for worker, node in enumerate(observer.cluster.node_ids)]
    completions = [observer.run_request(request) for request in requests]
    return all(any(attempt.succeeded for attempt in completion.attempts) for completion in completions)


def try_fault(observer, fault):
    """Returns whether the fault has taken effect. If so, it must also heal."""
    since = len(observer.reports)
    observer.inject(fault)
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while PENDING_PHASES.issuperset(observer.phases(fault)) and time.monotonic() < deadline:
        can_all_clients_write(observer)  # Many faults need requests to act on.
    observer.heal(fault)
    observer.await_report(lambda _: not INTERMEDIATE_PHASES.issuperset(observer.phases(fault)), since)
    if has_taken_effect := FaultPhase.TOOK_EFFECT in observer.phases(fault):
        observer.await_phase(fault, FaultPhase.HEAL_CONFIRMED)
    eventually(lambda: can_all_clients_write(observer), "writes after the fault")
    return has_taken_effect


def assert_takes_effect_and_heals(observer, fault_type):
    """An election can make a fault miss, but five misses in a row are no bad luck."""
    if unsupported := observer.cluster.check_fault_support(fault_type):
        pytest.skip(unsupported.reason)
    plan = Plan(nodes=3, faults=(VARIANTS.get(fault_type, fault_type),), other_build="current")
    fault = generate_scenario(plan).faults[0]
    tries = [replace(fault, id=f"{fault_type}-{number}") for number in range(1, 6)]
    eventually(lambda: can_all_clients_write(observer), "writes before the fault")
    assert any(try_fault(observer, each) for each in tries), [observer.phases(each) for each in tries]


@pytest.mark.parametrize("fault_type", BUILTIN_STORE_TYPES)
def test_fault_of_the_builtin_store(observer, fault_type):
    observer.restore_cluster()
    assert_takes_effect_and_heals(observer, fault_type)


def test_hold_of_etcd(tmp_path):
    skip_unless_installed("etcd")
    adapter = find_and_set_up_adapter("etcd", "", {"cluster": "local", "seed": 1}, print)
    with closing(open_cluster_in(tmp_path, adapter, families=["hold"])) as cluster:
        assert_takes_effect_and_heals(ClusterObserver(cluster), "hold")

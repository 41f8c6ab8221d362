"""Lists the steps of the adapter check in their order, with the conditions under which each one runs."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import msgspec

from splitbrain.harness.adapter_check import (
    lost_response_checks,
    maintenance_checks,
    operator_checks,
    outage_checks,
    value_checks,
)
from splitbrain.harness.adapter_check.cluster_test_fixture import (
    CheckFixture,
)
from splitbrain.harness.adapter_check.declared_methods import list_operation_methods
from splitbrain.harness.adapter_check.findings import FindingCollector
from splitbrain.harness.adapter_check.operation_result_checks import (
    check_operation_results,
    list_supported_operation_sequences,
)
from splitbrain.harness.adapter_check.sample_updates import find_write_that_works_on_empty_key
from splitbrain.harness.adapters.loader import AdapterCapabilities
from splitbrain.workloads.catalog import WORKLOADS

CheckFunction = Callable[[CheckFixture, FindingCollector], None]


class CheckStep(msgspec.Struct, frozen=True):
    """One step of the adapter check, and the conditions under which it runs, such as the adapter methods it needs."""

    description: str
    check: CheckFunction
    required_methods: tuple[str, ...] = ()
    needs_network_control: bool = False
    applies_to: Callable[[CheckFixture], object] = lambda _fixture: True
    """Returns a true value if the adapter has something for this step to check."""
    is_disruptive: bool = False
    """Whether the step kills or partitions nodes. Such steps run on a second cluster, in parallel with the others."""
    min_nodes: int = 1
    tests_client: bool = True
    """False if the step is about how nodes start and are administered."""


def _has_registers_or_lists(fixture: CheckFixture) -> bool:
    return bool(fixture.read_update_pairs)


def list_steps() -> list[CheckStep]:
    return [*_list_essential_steps(), *_OPERATOR_STEPS]


def _list_essential_steps() -> list[CheckStep]:
    checks = dict.fromkeys(check for workload in WORKLOADS.values() for check in workload.adapter_checks)
    workload_steps = [CheckStep(check.description, check.run, check.required_methods) for check in checks]
    return [*_BASIC_STEPS, *workload_steps, *_GENERAL_STEPS]


def list_steps_before_run(capabilities: AdapterCapabilities) -> list[CheckStep]:
    """Leaves out the tests of the client if all of it is one of Splitbrain's protocol clients.

    It also leaves out the operator's requests, which take long, and which the run may never send.
    """
    steps = _list_essential_steps()
    inherited = capabilities.protocol.inherited_methods if capabilities.protocol else ()
    operations = list_operation_methods()
    if not inherited or not operations.intersection(capabilities.methods).issubset(inherited):
        return steps
    if capabilities.compose and not (
        capabilities.has_leader or capabilities.has_local_state or capabilities.maintenance
    ):
        return []  # Not even `command` is the adapter's own.
    # As one group, the steps need only one cluster.
    return [msgspec.structs.replace(step, is_disruptive=True) for step in steps if not step.tests_client]


# These come first, because most other steps rely on registers or lists.
_BASIC_STEPS = (
    CheckStep("writing and reading values", value_checks.check_register_reads_and_writes, ("write", "read")),
    CheckStep("comparing and setting values", value_checks.check_compare_and_set, ("cas", "write", "read")),
    CheckStep("appending to lists", value_checks.check_list_reads_and_appends, ("append", "elements")),
)
_GENERAL_STEPS = (
    CheckStep(
        "reading through another node",
        value_checks.check_nodes_share_data,
        ("write", "read"),
        applies_to=lambda fixture: fixture.capabilities.protocol and len(fixture.nodes) > 1,
        tests_client=False,
    ),
    CheckStep("trying all other operations", check_operation_results, applies_to=list_supported_operation_sequences),
    CheckStep(
        "reading what other clients write",
        value_checks.check_reads_are_fresh,
        applies_to=_has_registers_or_lists,
    ),
    CheckStep(
        "tracing which nodes clients contact",
        value_checks.check_clients_use_all_nodes,
        needs_network_control=True,
        applies_to=find_write_that_works_on_empty_key,
    ),
    CheckStep(
        "sending requests of several clients at once",
        value_checks.check_concurrent_clients,
        applies_to=_has_registers_or_lists,
    ),
    CheckStep(
        "delaying responses",
        lost_response_checks.check_late_responses,
        needs_network_control=True,
        applies_to=_has_registers_or_lists,
    ),
    CheckStep(
        "cutting clients off",
        lost_response_checks.check_isolated_clients,
        needs_network_control=True,
        applies_to=find_write_that_works_on_empty_key,
    ),
    CheckStep(
        "dropping responses",
        partial(lost_response_checks.check_lost_responses, reset_connections=False),
        needs_network_control=True,
        applies_to=find_write_that_works_on_empty_key,
    ),
    CheckStep(
        "resetting connections before their responses",
        partial(lost_response_checks.check_lost_responses, reset_connections=True),
        needs_network_control=True,
        applies_to=find_write_that_works_on_empty_key,
    ),
    CheckStep(
        "reading the local state of each node",
        maintenance_checks.check_local_state_has_written_keys,
        applies_to=lambda fixture: fixture.capabilities.has_local_state,
        tests_client=False,
    ),
    CheckStep(
        "calling the maintenance actions",
        maintenance_checks.check_maintenance_actions,
        applies_to=lambda fixture: fixture.capabilities.maintenance,
        tests_client=False,
    ),
    CheckStep(
        "finding the leader", outage_checks.check_single_leader, ("is_leader",), is_disruptive=True, tests_client=False
    ),
    CheckStep(
        "cutting nodes off from each other",
        outage_checks.check_failed_updates_are_not_applied,
        needs_network_control=True,
        applies_to=find_write_that_works_on_empty_key,
        is_disruptive=True,
        min_nodes=2,
    ),
    CheckStep("killing all nodes", outage_checks.check_restart_of_all_nodes, is_disruptive=True, tests_client=False),
)
# These come last, because a change of members may leave the cluster with fewer nodes.
_OPERATOR_STEPS = tuple(
    CheckStep(description, check, methods, applies_to=operator_checks.find_operated_role, tests_client=False)
    for description, check, methods in (
        ("asking for a snapshot", operator_checks.check_snapshot, ("take_snapshot",)),
        ("transferring the leadership", operator_checks.check_transfer, ("is_leader", "transfer_leadership")),
        ("changing the members", operator_checks.check_membership, ("is_leader", "cluster_members", "change_members")),
    )
)

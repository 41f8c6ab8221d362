"""Tests how plans are validated, fitted to adapters, and formatted as commands."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.harness.adapters.api import System
from splitbrain.harness.adapters.builtin.adapter import Splitbrain
from splitbrain.harness.adapters.declarations.consistency_levels import parse_consistency_model
from splitbrain.harness.adapters.loader import AdapterCapabilities, read_capabilities
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.plan_resolution import resolve_plan
from splitbrain.harness.config.plan_validation import validate_plan
from splitbrain.harness.config.rerun_command import format_run_command
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES
from splitbrain.harness.search.allowed_faults import allowed_variants_by_fault_type
from splitbrain.harness.util.errors import UsageError
from splitbrain.workloads.append import APPEND
from splitbrain.workloads.catalog import WORKLOADS
from tests.support.harness.plans import fit_plan_to_adapter

USER_STORE_PLAN = Plan(system="store.py")


def make_capabilities(methods: tuple[str, ...] = ("read", "write"), **attributes: object) -> AdapterCapabilities:
    """Returns the capabilities of an adapter that has these methods and class attributes."""
    adapter_class = type("UserStore", (System,), {**dict.fromkeys(methods, lambda *_: None), **attributes})
    return read_capabilities(adapter_class())


# --- Validation ---


def test_default_plan_is_valid_and_survives_a_json_round_trip() -> None:
    plan = validate_plan(Plan())
    assert msgspec.json.decode(msgspec.json.encode(plan), type=Plan) == plan


@pytest.mark.parametrize(
    "changes, message",
    [
        ({"workloads": ("registre",)}, "unknown workload 'registre'; did you mean register or txn-rw-register?"),
        ({"workloads": ()}, "no workload was given"),
        ({"workloads": ("append", "append")}, "'append' was given twice"),
        ({"faults": ("kil",)}, "unknown fault 'kil'; did you mean kill?"),
        ({"faults": ("zzz",)}, f"unknown fault 'zzz'; known: {', '.join(sorted((*SCHEDULABLE_TYPES, 'chaos')))}"),
        ({"faults": ("hung-disk",)}, "unknown fault 'hung-disk'; did you mean compound:hung-disk?"),
        ({"cluster": "doker"}, "unknown cluster 'doker'; did you mean docker?"),
        ({"cluster": "extern"}, "unknown cluster 'extern'; did you mean external?"),
        ({"cluster": "external"}, "--cluster external needs --system"),
        ({"nodes": 0}, "--nodes must be between 1 and 25, not 0"),
        ({"nodes": 2}, "faults need at least 3 nodes"),
        ({"seconds": 3.0}, "--time must be between 10 and 86400, not 3"),
        ({"seconds": float("nan")}, "--time must be between"),
        ({"rate": -1.0}, "--rate must be between"),
        ({"concurrency": 0}, "--concurrency must be between"),
        ({"seed": -1}, "--seed must be between"),
        ({"options": ("a=1",)}, "the built-in Raft store has none"),
        ({"system": "etcd", "options": ("a",)}, "--set must be NAME=VALUE, not 'a'"),
        ({"system": "etcd", "options": ("a=1", "a=2")}, "setting 'a' was given twice"),
    ],
)
def test_invalid_plan_is_rejected_with_a_helpful_message(changes: dict[str, Any], message: str) -> None:
    with pytest.raises(UsageError, match=re.escape(message)):
        validate_plan(Plan(**changes))


@pytest.mark.parametrize("cluster", ["external", "elsewhere"])
def test_external_cluster_is_stored_as_elsewhere_and_printed_as_external(cluster: str) -> None:
    plan = validate_plan(Plan(cluster=cluster, system="etcd", at=("db1:2379",), i_own=("db1",)))
    assert plan.cluster == "elsewhere"
    assert "--cluster external " in format_run_command(plan)


@pytest.mark.parametrize("address, advice", [("[::1]:8000", "IPv6"), ("::1", "IPv6"), ("db1", "HOST:PORT")])
def test_wrong_external_address_gets_its_own_advice(address: str, advice: str) -> None:
    with pytest.raises(UsageError, match=advice):
        validate_plan(Plan(cluster="external", system="etcd", at=(address,)))


def test_user_defined_workload_may_be_named_watch(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(WORKLOADS, "watch", msgspec.structs.replace(APPEND, name="watch"))
    assert validate_plan(Plan(workloads=("watch",), explicit_fields=("workloads",))).workloads == ("watch",)


def test_watch_workload_without_a_system_suggests_one() -> None:
    with pytest.raises(UsageError, match=r"has no watches; .* --system etcd"):
        validate_plan(Plan(workloads=("watch",), explicit_fields=("workloads",)))


@pytest.mark.parametrize(
    "changes, message",
    [
        (
            {"adapter_methods": {"add": "collect"}},
            "has the operation 'add', but the built-in Raft store has no request for 'collect'",
        ),
        (
            {"adapter_methods": {"add": "put-in"}},
            "has no request for 'put-in': let `adapter_methods` of the workload name one of ",
        ),
        ({"model": "append"}, "has the operation 'add', but its model 'append' knows only append, read"),
        ({"model": "sets"}, "has no model: unknown model 'sets'"),
    ],
)
def test_workload_without_a_matching_request_or_model_is_rejected(
    changes: dict[str, Any], message: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    fields = {"name": "collect", "model": "grow-only-set", "kinds": ("add", "read"), "update": "add", **changes}
    monkeypatch.setitem(WORKLOADS, "collect", msgspec.structs.replace(APPEND, **fields))
    with pytest.raises(UsageError, match=re.escape(message)):
        validate_plan(resolve_plan(Plan(workloads=("collect",))))


@pytest.mark.parametrize("workload", ["multi", "bank"])
def test_workload_that_cannot_check_the_isolation_level_is_rejected(workload: str) -> None:
    with pytest.raises(UsageError, match=f"{workload}' cannot show whether a store keeps read-committed"):
        validate_plan(Plan(workloads=(workload,), promises="read-committed", explicit_fields=("promises",)))


def test_transactional_workload_is_accepted_with_an_isolation_level() -> None:
    validate_plan(Plan(workloads=("txn-rw-register",), promises="read-committed", explicit_fields=("promises",)))


def test_consistency_models_are_parsed_into_the_names_of_the_checker() -> None:
    assert parse_consistency_model("snapshot isolation") == "snapshot-isolation"
    assert parse_consistency_model("strict serializable") == "linearizable"
    with pytest.raises(UsageError, match=r"is neither one of linearizable, .* did you mean snapshot-isolation"):
        parse_consistency_model("snapshot isolaton")


@pytest.mark.parametrize("seconds", [10.0, 15.0, 30.0, 300.0])
def test_run_of_any_length_has_a_baseline_then_faults_then_a_quiet_end(seconds: float) -> None:
    plan = Plan(seconds=seconds)
    assert 0 < plan.baseline_ns < plan.faults_end_ns < plan.end_ns


# --- The rerun command ---


def test_run_command_has_the_seed_and_all_non_default_options() -> None:
    assert format_run_command(Plan(seed=9)) == "./splitbrain run --seed 9"
    plan = Plan(cluster="docker", faults=(), seconds=15.0, build="bug:no-dedup", seed=3)
    expected = "./splitbrain run --cluster docker --faults none --time 15 --build bug:no-dedup --seed 3"
    assert format_run_command(plan) == expected


def test_adapter_settings_appear_in_the_run_command_and_the_target_name() -> None:
    plan = Plan(system="store.py", options=("flush=2", "note=a, b"))
    assert format_run_command(plan) == "./splitbrain run --system store.py --set flush=2 --set 'note=a, b' --seed 1"
    assert plan.target_name == "store flush=2 note=a, b"


def test_run_command_keeps_all_digits_of_time_and_rate() -> None:
    assert "--time 1234.5678 --rate 12345.67 " in format_run_command(Plan(seconds=1234.5678, rate=12345.67))


# --- Fitting a plan to an adapter ---


@pytest.mark.parametrize(
    "methods, workloads",
    [
        (("read", "write"), ("read-write",)),
        (("read", "write", "append", "elements"), ("read-write", "append")),
        (("enqueue", "dequeue"), ("queue",)),
        (("generate",), ("unique-ids",)),
        (("add", "members"), ("set",)),
        (("read", "write", "cas", "append", "elements", "transact"), ("register", "append", "txn-list-append")),
        (("acquire", "release", "acquire_fenced", "release_fenced", "increase", "total"), ("fenced-lock", "counter")),
    ],
)
def test_default_workloads_follow_from_the_adapter_methods(
    methods: tuple[str, ...], workloads: tuple[str, ...]
) -> None:
    assert fit_plan_to_adapter(USER_STORE_PLAN, make_capabilities(methods)).workloads == workloads


def test_explicit_consistency_model_overrides_the_adapter_default() -> None:
    capabilities = make_capabilities(("transact",), consistency_model="serializable")
    assert fit_plan_to_adapter(USER_STORE_PLAN, capabilities).promises == "serializable"
    explicit = msgspec.structs.replace(USER_STORE_PLAN, promises="read-committed", explicit_fields=("promises",))
    fitted = fit_plan_to_adapter(explicit, capabilities)
    assert fitted.promises == "read-committed"
    assert "--consistency read-committed" in format_run_command(fitted)


def test_compound_faults_are_narrowed_to_those_that_suit_the_store() -> None:
    fitted = fit_plan_to_adapter(Plan(system="store.py", faults=("compound",)), make_capabilities(durable=False))
    assert fitted.faults == ("compound:swizzle",)
    assert fitted.as_requested().faults == ("compound",)


def test_compound_fault_that_needs_a_leader_is_rejected_for_a_leaderless_store() -> None:
    with pytest.raises(UsageError, match="no method `is_leader`"):
        fit_plan_to_adapter(Plan(system="store.py", faults=("compound:handover",)), make_capabilities(durable=False))


def test_client_timeouts_scale_with_the_adapter_timeout() -> None:
    fitted = fit_plan_to_adapter(USER_STORE_PLAN, make_capabilities(client_timeout_seconds=3))
    assert (fitted.operation_timeout_ms, fitted.attempt_timeout_ms) == (3000, 1500)
    assert fitted.as_requested() == USER_STORE_PLAN.as_requested()


def test_chaos_omits_power_cuts_for_a_store_that_does_not_survive_them() -> None:
    messages: list[str] = []
    capabilities = make_capabilities(survives_power_cuts=False)
    plan = fit_plan_to_adapter(Plan(system="store.py", faults=("chaos",)), capabilities, messages.append)
    kinds = allowed_variants_by_fault_type(plan)
    assert {"kill", "power", "disk"} & kinds.keys() == {"kill"}
    assert set(kinds["crash"]) == {"crash:kill", "crash:stall"}
    assert any("leaves out power cuts" in message for message in messages)


def test_chaos_leaves_out_single_kinds() -> None:
    plan = validate_plan(Plan(faults=("chaos", "-members:leader", "-compound:isolated-removal")))
    kinds, all_kinds = map(allowed_variants_by_fault_type, (plan, Plan(faults=("chaos",))))
    missing = {f"-{kind}" for name in all_kinds for kind in all_kinds[name] if kind not in kinds[name]}
    assert missing == set(plan.faults[1:])


@pytest.mark.parametrize("cluster, kind, message", [("local", "leeder", "leader"), ("sim", "leader", "whole fault")])
def test_kind_that_cannot_be_left_out_is_rejected(cluster: str, kind: str, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        validate_plan(Plan(cluster=cluster, faults=("chaos", f"-members:{kind}")))


def test_leaving_out_one_kind_of_power_cut_does_not_enable_the_others() -> None:
    plan = Plan(system="store.py", faults=("chaos", "-power:leader"))
    assert "-power" in fit_plan_to_adapter(plan, make_capabilities(survives_power_cuts=False)).faults


@pytest.mark.parametrize("faults", [("power",), ("chaos", "power:unsynced-names")])
def test_named_power_cuts_are_kept_for_a_store_that_does_not_survive_them(faults: tuple[str, ...]) -> None:
    plan = fit_plan_to_adapter(Plan(system="store.py", faults=faults), make_capabilities(survives_power_cuts=False))
    assert {"power", "disk"} & allowed_variants_by_fault_type(plan).keys() == {"power"}


@pytest.mark.parametrize("cluster", ["sim", "local"])
@pytest.mark.parametrize("faults", [Plan().faults, ("chaos",), ("compound",), ("power", "members")])
def test_the_built_in_adapter_leaves_a_plan_unchanged(cluster: str, faults: tuple[str, ...]) -> None:
    """Seed searches load no adapter. Their seeds must give the same runs as single runs, which do load it."""
    plan = validate_plan(Plan(cluster=cluster, faults=faults))
    messages = []
    assert fit_plan_to_adapter(plan, read_capabilities(Splitbrain()), messages.append) == plan
    assert messages == []


def test_a_subclass_of_the_built_in_adapter_gets_all_workloads_that_fit() -> None:
    capabilities = read_capabilities(type("Derived", (Splitbrain,), {"__module__": __name__})())
    assert {"register", "append", "bank"} <= set(fit_plan_to_adapter(USER_STORE_PLAN, capabilities).workloads)


def test_a_subclass_of_the_built_in_adapter_can_assign_its_workloads(tmp_path: Path) -> None:
    adapter_file = tmp_path / "store.py"
    adapter_file.touch()
    adapter = type("Derived", (Splitbrain,), {"__module__": __name__})()
    adapter.workloads = ["bank"]
    assert fit_plan_to_adapter(Plan(system=str(adapter_file)), read_capabilities(adapter)).workloads == ("bank",)

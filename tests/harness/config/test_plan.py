"""Plans: defaults that work, one clear sentence for what does not."""

from __future__ import annotations

import re
from contextlib import nullcontext
from typing import Any

import msgspec
import pytest

from splitbrain.harness.adapters.api import System
from splitbrain.harness.adapters.consistency_levels import parse_consistency_model
from splitbrain.harness.adapters.loader import read_capabilities
from splitbrain.harness.config.plan import Plan, fit_plan_to_adapter, format_run_command, validate_plan
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES
from splitbrain.harness.search.fault_kinds import allowed_fault_kinds
from splitbrain.harness.util.errors import UsageError
from splitbrain.workloads.append import APPEND
from splitbrain.workloads.catalog import WORKLOADS


def test_the_default_plan_is_a_good_one_and_survives_its_file() -> None:
    plan = validate_plan(Plan())
    assert msgspec.json.decode(msgspec.json.encode(plan), type=Plan) == plan


@pytest.mark.parametrize(
    "change, sentence",
    [
        ({"workloads": ("registre",)}, "unknown workload 'registre'; did you mean register or txn-rw-register?"),
        ({"workloads": ()}, "no workload was given"),
        ({"workloads": ("append", "append")}, "'append' was given twice"),
        ({"faults": ("kil",)}, "unknown fault 'kil'; did you mean kill?"),
        (
            {"faults": ("zzz",)},
            f"unknown fault 'zzz'; known: {', '.join(sorted((*SCHEDULABLE_TYPES, 'chaos')))}",
        ),
        ({"cluster": "doker"}, "unknown cluster 'doker'; did you mean docker?"),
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
def test_a_plan_that_makes_no_sense_is_refused_with_what_is_expected(change: dict[str, Any], sentence: str) -> None:
    with pytest.raises(UsageError) as caught:
        validate_plan(msgspec.structs.replace(Plan(), **change))
    assert sentence in str(caught.value)


def test_the_command_that_runs_it_again_names_what_differs_from_the_defaults_and_the_seed() -> None:
    assert format_run_command(Plan(seed=9)) == "./splitbrain run --seed 9"
    plan = Plan(cluster="docker", faults=(), seconds=15.0, build="bug:no-dedup", seed=3)
    expected = "./splitbrain run --cluster docker --faults none --time 15 --build bug:no-dedup --seed 3"
    assert format_run_command(plan) == expected
    changed = Plan(system="store.py", options=("flush=2", "note=a, b"))
    assert format_run_command(changed) == "./splitbrain run --system store.py --set flush=2 --set 'note=a, b' --seed 1"
    assert changed.target_name == "store flush=2 note=a, b"


@pytest.mark.parametrize("seconds", [10.0, 15.0, 30.0, 300.0])
def test_a_run_has_time_for_its_calibration_its_faults_and_its_end(seconds: float) -> None:
    plan = Plan(seconds=seconds)
    assert 0 < plan.baseline_ns < plan.faults_end_ns < plan.end_ns


def test_the_command_has_every_digit_that_the_schedule_depends_on() -> None:
    assert "--time 1234.5678 --rate 12345.67 " in format_run_command(Plan(seconds=1234.5678, rate=12345.67))


@pytest.mark.parametrize(
    "change, sentence",
    [
        (
            {"asked_as": {"add": "collect"}},
            "has the operation 'add', but the built-in Raft store has no request for 'collect'",
        ),
        ({"asked_as": {"add": "put-in"}}, "has no request for 'put-in': let `asked_as` of the workload name one of "),
        ({"model": "append"}, "has the operation 'add', but its model 'append' knows only append, read"),
        ({"model": "sets"}, "has no model: unknown model 'sets'"),
    ],
)
def test_a_new_workload_is_told_what_it_lacks_before_the_run(
    change: dict[str, Any], sentence: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    new = {"name": "collect", "model": "grow-only-set", "kinds": ("add", "read"), "update": "add"}
    monkeypatch.setitem(WORKLOADS, "collect", msgspec.structs.replace(APPEND, **{**new, **change}))
    with pytest.raises(UsageError, match=re.escape(sentence)):
        validate_plan(Plan(workloads=("collect",)))


@pytest.mark.parametrize(
    "methods,workloads",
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
def test_without_a_choice_the_methods_of_the_adapter_decide(
    methods: tuple[str, ...], workloads: tuple[str, ...]
) -> None:
    adapter = type("Theirs", (System,), dict.fromkeys(methods, lambda *_: None))
    assert fit_plan_to_adapter(Plan(system="theirs.py"), read_capabilities(adapter())).workloads == workloads


def test_one_run_can_be_judged_by_another_level_than_the_adapter_promises() -> None:
    adapter = type("Theirs", (System,), {"transact": lambda *_: None, "promises": "serializable"})
    asked = Plan(system="theirs.py")
    assert fit_plan_to_adapter(asked, read_capabilities(adapter())).promises == "serializable"
    chosen = msgspec.structs.replace(asked, promises="read-committed", explicit_fields=("promises",))
    fitted = fit_plan_to_adapter(chosen, read_capabilities(adapter()))
    assert fitted.promises == "read-committed"
    assert "--consistency read-committed" in format_run_command(fitted)


def test_compound_faults_are_narrowed_to_the_moves_that_suit_the_store() -> None:
    offer = read_capabilities(type("Theirs", (System,), {"read": print, "write": print, "durable": False})())
    fitted = fit_plan_to_adapter(Plan(system="theirs.py", faults=("compound",)), offer)
    assert fitted.faults == ("compound:swizzle",)
    assert fitted.as_requested().faults == ("compound",)
    with pytest.raises(UsageError, match="no method `leads`"):
        fit_plan_to_adapter(Plan(system="theirs.py", faults=("compound:handover",)), offer)


def test_clients_wait_as_long_as_the_adapter_says() -> None:
    asked = Plan(system="theirs.py")
    adapter = type("Theirs", (System,), {"read": print, "write": print, "patience": 3})
    fitted = fit_plan_to_adapter(asked, read_capabilities(adapter()))
    assert (fitted.operation_timeout_ms, fitted.attempt_timeout_ms) == (3000, 1500)
    assert fitted.as_requested() == asked.as_requested()


@pytest.mark.parametrize("workload, suits", [("multi", False), ("bank", False), ("txn-rw-register", True)])
def test_a_workload_that_cannot_tell_whether_a_level_is_kept_is_refused(workload: str, *, suits: bool) -> None:
    plan = Plan(workloads=(workload,), promises="read-committed", explicit_fields=("promises",))
    with (
        nullcontext()
        if suits
        else pytest.raises(UsageError, match=f"{workload}' cannot show whether a store keeps read-committed")
    ):
        validate_plan(plan)


def test_promises_have_the_names_that_the_checker_knows() -> None:
    assert parse_consistency_model("snapshot isolation") == "snapshot-isolation"
    assert parse_consistency_model("strict serializable") == "linearizable"
    with pytest.raises(
        UsageError, match=r"the promise .* is neither one of linearizable, .* did you mean snapshot-isolation"
    ):
        parse_consistency_model("snapshot isolaton")


def test_chaos_makes_no_power_cuts_if_the_store_does_not_promise_to_survive_them() -> None:
    offer = read_capabilities(
        type("Theirs", (System,), {"read": print, "write": print, "survives_power_cuts": False})()
    )
    notes: list[str] = []
    kinds = allowed_fault_kinds(fit_plan_to_adapter(Plan(system="theirs.py", faults=("chaos",)), offer, notes.append))
    assert {"kill", "power", "disk"} & kinds.keys() == {"kill"}
    assert set(kinds["crash"]) == {"crash:kill", "crash:stall"}
    assert any("leaves out power cuts" in note for note in notes)
    for named in (("power",), ("chaos", "power:unsynced-names")):
        assert {"power", "disk"} & allowed_fault_kinds(
            fit_plan_to_adapter(Plan(system="theirs.py", faults=named), offer)
        ).keys() == {"power"}

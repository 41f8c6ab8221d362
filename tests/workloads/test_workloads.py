"""Workloads: pure, repeatable, with unique values and keys that are retired."""

from __future__ import annotations

import msgspec
import pytest

from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op
from splitbrain.workloads.mix import WorkloadMix

KEYED = ("register", "read-write", "append", "pair", "cas")  # others have one object, or name keys in their values


def drive(name: str, seed: int, count: int) -> list[Op]:
    """What a generator asks of a store that answers at once, with a model of the store beside it."""
    generator = WORKLOADS[name].make(seed)
    state: dict[str, object] = {}
    asked = []
    for now in range(count):
        op = generator.next_op(now, 1)
        assert op is not None
        asked.append(op)
        answer = msgspec.structs.replace(op, type="ok")
        match op.f:
            case "read":
                answer = msgspec.structs.replace(answer, value=state.get(op.key))
            case "write":
                state[op.key] = op.value
            case "cas" if state.get(op.key) == op.value[0]:
                state[op.key] = op.value[1]
            case "cas":
                answer = msgspec.structs.replace(op, type="fail")
            case "append":
                state[op.key] = [*state.get(op.key, []), op.value]  # type: ignore[misc]
        generator.observe(answer)
    return asked


@pytest.mark.parametrize("name", [name for name in WORKLOADS if name not in {"unique-ids", "echo"}])
def test_a_generator_depends_on_its_seed_and_what_it_observed_alone(name: str) -> None:
    assert drive(name, 3, 500) == drive(name, 3, 500)
    assert drive(name, 3, 500) != drive(name, 4, 500)


@pytest.mark.parametrize("name", WORKLOADS)
def test_every_kind_of_operation_that_a_pass_asks_for_is_asked_in_the_first_seconds(name: str) -> None:
    assert {op.f for op in drive(name, 1, 300)} == set(WORKLOADS[name].kinds)


@pytest.mark.parametrize("name", [*KEYED, "g-set", "broadcast"])
def test_written_values_are_unique(name: str) -> None:
    written = [op.value[1] if op.f == "cas" else op.value for op in drive(name, 5, 3000) if op.f != "read"]
    assert len(written) == len(set(written))


@pytest.mark.parametrize("name", KEYED)
def test_keys_are_retired_so_that_each_stays_checkable(name: str) -> None:
    asked = drive(name, 2, 4000)
    uses = {key: sum(op.key == key for op in asked) for key in {op.key for op in asked}}
    assert len(uses) > 10
    assert max(uses.values()) <= 200
    assert len({op.key for op in asked[-200:]} & {op.key for op in asked[:200]}) == 0


@pytest.mark.parametrize("name", [*KEYED, "g-set", "broadcast", "g-counter", "pn-counter"])
def test_final_reads_cover_every_key_that_was_used(name: str) -> None:
    generator = WorkloadMix([WORKLOADS[name]], 9)
    used = {generator.next_op(0, 1).key for _ in range(1500)}  # type: ignore[union-attr]
    final = generator.final_ops()
    assert used <= {op.key for op in final}
    assert {op.f for op in final} == {"read"}


@pytest.mark.parametrize("name", WORKLOADS)
def test_a_replay_asks_in_the_end_what_the_run_did(name: str) -> None:
    """It knows all operations, the run only the first of each key."""
    workload, generator = WORKLOADS[name], WorkloadMix([WORKLOADS[name]], 7)
    asked = [op for now in range(900) if (op := generator.next_op(now, 1))]
    final = generator.final_ops()
    assert {op.f for op in final} == {workload.final}
    assert workload.final_ops((op.key, op.value) for op in asked) == final


def test_workloads_that_run_together_never_ask_for_the_same_key() -> None:
    """Each judges its operations alone: what another one did there would look like a wrong answer."""
    whose: dict[str, str] = {}
    for name, workload in WORKLOADS.items():
        generator = workload.make(7)
        asked = [op for now in range(0, 3_000_000_000, 1_000_000) if (op := generator.next_op(now, 1))]
        if workload.kinds == ("txn",):
            keys = {step[1] for op in asked for step in op.value}
        else:
            keys = {op.key for op in asked}
        for key in keys:
            assert whose.setdefault(key, name) == name, key


@pytest.mark.parametrize("name", [name for name, workload in WORKLOADS.items() if workload.kinds == ("txn",)])
def test_no_final_transaction_is_longer_than_stores_take(name: str) -> None:
    generator = WorkloadMix([WORKLOADS[name]], 7)
    for now in range(6000):
        generator.next_op(now, 1)
    assert 2 <= max(len(op.value) for op in generator.final_ops()) <= 100


def test_transactions_append_unique_elements_to_keys_that_are_retired_and_read_them_all_at_the_end() -> None:
    generator = WorkloadMix([WORKLOADS["txn-list-append"]], 9)
    steps = [step for now in range(1500) for step in generator.next_op(now, 1).value]  # type: ignore[union-attr]
    elements = [value for f, _, value in steps if f == "append"]
    assert len(elements) == len(set(elements))
    assert all(value is None for f, _, value in steps if f == "r")
    uses = [sum(key == each for _, each, _ in steps) for key in {key for _, key, _ in steps}]
    assert len(uses) > 10
    assert max(uses) <= 80
    final = [step for op in generator.final_ops() for step in op.value]
    assert {key for _, key, _ in final} == {key for _, key, _ in steps}
    assert {f for f, _, _ in final} == {"r"}


def test_large_sets_are_read_less_often_whatever_the_rate() -> None:
    second = 1_000_000_000
    for rate in (100, 10_000):
        generator, size, read, reads = WORKLOADS["g-set"].make(3), 0, 0, 0
        for count in range(5 * rate):
            op = generator.next_op(count * second // rate, 1)
            assert op is not None
            size, read, reads = (size, read + size, reads + 1) if op.f == "read" else (size + 1, read, reads)
        assert read < 5 * 100_000
        assert reads > 20
        assert rate > 100 or 0.45 < reads / (5 * rate) < 0.55, "half of the operations, as long as the set is small"


def test_a_pn_counter_is_given_negative_amounts_and_a_g_counter_is_not() -> None:
    least = {name: min(op.value for op in drive(name, 1, 300) if op.f == "add") for name in ("g-counter", "pn-counter")}
    assert least == {"g-counter": 1, "pn-counter": -5}


def test_compare_and_set_expects_a_value_that_was_seen_so_that_some_succeed() -> None:
    asked = drive("register", 1, 1000)
    written = {op.value for op in asked if op.f == "write"} | {op.value[1] for op in asked if op.f == "cas"}
    assert all(op.value[0] in written for op in asked if op.f == "cas")


def test_a_mix_asks_both_workloads_on_keys_of_their_own_and_hands_completions_back() -> None:
    mix = WorkloadMix(list(WORKLOADS.values()), 1)
    asked = [mix.next_op(now, 1) for now in range(400)]
    keys = {name: {op.key for op in asked if op is not None and op.workload == name} for name in WORKLOADS}
    assert all(keys.values())
    assert not keys["register"] & keys["append"]
    for op in asked:
        assert op is not None
        mix.observe(msgspec.structs.replace(op, type="ok"))
    assert any(op is not None and op.f == "cas" for op in (mix.next_op(now, 1) for now in range(100)))

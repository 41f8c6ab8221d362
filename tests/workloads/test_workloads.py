"""Tests that the generators are deterministic, write unique values and retire their keys."""

from __future__ import annotations

import msgspec
import pytest

from splitbrain.workloads.catalog import WORKLOADS
from splitbrain.workloads.generator import Op
from splitbrain.workloads.mix import WorkloadMix

# These workloads rotate through keys. Others have a single object, or name their keys in the values of operations.
KEYED = ("register", "read-write", "append", "pair", "cas")


def generate_ops(name: str, seed: int, count: int) -> list[Op]:
    """Returns the operations that a generator produces for a simple in-memory store that responds at once."""
    generator = WORKLOADS[name].generator(seed)
    state: dict[str, object] = {}
    ops = []
    idle_ns = 0
    for now in range(count):
        while (op := generator.next_op(now + idle_ns, 1)) is None and WORKLOADS[name].timer_seconds:
            idle_ns += 50_000_000
        assert op is not None
        ops.append(op)
        completion = msgspec.structs.replace(op, type="ok")
        match op.f:
            case "read":
                completion = msgspec.structs.replace(completion, value=state.get(op.key))
            case "write":
                state[op.key] = op.value
            case "cas" if state.get(op.key) == op.value[0]:
                state[op.key] = op.value[1]
            case "cas":
                completion = msgspec.structs.replace(op, type="fail")
            case "append":
                state[op.key] = [*state.get(op.key, []), op.value]  # type: ignore[misc]
        generator.observe(completion)
    return ops


@pytest.mark.parametrize("name", [name for name in WORKLOADS if name not in {"unique-ids", "echo"}])
def test_generator_depends_only_on_its_seed_and_observations(name: str) -> None:
    assert generate_ops(name, 3, 500) == generate_ops(name, 3, 500)
    assert generate_ops(name, 3, 500) != generate_ops(name, 4, 500)


@pytest.mark.parametrize("name", WORKLOADS)
def test_every_declared_function_is_generated_early(name: str) -> None:
    count = 3000 if WORKLOADS[name].optional_operations else 300  # A pass does not wait for optional ones.
    assert {op.f for op in generate_ops(name, 1, count)} == set(WORKLOADS[name].kinds)


@pytest.mark.parametrize("name", [*KEYED, "g-set", "broadcast"])
def test_written_values_are_unique(name: str) -> None:
    ops = generate_ops(name, 5, 3000)
    written = [op.value for op in ops if op.f not in {"read", "cas"}] + [op.value[1] for op in ops if op.f == "cas"]
    assert len(written) == len(set(written))


@pytest.mark.parametrize("name", KEYED)
def test_keys_are_retired_after_a_limited_number_of_uses(name: str) -> None:
    ops = generate_ops(name, 2, 4000)
    uses = {key: sum(op.key == key for op in ops) for key in {op.key for op in ops}}
    assert len(uses) > 10
    assert max(uses.values()) <= 200
    assert len({op.key for op in ops[-200:]} & {op.key for op in ops[:200]}) == 0


@pytest.mark.parametrize("name", [*KEYED, "g-set", "broadcast", "g-counter", "pn-counter"])
def test_final_reads_cover_every_used_key(name: str) -> None:
    generator = WorkloadMix([WORKLOADS[name]], 9)
    used = {generator.next_op(0, 1).key for _ in range(1500)}  # type: ignore[union-attr]
    final = generator.final_ops()
    assert used <= {op.key for op in final}
    assert {op.f for op in final} == {"read"}


@pytest.mark.parametrize("name", WORKLOADS)
def test_replay_and_original_run_have_the_same_final_operations(name: str) -> None:
    """A replay derives them from all operations, and the original run only from the first one on each key."""
    workload, generator = WORKLOADS[name], WorkloadMix([WORKLOADS[name]], 7)
    ops = [op for now in range(900) if (op := generator.next_op(now, 1))]
    final = generator.final_ops()
    assert {op.f for op in final} == {workload.final}
    assert workload.final_ops((op.key, op.value) for op in ops) == final


@pytest.mark.thorough
def test_workloads_use_disjoint_keys() -> None:
    """Each workload is checked separately, so another workload's update of its key would look like a violation."""
    workload_by_key: dict[str, str] = {}
    for name, workload in WORKLOADS.items():
        generator = workload.generator(7)
        ops = [op for now in range(0, 3_000_000_000, 1_000_000) if (op := generator.next_op(now, 1))]
        if workload.kinds == ("txn",):
            keys = {step[1] for op in ops for step in op.value}
        else:
            keys = {op.key for op in ops}
        for key in keys:
            assert workload_by_key.setdefault(key, name) == name, key


@pytest.mark.parametrize("name", [name for name, workload in WORKLOADS.items() if workload.kinds == ("txn",)])
def test_final_transactions_are_short_enough_for_stores(name: str) -> None:
    generator = WorkloadMix([WORKLOADS[name]], 7)
    for now in range(6000):
        generator.next_op(now, 1)
    assert 2 <= max(len(op.value) for op in generator.final_ops()) <= 100


def test_list_append_uses_unique_elements_retires_keys_and_reads_all_at_the_end() -> None:
    generator = WorkloadMix([WORKLOADS["txn-list-append"]], 9)
    steps = [step for now in range(1500) for step in generator.next_op(now, 1).value]  # type: ignore[union-attr]
    elements = [value for f, _, value in steps if f == "append"]
    assert len(elements) == len(set(elements))
    assert all(value is None for f, _, value in steps if f == "r")
    uses = [sum(key == step_key for _, step_key, _ in steps) for key in {key for _, key, _ in steps}]
    assert len(uses) > 10
    assert max(uses) <= 80
    final = [step for op in generator.final_ops() for step in op.value]
    assert {key for _, key, _ in final} == {key for _, key, _ in steps}
    assert {f for f, _, _ in final} == {"r"}


def test_large_sets_are_read_less_often_at_any_rate() -> None:
    second = 1_000_000_000
    for rate in (100, 10_000):
        generator = WORKLOADS["g-set"].generator(3)
        size = elements_read = reads = 0
        for count in range(5 * rate):
            op = generator.next_op(count * second // rate, 1)
            assert op is not None
            if op.f == "read":
                elements_read += size
                reads += 1
            else:
                size += 1
        assert elements_read < 5 * 100_000
        assert reads > 20
        assert rate > 100 or 0.45 < reads / (5 * rate) < 0.55, "half of the operations on a small set must be reads"


def test_only_pn_counter_gets_negative_amounts() -> None:
    smallest_amounts = {
        name: min(op.value for op in generate_ops(name, 1, 300) if op.f == "add")
        for name in ("g-counter", "pn-counter")
    }
    assert smallest_amounts == {"g-counter": 1, "pn-counter": -5}


def test_cas_expects_a_value_that_was_written_unless_the_key_is_missing() -> None:
    ops = generate_ops("register", 1, 1000)
    written = {op.value for op in ops if op.f == "write"} | {op.value[1] for op in ops if op.f == "cas"}
    first_updates = {op.key: op for op in reversed(ops) if op.f != "read"}
    assert all((op.value[0] in written) != (op is first_updates[op.key]) for op in ops if op.f == "cas")
    assert {op.f for op in first_updates.values()} == {"cas", "write"}


def test_mix_uses_every_workload_and_routes_completions_back() -> None:
    mix = WorkloadMix(list(WORKLOADS.values()), 1)
    ops = [mix.next_op(now, 1) for now in range(400)]
    keys = {name: {op.key for op in ops if op is not None and op.workload == name} for name in WORKLOADS}
    assert all(keys.values())
    assert not keys["register"] & keys["append"]
    for op in filter(None, ops):
        mix.observe(msgspec.structs.replace(op, type="ok"))
    assert any(op is not None and op.f == "cas" for op in (mix.next_op(now, 1) for now in range(100)))

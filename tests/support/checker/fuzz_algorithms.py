"""Compares every checking algorithm with a reference on small random histories, and prints any disagreements.

The histories cover all built-in models and random table-driven ones (`random_models.py`). The reference is
`brute_force.py`, or the model's definition in `naive_checkers.py`. Run it from the root of the repository:

    .venv-selftest/bin/python -m tests.support.checker.fuzz_algorithms 0..1000000 [--model NAME] [--processes N]

A seed gives the same history as long as no model is added, so each disagreement is printed with the command that
reproduces it. The exit status is 1 after a disagreement.
"""

from __future__ import annotations

import argparse
import contextlib
import multiprocessing
import os
import sys
import time
from collections import Counter
from collections.abc import Sequence
from functools import partial
from random import Random
from typing import NamedTuple
from unittest import mock

from splitbrain.checker import Budget, History, Op, check, make_model
from splitbrain.checker.models.base import Model
from splitbrain.checker.models.registers import Register
from tests.checker import test_agreement, test_compiled
from tests.support.checker import atomic_histories as atomic
from tests.support.checker import brute_force as referee
from tests.support.checker import compiled_path as forced
from tests.support.checker import model_operations as families
from tests.support.checker import mutation_checks as battery
from tests.support.checker import naive_checkers as plainly
from tests.support.checker import random_histories as simulate
from tests.support.checker import random_models as tables

TABLE = "table"
"""The name under which random table-driven models are counted."""
INVARIANT_MODELS = {f"{name} (answers)": reference for name, reference in plainly.REFERENCE_CHECKERS.items()}
"""The models that check invariants of results. Some also have a linearizable variant, under their plain name."""
NAMES = (*sorted(atomic.MACHINES), TABLE, *INVARIANT_MODELS)
CHECK_MODULE = sys.modules["splitbrain.checker.check"]  # The package's `check` function hides this module.
VERDICTS = ("valid", "invalid", "unknown", "broken")
EXPLAIN_ONE_IN = 8
"""Explaining an invalid history takes longer than checking it, so only one in this many is explained."""
SEEDS_PER_BATCH = 500
PROGRESS_INTERVAL_SECONDS = 10


class Case(NamedTuple):
    """The test case for a seed. The brute-force search uses `model`, and the checker uses `checked_model`."""

    name: str
    model: Model
    checked_model: Model
    operations: list[Op]


def generate_case(seed: int, model_name: str | None) -> Case:
    """Returns the test case for a seed. Unless `model_name` is given, the seed also selects the model."""
    rng = Random(seed)
    name = model_name or NAMES[seed % len(NAMES)]
    if name in INVARIANT_MODELS:
        model = make_model(INVARIANT_MODELS[name].model)
        return Case(name, model, model, INVARIANT_MODELS[name].generate_operations(rng))
    if name == TABLE:
        model, operations = tables.random_model_and_history(rng)
        return Case(name, model, model, operations)
    machine = atomic.MACHINES[name]
    return Case(name, machine.model, machine.checked_model, _generate_operations(rng, name, machine))


def _generate_operations(rng: Random, name: str, machine: atomic.Machine) -> list[Op]:
    roll = rng.random()
    if isinstance(machine.model, Register):
        if roll < 0.2:
            return battery.highly_concurrent_history(rng)
        if roll < 0.4:
            return battery.unique_value_history(rng)
    if roll < 0.6 and (name in families.SHAPES or name in {"register", "append", "mutex"}):
        return simulate.small_history(rng, machine.model)
    size = atomic.HistorySize(
        operations=rng.randint(1, 8),
        clients=rng.randint(1, 6),
        values=rng.choice([0, 1, 2, 3]),
        unanswered=rng.choice([0.0, 0.2, 0.5]),
        ticks=rng.choice([1, 3, 8]),
    )
    operations = atomic.generate_history(rng, machine, size)
    return atomic.corrupt_responses(rng, operations, rng.choice([0, 1, 2, 4]), machine)


def check_seed(seed: int, model_name: str | None, one_in: int) -> tuple[str, str, list[str]]:
    """Returns the name of the model, the correct verdict, and the disagreements with that verdict.

    Every history goes through `check`. Three more comparisons each run on one in `one_in` histories: the compiled
    algorithms, their pure Python counterparts, and `check` with the algorithms for large histories.
    """
    name, model, checked_model, operations = generate_case(seed, model_name)
    if name in INVARIANT_MODELS:
        expected = INVARIANT_MODELS[name].expected_verdict(operations)
        verdict = check(History(operations), checked_model, workers=1, require_success=False)
        if verdict.verdict == expected:
            return name, expected, []
        return name, expected, [f"check: {verdict.verdict} {verdict.explanation}"]
    rng = Random(~seed)
    compare_compiled = rng.randrange(one_in) == 0
    compare_python = rng.randrange(one_in) == 0
    compare_forced = rng.randrange(one_in) == 0
    skip_explanation = rng.randrange(EXPLAIN_ONE_IN) != 0 and one_in > 1
    partitions: dict[object, list[Op]] = {}
    for op in operations:
        partitions.setdefault(model.partition(op), []).append(op)
    disagreements = []
    is_valid = True
    for partition in partitions.values():
        is_valid &= referee.is_linearizable(model, partition)
        if compare_compiled:
            disagreements += test_compiled.find_disagreements(model, partition)
        if compare_python:
            disagreements += test_agreement.find_disagreements(model, partition)
    with contextlib.ExitStack() as stack:
        if skip_explanation:
            stack.enter_context(mock.patch.object(CHECK_MODULE, "_add_explanation", _skip_explanation))
        if compare_forced:
            has_witness = model is checked_model
            disagreements += forced.find_contradictions(
                checked_model, operations, expected=is_valid, witness=has_witness
            )
        verdict = check(
            History(operations), checked_model, Budget(seconds=None, steps=1 << 20), workers=1, require_success=False
        )
    if not forced.verdict_matches(verdict, expected=is_valid):
        disagreements.append(f"check: {verdict.verdict} by {verdict.way}")
    if is_valid:
        return name, "valid", disagreements
    return name, "invalid", disagreements


def _skip_explanation(*_: object) -> None:
    """Replaces the explanation step. Creating a `Mock` for this would take as long as checking the history."""


def check_batch(
    seeds: range, model_name: str | None, one_in: int
) -> tuple[Counter[tuple[str, str]], list[tuple[int, list[str]]]]:
    """Returns the counts of (model, verdict), and each seed that has disagreements."""
    counts: Counter[tuple[str, str]] = Counter()
    failures = []
    for seed in seeds:
        try:
            name, verdict, disagreements = check_seed(seed, model_name, one_in)
        except Exception as error:  # noqa: BLE001 -- a crash counts as a disagreement
            name = verdict = "broken"
            disagreements = [f"raises {error!r}"]
        counts[name, verdict] += 1
        if disagreements:
            failures.append((seed, disagreements))
    return counts, failures


def _print_failure(seed: int, model_name: str | None, disagreements: list[str]) -> None:
    command = f"python -m tests.support.checker.fuzz_algorithms {seed}..{seed + 1} --share 1"
    if model_name:
        command += f" --model {model_name}"
    print(f"DISAGREEMENT at seed {seed} ({command}): {'; '.join(disagreements)}", flush=True)
    for op in generate_case(seed, model_name).operations:
        print(f"    {op.f} {op.value!r} -> {op.result!r} {op.type} [{op.invoked}, {op.returned}]", flush=True)


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", help="first..last, as 0..1000000 (without the last)")
    parser.add_argument("--model", choices=NAMES, help="default: one after the other")
    parser.add_argument("--processes", type=int, default=os.cpu_count())
    parser.add_argument("--share", type=int, default=4, help="run each extra comparison on one in this many histories")
    options = parser.parse_args(arguments)
    begin, end = (int(number) for number in options.seeds.split(".."))
    batches = [range(start, min(start + SEEDS_PER_BATCH, end)) for start in range(begin, end, SEEDS_PER_BATCH)]
    run_batch = partial(check_batch, model_name=options.model, one_in=options.share)
    start_time = last_progress_time = time.monotonic()
    counts: Counter[tuple[str, str]] = Counter()
    failure_count = 0
    with multiprocessing.get_context("spawn").Pool(options.processes) as pool:
        for batch_counts, failures in pool.imap(run_batch, batches):
            counts += batch_counts
            failure_count += len(failures)
            for seed, disagreements in failures:
                _print_failure(seed, options.model, disagreements)
            if time.monotonic() > last_progress_time + PROGRESS_INTERVAL_SECONDS:
                last_progress_time = time.monotonic()
                rate = counts.total() / (last_progress_time - start_time)
                print(f"{counts.total():,} of {end - begin:,}, {rate:,.0f} a second", file=sys.stderr, flush=True)
    seconds = time.monotonic() - start_time
    print(f"{counts.total():,} histories, seeds {options.seeds}, in {seconds:.0f} s, {failure_count} disagreements")
    for name in sorted({name for name, _ in counts}):
        totals = [f"{counts[name, verdict]:,} {verdict}" for verdict in VERDICTS if counts[name, verdict]]
        print(f"{name}: {', '.join(totals)}")
    if failure_count:
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())

"""Compares the checker with brute force on small random transactional histories, and prints any disagreements.

Run it from the root of the repository:

    .venv-selftest/bin/python -m tests.support.checker.fuzz_transactions 0..200000 [--processes N]

Each seed gives one history of registers or lists, which is checked against half of the consistency models in
`brute_force_transactions.py`. One history in ten is also checked with the `txn` model's search. The exit status is 1
after a disagreement.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import sys
import time
from collections import Counter
from collections.abc import Sequence
from random import Random

from splitbrain.checker import Budget, History, check, make_model
from splitbrain.checker.budget import BudgetMeter
from splitbrain.checker.history import FAIL, INFO, OK
from splitbrain.checker.transactions import analyze
from tests.support.checker import brute_force_transactions as brute
from tests.support.checker import transaction_histories as stores

STRICT = "strict-serializable"
_SEEDS_PER_BATCH = 200
_PROGRESS_INTERVAL_SECONDS = 60
_VERDICTS = {True: "valid", False: "invalid"}
_LEVELS = ("strict", "stale", "snapshot", "committed")


def generate_case(seed: int) -> tuple[str, History]:
    """Returns the name of the model and the history for a seed."""
    rng = Random(seed)
    of_lists = rng.random() < 0.3
    if rng.random() < 0.4:
        history = stores.simulate_store(
            rng,
            rng.choice(_LEVELS),
            transactions=rng.randint(2, 6),
            clients=rng.randint(1, 4),
            keys=rng.randint(1, 3),
            info_rate=0.1,
        )
    else:
        history = _generate_scrambled_history(rng)
    if of_lists:
        return "list-append", history
    return "rw-register", stores.as_registers(history)


def _generate_scrambled_history(rng: Random) -> History:
    """Generates transactions whose reads return arbitrary prefixes of a random order of the appends."""
    count = rng.randint(2, 5)
    keys = "xyz"[: rng.randint(1, 3)]
    appended: dict[str, list[int]] = {key: [] for key in keys}
    bodies = []
    for number in range(count):
        body = [(rng.choice("ar"), rng.choice(keys), 10 * number + index) for index in range(rng.randint(1, 3))]
        bodies.append(body)
        for function, key, value in body:
            if function == "a":
                appended[key].append(value)
    for order in appended.values():
        rng.shuffle(order)
    event_indices = rng.sample(range(2 * count), 2 * count)
    spans = sorted(sorted(event_indices[2 * number : 2 * number + 2]) for number in range(count))
    busy_until: dict[int, int] = {}
    operations = []
    for body, (invoked, returned) in zip(bodies, spans, strict=True):
        mops: list[stores.MicroOperation] = []
        for function, key, value in body:
            if function == "a":
                mops.append(["append", key, value])
            else:
                mops.append(["r", key, appended[key][: rng.randint(0, len(appended[key]))]])
        type_ = rng.choice([OK] * 10 + [INFO, FAIL])
        process = next(process for process in range(count) if busy_until.get(process, -1) < invoked)
        busy_until[process] = returned
        if type_ == INFO:
            busy_until[process] = 2 * count
        operations.append(stores.make_transaction(mops, invoked, returned, type_, process))
    return History(operations)


def check_seed(seed: int) -> tuple[Counter[tuple[str, str]], list[str]]:
    """Returns the counts of (consistency model, verdict) for a seed, and the disagreements with brute force."""
    name, history = generate_case(seed)
    rng = Random(~seed)
    counts: Counter[tuple[str, str]] = Counter()
    disagreements = []
    holds = brute.check_all_models(history)
    meter = BudgetMeter(Budget(seconds=None, steps=1 << 24))
    analysis = analyze.infer_dependencies_and_find_cycles(history, meter, of_lists=name == "list-append")
    for model in {STRICT, *rng.sample(sorted(holds), 8)}:
        decision = analyze.decide_consistency(analysis, model, meter)
        counts[model, decision.verdict] += 1
        if decision.verdict != _VERDICTS[holds[model]]:
            disagreements.append(f"{name} {model}: {decision.verdict}")
    if rng.random() < 0.1:
        verdict = analyze.build_verdict(analysis, name, rng.choice(sorted(holds)), meter)
        wrongly_excluded = [model for model in verdict.consistency["all_not"] if holds.get(model)]
        disagreements += [f"{name}: not {model}, by {verdict.explanation}" for model in wrongly_excluded]
    if rng.random() < 0.1:
        search_verdict = check(history, make_model("txn"), meter.budget, workers=1, require_success=False).verdict
        if search_verdict != _VERDICTS[holds[STRICT]]:
            disagreements.append(f"{search_verdict} by the search of txn, but not by brute force")
    return counts, disagreements


def check_batch(seeds: range) -> tuple[Counter[tuple[str, str]], list[tuple[int, list[str]]]]:
    """Returns the counts of (consistency model, verdict), and each seed that has disagreements."""
    counts: Counter[tuple[str, str]] = Counter()
    failures = []
    for seed in seeds:
        seed_counts, disagreements = check_seed(seed)
        counts += seed_counts
        if disagreements:
            failures.append((seed, disagreements))
    return counts, failures


def _print_failure(seed: int, disagreements: list[str]) -> None:
    print(f"DISAGREEMENT at seed {seed}: {'; '.join(disagreements)}", flush=True)
    _, history = generate_case(seed)
    for op in history:
        print(f"    {op.process} {op.type} {op.result or op.value} [{op.invoked}, {op.returned}]", flush=True)


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", help="first..last, as 0..200000 (without the last)")
    parser.add_argument("--processes", type=int, default=os.cpu_count())
    options = parser.parse_args(arguments)
    begin, end = (int(number) for number in options.seeds.split(".."))
    batches = [range(start, min(start + _SEEDS_PER_BATCH, end)) for start in range(begin, end, _SEEDS_PER_BATCH)]
    last_progress_time = time.monotonic()
    counts: Counter[tuple[str, str]] = Counter()
    failure_count = 0
    with multiprocessing.get_context("spawn").Pool(options.processes) as pool:
        for batch, (batch_counts, failures) in zip(batches, pool.imap(check_batch, batches), strict=True):
            counts += batch_counts
            failure_count += len(failures)
            for seed, disagreements in failures:
                _print_failure(seed, disagreements)
            if time.monotonic() > last_progress_time + _PROGRESS_INTERVAL_SECONDS:
                last_progress_time = time.monotonic()
                print(f"{batch.stop - begin:,} of {end - begin:,}", file=sys.stderr, flush=True)
    print(f"{end - begin:,} histories, seeds {options.seeds}, {failure_count} disagreements")
    for (model, verdict), count in sorted(counts.items()):
        print(f"{model}: {count:,} {verdict}")
    if failure_count:
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())

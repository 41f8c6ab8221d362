"""Random small histories of transactions, judged by the checker and by brute force: `fuzz_orders.py A..B` prints counts and disagreements.

From the root of the clone: `.venv-selftest/bin/python tests/checker/transactions/fuzz_orders.py 0..200000 [--processes N]`. A seed is
a history of registers or lists, judged for half of the consistency models, which `brute.py` decides by their definitions; every tenth one is judged by the search of
`txn` as well. The exit status is 1 if there was a disagreement.
"""

from __future__ import annotations

import argparse
import multiprocessing
import os
import sys
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from random import Random

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).parents[1]))

import brute
import stores

from splitbrain.checker import Budget, History, check, make_model
from splitbrain.checker.budget import BudgetMeter
from splitbrain.checker.history import FAIL, INFO, OK
from splitbrain.checker.transactions import analyze

STRICT = "strict-serializable"
_BATCH = 200
_LEVELS = ("strict", "stale", "snapshot", "committed")


def generate_case(seed: int) -> tuple[str, History]:
    """The model and the history of a seed."""
    draw = Random(seed)
    name = "list-append" if draw.random() < 0.3 else "rw-register"
    if draw.random() < 0.4:
        history = stores.simulate_store(
            draw,
            draw.choice(_LEVELS),
            transactions=draw.randint(2, 6),
            clients=draw.randint(1, 4),
            keys=draw.randint(1, 3),
            unanswered=0.1,
        )
    else:
        history = _scrambled(draw)
    return name, history if name == "list-append" else stores.as_registers(history)


def _scrambled(draw: Random) -> History:
    """Transactions that read any beginning of what some order of appends left."""
    count = draw.randint(2, 5)
    keys = "xyz"[: draw.randint(1, 3)]
    appended: dict[str, list[int]] = {key: [] for key in keys}
    bodies = []
    for number in range(count):
        steps = [(draw.choice("ar"), draw.choice(keys)) for _ in range(draw.randint(1, 3))]
        bodies.append([[function, key, 10 * number + place] for place, (function, key) in enumerate(steps)])
        for function, key, value in bodies[-1]:
            appended[key] += [value] if function == "a" else []
    for order in appended.values():
        draw.shuffle(order)
    places = draw.sample(range(2 * count), 2 * count)
    spans = sorted(sorted(places[2 * number : 2 * number + 2]) for number in range(count))
    busy: dict[int, int] = {}
    operations = []
    for body, (invoked, returned) in zip(bodies, spans, strict=True):
        steps = [
            ["append", key, value]
            if function == "a"
            else ["r", key, appended[key][: draw.randint(0, len(appended[key]))]]
            for function, key, value in body
        ]
        kind = draw.choice([OK] * 10 + [INFO, FAIL])
        process = next(each for each in range(count) if busy.get(each, -1) < invoked)
        busy[process] = returned if kind != INFO else 2 * count
        operations.append(stores.make_transaction(steps, invoked, returned, kind, process))
    return History(operations)


def disagreements(seed: int) -> tuple[Counter[tuple[str, str]], list[str]]:
    """What the checker says of the history of a seed for some consistency models, and where that is wrong."""
    name, history = generate_case(seed)
    draw = Random(~seed)
    counts: Counter[tuple[str, str]] = Counter()
    wrong = []
    expected = brute.check_all_models(history)
    meter = BudgetMeter(Budget(seconds=None, steps=1 << 24))
    analysis = analyze.analyze_history(history, meter, of_lists=name == "list-append")
    for asked in {STRICT, *draw.sample(sorted(expected), 8)}:
        decided = analyze.decide_consistency(analysis, asked, meter).verdict
        counts[asked, decided] += 1
        if decided != ("valid" if expected[asked] else "invalid"):
            wrong.append(f"{name} {asked}: {decided}")
    if draw.random() < 0.1:
        verdict = analyze.build_verdict(analysis, name, draw.choice(sorted(expected)), meter)
        excluded = [model for model in verdict.consistency["all_not"] if expected.get(model)]
        wrong += [f"{name}: not {model}, by {verdict.explanation}" for model in excluded]
    if draw.random() < 0.1:
        searched = check(history, make_model("txn"), meter.budget, workers=1).verdict
        if searched != ("valid" if expected[STRICT] else "invalid"):
            wrong.append(f"{searched} by the search of txn, but not by brute force")
    return counts, wrong


def batch(job: tuple[int, int]) -> tuple[Counter[tuple[str, str]], list[tuple[int, list[str]]]]:
    """Judges the seeds from the first up to the second."""
    counts: Counter[tuple[str, str]] = Counter()
    found = []
    for seed in range(*job):
        judged, wrong = disagreements(seed)
        counts += judged
        if wrong:
            found.append((seed, wrong))
    return counts, found


def main(arguments: Sequence[str] | None = None) -> int:
    """Judges the histories, and prints how far it is."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", help="first..last, as 0..200000 (without the last)")
    parser.add_argument("--processes", type=int, default=os.cpu_count())
    given = parser.parse_args(arguments)
    begin, end = (int(number) for number in given.seeds.split(".."))
    jobs = [(at, min(at + _BATCH, end)) for at in range(begin, end, _BATCH)]
    told = time.monotonic()
    counts: Counter[tuple[str, str]] = Counter()
    broken = 0
    with multiprocessing.get_context("spawn").Pool(given.processes) as pool:
        for place, (judged, found) in enumerate(pool.imap(batch, jobs)):
            counts += judged
            broken += len(found)
            for seed, wrong in found:
                print(f"DISAGREEMENT at seed {seed}: {'; '.join(wrong)}", flush=True)
                for op in generate_case(seed)[1]:
                    print(
                        f"    {op.process} {op.type} {op.result or op.value} [{op.invoked}, {op.returned}]", flush=True
                    )
            if time.monotonic() > told + 60:
                told = time.monotonic()
                print(f"{min(end, jobs[place][1]) - begin:,} of {end - begin:,}", file=sys.stderr, flush=True)
    print(f"{end - begin:,} histories, seeds {given.seeds}, {broken} disagreements")
    for (asked, verdict), count in sorted(counts.items()):
        print(f"{asked}: {count:,} {verdict}")
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main())

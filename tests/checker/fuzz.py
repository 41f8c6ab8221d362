"""Random small histories of every model, and of random tables of steps as models (`tables.py`), judged by every way and by brute force, or by the
definition where a model asks what answers hold (`plainly.py`): `fuzz.py A..B` prints counts and disagreements.

From the root of the clone: `.venv-selftest/bin/python tests/checker/fuzz.py 0..1000000 [--model NAME] [--processes N]`. A seed is a
history; the same seed is the same history as long as no model is added, so a disagreement is printed with the command that shows it again. The exit
status is 1 if there was one.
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
from pathlib import Path
from random import Random
from typing import NamedTuple
from unittest import mock

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).parents[1]))

import atomic
import battery
import families
import forced
import plainly
import referee
import simulate
import tables
import test_agreement
import test_compiled

from splitbrain.checker import Budget, History, Op, check, make_model
from splitbrain.checker.models.base import Model
from splitbrain.checker.models.registers import Register

COMPILED, TWINS, FORCED = "compiled", "twins", "forced"
TABLE = "table"
"""The name under which random tables of steps are counted."""
RULED = {f"{name} (answers)": each for name, each in plainly.REFERENCE_CHECKERS.items()}
"""Models that ask what answers hold; some can also be asked for an order, by their own names."""
NAMES = (*sorted(atomic.MACHINES), TABLE, *RULED)
DOOR_MODULE = sys.modules["splitbrain.checker.check"]  # the package has a function of that name
VERDICTS = ("valid", "invalid", "unknown", "broken")
EXPLAINED = 8
"""Of so many histories one is explained where it is invalid, which takes longer than to judge it."""
BATCH = 500
"""How many histories a process judges before it tells of them."""


class Case(NamedTuple):
    """What a seed stands for: a model, the one that the checker is asked with, and operations."""

    name: str
    model: Model
    judge: Model
    operations: list[Op]


def generate_case(seed: int, only: str | None) -> Case:
    """The model and the operations of a seed."""
    draw = Random(seed)
    name = only or NAMES[seed % len(NAMES)]
    if name in RULED:
        model = make_model(RULED[name].model)
        return Case(name, model, model, RULED[name].generate_operations(draw))
    if name == TABLE:
        model, operations = tables.random_model_and_history(draw)
        return Case(name, model, model, operations)
    machine = atomic.MACHINES[name]
    return Case(name, machine.model, machine.judge, _of_machine(draw, name, machine))


def _of_machine(draw: Random, name: str, machine: atomic.Machine) -> list[Op]:
    kind = draw.random()
    if isinstance(machine.model, Register) and kind < 0.4:
        return battery.highly_concurrent_history(draw) if kind < 0.2 else battery.unique_value_history(draw)
    if kind < 0.6 and (name in families.SHAPES or name in {"register", "append", "mutex"}):
        return simulate.small_history(draw, machine.model)
    size = atomic.HistorySize(
        operations=draw.randint(1, 8),
        clients=draw.randint(1, 6),
        values=draw.choice([0, 1, 2, 3]),
        unanswered=draw.choice([0.0, 0.2, 0.5]),
        ticks=draw.choice([1, 3, 8]),
    )
    return atomic.corrupt_responses(
        draw, atomic.generate_history(draw, machine, size), draw.choice([0, 1, 2, 4]), machine
    )


def judged(seed: int, only: str | None, share: int) -> tuple[str, str, list[str]]:
    """The model, what is right of the history, and which ways say something else.

    The door judges each history. The compiled ways, their readable twins, and the door with all that is for large histories
    (`forced.py`) each judge one in so many (`share`).
    """
    name, model, judge, operations = generate_case(seed, only)
    if name in RULED:
        expected, found = RULED[name].expected_verdict(operations), check(History(operations), judge, workers=1)
        return name, expected, [] if found.verdict == expected else [f"check: {found.verdict} {found.explanation}"]
    draw = Random(~seed)
    parts: dict[object, list[Op]] = {}
    for op in operations:
        parts.setdefault(model.partition(op), []).append(op)
    judges = {each for each in (COMPILED, TWINS, FORCED) if draw.randrange(share) == 0}
    wrong = []
    valid = True
    unexplained = (
        mock.patch.object(DOOR_MODULE, "_explain", _nothing)
        if draw.randrange(EXPLAINED) and share > 1
        else contextlib.nullcontext()
    )
    for part in parts.values():
        valid &= referee.is_linearizable(model, part)
        wrong += test_compiled.disagreements(model, part) if COMPILED in judges else []
        wrong += test_agreement.disagreements(model, part) if TWINS in judges else []
    with unexplained:
        wrong += _of_the_door(judges, model, judge, operations, valid=valid)
    return name, "valid" if valid else "invalid", wrong


def _nothing(*_: object) -> None:
    """In place of an explanation; a mock takes as long to make as a history takes to be judged."""


def _of_the_door(judges: set[str], model: Model, judge: Model, operations: list[Op], *, valid: bool) -> list[str]:
    """What the door says that is not so."""
    wrong = []
    if FORCED in judges:
        wrong += forced.find_contradictions(judge, operations, expected=valid, witness=model is judge)
    verdict = check(History(operations), judge, Budget(seconds=None, steps=1 << 20), workers=1)
    if not forced.verdict_matches(verdict, expected=valid):
        wrong.append(f"check: {verdict.verdict} by {verdict.way}")
    return wrong


def batch(job: tuple[int, int, str | None, int]) -> tuple[Counter[tuple[str, str]], list[tuple[int, list[str]]]]:
    """Judges the seeds from the first up to the second."""
    begin, end, only, share = job
    counts: Counter[tuple[str, str]] = Counter()
    wrong = []
    for seed in range(begin, end):
        try:
            name, verdict, complaints = judged(seed, only, share)
        except Exception as error:  # noqa: BLE001 -- a way that breaks is a disagreement like any other
            name, verdict, complaints = "broken", "broken", [f"raises {error!r}"]
        counts[name, verdict] += 1
        if complaints:
            wrong.append((seed, complaints))
    return counts, wrong


def main(arguments: Sequence[str] | None = None) -> int:
    """Judges the histories on all cores, telling how far it is."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("seeds", help="first..last, as 0..1000000 (without the last)")
    parser.add_argument("--model", choices=NAMES, help="default: one after the other")
    parser.add_argument("--processes", type=int, default=os.cpu_count())
    parser.add_argument("--share", type=int, default=4, help="each kind of way judges one history in so many")
    given = parser.parse_args(arguments)
    begin, end = (int(number) for number in given.seeds.split(".."))
    jobs = [(at, min(at + BATCH, end), given.model, given.share) for at in range(begin, end, BATCH)]
    started = told = time.monotonic()
    counts: Counter[tuple[str, str]] = Counter()
    broken = 0
    with multiprocessing.get_context("spawn").Pool(given.processes) as pool:
        for found, wrong in pool.imap(batch, jobs):
            counts += found
            for seed, complaints in wrong:
                broken += 1
                model = f" --model {given.model}" if given.model else ""
                again = f"fuzz.py {seed}..{seed + 1} --share 1{model}"
                print(f"DISAGREEMENT at seed {seed} ({again}): {'; '.join(complaints)}", flush=True)
                for op in generate_case(seed, given.model).operations:
                    print(
                        f"    {op.f} {op.value!r} -> {op.result!r} {op.type} [{op.invoked}, {op.returned}]", flush=True
                    )
            if time.monotonic() > told + 10:
                told = time.monotonic()
                rate = counts.total() / (told - started)
                print(f"{counts.total():,} of {end - begin:,}, {rate:,.0f} a second", file=sys.stderr, flush=True)
    print(
        f"{counts.total():,} histories, seeds {given.seeds}, in {time.monotonic() - started:.0f} s, {broken} disagreements"
    )
    for name in sorted({name for name, _ in counts}):
        print(f"{name}: " + ", ".join(f"{counts[name, word]:,} {word}" for word in VERDICTS if counts[name, word]))
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main())

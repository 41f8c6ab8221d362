"""Compares the checker with the oracles of `versioned`, `watch` and `lease`.

PYTHONPATH=packaging .venv-selftest/bin/python -m tests.support.checker.fuzz_oracles watch 100000
"""

from __future__ import annotations

import sys
from collections import Counter
from contextlib import nullcontext
from random import Random
from typing import NamedTuple
from unittest.mock import patch

from splitbrain.checker import Budget, History, Model, check, make_model
from splitbrain.checker.models.revisions import versioned as versioned_model
from tests.support.checker.oracles import lease, versioned, watch
from tests.support.checker.oracles.calls import Event

DAMAGE_RATES = {"versioned": 0.7, "watch": 0.52, "lease": 0.64}
"""With these shares of damaged histories, about a third are invalid."""


class Sample(NamedTuple):
    events: list[Event]
    model: Model
    is_valid: bool


def draw_sample(name: str, seed: int) -> Sample:
    rng = Random(seed)
    is_damaged = rng.random() < DAMAGE_RATES[name]
    if name == "versioned":
        numbering = rng.choice(versioned.NUMBERINGS)
        events = versioned.generate_events(rng, numbering, is_damaged=is_damaged)
        model = make_model(name, meaning=f"version={numbering},refusal=strict")
        sample = Sample(events, model, versioned.is_valid(events, numbering))
    else:
        oracle = {"watch": watch, "lease": lease}[name]
        events = oracle.generate_events(rng, is_damaged=is_damaged)
        sample = Sample(events, make_model(name), oracle.is_valid(events))
    assert sample.is_valid or is_damaged, f"the oracle accuses the correct store with seed {seed}"
    return sample


def _skip(*_arguments: object) -> None:
    """Replaces the explanations, which take most of the time and cannot change a verdict."""


@patch.multiple(sys.modules[check.__module__], _add_explanation=_skip, _verify_proof=_skip)
def compare_with_oracle(name: str, seeds: range) -> tuple[Counter[str], list[int]]:
    """Counts the checker's verdicts, and lists the seeds on which the oracle disagrees."""
    verdicts: Counter[str] = Counter()
    disagreements = []
    for seed in seeds:
        events, model, is_valid = draw_sample(name, seed)
        takes_shortcuts = name == "versioned" and seed % 2  # those that are meant for long histories
        thresholds = {"_MIN_OPS_TO_RELAX": 0, "_MIN_OPS_TO_REPLAY": 0}
        with patch.multiple(versioned_model, **thresholds) if takes_shortcuts else nullcontext():
            verdict = check(History.from_events(events), model, Budget(seconds=None), workers=1, require_success=False)
        verdicts[verdict.verdict] += 1
        is_untested = verdict.verdict == "unknown" and verdict.reason.startswith("no watch delivered")
        if ("valid" if is_untested else verdict.verdict) != ("valid" if is_valid else "invalid"):
            disagreements.append(seed)
    return verdicts, disagreements


if __name__ == "__main__":
    counts, failed_seeds = compare_with_oracle(sys.argv[1], range(int(sys.argv[2])))
    print(f"{dict(counts)}, {len(failed_seeds)} disagreements: {failed_seeds[:30]}")
    sys.exit(bool(failed_seeds))

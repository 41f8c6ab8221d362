"""Compares `versioned`, `watch` and `lease` with their oracles."""

from __future__ import annotations

import pytest

from tests.support.checker.fuzz_oracles import DAMAGE_RATES, compare_with_oracle
from tests.support.sampling import REPETITION, tiered_params


@pytest.mark.parametrize("count", [*tiered_params([150, 2_000], gate=[150]), pytest.param(20_000, marks=REPETITION)])
@pytest.mark.parametrize("name", DAMAGE_RATES)
def test_checker_agrees_with_oracle(name: str, count: int) -> None:
    verdicts, disagreements = compare_with_oracle(name, range(count))
    assert disagreements == []
    assert 0.2 < verdicts["invalid"] / count < 0.5


@pytest.mark.parametrize("seed", [11586, 21082, 22866])
def test_write_does_not_forget_which_version_a_refusal_ruled_out(seed: int) -> None:
    assert compare_with_oracle("versioned", range(seed, seed + 1)) == ({"invalid": 1}, [])

"""Mutation testing: the checks in `mutation_checks.py` must kill every mutant in `checker_mutants.py`."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

from tests.support.checker import checker_mutants as mutants
from tests.support.sampling import THOROUGH
from tests.support.source_tree import ROOT

pytestmark = pytest.mark.timeout(7200)  # Takes two minutes on an idle core.


@pytest.fixture(scope="module")
def failures() -> dict[str, str]:
    """Maps each mutant's name to the failure that killed it, or to "". The name "" stands for the unmutated checker."""
    process = subprocess.run(
        [sys.executable, "-m", "tests.support.checker.run_mutants", *(mutant.name for mutant in mutants.ALL)],
        cwd=ROOT,
        env={
            **os.environ,
            "NUMBA_DISABLE_JIT": "1",
            "PYTHONPATH": str(ROOT / "packaging"),
            THOROUGH: "yes",  # Some mutants are killed only with all seeds.
        },
        capture_output=True,
        text=True,
        check=True,
    )
    return {line["name"]: line["caught"] for line in map(json.loads, process.stdout.splitlines())}


@pytest.mark.parametrize("mutant", mutants.ALL, ids=lambda mutant: mutant.name)
@pytest.mark.thorough
def test_mutant_is_killed(mutant: mutants.Mutant, failures: dict[str, str]) -> None:
    assert failures[mutant.name], mutant.why


@pytest.mark.thorough
def test_unmutated_checker_passes_the_battery(failures: dict[str, str]) -> None:
    assert failures[""] == ""


@pytest.mark.parametrize("mutant", mutants.ALL, ids=lambda mutant: mutant.name)
def test_mutant_applies_to_the_current_source(mutant: mutants.Mutant) -> None:
    text = (ROOT / (mutant.module.removeprefix("splitbrain.").replace(".", "/") + ".py")).read_text(encoding="utf-8")
    assert text.count(mutant.before) == 1, "the text to mutate must occur exactly once"


def test_there_are_at_least_twenty_distinct_mutants() -> None:
    assert len({mutant.name for mutant in mutants.ALL}) == len(mutants.ALL) >= 20
    assert len({mutant[1:4] for mutant in mutants.ALL}) == len(mutants.ALL)

"""Runs the checks in `mutation_checks.py` against mutated checkers. `test_mutants.py` starts it as a subprocess.

`python -m tests.support.checker.run_mutants [NAME...]` prints one JSON line per mutant, with its name and the failure
that killed it, or an empty string if it survived. Large dependencies are imported once. Each mutant then runs in a
forked process, which imports the checker with the mutated source. The caller must set NUMBA_DISABLE_JIT, so that
nothing is compiled.
"""

from __future__ import annotations

import importlib
import importlib.abc
import importlib.machinery
import importlib.util
import json
import multiprocessing
import os
import signal
import sys
import traceback
from collections.abc import Sequence
from pathlib import Path
from types import FrameType, ModuleType

from tests.support.checker import checker_mutants as mutants
from tests.support.checker.checker_mutants import Mutant

ROOT = Path(__file__).resolve().parents[3]
CPU_LIMIT_SECONDS = 15.0
"""A mutant that exceeds this limit counts as killed."""
UNMUTATED_CPU_LIMIT_SECONDS = 10 * CPU_LIMIT_SECONDS
"""The unmutated checker runs the whole battery, and a busy machine gets less done per CPU second."""
OUTDATED_MESSAGE = "the text to mutate does not occur exactly once"


class CpuLimitExceeded(BaseException):
    """Not an `Exception`, because the checker turns a model's exceptions into an unknown verdict and continues."""


class MutantImporter(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    """Imports one module from mutated source."""

    def __init__(self, mutant: Mutant) -> None:
        self.name = mutant.module
        self.path = ROOT / (mutant.module.removeprefix("splitbrain.").replace(".", "/") + ".py")
        text = self.path.read_text(encoding="utf-8")
        if text.count(mutant.before) != 1:
            raise LookupError(OUTDATED_MESSAGE)
        self.text = text.replace(mutant.before, mutant.after)

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        if fullname != self.name:
            return None
        return importlib.util.spec_from_loader(fullname, self, origin=str(self.path))

    def exec_module(self, module: ModuleType) -> None:
        exec(compile(self.text, str(self.path), "exec"), module.__dict__)  # noqa: S102 -- runs mutated source


def _raise_cpu_limit_exceeded(signal_number: int, frame: FrameType | None) -> None:
    raise CpuLimitExceeded


def run_mutant(mutant: Mutant | None) -> tuple[str, str]:
    """Returns the mutant's name and the failure that killed it. With None, runs the unmutated checker.

    Must run in a fresh process that has not imported the checker.
    """
    name = ""
    first_check = ""
    limit_seconds = UNMUTATED_CPU_LIMIT_SECONDS
    if mutant:
        name = mutant.name
        first_check = mutant.by
        limit_seconds = CPU_LIMIT_SECONDS
    signal.signal(signal.SIGVTALRM, _raise_cpu_limit_exceeded)
    signal.setitimer(signal.ITIMER_VIRTUAL, limit_seconds, 1.0)
    try:
        if mutant:
            sys.meta_path.insert(0, MutantImporter(mutant))
        # The battery imports the checker, so it must be imported after the import hook is installed.
        battery = importlib.import_module("tests.support.checker.mutation_checks")
        return name, battery.find_first_failure(first_check) or ""
    except CpuLimitExceeded:
        return name, "runs for ever"
    except LookupError as error:
        if OUTDATED_MESSAGE in str(error):
            return name, ""  # A mutant that could not be applied has not been killed.
        return name, f"raises {error!r}"
    except Exception as error:  # noqa: BLE001 -- a mutant that crashes is killed too
        return name, f"raises {error!r} at {traceback.extract_tb(error.__traceback__)[-1].name}"


def main() -> None:
    """Prints the result of each selected mutant, and then that of the unmutated checker."""
    for dependency in ("numba", "numpy", "msgspec", "networkx", "hypothesis", "pytest"):
        if importlib.util.find_spec(dependency):
            importlib.import_module(dependency)
    names = sys.argv[1:]
    selected = [mutant for mutant in mutants.ALL if not names or mutant.name in names]
    with multiprocessing.get_context("fork").Pool(os.cpu_count(), maxtasksperchild=1) as pool:
        for name, failure in pool.imap(run_mutant, [*selected, None], chunksize=1):
            print(json.dumps({"name": name, "caught": failure}), flush=True)


if __name__ == "__main__":
    main()

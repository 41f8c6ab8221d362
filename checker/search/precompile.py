"""`python -m splitbrain.checker.search.precompile`: compiles the searches and the loops over transactions ahead of time.

A command compiles what it needs at first use, and says so. The set-up of the tests runs this module instead, and users may. Numba keeps
the result beside the modules, or where NUMBA_CACHE_DIR says; each kernel is compiled for the types that it is called with.
"""

from __future__ import annotations

import logging
import multiprocessing
import sys

from ..budget import Budget, BudgetMeter
from ..history import OK, History, Op
from ..models.registers import Register
from ..transactions.analyze import analyze_history
from ..transactions.jit import compile_threshold
from . import kernels
from .dispatch import ObjectSearch
from .problem import Problem

_WRITES = 12
_NODES = 1 << 13
"""More than the first table holds."""


def build() -> bool:
    """Runs every kernel once on a small problem: what is in the cache already costs milliseconds. True if all went well.

    Two processes share the work, since it takes long and each kernel is compiled by one core.
    """
    helper = multiprocessing.get_context("spawn").Process(target=search_in_breadth)
    helper.start()
    search_in_depth()
    compile_transaction_loops()
    helper.join()
    return helper.exitcode == 0


def search_in_depth() -> None:
    """Zones and the search depth first, which finds an order, and then outgrows its first table of nodes."""
    search = ObjectSearch(Problem(Register(), ()), BudgetMeter(Budget()), large=True)
    with compile_threshold(0):
        search.check_zones()
    search.run_depth_first(BudgetMeter(Budget()), 1)
    # Writes at once and a read of what none of them wrote: it tries each order of each part of them, in some 24,000 nodes.
    ops = [Op(process=n, f="write", value=n, type=OK, invoked=n, returned=_WRITES + n) for n in range(_WRITES)]
    ops.append(Op(process=0, f="read", result=-1, type=OK, invoked=2 * _WRITES, returned=2 * _WRITES + 1))
    ObjectSearch(Problem(Register(), ops), BudgetMeter(Budget()), witness=False, large=True).run_depth_first(
        BudgetMeter(Budget()), _NODES
    )


def search_in_breadth() -> None:
    """The sweeps."""
    logging.getLogger(kernels.__name__).disabled = True
    search = ObjectSearch(Problem(Register(), ()), BudgetMeter(Budget()), large=True)
    search.run_sweep(BudgetMeter(Budget()), 1)


def compile_transaction_loops() -> None:
    """The loops over transactions: of two that did not see each other, so that each loop has something to do."""
    steps = ([["r", "x", []], ["append", "y", 1]], [["r", "y", []], ["append", "x", 1]])
    ops = [
        Op(process=n, f="txn", value=each, type=OK, result=each, invoked=n, returned=2 + n)
        for n, each in enumerate(steps)
    ]
    with compile_threshold(0):
        analyze_history(History(ops), BudgetMeter(Budget(seconds=None)), of_lists=True)


def main() -> int:
    """Compiles, and says how long it took."""
    meter = BudgetMeter(Budget(seconds=None))
    logging.getLogger(kernels.__name__).disabled = True  # this line says it
    print("compiling the search ... ", end="", flush=True)
    went_well = build()
    print(f"{meter.elapsed_seconds():.1f} s")
    return 0 if went_well else 1


if __name__ == "__main__":
    sys.exit(main())

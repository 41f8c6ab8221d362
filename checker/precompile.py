"""Compiles the checker's kernels ahead of time: `python -m splitbrain.checker.precompile`.

Normally a command compiles each kernel on first use. The test setup runs this module to avoid that delay, and so may
the build of an image. The calls below must have the signatures of a real check.
"""

from __future__ import annotations

import logging
import sys
import time

from .budget import Budget, BudgetMeter
from .history import OK, History, Op
from .machine_code import object_files
from .models.registers import Register
from .search.breadth_first_loops import run_breadth_first_search_loop
from .search.compiled_depth_first import run_depth_first_search_loop
from .search.dispatch import ObjectSearch
from .search.problem import Problem
from .transactions.analyze import infer_dependencies_and_find_cycles
from .transactions.jit import override_min_input_size_for_jit

_CONCURRENT_WRITES = 12
_NODE_LIMIT = 1 << 13
"""The node limit for the depth-first search that is run to trigger compilation.

It exceeds the initial size of the table of visited nodes, so that the code that grows the table is compiled too.
"""


def compile_all_kernels() -> bool:
    """Runs each kernel on a small input. Returns True on success.

    Two processes share the work, because compiling is slow and uses only one core.
    """
    import multiprocessing

    from .formats.fast import packing, scanner

    helper = multiprocessing.get_context("spawn").Process(target=_compile_sweep_and_transactions)
    helper.start()
    precompile_depth_first_search()
    scanner.scan_lines(b"", packing.JSON)
    helper.join()
    return helper.exitcode == 0


def _compile_sweep_and_transactions() -> None:
    _disable_compile_notice()
    precompile_breadth_first_search()
    precompile_transaction_checker()


def are_searches_compiled() -> bool:
    return run_depth_first_search_loop.is_ready() and run_breadth_first_search_loop.is_ready()


def compile_searches() -> None:
    """Compiles what a run's check may need, in this process. The rarest comes last."""
    precompile_depth_first_search()
    precompile_transaction_checker()
    precompile_breadth_first_search()


def precompile_depth_first_search() -> None:
    """Compiles the Gibbons-Korach register check and the depth-first search, by running them on small histories."""
    search = ObjectSearch(Problem(Register(), ()), BudgetMeter(Budget()), large=True)
    with override_min_input_size_for_jit(0):
        search.check_zones()
    search.run_depth_first(BudgetMeter(Budget()), 1)
    # Numba compiles the code that enlarges the table of visited search nodes only when that code first runs. So check a
    # history that is hard enough to fill the table: concurrent writes, followed by an impossible read. A full search of
    # this history visits about 24,000 nodes.
    count = _CONCURRENT_WRITES
    ops = [Op(process=n, f="write", value=n, type=OK, invoked=n, returned=count + n) for n in range(count)]
    ops.append(Op(process=0, f="read", result=-1, type=OK, invoked=2 * count, returned=2 * count + 1))
    search = ObjectSearch(Problem(Register(), ops), BudgetMeter(Budget()), witness=False, large=True)
    search.run_depth_first(BudgetMeter(Budget()), _NODE_LIMIT)


def precompile_breadth_first_search() -> None:
    search = ObjectSearch(Problem(Register(), ()), BudgetMeter(Budget()), large=True)
    search.run_sweep(BudgetMeter(Budget()), 1)


def precompile_transaction_checker() -> None:
    """Compiles the inner loops of the transaction checker, by running it on a tiny history.

    The history has two transactions, and each misses the append of the other. That forms a dependency cycle, so the
    loops that search for cycles run as well.
    """
    transactions = ([["r", "x", []], ["append", "y", 1]], [["r", "y", []], ["append", "x", 1]])
    ops = [
        Op(process=n, f="txn", value=transaction, type=OK, result=transaction, invoked=n, returned=2 + n)
        for n, transaction in enumerate(transactions)
    ]
    with override_min_input_size_for_jit(0):
        infer_dependencies_and_find_cycles(History(ops), BudgetMeter(Budget(seconds=None)), of_lists=True)


def _disable_compile_notice() -> None:
    """Silences the warning about compiling, because `main` prints its own notice."""
    logging.getLogger(object_files.__name__).disabled = True


def main() -> int:
    """Compiles all of the checker's kernels, prints how long that took, and returns the exit status."""
    started = time.monotonic()
    _disable_compile_notice()
    print("compiling the checker's loops, which may take a minute ... ", end="", flush=True)
    succeeded = compile_all_kernels()
    print(f"{time.monotonic() - started:.1f} s")
    if succeeded:
        return 0
    return 1


if __name__ == "__main__":
    sys.exit(main())

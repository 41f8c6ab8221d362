"""Creates the pool of worker processes in which seed searches and `shrink` run simulations."""

from __future__ import annotations

import os
import signal
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

from splitbrain.harness.process.pdeathsig import die_with_parent


def create_worker_pool(process_count: int) -> ProcessPoolExecutor:
    """Returns a process pool whose workers die when the parent process dies, even if the parent gets SIGKILL.

    The workers are forked, so they need not import anything again. Forking is safe, because the caller has no other
    threads and holds no locks.
    """
    return ProcessPoolExecutor(
        process_count, mp_context=get_context("fork"), initializer=_initialize_worker, initargs=(os.getpid(),)
    )


def _initialize_worker(parent_pid: int) -> None:
    die_with_parent(parent_pid)
    # Ignore Ctrl-C, which the parent process handles. Keep SIGTERM fatal, because the pool uses it to stop the
    # remaining workers after one has died.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)

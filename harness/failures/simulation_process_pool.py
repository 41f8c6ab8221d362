"""Creates the pool of worker processes in which seed searches and `shrink` run simulations."""

from __future__ import annotations

import os
import signal
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context

from splitbrain.harness.process.pdeathsig import die_with_parent


def create_worker_pool(process_count: int) -> ProcessPoolExecutor:
    """Returns a pool whose workers end with this process, even if it is killed with SIGKILL.

    The workers are forked, because the caller has imported everything already and holds no threads or locks.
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

"""The process that checks the workloads of a run while its history grows, for `streaming_check.py`.

All workloads share one process, and with it one budget of memory. Each has a thread, so that a long search in one does
not hold up the others.

The process reads one line of JSON: the path of the history, the pid of the harness, and each workload's model and
that model's options. When the check of a workload ends, the process prints `[workload, rule]`. The rule is that of the
anomaly, "" for an anomaly without one, and null if no anomaly was found.
"""

from __future__ import annotations

import json
import math
import os
import sys
import threading
from pathlib import Path
from typing import Any

from splitbrain.checker.file_check import resolve_model
from splitbrain.checker.follow import FollowOptions, check_growing_history_file
from splitbrain.checker.verdict import INVALID
from splitbrain.harness.process.pdeathsig import die_with_parent

_MODEL_LOCK = threading.Lock()  # Loading a user's model changes `sys.modules`.


def follow_workload(options: FollowOptions, model_name: str, model_options: dict[str, Any], output_fd: int) -> None:
    rule = None
    try:
        with _MODEL_LOCK:
            model = resolve_model(model_name, model_options.pop("init", None), model_options)
        verdict = check_growing_history_file(options._replace(model=model))
        if verdict.verdict == INVALID:
            rule = verdict.rule
    finally:
        os.write(output_fd, f"{json.dumps([options.workload, rule])}\n".encode())  # A short write to a pipe is atomic.


def main() -> None:
    os.nice(10)  # The check must not slow down the nodes and clients.
    output_fd = os.dup(1)
    os.dup2(2, 1)  # A user's model may print.
    # After a fork, the streams of Python may belong to descriptors that are closed by now.
    sys.stdout = sys.stderr = os.fdopen(2, "w", encoding="utf-8", errors="replace")
    with os.fdopen(0, "rb", closefd=False) as requests:
        if not (request := requests.readline()):
            return
    history, parent_pid, models = json.loads(request)
    die_with_parent(parent_pid)
    threads = []
    for workload, (model_name, model_options) in models.items():
        options = FollowOptions(Path(history), None, workload, idle_seconds=math.inf, parent_pid=parent_pid)
        threads.append(threading.Thread(target=follow_workload, args=(options, model_name, model_options, output_fd)))
        threads[-1].start()
    for thread in threads:
        thread.join()  # Otherwise Python would begin to shut down, and refuse some imports.


if __name__ == "__main__":
    main()

"""The process that checks the workloads of a run while its history grows, for `streaming_check.py`.

Starting Python and importing the checker cost more than checking a run, so all workloads share one process. Each has a
thread, so that a long search in one does not hold up the others.

The arguments are the path of the history, the pid of the harness, and JSON that maps each workload to its model and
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

from splitbrain.checker.file_check import resolve_model
from splitbrain.checker.follow import FollowOptions, check_growing_history_file
from splitbrain.checker.verdict import INVALID


def follow_workload(options: FollowOptions, output_fd: int) -> None:
    rule = None
    try:
        verdict = check_growing_history_file(options)
        if verdict.verdict == INVALID:
            rule = verdict.rule
    finally:
        os.write(output_fd, f"{json.dumps([options.workload, rule])}\n".encode())  # A short write to a pipe is atomic.


def main() -> None:
    output_fd = os.dup(sys.stdout.fileno())
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())  # A user's model may print.
    history, parent_pid, models = sys.argv[1:]
    for workload, (name, model_options) in json.loads(models).items():
        model = resolve_model(name, model_options.pop("init", None), model_options)
        options = FollowOptions(Path(history), model, workload, idle_seconds=math.inf, parent_pid=int(parent_pid))
        threading.Thread(target=follow_workload, args=(options, output_fd)).start()


if __name__ == "__main__":
    main()

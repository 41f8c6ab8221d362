"""Runs jobs in a subprocess of a Dask worker.

For each job, it reads two lines from stdin: the output folder, and the `Job` as JSON. It then writes the `JobResult` to
stdout as one line of JSON.
"""

from __future__ import annotations

import os
import sys

import msgspec
from msgspec.structs import replace

from splitbrain.harness.campaigns.jobs import Job, run_job
from splitbrain.harness.process.pdeathsig import die_with_parent
from splitbrain.harness.search import history_file


def main() -> None:
    """Runs jobs until stdin is closed or the parent Dask worker dies. `sys.argv[1]` is that worker's process id."""
    die_with_parent(int(sys.argv[1]))
    # The Dask worker reads job results from this process's stdout. Keep a private copy of that pipe and redirect stdout
    # to stderr, so that stray output cannot corrupt the results.
    result_pipe = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    while (folder := sys.stdin.buffer.readline()) and (job_json := sys.stdin.buffer.readline()):
        job = msgspec.json.decode(job_json, type=Job)
        job = replace(job, plan=replace(job.plan, out=folder.decode().strip()))
        os.environ.update(job.secrets)
        for cluster, nodes, history in job.search_histories:
            history_file.save_tried_fault_counts(replace(job.plan, cluster=cluster, nodes=nodes), history)
        result_pipe.write(msgspec.json.encode(run_job(job)) + b"\n")
        result_pipe.flush()


if __name__ == "__main__":
    main()

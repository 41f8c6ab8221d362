"""A process that does errands for a worker on another machine: a line with a folder and one with the errand in, a line with what came of it out."""

from __future__ import annotations

import os
import sys

import msgspec

from splitbrain.harness.campaigns.jobs import Job, run_job
from splitbrain.harness.process.pdeathsig import die_with_parent
from splitbrain.harness.search import memory_file


def main() -> None:
    """Runs jobs until standard input is closed, or the worker dies. The only argument is the worker's process id."""
    die_with_parent(int(sys.argv[1]))
    answers = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # whatever else prints must not stand among the answers
    while (folder := sys.stdin.buffer.readline()) and (line := sys.stdin.buffer.readline()):
        errand = msgspec.json.decode(line, type=Job)
        errand = msgspec.structs.replace(errand, plan=msgspec.structs.replace(errand.plan, out=folder.decode().strip()))
        if errand.memory is not None:
            memory_file.save_memory(errand.plan, errand.memory)
        answers.write(msgspec.json.encode(run_job(errand)) + b"\n")
        answers.flush()


if __name__ == "__main__":
    main()

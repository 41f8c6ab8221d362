"""Measures the time from `git clone` to the first verdict with an empty package cache, for HEAD and a release.

Each revision runs the planted bug of its own README, and HEAD also runs `./splitbrain run` without options. The
clones and the caches are removed at the end.
"""

from __future__ import annotations

import argparse
import os
import re
import shlex
import subprocess
import time
from pathlib import Path
from subprocess import PIPE, STDOUT

from benchmarks.figures import ROOT, Figure, format_heading, format_table, scratch_folder

RUN_COMMAND = re.compile(r"(?m)^ *(\./splitbrain run\b(?:.*\\\n)*.*)")
VERDICT = re.compile(r"(the outcome is )?(pass|violation)\b")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", default="626f2bd", metavar="REVISION", help="default: release 0.1.1")
    earlier = parser.parse_args().against
    print(format_heading("setup"), flush=True)
    with scratch_folder() as folder:
        before = time_first_run(folder / "earlier", earlier)
        now = {
            "the README's planted bug": time_first_run(folder / "readme", "HEAD"),
            "`./splitbrain run`, 30 s of load": time_first_run(folder / "plain", "HEAD", "./splitbrain run"),
        }
    figures = [
        Figure(f"clone to {milestone}: {name}", seconds[index], "s", before[index], earlier)
        for name, seconds in now.items()
        for index, milestone in enumerate(("verdict", "report"))
    ]
    print(format_table(figures))


def time_first_run(folder: Path, revision: str, command: str = "") -> tuple[float, float]:
    """Runs a command in a new clone. Returns the seconds until it printed its outcome, and until it exited."""
    caches = {name: str(folder / name) for name in ("UV_CACHE_DIR", "PIP_CACHE_DIR", "XDG_CACHE_HOME")}
    clone, started = folder / "clone", time.monotonic()
    subprocess.run(["git", "clone", "-q", "--no-checkout", str(ROOT), str(clone)], check=True, capture_output=True)
    subprocess.run(["git", "checkout", "-q", "--detach", revision], cwd=clone, check=True)
    runs = RUN_COMMAND.findall((clone / "README.md").read_text(encoding="utf-8"))
    command = command or next((run for run in runs if "bug:" in run), runs[0])
    arguments = shlex.split(command.replace("\\\n", ""), comments=True)
    with subprocess.Popen(
        arguments, cwd=clone, env={**os.environ, **caches}, stdout=PIPE, stderr=STDOUT, text=True
    ) as run:
        timed_lines = [(line, time.monotonic() - started) for line in run.stdout or ()]
    verdicts = [seconds for line, seconds in timed_lines if VERDICT.match(line)]
    if not verdicts:
        raise RuntimeError(f"{command} at {revision} came to no verdict:\n{''.join(line for line, _ in timed_lines)}")
    return verdicts[0], time.monotonic() - started


if __name__ == "__main__":
    main()

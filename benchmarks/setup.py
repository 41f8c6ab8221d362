"""From `git clone` to the first verdict, with an empty package cache, and beside the same at an earlier revision.

Each revision runs the command that its own README begins with, and this one also `./splitbrain run` without options. Clones and caches are removed at the end.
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

from benchmarks.figures import ROOT, Figure, heading, scratch, table

FIRST_RUN = re.compile(r"(?m)^ *(\./splitbrain run\b(?:.*\\\n)*.*)")
VERDICT = re.compile(r"(the outcome is )?(pass|violation)\b")


def main() -> None:
    """Prints the table."""
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--against", default="626f2bd", metavar="REVISION", help="default: the last release")
    earlier = options.parse_args().against
    print(heading("setup"), flush=True)
    with scratch() as folder:
        before = first_run(folder / "earlier", earlier)
        now = {
            "the first command of the README": first_run(folder / "readme", "HEAD"),
            "`./splitbrain run`, 30 s of load": first_run(folder / "plain", "HEAD", "./splitbrain run"),
        }
    figures = [
        Figure(f"clone to {what}: {name}", seconds[place], "s", before[place], earlier)
        for name, seconds in now.items()
        for place, what in enumerate(("verdict", "report"))
    ]
    print(table(figures))


def first_run(folder: Path, revision: str, command: str = "") -> tuple[float, float]:
    """Seconds until a run in a new clone has said its outcome, and until it has ended."""
    caches = {name: str(folder / name) for name in ("UV_CACHE_DIR", "PIP_CACHE_DIR", "XDG_CACHE_HOME")}
    clone, began = folder / "clone", time.monotonic()
    subprocess.run(["git", "clone", "-q", "--no-checkout", str(ROOT), str(clone)], check=True, capture_output=True)
    subprocess.run(["git", "checkout", "-q", "--detach", revision], cwd=clone, check=True)
    command = command or FIRST_RUN.findall((clone / "README.md").read_text(encoding="utf-8"))[0]
    words = shlex.split(command.replace("\\\n", ""), comments=True)
    with subprocess.Popen(words, cwd=clone, env={**os.environ, **caches}, stdout=PIPE, stderr=STDOUT, text=True) as run:
        said = [(line, time.monotonic() - began) for line in run.stdout or ()]
    verdicts = [seconds for line, seconds in said if VERDICT.match(line)]
    if not verdicts:
        raise RuntimeError(f"{command} at {revision} came to no verdict:\n{''.join(line for line, _ in said)}")
    return verdicts[0], time.monotonic() - began


if __name__ == "__main__":
    main()

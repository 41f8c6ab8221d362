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

from benchmarks.figures import ROOT, Figure, heading, scratch, table

FIRST_RUN = re.compile(r"(?m)^ *(\./splitbrain run\b(?:.*\\\n)*.*)")
VERDICTS = {0, 1}  # exit statuses


def main() -> None:
    """Prints the table."""
    options = argparse.ArgumentParser(description=__doc__)
    options.add_argument("--against", default="626f2bd", metavar="REVISION", help="default: the last release")
    earlier = options.parse_args().against
    print(heading("setup"))
    with scratch() as folder:
        before = to_verdict(folder / "earlier", earlier)
        by_readme = to_verdict(folder / "readme", "HEAD")
        plain = to_verdict(folder / "plain", "HEAD", "./splitbrain run")
    figures = {"the first command of the README": by_readme, "`./splitbrain run`, 30 s of load": plain}
    print(table([Figure(f"clone to verdict: {name}", each, "s", before, earlier) for name, each in figures.items()]))


def to_verdict(folder: Path, revision: str, command: str = "") -> float:
    """Seconds until a run in a new clone has ended, with its report."""
    caches = {name: str(folder / name) for name in ("UV_CACHE_DIR", "PIP_CACHE_DIR", "XDG_CACHE_HOME")}
    clone, began = folder / "clone", time.monotonic()
    subprocess.run(["git", "clone", "-q", "--no-local", "--no-checkout", str(ROOT), str(clone)], check=True)
    subprocess.run(["git", "checkout", "-q", "--detach", revision], cwd=clone, check=True)
    command = command or FIRST_RUN.findall((clone / "README.md").read_text(encoding="utf-8"))[0]
    words = shlex.split(command.replace("\\\n", ""), comments=True)
    done = subprocess.run(words, cwd=clone, env={**os.environ, **caches}, capture_output=True, text=True, check=False)
    if done.returncode not in VERDICTS:
        raise RuntimeError(f"{command} at {revision} came to no verdict:\n{done.stderr}")
    return time.monotonic() - began


if __name__ == "__main__":
    main()

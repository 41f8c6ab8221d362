"""Plays a green night and a red one in a drawn repository, through Splitbrain's command line alone.

If the red one leaves a bisection unfinished, a further night continues it. That one counts only if it is wrong.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import math
import os
import re
import shutil
import signal
import time
from pathlib import Path
from typing import NamedTuple

import msgspec

from benchmarks.guilty_commits.changes import BugKind
from benchmarks.guilty_commits.repositories import (
    PACKAGE,
    History,
    Trap,
    check_out,
    draw_history,
    make_git_environment,
    write_repository,
)
from benchmarks.guilty_commits.verdicts import (
    MAX_NIGHT_SECONDS,
    Answer,
    Verdict,
    is_caused_by,
    judge_night,
    names_innocent,
)

MAX_NIGHTS = 6  # of each colour
MISS_CHANCE = 0.1  # that a red night's seeds all miss the main bug
MIN_RED_SEEDS = 4
NIGHT_TIMEOUT_SECONDS = 1.5 * MAX_NIGHT_SECONDS
STOP_SECONDS = 15
CMAKE_COMMAND = '("sh", "-c", "cmake -S . -B build && cmake --build build")'
BUILD_OUTPUTS = '    build_outputs = ("build/server",)\n'
HEADLINE = re.compile(r"^## (.*\n\n.*)", re.MULTILINE)  # the first title of summary.md, and the line below it
CAMPAIGN = """\
name = "nightly"
time = "10m"

[[matrix]]
systems = ["adapter.py"]
workloads = ["read-write"]
faults = ["{faults}"]
seeds = "fresh {seeds}"
nodes = 1
rate = 30
concurrency = 2
time = 10
skip_adapter_check = true
"""


class Settings(NamedTuple):
    splitbrain: Path
    jobs: int


class Result(msgspec.Struct, frozen=True):
    seed: int
    traps: list[Trap]
    bug: BugKind
    percent: int
    verdict: Verdict
    seconds: float  # of the first red night with the main bug
    answers: list[Answer]  # of that night
    wrong_headlines: list[str] = []  # of all nights

    @property
    def runs(self) -> int:
        return sum(answer.runs for answer in self.answers)


class NightError(Exception):
    """The nights never got as far as a bisection of the main bug."""


async def play_repository(seed: int, folder: Path, settings: Settings) -> Result:
    history = draw_history(seed)
    hashes = prepare_folder(history, folder)
    check_out(folder / "store", hashes[history.good])
    write_campaign(history, folder, seeds=1)
    for number in range(1, MAX_NIGHTS + 1):
        if await play_night(folder, f"green-{number}.log", settings) == 0:
            break
    else:
        raise NightError(f"no night was green; see the logs in {folder}")

    main = history.bugs[0]
    check_out(folder / "store", hashes[history.head])
    seeds = math.ceil(math.log(MISS_CHANCE, 1 - min(main.percent, 99) / 100))
    write_campaign(history, folder, seeds=max(MIN_RED_SEEDS, seeds))
    for number in range(1, MAX_NIGHTS + 1):
        started = time.monotonic()
        await play_night(folder, f"red-{number}.log", settings)
        seconds = time.monotonic() - started
        signatures, answers = read_night(folder / "results/nightly")
        verdict = judge_night(history, hashes, answers, seconds)
        # A night that has missed the main bug may still accuse a commit of the second one.
        if verdict == Verdict.WRONG or any(is_caused_by(signature, main) for signature in signatures):
            break
    else:
        raise NightError(f"no night has shown the bug; see the logs in {folder}")

    if any(answer.state == "unfinished" for answer in answers):
        await play_night(folder, "further.log", settings)
        if judge_night(history, hashes, read_night(folder / "results/nightly")[1], seconds) == Verdict.WRONG:
            verdict = Verdict.WRONG
    wrong = [each for each in read_headlines(folder / "results") if names_innocent(history, hashes, each)]
    return Result(seed, history.traps, main.kind, main.percent, verdict, seconds, answers, wrong)


def prepare_folder(history: History, folder: Path) -> list[str]:
    """Replaces the folder by one with the repository and its adapter. Returns the hash of each commit."""
    if folder.exists():
        shutil.rmtree(folder)
    hashes = write_repository(history, folder / "store")
    adapter = (PACKAGE / "adapter.py").read_text()
    if Trap.CMAKE in history.traps:
        adapter = adapter.replace('("make",)', CMAKE_COMMAND)
    if Trap.SAME_PROGRAM in history.traps:
        adapter = adapter.replace("    make = ", f"{BUILD_OUTPUTS}    make = ")
    (folder / "adapter.py").write_text(adapter)
    if Trap.WEAK_REPLAY in history.traps:
        (folder / "used_seeds").mkdir()
    return hashes


def write_campaign(history: History, folder: Path, seeds: int) -> None:
    faults = "crash:kill" if history.bugs[0].kind == BugKind.CRASH_LOSS else "none"
    (folder / "nightly.toml").write_text(CAMPAIGN.format(faults=faults, seeds=seeds))


def read_night(night: Path) -> tuple[list[str], list[Answer]]:
    """Returns the signatures of its failures, and its bisections."""
    findings, bisections = night / "findings.json", night / "bisections.json"
    groups = json.loads(findings.read_bytes())["groups"] if findings.exists() else []
    answers = msgspec.json.decode(bisections.read_bytes(), type=list[Answer]) if bisections.exists() else []
    return [group["signature"] for group in groups] + [answer.signature for answer in answers], answers


def read_headlines(results: Path) -> list[str]:
    """Returns that of each night, as its readers see it."""
    summaries = (path.read_text() for path in sorted(results.glob("nightly-*/summary.md")))
    return [" ".join(match[1].replace("\\", "").split()) for match in map(HEADLINE.search, summaries) if match]


async def play_night(folder: Path, log_name: str, settings: Settings) -> int:
    """Returns the campaign's exit status. If the task is cancelled, the campaign is ended first."""
    command = ["campaign", "nightly.toml", "--fresh", "--skip-experiments", "--jobs", str(settings.jobs)]
    with (folder / log_name).open("wb") as log:
        process = await asyncio.create_subprocess_exec(
            settings.splitbrain,
            *command,
            cwd=folder,
            env=make_git_environment() | {"XDG_CACHE_HOME": str(folder / "cache")},
            stdin=asyncio.subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    try:
        await _wait_at_most(process, NIGHT_TIMEOUT_SECONDS)
    finally:
        # The first signal may only make the campaign wait for its runs.
        for each in (signal.SIGTERM, signal.SIGTERM, signal.SIGKILL):
            if process.returncode is None:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, each)
                await _wait_at_most(process, STOP_SECONDS)
    return await process.wait()


async def _wait_at_most(process: asyncio.subprocess.Process, seconds: float) -> None:
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(process.wait(), seconds)

"""Runs the searches of `finding_power.py`: `splitbrain run --faults chaos --budget` of some revision, on one case."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

import msgspec

from benchmarks.black_box_store import BUILD_VARIABLE
from benchmarks.finding_cases import Case
from splitbrain.harness.diagnosis.findings import Finding

USAGE_EXIT_STATUS = 2
OVERTIME_SECONDS = 900  # a command that runs this much longer than its budget hangs
SHUTDOWN_SECONDS = 60
MIN_BUDGET_SECONDS = 10  # with less than this left, a search is not continued after another violation
WARM_UP_SECONDS = 10
MAX_EVIDENCE_LENGTH = 400


class SearchError(Exception):
    """Splitbrain gave no result. The message says why."""


class Refused(SearchError):
    """The measured revision does not accept the command."""


class Violation(msgspec.Struct, frozen=True):
    label: str  # check and rule, such as history/stale-read
    evidence: str
    run: str  # the run's folder


class Search(msgspec.Struct):
    """The result of one try on one case."""

    case: str
    number: int
    budget_seconds: float
    rate: float
    wall_seconds: float = 0.0
    outcomes: dict[str, int] = {}  # how many runs had each outcome
    bug: Violation | None = None  # the first violation that is the case's bug
    other_violations: list[Violation] = []
    refusal: str | None = None


class Run(msgspec.Struct, frozen=True):
    """The part of a run's `--json` that all measured revisions have."""

    outcome: str
    run: str
    reasons: list[str] = []
    findings: list[Finding] = []


class Runs(msgspec.Struct, frozen=True):
    runs: list[Run]


class Launcher:
    """Starts one checkout's `splitbrain run`. Several threads may share an instance."""

    def __init__(self, checkout: Path, rate: float) -> None:
        self.checkout = checkout
        self.rate = rate
        self.program_folders: dict[str, Path] = {}  # by the name of a release
        self._processes: set[subprocess.Popen[bytes]] = set()
        self._is_stopped = False
        self._lock = threading.Lock()

    def run(self, case: Case, options: Sequence[str], folder: Path, seconds: float) -> list[Run]:
        """Runs a search with a budget of `seconds`, and appends its messages to splitbrain.log in `folder`."""
        command = [str(self.checkout / "splitbrain"), "run", "--system", case.system, "--nodes", str(case.nodes)]
        command += ["--rate", f"{self.rate:g}", "--budget", f"{seconds:g}", "--out", str(folder), "--json", *options]
        # Experiments would count as time to find the bug. Unlike the option, the variable suits older checkouts too.
        environment = {**os.environ, BUILD_VARIABLE: case.build, "SPLITBRAIN_SKIP_EXPERIMENTS": "1"}
        if case.release:
            environment["PATH"] = f"{self.program_folders[case.release.name]}{os.pathsep}{environment['PATH']}"
        folder.mkdir(parents=True, exist_ok=True)
        log_path = folder / "splitbrain.log"
        with log_path.open("ab") as log, tempfile.TemporaryFile() as output:
            with self._lock:
                if self._is_stopped:
                    raise SearchError("interrupted")
                # In a session of its own, Ctrl-C does not reach it, and a search that was cut short cannot look done.
                process = subprocess.Popen(command, stdout=output, stderr=log, env=environment, start_new_session=True)
                self._processes.add(process)
            self._wait(process, seconds + OVERTIME_SECONDS)
            output.seek(0)
            printed = output.read()
        last_line = (log_path.read_text(errors="replace").strip().splitlines() or ["no message"])[-1]
        if process.returncode == USAGE_EXIT_STATUS:
            raise Refused(last_line)
        try:
            return msgspec.json.decode(printed, type=Runs).runs
        except msgspec.DecodeError as error:
            raise SearchError(f"exit status {process.returncode} without a result: {last_line}") from error

    def _wait(self, process: subprocess.Popen[bytes], timeout_seconds: float) -> None:
        try:
            process.wait(timeout_seconds)
        except subprocess.TimeoutExpired as error:
            raise SearchError(f"splitbrain was still running after {timeout_seconds:.0f} s") from error
        finally:
            _end_process(process)
            with self._lock:
                self._processes.discard(process)
        if self._is_stopped:
            raise SearchError("interrupted")

    def stop(self) -> None:
        """Interrupts the running searches, and refuses new ones."""
        with self._lock:
            self._is_stopped = True
            for process in self._processes:
                process.send_signal(signal.SIGINT)


def _end_process(process: subprocess.Popen[bytes]) -> None:
    process.send_signal(signal.SIGINT)  # does nothing if the process has ended
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(SHUTDOWN_SECONDS)
    process.kill()
    process.wait()


def warm_up(launcher: Launcher, case: Case, folder: Path) -> None:
    """Makes one short run without faults, so that no budget pays for the set-up or for the adapter check.

    Raises `SearchError` if the store does not run here, or is not the release that the case names.
    """
    correct = msgspec.structs.replace(case, build="current")
    shutil.rmtree(folder, ignore_errors=True)
    run, *_ = launcher.run(correct, ["--faults", "none", "--time", str(WARM_UP_SECONDS)], folder, seconds=1)
    # So short a run may have too few operations for a pass, and some bugs of released stores need no fault.
    if run.outcome not in {"pass", "inconclusive"} and not (case.release and run.outcome == "violation"):
        raise SearchError(f"a run without faults ended in {run.outcome}: {'; '.join(run.reasons[:1])}")
    version = json.loads(Path(run.run, "run.json").read_bytes())["system"]["version"]
    if case.release and case.release.version not in version.replace("-", "."):
        raise SearchError(f"the adapter started {version!r} instead of {case.release.name}")
    shutil.rmtree(folder)


def run_search(launcher: Launcher, case: Case, number: int, budget_seconds: float, folder: Path) -> Search:
    """Searches until the case's bug shows or the budget is spent.

    `run` stops at any violation. After one that is not the bug, it is started again with the rest of the budget and the
    same results folder, which holds the memory of the search.

    Raises `SearchError` if Splitbrain gives no result.
    """
    shutil.rmtree(folder, ignore_errors=True)  # an interrupted try must not leave its memory to this one
    search = Search(case.name, number, budget_seconds, launcher.rate)
    runs: list[Run] = []
    started = time.monotonic()
    remaining_seconds = budget_seconds
    while search.bug is None and (not runs or remaining_seconds >= MIN_BUDGET_SECONDS):
        try:
            new_runs = launcher.run(case, ["--faults", "chaos"], folder, remaining_seconds)
        except Refused as refusal:
            search.refusal = str(refusal)
            break
        for run in new_runs:
            record_violations(search, case, run)
        runs += new_runs
        search.wall_seconds = round(time.monotonic() - started, 1)
        remaining_seconds = budget_seconds - search.wall_seconds
    search.outcomes = dict(Counter(run.outcome for run in runs))
    for run in runs:
        if run.outcome == "pass" and run.run:
            shutil.rmtree(run.run, ignore_errors=True)  # a full measurement makes thousands of them
    return search


def record_violations(search: Search, case: Case, run: Run) -> None:
    """Records the run as the case's bug if one of its findings is that bug, and otherwise as another violation."""
    findings = [finding for finding in run.findings if finding.outcome == "violation" and finding.check != "control"]
    matches = [finding for finding in findings if case.is_bug(finding, Path(run.run))]
    if matches:
        search.bug = _violation(matches[0], run)
    elif findings:
        search.other_violations.append(_violation(findings[0], run))


def _violation(finding: Finding, run: Run) -> Violation:
    label = f"{finding.check}/{finding.rule}" if finding.rule else finding.check
    evidence = "; ".join(finding.evidence.splitlines())
    return Violation(label, evidence[:MAX_EVIDENCE_LENGTH], run.run)

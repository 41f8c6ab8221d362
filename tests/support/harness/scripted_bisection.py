"""Bisects without clusters: a function decides what each run of a commit finds."""

from __future__ import annotations

import subprocess
from collections.abc import Callable, Container
from pathlib import Path

from splitbrain.harness.adapters.catalog import CodeUnderTest
from splitbrain.harness.campaigns.bisection.bisected_failure import BisectedFailure
from splitbrain.harness.campaigns.bisection.reproducers import Reproducer
from splitbrain.harness.campaigns.compare.metric_catalog import METRICS
from splitbrain.harness.campaigns.compare.metrics import RunMetrics
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import ProgressReporter
from tests.support.harness.fake_campaign import make_result_with_findings

LOST = "lost-update"


def make_run(*signatures: str) -> RunResult:
    findings = (Finding(Outcome.VIOLATION, Check.HISTORY, *signature.split("/")) for signature in signatures)
    return make_result_with_findings(Plan(), *findings)


def make_timed_run(**figures: float) -> RunMetrics:
    return RunMetrics(make_run(), {metric.key: figures.get(metric.key, 1.0) for metric in METRICS})


def make_crash(error: str) -> RunResult:
    """Takes a message and its site, such as "the log has a gap/in apply"."""
    return make_result_with_findings(Plan(), Finding(Outcome.VIOLATION, Check.EXIT, error))


def judge_run(target: BisectedFailure, run: RunResult) -> str:
    return "failure" if target.find_time_ns(run) is not None else "pass" if target.is_checked_by(run) else "unjudged"


class ScriptedReproducer(Reproducer):
    def __init__(
        self,
        run_commit: Callable[[str], RunResult],
        broken: Container[str] = (),
        batch_size: int = 1,
        name: str = "replay",
        earlier_counts: tuple[int, int] = (0, 0),
        hash_outputs: Callable[[str], str] = lambda _commit: "",
    ):
        super().__init__(name, Plan(), earlier_counts)
        self.batch_size = batch_size
        self.commits: list[str] = []  # of the batches so far
        self._run_commit = run_commit
        self._broken = broken
        self._hash_outputs = hash_outputs

    def build_commit(self, commit: str, _progress: ProgressReporter, **_: bool) -> CodeUnderTest:
        if commit in self._broken:
            raise UsageError("it does not build\nsyntax error")
        return CodeUnderTest(commit, outputs_digest=self._hash_outputs(commit))

    def _run(self, plan: Plan, _first_number: int) -> list[RunResult]:
        self.commits.append(plan.build.removeprefix("git:"))
        return [self._run_commit(self.commits[-1]) for _ in range(self.batch_size)]


class MessageLog(ProgressReporter):
    def __init__(self) -> None:
        self.lines: list[str] = []

    def print_message(self, message: str) -> None:
        self.lines.append(message)


def run_git(folder: Path, *words: str, stdin: str = "") -> str:
    argv = ["git", "-C", str(folder), "-c", "user.name=Test", "-c", "user.email=test@example.com", *words]
    return subprocess.run(argv, input=stdin, capture_output=True, text=True, check=True).stdout.strip()


def create_repository(folder: Path, versions: list[str], file: str = "store.py") -> list[str]:
    """Commits each version of the file as "Change N", and returns the hashes."""
    folder.mkdir(exist_ok=True)
    run_git(folder, "init", "--quiet", "--initial-branch=main")
    stream = "".join(
        f"commit refs/heads/main\ncommitter Test <test@example.com> {number + 1} +0000\n"
        f"data <<END\nChange {number}\nEND\nM 644 inline {file}\ndata {len(text.encode())}\n{text}\n"
        for number, text in enumerate(versions)
    )
    run_git(folder, "fast-import", "--quiet", stdin=stream)
    run_git(folder, "reset", "--quiet", "--hard")
    return run_git(folder, "rev-list", "--reverse", "HEAD").split()


def commit_all(folder: Path, subject: str) -> str:
    run_git(folder, "add", "--all")
    run_git(folder, "-c", "user.name=Test", "-c", "user.email=test@example.com", "commit", "--quiet", "-m", subject)
    return run_git(folder, "rev-parse", "HEAD").strip()

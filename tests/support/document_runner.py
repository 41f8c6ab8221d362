"""Follows the steps of a Markdown page in a copy of the repository, and collects the differences from the page."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path

import msgspec

from splitbrain.harness.adapters.catalog import find_missing_programs
from splitbrain.harness.adapters.preparation.sbin_path import add_sbin_to_path
from splitbrain.harness.adapters.shipped import SHIPPED_ADAPTERS
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.compose.docker_compose_cli import find_compose_command
from splitbrain.harness.outcome import Check
from tests.support.document_steps import Command, ExpectedOutput, FileEdit, NewFile, parse_steps
from tests.support.source_tree import ROOT, repository_files

COMMAND_TIMEOUT_SECONDS = 1200  # Some commands compile a store.
INTERRUPT_TIMEOUT_SECONDS = 120
BENCHMARK_SECONDS = 10
"""A benchmark is interrupted after this time. It must not have failed by then, and must stop at the interrupt."""
REQUIRED_PROGRAM_BY_ARGUMENT = {
    "d_engine.py": "protoc",
    "stores.toml": "protoc",
    "findings/surrealkv": "cargo",
    "mysql/mysql.py": "ibd2sdi",  # MariaDB has a program named mysqld too, but not this tool of MySQL's server.
    "hiqlite_wal": "cargo",
    "findings/fjall": "cargo",
    "ladybug_power.py": "strace",
    "turso_failed_sync.py": "strace",
    "ovsdb_twice.sh": "ovsdb-tool",
    "examples/compose/main.go": "go",
}
"""A command with one of these arguments is skipped if the program is missing. Its exit status would not show that."""
CAMPAIGN_BUDGET = "45s"
PASS, VIOLATION, INCONCLUSIVE, INFRASTRUCTURE = 0, 1, 3, 4
MAX_TRIES = 3
"""A run is repeated if it misses a pass criterion on a busy machine, or if an expected violation does not occur."""
SERVER_COMMAND = re.compile(r"\./splitbrain (node|play|serve|worker) ?(?!.*--help)")
SERVER_READY = re.compile(r"Ctrl-C|Scheduler at|Registered to")
FOLLOW_UP_COMMAND = re.compile(r"latest-violation|splitbrain (triage|replay)|/pytest ")
COMPOSE_COMMAND = re.compile(r"system notes|notes\.py")
TEST_COMMAND = re.compile(r"\./splitbrain selftest|-m tests\.guests|\.yardstick\.runs")


class Status(Enum):
    AS_DOCUMENTED = auto()
    MISSED = auto()  # Bad luck or a busy machine can explain the difference from the page.
    WRONG = auto()
    NOT_INSTALLED = auto()


@dataclass
class CommandResult:
    command: Command
    status: Status
    details: str = ""


class PageRunner:
    def __init__(self, temporary_folder: Path, max_tries: int = MAX_TRIES) -> None:
        self.max_tries = max_tries
        self.clone = temporary_folder / "splitbrain"
        _copy_repository(self.clone)
        # `kv` finds the cluster of `node` through a file in the cache. A separate cache keeps the tests away from a
        # cluster that the user has started.
        cache = str(temporary_folder / "cache")
        self.environment = {**os.environ, "XDG_CACHE_HOME": cache, "COLUMNS": "200", "NO_COLOR": "1"}
        self.environment["PIP_COMPILE"] = "no"  # Compiling every module of every library takes most of an install.
        # A benchmark creates commits in the copy, but imports the harness of the real clone, which has to find them.
        objects = str(self.clone / ".git" / "objects")
        self.benchmark_environment = {**self.environment, "GIT_ALTERNATE_OBJECT_DIRECTORIES": objects}
        self.servers: list[tuple[str, subprocess.Popen[bytes]]] = []
        self.output = ""
        self.results: list[CommandResult] = []
        self.problems: list[str] = []  # with servers and edits

    def follow_page(self, text: str, is_selected: Callable[[Command], bool]) -> None:
        """Runs the selected commands. Output is compared only if all commands that print it ended as documented."""
        printers: list[CommandResult | None] = []
        try:
            for step in parse_steps(text):
                match step:
                    case Command():
                        result = self._run_command(step) if is_selected(step) else None
                        printers.append(result)
                        if result:
                            self.results.append(result)
                    case ExpectedOutput():
                        self._compare_output(step, printers[-step.command_count :])
                        self.output = ""
                    case NewFile():
                        (self.clone / step.name).write_text(_shorten_campaign_budget(step.content))
                    case FileEdit():
                        self._apply_edit(step)
        finally:
            self._stop_servers()

    def describe_results(self, status: Status) -> list[str]:
        return [f"{result.command.text}: {result.details}" for result in self.results if result.status is status]

    def _compare_output(self, expected: ExpectedOutput, printers: list[CommandResult | None]) -> None:
        results = [result for result in printers if result and result.status is Status.AS_DOCUMENTED]
        missing_lines = [line for line in expected.lines if not is_line_in_output(line, self.output)]
        if missing_lines and results == printers:
            # A chancy command may find another violation than the one that the page shows.
            has_other_violation = "violation" in self.output and any(result.command.is_chancy for result in results)
            is_excused = has_other_violation or any(self._may_lack_input(result.command) for result in results)
            results[-1].status = Status.MISSED if is_excused else Status.WRONG
            results[-1].details = f"not printed: {missing_lines}\nbut:\n{self.output[-2500:]}"

    def _may_lack_input(self, command: Command) -> bool:
        """Returns whether the command works on a violation, which an earlier command has missed."""
        has_missed = any(result.status is Status.MISSED for result in self.results)
        return has_missed and FOLLOW_UP_COMMAND.search(command.text) is not None

    def _run_command(self, command: Command) -> CommandResult | None:
        if TEST_COMMAND.search(command.text):
            return None
        if _lacks_required_program(command.text):
            return CommandResult(command, Status.NOT_INSTALLED, "a program is missing")
        if SERVER_COMMAND.match(command.text):
            self._start_server(command.text)
            return CommandResult(command, Status.AS_DOCUMENTED)
        status, exit_status, output = self._try_command(command)
        for _ in range(self.max_tries - 1):
            if status is Status.MISSED:
                status, exit_status, output = self._try_command(command)
        if status is Status.WRONG and self._may_lack_input(command):
            status = Status.MISSED
        self.output += output.replace(str(ROOT / "splitbrain"), "./splitbrain")
        return CommandResult(command, status, f"exit {exit_status}, expected {command.exit_status}: {output[-1500:]}")

    def _try_command(self, command: Command) -> tuple[Status, int, str]:
        earlier_runs = set(self.clone.rglob("run.json"))
        exit_status, output = self._run_in_shell(command.text)
        new_runs = set(self.clone.rglob("run.json")) - earlier_runs
        missed_criteria = exit_status == INCONCLUSIVE and have_only_missed_pass_criteria(new_runs)
        if exit_status == command.exit_status:
            status = Status.AS_DOCUMENTED
        elif missed_criteria or (command.is_chancy and exit_status in {PASS, INCONCLUSIVE}):
            status = Status.MISSED
        elif exit_status == INFRASTRUCTURE and is_store_missing(command.text, output):
            status = Status.NOT_INSTALLED
        else:
            status = Status.WRONG
        return status, exit_status, output

    def _run_in_shell(self, command: str) -> tuple[int, str]:
        """Returns the exit status and the output. A benchmark that is still running at its time limit counts as 0."""
        is_benchmark = "-m benchmarks." in command
        with subprocess.Popen(
            ["bash", "-c", command],
            cwd=self.clone,
            env=self.benchmark_environment if is_benchmark else self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        ) as process:
            try:
                output, _ = process.communicate(timeout=BENCHMARK_SECONDS if is_benchmark else COMMAND_TIMEOUT_SECONDS)
            except KeyboardInterrupt:
                os.killpg(process.pid, signal.SIGINT)  # Ctrl-C does not reach another session.
                process.communicate(timeout=INTERRUPT_TIMEOUT_SECONDS)
                raise
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGINT)
                try:
                    output, _ = process.communicate(timeout=INTERRUPT_TIMEOUT_SECONDS)
                except subprocess.TimeoutExpired:
                    os.killpg(process.pid, signal.SIGKILL)
                    return -signal.SIGKILL, "the command did not stop at Ctrl-C"
                if is_benchmark:
                    return 0, output
                return -signal.SIGINT, f"{output}\nthe command timed out"
        return process.returncode, output

    def _start_server(self, command: str) -> None:
        """Starts a command that runs until Ctrl-C, and waits until it reports that it is ready."""
        log = self.clone.parent / f"server-{len(self.servers)}.txt"
        with log.open("wb") as file:
            server = subprocess.Popen(
                shlex.split(command),
                cwd=self.clone,
                env=self.environment,
                stdout=file,
                stderr=file,
                start_new_session=True,
            )
        self.servers.append((command, server))
        deadline = time.monotonic() + COMMAND_TIMEOUT_SECONDS
        while not SERVER_READY.search(log.read_text()) and server.poll() is None and time.monotonic() < deadline:
            time.sleep(0.1)
        output = log.read_text()
        self.output += output
        if not SERVER_READY.search(output):
            self.problems.append(f"{command} was not ready in time: {output[-1500:]}")

    def _stop_servers(self) -> None:
        """Stops the servers with SIGTERM. It has the same effect as SIGINT, which background jobs ignore."""
        for command, server in reversed(self.servers):
            server.terminate()
            try:
                status = server.wait(60)
            except subprocess.TimeoutExpired:
                server.kill()
                status = server.wait()
            if status != 0:
                self.problems.append(f"{command}: exit {status}, not 0")
        self.servers = []

    def _apply_edit(self, edit: FileEdit) -> None:
        """Edits the one file in the top folder that contains the old lines. Symbolic links are never edited."""
        files = [path for path in self.clone.glob(edit.name or "*") if path.is_file() and not path.is_symlink()]
        matches = [path for path in files if edit.old in path.read_text(errors="replace")]
        if len(matches) != 1:
            self.problems.append(f"{len(matches)} files have these lines, not one: {edit.old}")
        if matches:
            matches[0].write_text(matches[0].read_text().replace(edit.old, edit.new, 1))


def _copy_repository(clone: Path) -> None:
    """Copies the files as they are now, with uncommitted changes. Some commands also need the git history."""
    subprocess.run(["git", "clone", "--quiet", "--shared", "--no-checkout", ROOT, clone], check=True)
    subprocess.run(["git", "-C", clone, "reset", "--quiet"], check=True)
    for path in repository_files():
        target = clone / path
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / path, target, follow_symlinks=False)
        if path.startswith("campaigns/") and path.endswith(".toml"):
            target.write_text(_shorten_campaign_budget(target.read_text()))
    shutil.copytree(ROOT / "packaging", clone / "packaging", symlinks=True, dirs_exist_ok=True)
    # The copy uses the launcher of the real clone, so that it does not have to set up virtual environments.
    (clone / "splitbrain").unlink()
    for name in ("splitbrain", ".venv", ".venv-selftest"):
        (clone / name).symlink_to(ROOT / name)
    for link in ("latest", "latest-violation"):
        (clone / "results" / link).symlink_to("sample")


def _lacks_required_program(command: str) -> bool:
    add_sbin_to_path()
    if COMPOSE_COMMAND.search(command):
        try:
            find_compose_command()
        except ClusterError:
            return True
    programs = [program for argument, program in REQUIRED_PROGRAM_BY_ARGUMENT.items() if argument in command]
    return not all(shutil.which(program) for program in programs)


def is_store_missing(command: str, output: str) -> bool:
    """Returns whether the command's store is not installed. For a user's adapter, only the output can show that."""
    system = re.search(r"--system ([\w-]+)(?:\s|$)", command)
    if system and system[1] in SHIPPED_ADAPTERS:
        return bool(find_missing_programs(system[1]))
    return re.search("apt install|No such file|: not found", output) is not None


def _shorten_campaign_budget(text: str) -> str:
    """Replaces the time budget in a campaign file by `CAMPAIGN_BUDGET`. Returns other files unchanged."""
    if not re.search(r"(?m)^(\[\[matrix\]\]|matrix = )", text):
        return text
    without_budget = re.sub(r'(?m)^time = ".*\n', "", text)
    return re.sub(r"(?m)^(name = .*)$", rf'\1\ntime = "{CAMPAIGN_BUDGET}"', without_budget, count=1)


def is_line_in_output(line: str, output: str) -> bool:
    """Returns whether the output contains the line. Numbers may differ, and `...` in the line matches any text."""
    pattern = ".*".join(re.escape(_mask_numbers(part)) for part in line.split("..."))
    return any(re.search(pattern, _mask_numbers(output_line)) for output_line in output.splitlines())


def _mask_numbers(text: str) -> str:
    """Replaces each number by `#`, and also each list of alternatives, such as "1, 2 or 3"."""
    masked = " ".join(re.sub(r"[\d.,]+|\bnil\b", "#", text).split())
    return re.sub(r"(?:# )+or #", "#", masked)


def have_only_missed_pass_criteria(run_files: set[Path]) -> bool:
    """Returns whether missed pass criteria are the only reason why these runs (their run.json files) did not pass."""
    runs = [msgspec.json.decode(path.read_bytes()) for path in run_files]
    checks = {finding["check"] for run in runs for finding in run["findings"] if finding["outcome"] != "pass"}
    return checks == {Check.PASS_CRITERION}

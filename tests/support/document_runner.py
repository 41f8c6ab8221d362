"""Follows the steps of a Markdown page in a copy of the repository, and collects the differences from the page."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import subprocess
import time
from pathlib import Path

import msgspec

from splitbrain.harness.adapters.catalog import SHIPPED_ADAPTERS, find_missing_programs
from splitbrain.harness.adapters.preparation.sbin_path import add_sbin_to_path
from splitbrain.harness.outcome import Check
from tests.support.document_steps import PAGES, Command, ExpectedOutput, FileEdit, NewFile, parse_steps
from tests.support.source_tree import ROOT, repository_files

COMMAND_TIMEOUT_SECONDS = 1200  # Some commands compile a store.
INTERRUPT_TIMEOUT_SECONDS = 120
BENCHMARK_SECONDS = 30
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
    "system notes": "docker-compose",
    "notes.py": "docker-compose",
}
"""A command with one of these arguments is skipped if the program is missing. Its exit status would not show that."""
CAMPAIGN_BUDGET = "45s"
PASS, VIOLATION, INCONCLUSIVE, INFRASTRUCTURE = 0, 1, 3, 4
MAX_TRIES = 3
"""A run is repeated if it misses a pass criterion on a busy machine, or if an expected violation does not occur."""
SERVER_COMMAND = re.compile(r"\./splitbrain (node|play|serve|worker) ?(?!.*--help)")
SERVER_READY = re.compile(r"Ctrl-C|Scheduler at|Registered to")
SELFTEST_COMMAND = "./splitbrain selftest"


class PageRunner:
    def __init__(self, temporary_folder: Path) -> None:
        self.clone = temporary_folder / "splitbrain"
        _copy_repository(self.clone)
        # `kv` finds the cluster of `node` through a file in the cache. A separate cache keeps the tests away from a
        # cluster that the user has started.
        cache = str(temporary_folder / "cache")
        self.environment = {**os.environ, "XDG_CACHE_HOME": cache, "COLUMNS": "200", "NO_COLOR": "1"}
        # A benchmark creates commits in the copy, but imports the harness of the real clone, which has to find them.
        objects = str(self.clone / ".git" / "objects")
        self.benchmark_environment = {**self.environment, "GIT_ALTERNATE_OBJECT_DIRECTORIES": objects}
        self.servers: list[tuple[str, subprocess.Popen[bytes]]] = []
        self.output = ""
        self.problems: list[str] = []
        self.commands_without_store: list[str] = []

    def follow_page(self, page: str) -> None:
        is_output_checked = True
        for step in parse_steps(PAGES[page]):
            match step:
                case Command():
                    if is_output_checked:
                        self.output = ""
                    self._run_and_check_command(step)
                case ExpectedOutput():
                    missing_lines = [line for line in step.lines if not is_line_in_output(line, self.output)]
                    self.problems += [f"not printed: {line}\nbut:\n{self.output[-2500:]}" for line in missing_lines]
                case NewFile():
                    (self.clone / step.name).write_text(_shorten_campaign_budget(step.content))
                case FileEdit():
                    self._apply_edit(step)
            is_output_checked = isinstance(step, ExpectedOutput)

    def _run_and_check_command(self, command: Command) -> None:
        if command.text.startswith(SELFTEST_COMMAND):
            return
        if _lacks_required_program(command.text):
            self.commands_without_store.append(command.text)
            return
        if SERVER_COMMAND.match(command.text):
            self._start_server(command.text)
            return
        status, output = self._run_with_retries(command)
        self.output += output.replace(str(ROOT / "splitbrain"), "./splitbrain")
        if status == command.exit_status:
            return
        if status == INFRASTRUCTURE and is_store_missing(command.text, output):
            self.commands_without_store.append(command.text)
        else:
            self.problems.append(f"{command.text}: exit {status}, not {command.exit_status}: {output[-1500:]}")

    def _run_with_retries(self, command: Command) -> tuple[int, str]:
        for _ in range(MAX_TRIES):
            earlier_runs = set(self.clone.rglob("run.json"))
            status, output = self._run_in_shell(command.text)
            new_runs = set(self.clone.rglob("run.json")) - earlier_runs
            missed_criteria = status == INCONCLUSIVE and have_only_missed_pass_criteria(new_runs)
            missed_violation = (status, command.exit_status) == (PASS, VIOLATION)
            if status == command.exit_status or not (missed_criteria or missed_violation):
                break
        return status, output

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

    def stop_servers(self) -> None:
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
    if "[[matrix]]" not in text:
        return text
    without_budget = re.sub(r'(?m)^time = ".*"\n', "", text)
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

"""The documents are true: every command on every page runs as typed, with the output shown; links lead somewhere; figures stand once."""

from __future__ import annotations

import ast
import os
import re
import shlex
import shutil
import signal
import subprocess
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from typer.main import get_command

from splitbrain.harness.__main__ import build_app, run_command_line
from splitbrain.harness.adapters.catalog import SHIPPED_ADAPTERS, find_missing_programs
from tests.support.document_steps import BLOCK, PAGES, Change, Command, File, Shown, anchors, steps
from tests.support.source_tree import ROOT, kept_files

PATIENCE = 280  # seconds for one command
BUDGET = 60
"""Seconds after which Ctrl-C ends a benchmark, which has to have begun by then."""
NIGHT = "45s"  # the budget of every campaign
PASS, VIOLATION, INCONCLUSIVE, INFRASTRUCTURE = 0, 1, 3, 4
TRIES = 3
"""A busy machine may keep a run from earning its pass, and a violation may stay away once: then the run is repeated."""
SERVES = re.compile(r"\./splitbrain (node|play|serve|worker) ?(?!.*--help)")
READY = re.compile(r"Ctrl-C|Scheduler at|Registered to")
AT_ONCE = re.compile(r"\./splitbrain (list|doctor|(check|convert|report|show) results/sample)")
TESTS = "./splitbrain selftest"  # these are running already


def all_commands() -> dict[str, Command]:
    return {step.text: step for text in PAGES.values() for step in steps(text) if isinstance(step, Command)}


class Reader:
    """Does what a page says, in a folder that looks like the clone, and notes what is not as the page says."""

    def __init__(self, folder: Path) -> None:
        self.place = folder / "splitbrain"
        for each in kept_files():
            target = self.place / each
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / each, target, follow_symlinks=False)
            if each.startswith("campaigns/") and each.endswith(".toml"):
                target.write_text(short(target.read_text()))
        shutil.copytree(ROOT / "packaging", self.place / "packaging", symlinks=True, dirs_exist_ok=True)
        # The command runs from the true clone, whose environments are there already.
        (self.place / "splitbrain").unlink()
        for each in ("splitbrain", ".venv", ".venv-selftest"):
            (self.place / each).symlink_to(ROOT / each)
        for link in ("latest", "latest-violation"):
            (self.place / "results" / link).symlink_to("sample")
        # A cluster to try is found by a file in the user's cache: this one must not be mixed up with the user's own.
        self.environment = {**os.environ, "XDG_CACHE_HOME": str(folder / "cache"), "COLUMNS": "200", "NO_COLOR": "1"}
        self.servers: list[tuple[str, subprocess.Popen[bytes]]] = []
        self.printed = ""
        self.wrong: list[str] = []
        self.not_run: list[str] = []  # commands whose store is not installed

    def follow(self, page: str) -> None:
        shown = True
        for step in steps(PAGES[page]):
            match step:
                case Command():
                    self.printed = "" if shown else self.printed
                    self.type(step)
                case Shown():
                    self.wrong += [f"not printed: {line}" for line in step.lines if not is_printed(line, self.printed)]
                case File():
                    (self.place / step.name).write_text(short(step.content))
                case Change():
                    self.change(step)
            shown = isinstance(step, Shown)

    def type(self, command: Command) -> None:
        if command.text.startswith(TESTS):
            return
        if SERVES.match(command.text):
            self.serve(command.text)
            return
        for _ in range(TRIES):
            before = set(self.place.rglob("run.json"))
            status, printed = self.run(command.text)
            unearned = status == INCONCLUSIVE and only_unearned(set(self.place.rglob("run.json")) - before)
            if status == command.status or not (unearned or (status, command.status) == (PASS, VIOLATION)):
                break
        self.printed += printed.replace(str(ROOT / "splitbrain"), "./splitbrain")
        if status == command.status:
            return
        if status == INFRASTRUCTURE and is_store_missing(command.text, printed):
            self.not_run.append(command.text)
        else:
            self.wrong.append(f"{command.text}: exit {status}, not {command.status}: {printed[-1500:]}")

    def run(self, command: str) -> tuple[int, str]:
        """The exit status and the output of a command, typed into a shell; 0 for one that goes on longer than anybody waits here."""
        with subprocess.Popen(
            ["bash", "-c", command],
            cwd=self.place,
            env=self.environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        ) as done:
            is_long = "-m benchmarks." in command
            try:
                printed, _ = done.communicate(timeout=BUDGET if is_long else PATIENCE)
            except subprocess.TimeoutExpired:
                os.killpg(done.pid, signal.SIGINT)
                printed, _ = done.communicate(timeout=PATIENCE)
                has_begun = is_long and printed.startswith("#")  # with the heading of its figures
                return (0, printed) if has_begun else (-signal.SIGINT, f"{printed}\nnot done in time")
        return done.returncode, printed

    def serve(self, command: str) -> None:
        """Starts what runs until Ctrl-C, and waits until it says so; it is ended after the page."""
        output = self.place.parent / f"server-{len(self.servers)}.txt"
        with output.open("wb") as file:
            server = subprocess.Popen(
                shlex.split(command),
                cwd=self.place,
                env=self.environment,
                stdout=file,
                stderr=file,
                start_new_session=True,
            )
        self.servers.append((command, server))
        deadline = time.monotonic() + PATIENCE
        while not READY.search(printed := output.read_text()) and server.poll() is None and time.monotonic() < deadline:
            time.sleep(0.1)
        self.printed += printed
        if not READY.search(printed):
            self.wrong.append(f"{command} was not ready in time: {printed[-1500:]}")

    def stop(self) -> None:
        """Ends what serves by SIGTERM, which does what Ctrl-C does: in the background of a script SIGINT is ignored."""
        for command, server in reversed(self.servers):
            server.terminate()
            try:
                status = server.wait(60)
            except subprocess.TimeoutExpired:
                server.kill()
                status = server.wait()
            if status != 0:
                self.wrong.append(f"{command}: exit {status}, not 0")
        self.servers = []

    def change(self, change: Change) -> None:
        """Makes a change in the one file that has the old lines; files that the page never wrote are the clone's, and stay."""
        files = [each for each in self.place.iterdir() if each.is_file() and not each.is_symlink()]
        found = [each for each in files if change.old in each.read_text(errors="replace")]
        if len(found) != 1:
            self.wrong.append(f"{len(found)} files have these lines, not one: {change.old}")
        for file in found[:1]:
            file.write_text(file.read_text().replace(change.old, change.new, 1))


def is_store_missing(command: str, output: str) -> bool:
    """Believes a message about a missing program, unless the command's store is known to be installed."""
    system = re.search(r"--system ([\w-]+)(?:\s|$)", command)
    if system and system[1] in SHIPPED_ADAPTERS and not find_missing_programs(system[1]):
        return False
    return re.search("apt install|No such file|: not found", output) is not None


def short(text: str) -> str:
    """The file of a campaign with a budget for tests; any other text as it is."""
    if "[[matrix]]" not in text:
        return text
    return re.sub(
        r"^(name = .*)$", rf'\1\ntime = "{NIGHT}"', re.sub(r'^time = ".*"\n', "", text, flags=re.M), count=1, flags=re.M
    )


def is_printed(line: str, output: str) -> bool:
    """Whether a line of a page is in the output, whatever its numbers and values are; `...` stands for anything."""
    parts = [re.escape(alike(part)) for part in line.split("...")]
    return any(re.search(".*".join(parts), alike(each)) for each in output.splitlines())


def alike(text: str) -> str:
    return " ".join(re.sub(r"[\d.,]+|\bnil\b", "#", text).split())


def only_unearned(runs: set[Path]) -> bool:
    """Whether nothing but coverage requirements that were not met kept these runs (their run.json) from a pass."""
    records = [msgspec.json.decode(path.read_bytes()) for path in runs]
    reasons = [reason for record in records if record["outcome"] != "pass" for reason in record["reasons"]]
    return bool(reasons) and all(reason.startswith("not earned: ") for reason in reasons)


@pytest.mark.parametrize(
    "line, printed",
    [
        ("read 5 at 0.35 s, a stale read: ...", True),
        ("pass ... met", True),
        ("read 5 in 0.35 s", False),
        ("pass  not met", False),
    ],
)
def test_a_line_of_a_page_is_compared_but_for_its_numbers(line: str, *, printed: bool) -> None:
    output = "read  12 at 2,000 s, a stale read: only 3\npass  every coverage requirement was met\n"
    assert is_printed(line, output) is printed


@pytest.mark.parametrize(
    "reasons, again",
    [
        (["not earned: faults that took effect: required at least 1, observed 0"], True),
        (["the checker could not decide register: out of memory", "not earned: final reads"], False),
        ([], False),
    ],
)
def test_only_a_run_that_did_not_earn_its_pass_is_asked_again(
    reasons: list[str], tmp_path: Path, *, again: bool
) -> None:
    run = tmp_path / "run.json"
    run.write_bytes(msgspec.json.encode({"outcome": "inconclusive", "reasons": reasons}))
    assert only_unearned({run}) is again


def pages() -> Iterator[pytest.param]:
    """Yields the pages that have commands. They run in the thorough suite."""
    for page, text in PAGES.items():
        found = list(steps(text))
        marks = [pytest.mark.thorough]
        if any(isinstance(step, Command) and "docker" in step.text for step in found):
            marks.append(pytest.mark.docker)
        if any(isinstance(step, Command) for step in found):
            yield pytest.param(page, id=page, marks=marks)


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("page", list(pages()))
def test_a_page_works_as_it_is_typed(page: str, tmp_path: Path) -> None:
    reader = Reader(tmp_path)
    try:
        reader.follow(page)
    finally:
        reader.stop()
    assert reader.wrong == []
    if reader.not_run:
        pytest.skip(f"the rest of the page works, but these commands lack their store: {'; '.join(reader.not_run)}")


def test_a_missing_program_excuses_only_a_store_that_is_not_installed() -> None:
    output = "n1 could not be started: server: No such file or directory"
    assert is_store_missing("./splitbrain run --system my_store.py", output)
    assert not is_store_missing("./splitbrain run --system splitbrain", output)


@pytest.mark.parametrize("command", all_commands())
def test_every_command_is_one_that_the_product_understands(command: str) -> None:
    for part in command.split(" && "):
        words = shlex.split(part, comments=True)[1:]
        if not part.startswith("./splitbrain ") or words[0] in {"selftest", "--help"}:
            continue
        group = get_command(build_app(words))
        context = group.make_context("splitbrain", words)
        name, called, rest = group.resolve_command(context, [*context._protected_args, *context.args])
        called.make_context(name, rest, parent=context)


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return Reader(tmp_path_factory.mktemp("documents")).place


@pytest.mark.parametrize("command", [each for each in all_commands().values() if AT_ONCE.match(each.text)], ids=str)
def test_what_answers_at_once_has_the_promised_status(
    command: Command, place: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In this process, since each of its own would load its libraries again."""
    monkeypatch.chdir(place)
    assert run_command_line(shlex.split(command.text)[1:]) == command.status


@pytest.mark.parametrize("page", PAGES)
def test_python_on_a_page_can_be_read_by_python(page: str) -> None:
    assert all(ast.parse(content) for kind, content in BLOCK.findall(PAGES[page]) if kind == "python")


@pytest.mark.parametrize("page", PAGES)
def test_links_lead_to_files_and_headings_that_exist(page: str) -> None:
    dead = []
    for link in re.findall(r"\]\(([^)\s]+)\)", PAGES[page]):
        if re.match(r"https?:", link):
            continue
        path, _, anchor = link.partition("#")
        target = (ROOT / page).parent.joinpath(path).resolve() if path else ROOT / page
        place = os.path.relpath(target, ROOT)
        if not target.exists() or (anchor and anchor not in anchors(PAGES.get(place, ""))):
            dead.append(link)
    assert dead == []


def test_every_page_can_be_reached_from_the_first_one() -> None:
    """By one link; the pages on single stores by another one, in the table of all."""
    linked = PAGES["README.md"] + PAGES["docs/findings.md"].replace("(findings/", "(docs/findings/")
    assert [page for page in PAGES if page != "README.md" and f"({page})" not in linked] == []


def test_a_measured_figure_stands_on_one_page() -> None:
    """What commands print is no figure, nor is a number that somebody chose; those are round."""
    figure = re.compile(r"\d+\.\d+ (?:m?s|MB|GB|%)(?!\w)|\d{1,3}(?:,\d{3})+|\d+ of (?:the )?\d+")
    found = defaultdict(set)
    for page, text in PAGES.items():
        for each in figure.findall(BLOCK.sub("", text)):
            found[each].add(page)
    assert {each: sorted(pages) for each, pages in found.items() if len(pages) > 1} == {}

"""What all tests share: options, and the marks that depend on what this machine has."""

from __future__ import annotations

import functools
import os
import re
import shutil
import signal
import sys

import docker
import proven
import pytest
from docker.errors import DockerException
from share import THOROUGH
from source_tree import ROOT

LONG_SECONDS = 5
PROVES = "proves"
MOST_WORKERS = 8  # each has the compiled checker in its memory
BROWSERS = ("chromium", "chromium-browser", "google-chrome", "google-chrome-stable")

# Tests start a thousand processes: without its bytecode each would compile all modules again, and each pytest the tests.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False


def pytest_configure(config: pytest.Config) -> None:
    """What a shell starts in the background ignores Ctrl-C (nohup: a closed terminal), and so does all that it starts."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
    if config.getoption("--thorough") or config.getoption("--prove"):
        os.environ[THOROUGH] = "yes"
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Summary())


class Summary:
    """Hears every report in the process that was started: long tests without their mark, and what has been proved."""

    def __init__(self) -> None:
        self.long: dict[str, float] = {}
        self.passed: dict[str, tuple[str, ...]] = {}
        self.failed: set[str] = set()
        self.open: set[str] = set()  # collected, and not over: a test is proved once all its parameters have passed

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self.open |= {item.nodeid for item in session.items}

    @pytest.hookimpl(optionalhook=True)
    def pytest_xdist_node_collection_finished(self, ids: list[str]) -> None:
        self.open |= set(ids)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.when == "call" and report.duration > LONG_SECONDS and not {"slow", "thorough"} & set(report.keywords):
            self.long[report.nodeid] = report.duration
        if report.when == "call" or not report.passed:
            self.open.discard(report.nodeid)
        for test, *sources in (value for name, value in report.user_properties if name == PROVES):
            if report.when == "call" and report.passed:
                self.passed[test] = tuple(sources)
            elif not report.passed:
                self.failed.add(test)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self.long:
            terminalreporter.section(f"longer than {LONG_SECONDS} s, and not marked slow")
            for test, seconds in sorted(self.long.items(), key=lambda each: -each[1]):
                terminalreporter.line(f"{seconds:6.1f} s  {test}")

    def pytest_unconfigure(self, config: pytest.Config) -> None:
        """Keeps what has been proved, also after Ctrl-C or a crash of pytest."""
        chosen = any(config.getoption(name, None) for name in ("keyword", "markexpr", "deselect", "lf"))
        whole = not chosen and not any("[" in word for word in config.args)
        unproved = self.failed | {re.split(r"[\[@]", test)[0] for test in self.open}  # xdist puts groups behind an @
        if THOROUGH in os.environ and whole and (self.passed or self.failed):
            proven.keep({test: of for test, of in self.passed.items() if test not in unproved}, self.failed)


def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """The whole suite takes all cores, with two workers for each, since half of the long tests wait for clusters.

    What is named on the command line runs in this process, which starts sooner.
    """
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    whole = config.args_source is pytest.Config.ArgsSource.TESTPATHS
    return min(2 * cores, MOST_WORKERS) if whole and cores > 1 else 0


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--rewrite", action="store_true", help="write what the scenarios give into their files; then read the diff"
    )
    parser.addoption(
        "--thorough", action="store_true", help="run everything: all seeds, second proofs, long commands (hours)"
    )
    parser.addoption(
        "--prove",
        action="store_true",
        help="run what tests/proven.json no longer vouches for, with all seeds, and renew it",
    )


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Shares tests out among the workers, long ones first; what measures time comes last, all of it on one worker."""
    if not config.getoption("--thorough"):
        proves = config.getoption("--prove")
        left = {item for item in items if is_left_out(item) or (proves and not item.get_closest_marker("thorough"))}
        config.hook.pytest_deselected(items=sorted(left, key=items.index))
        items[:] = [item for item in items if item not in left]
    for item in items:
        if group := next((name for name in ("measures", "docker") if item.get_closest_marker(name)), ""):
            item.add_marker(pytest.mark.xdist_group(group))
        elif shares_fixtures(item):
            item.add_marker(pytest.mark.xdist_group(str(item.path)))
    items.sort(key=lambda item: (bool(item.get_closest_marker("measures")), not is_long(item)))


def is_long(item: pytest.Item) -> bool:
    """Whether a test takes more than some seconds."""
    return any(item.get_closest_marker(name) for name in ("slow", "thorough"))


def is_left_out(item: pytest.Item) -> bool:
    """Whether the gate does without a test: a thorough one whose sources are as they were when it passed last."""
    marker = item.get_closest_marker("thorough")
    return marker is not None and proven.is_proven(base_name(item), sources_of(item, marker))


def sources_of(item: pytest.Item, marker: pytest.Mark) -> tuple[str, ...]:
    """The sources that a thorough test names, and its own file: a test that was changed has proved nothing yet."""
    return (*marker.args, item.path.relative_to(ROOT).as_posix()) if marker.args else ()


def base_name(item: pytest.Item) -> str:
    """A test's name without its parameters."""
    return item.nodeid.partition("[")[0]


def shares_fixtures(item: pytest.Item) -> bool:
    """Whether a test uses what its module makes once, such as a cluster: then the module stays on one worker."""
    made = item._fixtureinfo.name2fixturedefs.values()
    return any(each[-1].scope != "function" and each[-1].baseid for each in made)


@pytest.fixture
def rewrite(request: pytest.FixtureRequest) -> bool:
    """Whether expectations that stand in files are to be written anew."""
    return bool(request.config.getoption("--rewrite"))


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Skips what this machine cannot do, with the reason; `-rs` prints it."""
    if (marker := item.get_closest_marker("thorough")) and marker.args:
        item.user_properties.append((PROVES, [base_name(item), *sources_of(item, marker)]))
    if item.get_closest_marker("docker") and (reason := no_docker()):
        pytest.skip(reason)
    if item.get_closest_marker("browser") and not browser_path():
        pytest.skip(f"no browser is installed: none of {', '.join(BROWSERS)} is on PATH")


@functools.cache
def no_docker() -> str:
    """Why no Docker engine can be used here; "" where one answers."""
    try:
        client = docker.from_env(timeout=10)
        try:
            client.ping()
        finally:
            client.close()
    except DockerException as error:
        return f"no Docker engine answers: {str(error).splitlines()[0][:120]}"
    return ""


@functools.cache
def browser_path() -> str:
    """A Chromium that Playwright can drive; "" where there is none."""
    return next((found for name in BROWSERS if (found := shutil.which(name))), "")

"""The options of the test suite, its tiers, and the skips that depend on this machine."""

from __future__ import annotations

import fcntl
import functools
import gc
import os
import shutil
import signal
from collections import Counter
from collections.abc import Generator

import hypothesis
import pytest
from docker.errors import DockerException
from xdist.remote import Producer
from xdist.scheduler import LoadGroupScheduling
from xdist.workermanage import WorkerController

from splitbrain.checker.scheduling.machine_limits import count_available_cores
from splitbrain.harness.config.user_workloads import _source_files_by_workload
from splitbrain.harness.containers.docker_engine import create_client
from splitbrain.workloads.catalog import WORKLOADS
from tests.support.sampling import THOROUGH

SLOW_TEST_SECONDS = 5
LONG_MARKS = {"slow", "thorough", "extra"}
# A timeout only ends a test that hangs. Long tests of the thorough suite can take over ten minutes on shared cores.
THOROUGH_TIMEOUT_SECONDS = 3600
MAX_WORKERS = 8  # each worker holds the compiled checker in memory
EXTRAS = ("mariadb", "ovsdb", "patroni", "rabbitmq", "zookeeper", "embedded", "devcontainer", "repetitions")
# A test gets the mark `integration` if its module imports one of these, or if it uses such a fixture.
INTEGRATION_NAMES = (
    *("subprocess", "socket", "LoopbackCluster", "ClusterObserver", "open_cluster_in", "check_adapter"),
    *("splitbrain", "run_command_line", "run_plan", "run_scenario", "make_run", "generate_scenario", "FakeCluster"),
)
# A test gets the mark `randomized` if it calls one of these.
RANDOMIZED_NAMES = {"seeds", "scaled_count", "sample_for_tier", "Random"}
BROWSERS = ("chromium", "chromium-browser", "google-chrome", "google-chrome-stable")

collect_ignore = ["guests"]  # `python -m tests.guests` runs these on other kernels.

os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # Otherwise numpy starts idle threads that spin in each process.
gc.set_threshold(20_000)  # Histories are many small objects without cycles.

# Hypothesis draws the same examples in every run. Slow examples only show that the machine is busy.
hypothesis.settings.register_profile(
    "repeatable", derandomize=True, deadline=None, suppress_health_check=[hypothesis.HealthCheck.too_slow]
)
hypothesis.settings.load_profile("repeatable")
# It would also parse all loaded modules for constants to draw, so examples would depend on the worker's earlier tests.
pytest.MonkeyPatch().setattr("hypothesis.internal.conjecture.providers.is_local_module_file", lambda _: False)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rewrite", action="store_true", help="update the files with expected output; then read the diff")
    parser.addoption("--quick", action="store_true", help="run only the unit tests")
    parser.addoption(
        "--thorough",
        "--prove",
        dest="thorough",
        action="store_true",
        help="also run more seeds, more real clusters, and the manual's commands",
    )
    parser.addoption("--extra", choices=[*EXTRAS, "all"], help="run only these tests, which are in no tier")


def pytest_configure(config: pytest.Config) -> None:
    # A background job ignores SIGINT, and under nohup also SIGHUP. The processes that tests start would inherit that.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        signal.signal(signal.SIGHUP, signal.SIG_DFL)
    if sum(bool(config.getoption(name)) for name in ("quick", "thorough", "extra")) > 1:
        raise pytest.UsageError("choose one of --quick, --thorough and --extra")
    if config.getoption("thorough") or config.getoption("extra"):
        os.environ[THOROUGH] = "yes"
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(UnmarkedSlowTests())


class UnmarkedSlowTests:
    """A plugin that lists the tests which took long but lack the mark `slow`."""

    def __init__(self) -> None:
        self.seconds_by_test: dict[str, float] = {}

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        is_marked = not LONG_MARKS.isdisjoint(report.keywords)
        if report.when == "call" and report.duration > SLOW_TEST_SECONDS and not is_marked:
            self.seconds_by_test[report.nodeid] = report.duration

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self.seconds_by_test:
            terminalreporter.section(f"longer than {SLOW_TEST_SECONDS} s, and not marked slow")
            for test, seconds in sorted(self.seconds_by_test.items(), key=lambda item: -item[1]):
                terminalreporter.line(f"{seconds:6.1f} s  {test}")


def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Uses two workers per core, since many tests wait for clusters.

    Tests that are named on the command line run in this process, which starts sooner.
    """
    cores = count_available_cores()
    if cores == 1 or config.args_source is not pytest.Config.ArgsSource.TESTPATHS:
        return 0
    return min(2 * cores, MAX_WORKERS)


class GroupScheduler(LoadGroupScheduling):
    """Forgets finished groups. After each test, xdist scans all groups of the worker, which takes quadratic time."""

    def mark_test_complete(self, node: WorkerController, item_index: int, duration: float = 0) -> None:
        super().mark_test_complete(node, item_index, duration)
        groups = self.assigned_work[node]
        self.assigned_work[node] = {name: is_done for name, is_done in groups.items() if not all(is_done.values())}


def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> GroupScheduler | None:
    return GroupScheduler(config, log) if config.getoption("dist") == "loadgroup" else None


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Lets one worker at a time import a test module, so that the others find its bytecode in the cache."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open("rb") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keeps the cycle collector from scanning the modules and the collected tests, which live until the end."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_sessionfinish() -> None:
    """Collects garbage once, which reports unclosed files. pytest and Python would scan the rest many more times."""
    gc.collect()
    gc.freeze()


def pytest_itemcollected(item: pytest.Function) -> None:
    if any(name in vars(item.module) or name in item.fixturenames for name in INTEGRATION_NAMES):
        item.add_marker(pytest.mark.integration)
    if hypothesis.is_hypothesis_test(item.function) or RANDOMIZED_NAMES.intersection(item.function.__code__.co_names):
        item.add_marker(pytest.mark.randomized)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Selects the tests of the tier, and sets their worker groups and timeouts. Long tests run first."""
    mark_unsampled_cases(items)
    config.hook.pytest_deselected(items=[item for item in items if not is_in_tier(item)])
    items[:] = [item for item in items if is_in_tier(item)]
    for item in items:
        if group := worker_group(item):
            item.add_marker(pytest.mark.xdist_group(group))
        if THOROUGH in os.environ and has_mark(item, *LONG_MARKS) and not has_mark(item, "timeout"):
            item.add_marker(pytest.mark.timeout(THOROUGH_TIMEOUT_SECONDS))
    items.sort(key=lambda item: not has_mark(item, *LONG_MARKS))


def mark_unsampled_cases(items: list[pytest.Function]) -> None:
    counts = Counter()
    for item in items:
        if (sampled := item.get_closest_marker("sampled")) and not has_mark(item, "thorough", "extra"):
            if counts[item.function] % sampled.kwargs["every"]:
                item.add_marker(pytest.mark.thorough)
            counts[item.function] += 1


def has_mark(item: pytest.Item, *names: str) -> bool:
    return any(item.get_closest_marker(name) for name in names)


def is_in_tier(item: pytest.Item) -> bool:
    if extra := item.get_closest_marker("extra"):
        return item.config.getoption("extra") in {"all", *extra.args}
    if item.config.getoption("extra"):
        return False
    if item.config.getoption("quick"):
        return not has_mark(item, "integration", "randomized", "thorough", "slow", "docker", "browser")
    return item.config.getoption("thorough") or not has_mark(item, "thorough")


def worker_group(item: pytest.Item) -> str | None:
    """Returns the name of the group of tests that must run on one worker, if the test belongs to such a group."""
    if has_mark(item, "docker"):
        return "docker"
    if uses_module_fixture(item):
        return str(item.path)
    if not has_mark(item, "xdist_group", *LONG_MARKS):
        return str(item.path)  # The short tests of a file share lazy imports, compiled kernels and caches.
    return None


def uses_module_fixture(item: pytest.Item) -> bool:
    """Returns whether the test uses a fixture that is built once for several tests, such as a cluster."""
    fixtures = [definitions[-1] for definitions in item._fixtureinfo.name2fixturedefs.values()]
    return any(fixture.scope != "function" and fixture.baseid for fixture in fixtures)


@pytest.fixture(autouse=True)
def _forget_user_workloads() -> Generator[None]:
    """Loading an adapter or a stored run can register workloads, which later tests would take for built-in ones."""
    originals = [(registry, dict(registry)) for registry in (WORKLOADS, _source_files_by_workload)]
    yield
    for registry, original in originals:
        if registry != original:
            registry.clear()
            registry.update(original)


@pytest.fixture
def rewrite(request: pytest.FixtureRequest) -> bool:
    """Tells a test to update its files with expected output instead of comparing with them."""
    return bool(request.config.getoption("--rewrite"))


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Skips the tests that this machine cannot run. `-rs` prints the reasons."""
    if has_mark(item, "docker") and (reason := docker_unavailable_reason()):
        pytest.skip(reason)
    if has_mark(item, "browser") and browser_path() is None:
        pytest.skip(f"no browser is installed: none of {', '.join(BROWSERS)} is on PATH")


@functools.cache
def docker_unavailable_reason() -> str | None:
    try:
        client = create_client(timeout_seconds=10)
        try:
            client.ping()
        finally:
            client.close()
    except DockerException as error:
        return f"no Docker engine answers: {str(error).splitlines()[0][:120]}"
    return None


@functools.cache
def browser_path() -> str | None:
    """Returns the path of a Chromium that Playwright can drive, if there is one."""
    return next(filter(None, map(shutil.which, BROWSERS)), None)

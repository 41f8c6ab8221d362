"""The plugin for pytest: fixtures `cluster`, `history` and `replay`, and the mark `splitbrain`. What they need is loaded when a test asks for it."""

from __future__ import annotations

import contextlib
import importlib
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

MARK = (
    "splitbrain(system, build, settings, cluster, nodes, workload, crash_points):"
    " the cluster that the fixture `cluster` starts for this test"
)
PYTHON_FILE = re.compile(r"[^:]*\.py(:[^/]+)?")  # FILE.py or FILE.py:NAME, but not maelstrom:./node.py


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", MARK)


@pytest.fixture
def history() -> Any:
    """Records operations, of `cluster` and of clients of your own."""
    return importlib.import_module("splitbrain.harness.testing").Recorder()


@pytest.fixture
def cluster(request: pytest.FixtureRequest, tmp_path: Path, history: Any) -> Iterator[Any]:
    """A cluster of the store that the mark names, for this test alone."""
    mark = request.node.get_closest_marker("splitbrain")
    wanted = dict(mark.kwargs) if mark else {}
    if mark and mark.args:
        raise pytest.UsageError(f"@pytest.mark.splitbrain takes names, as in system=..., not {mark.args[0]!r}")
    for name in ("system", "workload"):
        if PYTHON_FILE.fullmatch(str(wanted.get(name, ""))):
            wanted[name] = str(request.path.parent / wanted[name])
    testing = importlib.import_module("splitbrain.harness.testing")
    with contextlib.ExitStack() as held:
        try:
            started = held.enter_context(testing.open_test_cluster(wanted, tmp_path, history))
        except testing.UsageError as error:
            pytest.fail(f"@pytest.mark.splitbrain: {error}", pytrace=False)
        yield started


@pytest.fixture
def replay(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[..., None]:
    """Repeats a scenario that stands beside the test, as `splitbrain shrink` writes it: `replay("scenario.json", times=5)`."""

    def repeat(scenario: str, times: int = 1, **more: Any) -> None:
        __tracebackhide__ = True
        module = importlib.import_module("splitbrain.harness.failures.replay")
        try:
            module.assert_scenario_passes(request.path.parent / scenario, times, tmp_path, **more)
        except module.UsageError as error:
            pytest.fail(str(error), pytrace=False)

    return repeat

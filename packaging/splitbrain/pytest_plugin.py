"""Provides the pytest fixtures `cluster`, `history` and `replay`, and the mark `splitbrain`.

pytest loads this plugin in every session, so most of the harness is imported only when a test uses a fixture.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.util.operating_system import (
    explain_why_real_clusters_cannot_run,
    explain_why_splitbrain_cannot_start,
)

MARK = (
    "splitbrain(system, build, settings, cluster, nodes, workload, crash_points):"
    " the cluster that the fixture `cluster` starts for this test"
)
PYTHON_FILE = re.compile(r"[^:]*\.py(:[^/]+)?")  # FILE.py or FILE.py:NAME, but not maelstrom:./node.py


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", MARK)


@pytest.fixture
def history() -> Any:
    """Records the operations of `cluster` and of your own clients."""
    if explanation := explain_why_splitbrain_cannot_start():
        pytest.fail(explanation, pytrace=False)
    from splitbrain.harness.testing import Recorder

    return Recorder()


@pytest.fixture
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Any]:
    """Starts a cluster of the store that the mark names, and stops it after the test."""
    if explanation := explain_why_real_clusters_cannot_run():
        pytest.fail(explanation, pytrace=False)
    from splitbrain.harness.testing import start_cluster_from_mark
    from splitbrain.harness.util.errors import UsageError

    history = request.getfixturevalue("history")
    mark = request.node.get_closest_marker("splitbrain")
    options = dict(mark.kwargs) if mark else {}
    if mark and mark.args:
        raise pytest.UsageError(f"@pytest.mark.splitbrain takes names, as in system=..., not {mark.args[0]!r}")
    for name in ("system", "workload"):
        if PYTHON_FILE.fullmatch(str(options.get(name, ""))):
            options[name] = str(request.path.parent / options[name])
    with contextlib.ExitStack() as stack:
        try:
            test_cluster = stack.enter_context(start_cluster_from_mark(options, tmp_path, history))
        except UsageError as error:
            pytest.fail(f"@pytest.mark.splitbrain: {error}", pytrace=False)
        yield test_cluster


@pytest.fixture
def replay(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[..., None]:
    """Returns a function that replays a scenario file next to the test: `replay("scenario.json", times=5)`."""
    if explanation := explain_why_splitbrain_cannot_start():
        pytest.fail(explanation, pytrace=False)
    from splitbrain.harness.failures.replay import assert_scenario_passes
    from splitbrain.harness.util.errors import UsageError

    def replay_scenario(scenario: str, times: int = 1, **options: Any) -> None:
        __tracebackhide__ = True
        try:
            assert_scenario_passes(request.path.parent / scenario, times, tmp_path, **options)
        except UsageError as error:
            pytest.fail(str(error), pytrace=False)

    return replay_scenario

"""With an adapter that cannot work, a run ends as `infrastructure`, locates the mistake, and leaves no processes."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters import real_cluster
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.process.ledger import temp_folder_prefix
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.local_clusters import find_processes_using

ADAPTERS = Path(__file__).parents[1] / "adapters" / "wrong"
HEAD = f"""import sys, time
sys.path.insert(0, {str(ADAPTERS)!r})
from right import Right


class Bad(Right):
"""
# The tests append a method to HEAD, which then starts at line 7.


def run_with_method(
    tmp_path: Path, method: str, *, skip_adapter_check: bool = False, report: bool = False
) -> RunResult:
    """Runs the correct adapter with one method replaced."""
    (tmp_path / "bad.py").write_text(HEAD + method)
    plan = Plan(
        system=str(tmp_path / "bad.py"),
        nodes=1,
        faults=(),
        seconds=10,
        rate=50,
        concurrency=6,
        out=str(tmp_path / "out"),
        skip_adapter_check=skip_adapter_check,
    )
    return run_plan(plan, SilentProgress(), report=report)


def has_no_leftover_processes(tmp_path: Path) -> bool:
    return not find_processes_using(tmp_path) and not find_processes_using(Path("/tmp", temp_folder_prefix()))


def thorough_case(method: str, message: str) -> Any:
    """Marks a mistake that takes long to find."""
    return pytest.param(method, message, marks=pytest.mark.thorough)


@pytest.mark.sampled(every=3)
@pytest.mark.slow
@pytest.mark.parametrize(
    "method, message",
    [
        (
            "    def command(self, node, nodes):\n        return {}['nothing']\n",
            "failed: KeyError: 'nothing' (bad.py:8, in command)",
        ),
        (
            "    def command(self, node, nodes):\n        return ['sh', '-c', 'echo no disk; exit 3']\n",
            "command() (bad.py:7) starts nodes that do not accept connections: see nodes/n",
        ),
        (
            "    def read(self, node, key):\n        return super().read(node, key), 1\n",
            "the adapter is wrong: read() (bad.py:7) returned (None, 1); it must return one value",
        ),
        thorough_case(
            "    def command(self, node, nodes):\n        return 'my-store --fast'\n",
            "failed: command() (bad.py:7) returned 'my-store --fast'; it must return a list of words",
        ),
        thorough_case(
            "    def command(self, node, nodes):\n        time.sleep(1000)\n",
            "failed: command() did not return in 2 s (bad.py:8, in command)",
        ),
        thorough_case(
            "    def begin(self, nodes):\n        raise OSError('no table')\n",
            "failed: OSError: no table (bad.py:8, in begin)",
        ),
        pytest.param(
            "    def connect(self, node, nodes):\n        return node.adress\n",
            "write() (right.py:28) gets no response although there is no fault: AttributeError: 'Node' object has no"
            " attribute 'adress' (bad.py:8, in connect)",
        ),
        thorough_case(
            "    def read(self, node, key):\n        time.sleep(1000)\n",
            "read() (bad.py:7) gets no response although there is no fault: timeout: the client did not return in time"
            " (bad.py:8, in read)",
        ),
    ],
)
def test_a_run_reports_the_line_at_which_the_adapter_is_wrong(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, method: str, message: str
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(real_cluster, "COMMAND_SECONDS", 2.0)
    result = run_with_method(tmp_path, method)
    assert result.outcome == Outcome.INFRASTRUCTURE
    assert message in result.reasons[0]
    assert result.operations == {"ok": 0, "fail": 0, "info": 0}
    assert has_no_leftover_processes(tmp_path)


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize(
    "method, message",
    [
        ("    port = 'http'\n", "Bad.port is 'http'; it must be a port number"),
        ("    repository = 7\n", "Bad.repository is 7; it must be a folder"),
        (
            "    def __init__(self):\n        self.nodes = []\n        raise OSError('no licence')\n",
            "OSError: no licence (bad.py:9, in __init__)",
        ),
        (
            "    def prepare(self):\n        return 1 / 0\n",
            "ZeroDivisionError: division by zero (bad.py:8, in prepare)",
        ),
        ("    def read(self, node, key)\n", "SyntaxError: expected ':' (bad.py:7)"),
        ("    sys.exit('enough')\n", "SystemExit: enough (bad.py:7, in Bad)"),
    ],
)
def test_an_adapter_that_cannot_be_loaded_is_refused_with_the_reason(tmp_path: Path, method: str, message: str) -> None:
    with pytest.raises(ClusterError) as error_info:
        run_with_method(tmp_path, method)
    assert message in str(error_info.value)


@pytest.mark.thorough
def test_an_adapter_that_hangs_while_loading_times_out(tmp_path: Path) -> None:
    with pytest.raises(ClusterError, match=r"takes too long to load or to prepare \(bad.py:7, in Bad\)"):
        run_with_method(tmp_path, "    time.sleep(1000)\n")
    assert has_no_leftover_processes(tmp_path)


@pytest.mark.thorough
@pytest.mark.slow
def test_an_invalid_return_value_ends_a_run_that_has_begun(tmp_path: Path) -> None:
    """The value must never be taken for the store's response, because the store would be blamed for it."""
    read_elements = "    def elements(self, node, key):\n        found = super().elements(node, key)\n"
    method = f"{read_elements}        return found if len(found) < 3 else ','.join(found)\n"
    result = run_with_method(tmp_path, method, skip_adapter_check=True, report=True)
    assert result.outcome == Outcome.INFRASTRUCTURE
    assert "the adapter is wrong: elements() (bad.py:7) returned '" in result.reasons[0]
    assert result.operations["ok"] > 0
    assert has_no_leftover_processes(tmp_path)

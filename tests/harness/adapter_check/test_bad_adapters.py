"""Adapters that cannot work at all: a run ends as `infrastructure`, says where the mistake is, and leaves nothing behind."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters import real_cluster
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.process.orphans import temp_folder_prefix
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.local_clusters import find_processes_using

WRONG = Path(__file__).parents[1] / "adapters" / "wrong"
HEAD = f"""import sys, time
sys.path.insert(0, {str(WRONG)!r})
from right import Right


class Bad(Right):
"""  # the method that follows begins in line 7


def run_of(tmp_path: Path, method: str) -> RunResult:
    """A run with an adapter that is right but for one method."""
    (tmp_path / "bad.py").write_text(HEAD + method)
    plan = Plan(
        system=str(tmp_path / "bad.py"),
        nodes=3,
        faults=(),
        seconds=10,
        rate=50,
        concurrency=6,
        out=str(tmp_path / "out"),
    )
    return run_plan(plan, SilentProgress())


def nothing_runs(tmp_path: Path) -> bool:
    return not find_processes_using(tmp_path) and not find_processes_using(Path("/tmp", temp_folder_prefix()))


def found_late(method: str, told: str) -> Any:
    """One that takes a long time to find."""
    return pytest.param(method, told, marks=pytest.mark.thorough)


@pytest.mark.slow
@pytest.mark.parametrize(
    "method, told",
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
        found_late(
            "    def command(self, node, nodes):\n        return 'my-store --fast'\n",
            "failed: command() (bad.py:7) returned 'my-store --fast'; it must return a list of words",
        ),
        found_late(
            "    def command(self, node, nodes):\n        time.sleep(1000)\n",
            "failed: command() did not return in 2 s (bad.py:8, in command)",
        ),
        found_late(
            "    def begin(self, nodes):\n        raise OSError('no table')\n",
            "failed: OSError: no table (bad.py:8, in begin)",
        ),
        found_late(
            "    def connect(self, node, nodes):\n        return node.adress\n",
            "write() (right.py:28) gets no answer although there is no fault: AttributeError: 'Node' object has no attribute"
            " 'adress' (bad.py:8, in connect)",
        ),
        found_late(
            "    def read(self, node, key):\n        time.sleep(1000)\n",
            "read() (bad.py:7) gets no answer although there is no fault: timeout: the client did not return in time"
            " (bad.py:8, in read)",
        ),
    ],
)
def test_a_run_says_where_the_adapter_is_wrong(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, method: str, told: str
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(real_cluster, "COMMAND_SECONDS", 2.0)
    record = run_of(tmp_path, method)
    assert record.outcome == "infrastructure"
    assert told in record.reasons[0]
    assert record.operations == {"ok": 0, "fail": 0, "info": 0}
    assert nothing_runs(tmp_path)


@pytest.mark.parametrize(
    "method, told",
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
def test_an_adapter_that_cannot_be_loaded_is_no_adapter(tmp_path: Path, method: str, told: str) -> None:
    with pytest.raises(ClusterError) as refusal:
        run_of(tmp_path, method)
    assert told in str(refusal.value)


@pytest.mark.thorough
def test_an_adapter_that_hangs_while_it_is_loaded_is_given_up(tmp_path: Path) -> None:
    with pytest.raises(ClusterError, match=r"takes too long to load or to prepare \(bad.py:7, in Bad\)"):
        run_of(tmp_path, "    time.sleep(1000)\n")
    assert nothing_runs(tmp_path)


@pytest.mark.slow
def test_what_no_adapter_may_return_ends_a_run_that_had_begun(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It is never taken for an answer of the store, which would be accused of it."""
    monkeypatch.setattr("splitbrain.harness.runner.run.check_adapter", lambda *_: None)
    odd = "    def elements(self, node, key):\n        found = super().elements(node, key)\n"
    record = run_of(tmp_path, f"{odd}        return found if len(found) < 3 else ','.join(found)\n")
    assert record.outcome == "infrastructure"
    assert "the adapter is wrong: elements() (bad.py:7) returned '" in record.reasons[0]
    assert record.operations["ok"] > 0
    assert nothing_runs(tmp_path)

"""Provides the fixture that makes a complete run on a fake cluster."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.runner import real_cluster_session, result_files
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.fake_cluster import FakeCluster


@pytest.fixture
def make_run(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Callable[..., RunResult]:
    def run_on_cluster(fake: FakeCluster, *, with_report: bool = False, **options: Any) -> RunResult:
        """Runs a plan on the cluster. Tables and reports take most of the time, so they are written only on request."""
        monkeypatch.setitem(real_cluster_session.CLUSTER_OPENERS, "local", lambda **_: fake)
        plan = Plan(**{"seconds": 12.0, "rate": 50.0, "concurrency": 10, "out": str(tmp_path), **options})
        with monkeypatch.context() as patch:
            if not with_report:
                patch.setattr(result_files, "_write_tables_and_reports", lambda *_: None)
            return run_plan(plan, SilentProgress())

    return run_on_cluster

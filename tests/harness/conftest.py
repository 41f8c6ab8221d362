"""Defines the fixtures that the tests of the harness share."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.compose.docker_compose_cli import find_compose_command
from splitbrain.harness.containers.docker_engine import connect_to_engine
from tests.support.harness.cli import RunCli, make_cli_runner
from tests.support.harness.local_clusters import ClusterObserver, open_cluster_in


@pytest.fixture
def splitbrain(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> RunCli:
    """Returns a function that runs a Splitbrain command in this process."""
    return make_cli_runner(capsys, monkeypatch)


@pytest.fixture
def without_reports(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes runs skip their tables and reports, which take longer than a short run itself."""
    monkeypatch.setattr("splitbrain.harness.runner.result_files._write_tables_and_reports", lambda *_: None)


@pytest.fixture(scope="session")
def engine() -> Iterator[Any]:
    """Connects to this machine's Docker engine, or skips the test if there is none."""
    try:
        connected = connect_to_engine()
    except ClusterError as error:
        pytest.skip(str(error))
    yield connected
    connected.close()


@pytest.fixture(scope="session")
def compose_program() -> None:
    """Skips the test if Compose is not installed."""
    try:
        find_compose_command()
    except ClusterError as error:
        pytest.skip(str(error))


@pytest.fixture(scope="module")
def cache(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Redirects the cache folder, in which runs record the processes that they have started."""
    with pytest.MonkeyPatch.context() as patch:
        folder = tmp_path_factory.mktemp("cache")
        patch.setenv("XDG_CACHE_HOME", str(folder))
        yield folder


@pytest.fixture(scope="module")
def shared_local_cluster(cache: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterObserver]:
    """Starts a local cluster of three nodes with clients, which all tests of a module share."""
    cluster = open_cluster_in(tmp_path_factory.mktemp("run"))
    try:
        yield ClusterObserver(cluster)
    finally:
        cluster.close()


@pytest.fixture
def watched(shared_local_cluster: ClusterObserver) -> Iterator[ClusterObserver]:
    """Yields the shared local cluster once its nodes agree on a leader, and restores it after the test."""
    shared_local_cluster.await_leader()
    yield shared_local_cluster
    shared_local_cluster.restore_cluster()

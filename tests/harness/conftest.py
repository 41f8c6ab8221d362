"""What tests of the harness share: the command line, three local nodes to each module, an engine or the reason why there is none."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from command_line import Splitbrain, command_line
from local_runs import Watched, open_in
from stage import Stage

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers.client import connect


@pytest.fixture
def splitbrain(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Splitbrain:
    """The command line."""
    return command_line(capsys, monkeypatch)


@pytest.fixture(scope="session")
def engine() -> Iterator[Any]:
    """The Docker engine of this machine."""
    try:
        connected = connect()
    except ClusterError as error:
        pytest.skip(str(error))
    yield connected
    connected.close()


@pytest.fixture(scope="module")
def cache(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The folder in which runs note what they have started."""
    with pytest.MonkeyPatch.context() as patch:
        folder = tmp_path_factory.mktemp("cache")
        patch.setenv("XDG_CACHE_HOME", str(folder))
        yield folder


@pytest.fixture(scope="module")
def opened(cache: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Watched]:
    """Three nodes with clients."""
    cluster = open_in(tmp_path_factory.mktemp("run"))
    try:
        yield Watched(cluster)
    finally:
        cluster.close()


@pytest.fixture
def watched(opened: Watched) -> Iterator[Watched]:
    """The same, once all nodes agree on a leader."""
    opened.leader()
    yield opened
    opened.mend()


@pytest.fixture
def stage(monkeypatch: pytest.MonkeyPatch) -> Iterator[Stage]:
    """Two nodes and a network that are played."""
    made = Stage(monkeypatch)
    yield made
    made.close()

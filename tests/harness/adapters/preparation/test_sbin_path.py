"""A server in an sbin directory is found although the user's PATH lacks that directory, as on Debian."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from splitbrain.harness.adapters.catalog import (
    find_and_set_up_adapter,
    find_missing_programs,
    inspect_code_under_test,
)
from splitbrain.harness.adapters.preparation import sbin_path
from splitbrain.harness.clusters.local_cluster import open_local_cluster

SERVER = """#!/bin/sh
[ "$1" = --version ] && exec echo "sbin-server 1.0"
exec "$@"
"""
ADAPTER = """
import shutil, sys
from splitbrain.systems import System

class Store(System):
    port = 8000

    def version(self):
        return ["sbin-server", "--version"]

    def command(self, node, nodes):
        assert shutil.which("sbin-server"), "the adapter's own code does not find the server"
        return ["sbin-server", sys.executable, "-m", "http.server", "--bind", node.host, "8000"]

    def read(self, node, key): ...
    def write(self, node, key, value): ...
"""


@pytest.fixture
def sbin(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory outside PATH that takes the place of /usr/sbin."""
    directory = tmp_path / "sbin"
    directory.mkdir()
    for name in ("sbin-server", "nats-server"):
        (directory / name).write_text(SERVER)
        (directory / name).chmod(0o755)
    monkeypatch.setattr(sbin_path, "SBIN_DIRECTORIES", (str(directory),))
    monkeypatch.setenv("PATH", "/usr/bin:/bin")
    return directory


@pytest.fixture
def adapter_file(tmp_path: Path) -> str:
    (tmp_path / "store.py").write_text(ADAPTER)
    return str(tmp_path / "store.py")


def test_sbin_directories_are_appended_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/opt/mine:/sbin:/usr/bin")
    sbin_path.add_sbin_to_path()
    sbin_path.add_sbin_to_path()
    assert os.environ["PATH"] == "/opt/mine:/sbin:/usr/bin:/usr/local/sbin:/usr/sbin"


@pytest.mark.usefixtures("sbin")
def test_a_server_in_sbin_is_not_reported_as_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/nowhere")
    assert find_missing_programs("nats-stream") == {}


@pytest.mark.thorough
def test_a_campaign_notices_a_changed_server_in_sbin(sbin: Path, adapter_file: str) -> None:
    before = inspect_code_under_test(adapter_file, "current", "local", print).digest
    (sbin / "sbin-server").write_text(f"{SERVER}# version 2\n")
    assert inspect_code_under_test(adapter_file, "current", "local", print).digest != before


@pytest.mark.usefixtures("sbin")
def test_a_node_starts_a_server_in_sbin(adapter_file: str, tmp_path: Path) -> None:
    adapter = find_and_set_up_adapter(adapter_file, "current", {"cluster": "local", "seed": 1}, print)
    assert adapter.describe_system()["version"] == "sbin-server 1.0"
    # This raises unless the node accepts connections.
    open_local_cluster(node_ids=("n1",), adapter=adapter, folder=tmp_path, workers=1, say=print).close()

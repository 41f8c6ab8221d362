"""Tests that a Galera node is ready only if it has caught up, and not whenever it accepts connections."""

from __future__ import annotations

import time
from functools import partial
from pathlib import Path

import pytest

from splitbrain.harness.adapters.preparation.executable import require_program
from splitbrain.harness.testing import Recorder, start_cluster_from_mark
from tests.support.harness.installed_stores import skip_unless_installed

# A real join is too short to observe reliably, so a write of 1 takes the node out of the state Synced, and a write of 0
# lets it return. Only the adapter's process can reach the node, so a read returns the result of the readiness check.
DESYNCING_ADAPTER = """
# /// script
# dependencies = ["pymysql>=1.1"]
# ///
from splitbrain.harness.adapters.stores.mariadb import MariaDB


class Desyncing(MariaDB):
    def connect(self, node, nodes):
        self.node = node
        return super().connect(node, nodes)

    def write(self, client, key, value):
        self.run(client, "set global wsrep_desync = %s", int(value))

    def read(self, client, key):
        return "ready" if self.ready(self.node) else "not ready"
"""


@pytest.mark.extra("mariadb")
def test_a_node_that_is_not_synced_is_not_ready(tmp_path: Path) -> None:
    skip_unless_installed("mariadb")
    adapter_file = tmp_path / "desyncing.py"
    adapter_file.write_text(DESYNCING_ADAPTER)
    with start_cluster_from_mark({"system": f"{adapter_file}:Desyncing", "nodes": 2}, tmp_path, Recorder()) as cluster:
        invoke = partial(cluster.invoke, node="n1", seconds=60)
        assert invoke("read", "x") == "ready"
        invoke("write", "x", 1)
        assert invoke("read", "x") == "not ready"
        invoke("write", "x", 0)
        while invoke("read", "x") != "ready":
            time.sleep(0.1)


def test_missing_tool_is_named_and_may_have_its_older_name(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", "")
    require = partial(require_program, ("mariadb-backup", "mariabackup"), str(tmp_path), "nodes need it")
    with pytest.raises(FileNotFoundError, match="install mariadb-backup: nodes need it"):
        require()
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/mariabackup").touch(mode=0o755)
    require()

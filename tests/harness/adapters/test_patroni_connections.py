"""Tests which database user the clients of the Patroni adapter and of its subclasses connect as."""

from __future__ import annotations

from pathlib import Path

import pytest

from splitbrain.harness.testing import Recorder, start_cluster_from_mark
from tests.support.harness.installed_stores import skip_unless_installed

# Only the adapter's process can reach the node, so the experiment runs inside an operation.
GREEDY_ADAPTER = """
# /// script
# dependencies = ["psycopg[binary]>=3.1"]
# ///
import contextlib

import psycopg

from splitbrain.harness.adapters.stores.patroni import Patroni


class Greedy(Patroni):
    database_user = Patroni.database_user

    def connect(self, node, nodes):
        self.target = (node, nodes)
        return super().connect(node, nodes)

    def write(self, client, key, value):
        node, nodes = self.target
        with contextlib.ExitStack() as connections:
            try:
                while True:
                    connections.enter_context(super().connect(node, nodes))
            except psycopg.OperationalError as error:
                if "connection slots" not in str(error) and "too many clients" not in str(error):
                    raise
            psycopg.connect(host=client.info.host, port=client.info.port, user="postgres").close()
        super().write(client, key, value)
"""


@pytest.mark.extra("patroni")
@pytest.mark.slow
def test_the_superuser_can_connect_while_clients_hold_all_their_connections(tmp_path: Path) -> None:
    skip_unless_installed("patroni")
    adapter_file = tmp_path / "greedy.py"
    adapter_file.write_text(GREEDY_ADAPTER)
    with start_cluster_from_mark({"system": f"{adapter_file}:Greedy", "nodes": 2}, tmp_path, Recorder()) as cluster:
        cluster.invoke("write", "x", 1, seconds=300)
        assert cluster.invoke("read", "x", seconds=60) == 1

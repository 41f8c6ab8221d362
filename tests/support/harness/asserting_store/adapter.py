"""Starts `server.py`."""

import sys
from pathlib import Path

from splitbrain.harness.adapters.skeleton import adapter as tutorial


class AssertingStore(tutorial.MyStore):
    settings = {"bug": "none", "password": ""}  # noqa: RUF012 - as in the manual
    workloads = ("read-write",)

    def environment(self, _node):
        return {"LOGIN": self.settings["password"]}

    def command(self, node, nodes):
        _, *arguments = super().command(node, nodes)
        return [sys.executable, Path(__file__).with_name("server.py"), self.settings["bug"], *arguments]

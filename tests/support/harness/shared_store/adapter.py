"""The adapter for a store that does not notice a hung disk, although it promises to."""

import sys
from pathlib import Path

from splitbrain.systems import NotDone, System, http_request


class Shared(System):
    port = 8000
    settings = {"folder": "", "mode": "stuck", "timeout": "2"}  # noqa: RUF012 - An adapter is written as in the manual.
    survives_hung_disk = True

    def prepare(self):
        self.recovery_timeout_seconds = int(self.settings["timeout"])

    def command(self, node, nodes):
        server, hosts = Path(__file__).with_name("server.py"), [each.host for each in nodes]
        return [sys.executable, server, self.settings["folder"], node.data, self.settings["mode"], node.host, *hosts]

    def is_leader(self, node):
        return http_request(node, "POST", "/", {"key": None}).json == node.host

    def elements(self, node, key):
        return http_request(node, "POST", "/", {"key": key}).json

    def append(self, node, key, element):
        leader = http_request(node, "POST", "/", {"key": key, "element": element}).json
        if leader != node.host:
            raise NotDone("not the leader", leader=leader)

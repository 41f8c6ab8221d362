"""The adapter for the store in server.py. `--build` names the behaviour."""

import sys
from pathlib import Path

from splitbrain.systems import NotDone, RolledBack, System, http_request


class Yardstick(System):
    recovery_timeout_seconds = 5
    expected_crashes = ("restarting to reload the configuration",)

    @property
    def fails_fast(self):
        return self.build.endswith("-fails-fast")

    def command(self, node, nodes):
        peers = [peer.address for peer in nodes if peer != node]
        server = Path(__file__).with_name("server.py")
        return [sys.executable, "-SB", server, self.build or "correct", node.data, node.address, *peers]

    def is_leader(self, node):
        return http_request(node, "POST", "/leads", {}).json

    def transact(self, node, steps):
        response = http_request(node, "POST", "/", steps)
        if response.status == 409:
            raise RolledBack(response.json["error"])
        if response.status == 503:
            raise NotDone(response.json["error"], leader=response.json.get("leader", ""))
        if response.status != 200:
            raise OSError(response.json["error"])
        return response.json["steps"]

    def read(self, node, key):
        return self.transact(node, [["r", key, None]])[0][2]

    def write(self, node, key, value):
        self.transact(node, [["w", key, value]])

    def cas(self, node, key, expected, value):
        return self.transact(node, [["cas", key, [expected, value]]])[0][2]

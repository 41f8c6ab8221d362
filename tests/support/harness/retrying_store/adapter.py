"""The adapter for a gateway that retries its conditional puts to an object store."""

import sys
from pathlib import Path

from splitbrain.systems import Role, System, http_request


class Retrying(System):
    roles = {"objects": Role(port=9000, durable=False), "gateway": Role(port=8000, clients=True)}  # noqa: RUF012
    settings = {"mode": "careful"}  # noqa: RUF012 - An adapter is written as in the manual.

    def command(self, node, nodes):
        server = Path(__file__).with_name("server.py")
        return [sys.executable, server, node.role, node.address, nodes["objects"][0].address, self.settings["mode"]]

    def read(self, node, key):
        return http_request(node, "POST", "/", {"key": key}).json

    def write(self, node, key, value):
        http_request(node, "POST", "/", {"key": key, "value": value})

    def cas(self, node, key, expected, value):
        return http_request(node, "POST", "/", {"key": key, "value": value, "expected": expected}).json

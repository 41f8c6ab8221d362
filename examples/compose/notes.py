"""Tests the service for notes in compose.yaml. docs/compose.md explains this adapter."""

from splitbrain.systems import Compose, Role, System, http_request


class Notes(System):
    compose = Compose("compose.yaml")
    roles = {
        "storage": Role(port=8080),
        "api": Role(port=8080, clients=True),
    }
    settings = {"SYNC": ("never", "always")}

    def read(self, node, key):
        response = http_request(node, "GET", f"/{key}")
        if response.status not in (200, 404):
            raise OSError(f"the service answered {response.status}")
        return response.content.decode() if response.status == 200 else None

    def write(self, node, key, value):
        response = http_request(node, "PUT", f"/{key}", value.encode())
        if response.status != 200:
            raise OSError(f"the service answered {response.status}")

"""One Valkey node that syncs every write. `valkey-server` must be in PATH. Use `--nodes 1`."""

from splitbrain.protocols import Redis


class Valkey(Redis):
    def command(self, node, nodes):
        if len(nodes) > 1:
            raise ValueError("this adapter starts no replication: use --nodes 1")
        return [
            *("valkey-server", "--bind", node.host, "--port", node.port, "--protected-mode", "no"),
            *("--dir", node.data, "--appendonly", "yes", "--appendfsync", "always"),
        ]

    def version(self):
        return ["valkey-server", "--version"]

"""MinIO with one drive on each node. `minio` must be in PATH. Use `--nodes 4` or `--nodes 1`."""

from splitbrain.protocols import S3


class MinIO(S3):
    access_key = secret_key = "minioadmin"  # noqa: S105
    environment = {
        "MINIO_UPDATE": "off",
        "MINIO_CALLHOME_ENABLE": "off",
        "MINIO_BROWSER": "off",
        "MINIO_CI_CD": "on",  # allows drives on the root file system
    }

    def command(self, node, nodes):
        drives = [f"http://{peer.address}{peer.data}/drive" for peer in nodes] if len(nodes) > 1 else ["drive"]
        return ["minio", "server", "--address", node.address, "--certs-dir", node.data / "certs", *drives]

    def version(self):
        return ["minio", "--version"]

"""SeaweedFS with its master, volume server, filer and S3 gateway in one process. `weed` must be in PATH."""

from splitbrain.protocols import S3
from splitbrain.systems import Role


class SeaweedFS(S3):
    roles = {"server": Role(port=8333, clients=True)}
    access_key = secret_key = "splitbrain"  # noqa: S105
    environment = {"AWS_ACCESS_KEY_ID": access_key, "AWS_SECRET_ACCESS_KEY": secret_key}
    survives_power_cuts = False  # Writes are not synced by default.
    recovery_timeout_seconds = 60

    def command(self, node, nodes):
        return [
            "weed", "-logtostderr", "server", "-s3", "-dir=.", f"-ip={node.host}", "-master.telemetry=false",
            "-master.volumeSizeLimitMB=64", "-master.peers=none", "-volume.max=100", "-volume.preStopSeconds=0",
            "-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock",
        ]  # fmt: skip

    def version(self):
        return ["weed", "version"]

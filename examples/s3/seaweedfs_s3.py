"""SeaweedFS with its master, volume server, filer and S3 gateway in one process. `weed` must be in PATH."""

from splitbrain.protocols import S3
from splitbrain.systems import Role


class SeaweedFS(S3):
    roles = {"server": Role(port=8333, clients=True)}
    survives_power_cuts = False  # Writes are not synced by default.
    recovery_timeout_seconds = 60

    def command(self, node, nodes):
        return [
            "weed", "-logtostderr", "server", "-s3", "-dir=.", f"-ip={node.host}", "-master.telemetry=false",
            "-master.volumeSizeLimitMB=64", "-master.electionTimeout=1s", "-volume.max=100", "-volume.preStopSeconds=0",
            "-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock",
        ]  # fmt: skip

    def version(self):
        return ["weed", "version"]

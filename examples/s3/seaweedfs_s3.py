"""SeaweedFS with its master, volume server, filer and S3 gateway in one process. `weed` must be in PATH."""

import contextlib
import fcntl
import functools

from splitbrain.protocols import S3
from splitbrain.systems import Role


class SeaweedFS(S3):
    roles = {"server": Role(port=8333, clients=True)}
    access_key = secret_key = "splitbrain"  # noqa: S105
    environment = {"AWS_ACCESS_KEY_ID": access_key, "AWS_SECRET_ACCESS_KEY": secret_key}
    survives_power_cuts = False  # Writes are not synced by default.
    recovery_timeout_seconds = 60

    @functools.cached_property
    def first_grpc_port(self):
        """Reserves four port numbers among all runs on this machine.

        The services reach each other through sockets in /tmp that are named after their gRPC ports. With the same
        ports, the gateway of one run would use the filer of another.
        """
        for port in range(20000, 21000, 4):
            with contextlib.suppress(OSError):
                self._reservation = open(f"/tmp/seaweedfs-{port}.lock", "ab")  # noqa: S108, SIM115
                fcntl.flock(self._reservation, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return port
        raise OSError("too many runs of SeaweedFS at the same time")

    def command(self, node, nodes):
        services = enumerate(("master", "volume", "filer", "s3"), self.first_grpc_port)
        return [
            "weed", "-logtostderr", "server", "-s3", "-dir=.", f"-ip={node.host}", "-master.telemetry=false",
            "-master.volumeSizeLimitMB=64", "-master.peers=none", "-volume.max=100", "-volume.preStopSeconds=0",
            "-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock",
            *(f"-{service}.port.grpc={port}" for port, service in services),
        ]  # fmt: skip

    def version(self):
        return ["weed", "version"]

"""etcd through gRPC, without client code. `etcd` has to be on PATH."""

from splitbrain.protocols import Etcd


class EtcdGrpc(Etcd):
    packages = ("etcd-server",)

    def command(self, node, nodes):
        return [
            "etcd",
            f"--name={node.name}",
            f"--data-dir={node.data}/etcd",
            f"--listen-client-urls=http://{node.address}",
            f"--advertise-client-urls=http://{node.address}",
            f"--listen-peer-urls=http://{node.host}:2380",
            f"--initial-advertise-peer-urls=http://{node.host}:2380",
            "--initial-cluster=" + ",".join(f"{member.name}=http://{member.host}:2380" for member in nodes),
            "--logger=zap",
            "--log-level=warn",
        ]

    def version(self):
        return ["etcd", "--version"]

# /// script
# dependencies = ["aiormq>=7"]
# ///
"""The adapter for RabbitMQ: each key is a quorum queue, with publisher confirms and manual acknowledgements.

The adapter starts the `rabbitmq-server` that it finds in PATH. If that is not Debian's package, a matching Erlang must
be in PATH too.
"""

from __future__ import annotations

import re
import subprocess
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any

from aiormq import Channel, connect

from splitbrain.harness.adapters.api import Node, OutcomeUnknown, System
from splitbrain.harness.adapters.protocols.operations import SupportsWorkQueue

HEARTBEAT_SECONDS = 5  # This is the shortest heartbeat interval that RabbitMQ recommends.
FIRST_KHEPRI_VERSION = (4, 2)  # New clusters of earlier versions keep their metadata in Mnesia.

# By default, RabbitMQ 4 drops a message that was delivered 20 times without an acknowledgement. The checker would
# report that as a lost message, so raise the limit. A huge number is used instead of -1 ("unlimited"), because RabbitMQ
# 3.x rejects negative limits.
QUEUE_ARGUMENTS = {"x-queue-type": "quorum", "x-delivery-limit": 2**31 - 1}

# This shell script locates the RabbitMQ server. It runs on the node, because the harness cannot see files inside a
# container. It skips Debian's wrapper in /usr/sbin, which switches to the user rabbitmq and clears the environment.
FIND_SERVER = """
server=$(command -v "rabbitmq-server")
case $server in
  "" | /usr/sbin/* | /sbin/*) server=/usr/lib/rabbitmq/bin/rabbitmq-server ;;
esac
"""
# This script reads the version from a plugin's file name. It avoids `rabbitmqctl version`, which would start an Erlang
# VM and write a cookie file into the user's home folder.
PRINT_VERSION = r"""
ls "$(dirname "$(readlink -f "$server")")/../plugins" | sed -n 's/^rabbit_common-\([0-9.]*[0-9]\).*/RabbitMQ \1/p'
"""


class RabbitMQ(System, SupportsWorkQueue):
    """The adapter for RabbitMQ's quorum queues.

    RabbitMQ promises that a confirmed message "should not be lost" unless a majority of the queue's nodes is
    permanently unavailable (rabbitmq.com/docs/quorum-queues, "Data Safety"). If a client disconnects before it
    acknowledges a message, the message is delivered again.
    """

    port = 5672
    packages: Sequence[str] = ("rabbitmq-server",)
    time_scale = 6.0
    settings: Mapping[str, Any] = {
        # The default here is "pause_minority", as RabbitMQ's production checklist recommends. RabbitMQ itself defaults
        # to "ignore".
        "partition_handling": ("pause_minority", "ignore", "autoheal"),
    }

    @property
    def survives_minority_loss(self) -> bool:  # type: ignore[override]
        """A quorum queue has three members by default. Of more nodes, a minority can hold two of them.

        With Mnesia, a majority does not suffice: once all nodes were down, they wait for the one that stopped last
        (rabbitmq.com/docs/clustering, "Restarting Cluster Nodes").
        """
        return bool(self.settings.get("has_khepri") and self.settings.get("node_count", 0) <= 3)

    def prepare(self) -> Mapping[str, Any]:
        """The server of a container is out of reach here, so it is taken to use Mnesia."""
        if self.settings.get("cluster") != "local":
            return {}
        script = FIND_SERVER + PRINT_VERSION
        output = subprocess.run(["/bin/sh", "-c", script], capture_output=True, text=True, check=False).stdout
        return {"has_khepri": tuple(map(int, re.findall(r"\d+", output))) >= FIRST_KHEPRI_VERSION}

    def environment(self, node: Node) -> Mapping[str, str]:
        return {
            "HOME": str(node.data),
            "RABBITMQ_ERLANG_COOKIE": f"cookie{self.settings.get('run')}",  # random, and the same for all nodes
            "RABBITMQ_NODENAME": erlang_node_name(node),
            "RABBITMQ_USE_LONGNAME": "true",
            "RABBITMQ_NODE_IP_ADDRESS": node.host,
            "RABBITMQ_CONFIG_FILE": f"{node.data}/rabbitmq.conf",
            "RABBITMQ_MNESIA_BASE": f"{node.data}/mnesia",
            "RABBITMQ_ENABLED_PLUGINS_FILE": f"{node.data}/enabled_plugins",
            "RABBITMQ_LOG_BASE": str(node.data),
            "RABBITMQ_LOGS": "-",
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+S 1:1 +sbwt none",
            # This variable makes RabbitMQ's start script exec the server, instead of running it as a child process.
            "RUNNING_UNDER_SYSTEMD": "true",
        }

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        settings = [
            "loopback_users = none",
            f"cluster_partition_handling = {self.settings.get('partition_handling', 'pause_minority')}",
            "cluster_formation.peer_discovery_backend = classic_config",
        ]
        settings += [
            f"cluster_formation.classic_config.nodes.{member.number} = {erlang_node_name(member)}" for member in nodes
        ]
        (node.data / "rabbitmq.conf").write_text("\n".join([*settings, ""]))
        return ["sh", "-c", FIND_SERVER + 'exec "$server"']

    def version(self) -> Sequence[object]:
        return ["sh", "-c", FIND_SERVER + PRINT_VERSION]

    async def connect(self, node: Node, nodes: Sequence[Node]) -> Channel:
        # Heartbeats let a node detect a lost client, and deliver its unacknowledged messages to other clients.
        connection = await connect(f"amqp://{node.address}?heartbeat={HEARTBEAT_SECONDS}")
        return await connection.channel(on_return_raises=True)

    async def disconnect(self, client: Channel) -> None:
        await client.connection.close()

    async def enqueue(self, client: Channel, key: str, element: str) -> None:
        """Publishes the element, and returns once a majority of the queue's nodes has confirmed it."""
        await self.declare(client, key)
        await client.basic_publish(element.encode(), routing_key=key, mandatory=True)

    async def receive(self, client: Channel, key: str) -> tuple[bytes, Callable[[], Awaitable[None]]] | None:
        await self.declare(client, key)
        message = await client.basic_get(key)

        async def acknowledge() -> None:
            await client.basic_ack(message.delivery_tag)
            raise OutcomeUnknown("RabbitMQ does not confirm acknowledgements")

        return (message.body, acknowledge) if message.delivery_tag else None

    async def declare(self, client: Channel, key: str) -> None:
        """Creates the queue unless it exists."""
        await client.queue_declare(key, durable=True, arguments=QUEUE_ARGUMENTS)


def erlang_node_name(node: Node) -> str:
    return f"{node.name}@{node.host}"

# /// script
# dependencies = ["nats-py>=2.9"]
# ///
"""The adapters for NATS JetStream: registers and watches in a key-value bucket, and lists in a stream.

The bucket and the stream have three replicas, or one on each node if the cluster is smaller.
"""

from __future__ import annotations

import asyncio
import base64
import json
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from functools import cached_property
from typing import Any, NamedTuple

import nats
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.errors import Error, NoRespondersError
from nats.js import JetStreamContext
from nats.js.api import RawStreamMsg, StreamConfig
from nats.js.errors import APIError, KeyWrongLastSequenceError, NotFoundError
from nats.js.kv import KV_DEL, KV_OP, KeyValue

from splitbrain.harness.adapters.api import STALE_READS, Node, System, http_request
from splitbrain.harness.adapters.preparation.executable import resolve_store_executable_path
from splitbrain.harness.adapters.watch_api import Change, SupportsWatch

CONFIG = """\
server_name: {node.name}
listen: "{node.address}"
http: "{node.host}:8222"
{cluster}
jetstream {{ store_dir: "{node.data}", max_memory_store: 64M, max_file_store: 1G, {more} }}
"""
CLUSTER = 'cluster {{ name: splitbrain, listen: "{node.host}:6222", routes: [{routes}] }}'
MAX_REPLICAS = 3
START_SECONDS = 90
API_SECONDS = 5
# This error code means that a stream has no such message. The status 404 is not enough to tell, because JetStream also
# uses it if the whole stream is missing (error code 10059).
NO_MESSAGE_FOUND = 10037
ENCRYPTION_KEY = "a key for tests, not a secret"
DEFAULTS: Mapping[str, Any] = {
    "program": "nats-server",
    "sync_interval": "2m",  # With "always", JetStream syncs each write to disk.
    "cipher": ("none", "chachapoly", "aes"),  # JetStream encrypts its files with this cipher.
    "compression": ("none", "s2"),  # JetStream compresses a stream's files. NATS 2.9 ignores this setting.
}
# The body of the messages that are published only to fill JetStream's data files. Its size is just below NATS's limit.
FILLER = bytes(1_000_000)
# The `purge` action publishes this many filler messages of 1 MB. That is enough to fill one of JetStream's data files,
# which hold at most 8 MB.
FILLER_COUNT = 9
# These settings make NATS deliver a stream's messages in order, without acknowledgements or redelivery. NATS's client
# libraries use the same kind of consumer (an "ordered consumer") for their watches.
WATCH_CONSUMER = {
    "deliver_policy": "by_start_sequence",
    "ack_policy": "none",
    "max_deliver": 1,
    "flow_control": True,
    "idle_heartbeat": 1_000_000_000,
    "inactive_threshold": 5_000_000_000,
    "num_replicas": 1,
    "mem_storage": True,
}
WATCH_SILENCE_SECONDS = 3  # A watch fails after three missed heartbeats.

Successors = dict[int, Mapping[str, Any] | None]


async def find_message(connection: Client, stream: str, **query: Any) -> RawStreamMsg | None:
    """Returns the stream's message that matches `query`, or None. Raises an error if the stream does not exist."""
    try:
        return await connection.jetstream().get_msg(stream, **query)
    except NotFoundError as error:
        # A "direct get" (a read that any replica may serve) reports "not found" without an error code. That can only
        # mean a missing message, because for a missing stream no server would respond at all.
        if error.err_code == NO_MESSAGE_FOUND or query.get("direct"):
            return None
        raise


async def request_all(connection: Client, subject: str, bodies: Sequence[object]) -> list[Any]:
    """Sends all requests at once, and then waits for the responses. Returns them in the order of the requests."""
    inbox = connection.new_inbox()
    responses: dict[int, Msg] = {}
    is_complete = asyncio.Event()

    async def receive(response: Msg) -> None:
        responses[int(response.subject.rpartition(".")[2])] = response
        if len(responses) == len(bodies):
            is_complete.set()

    subscription = await connection.subscribe(f"{inbox}.*", cb=receive)
    for index, body in enumerate(bodies):
        await connection.publish(subject, json.dumps(body).encode(), reply=f"{inbox}.{index}")
    async with asyncio.timeout(API_SECONDS):
        await is_complete.wait()
    await subscription.unsubscribe()
    if not all(response.data for response in responses.values()):
        raise NoRespondersError
    return [json.loads(responses[index].data) for index in range(len(bodies))]


async def find_next_messages(connection: Client, stream: str, subject: str, starts: Sequence[int]) -> Successors:
    """For each sequence number in `starts`, returns the subject's first message at or after that number, or None.

    Raises `APIError` if the stream does not exist.
    """
    queries = [{"seq": start, "next_by_subj": subject} for start in starts]
    responses = await request_all(connection, f"$JS.API.STREAM.MSG.GET.{stream}", queries)
    for response in responses:
        if "error" in response and response["error"].get("err_code") != NO_MESSAGE_FOUND:
            raise APIError.from_error(response["error"])
    return {start: response.get("message") for start, response in zip(starts, responses, strict=True)}


async def call_api(connection: Client, subject: str, body: object = None) -> Any:
    """Sends a request to JetStream's API, and returns the response. Raises `OSError` for an error response."""
    request = b"" if body is None else json.dumps(body).encode()
    response = json.loads((await connection.request(f"$JS.API.{subject}", request, API_SECONDS)).data)
    if "error" in response:
        raise OSError(response["error"].get("description"))
    return response


async def consume_in_order(connection: Client, stream: str, subject: str, start: int) -> AsyncIterator[Msg]:
    """Yields a stream's messages in order, starting at the sequence number `start`.

    The messages come from a "consumer", which is a cursor on the NATS server. They can go missing in two ways:

    - A message is dropped on its way to the client, which NATS allows. The consumer numbers the messages that it sends,
      so this function notices the gap and raises `OSError`.
    - The consumer skips a message, which is a bug in NATS. That leaves no gap, but the history checker finds it later.
    """
    inbox = connection.new_inbox()
    subscription = await connection.subscribe(inbox)
    config = {**WATCH_CONSUMER, "deliver_subject": inbox, "filter_subject": subject, "opt_start_seq": start}
    await call_api(connection, f"CONSUMER.CREATE.{stream}", {"stream_name": stream, "config": config})
    received_count = 0
    while True:
        message = await subscription.next_msg(WATCH_SILENCE_SECONDS)
        headers = message.headers or {}
        if "Status" not in headers:
            received_count += 1
            sent_count = message.metadata.sequence.consumer
        else:  # This is a heartbeat or a flow control message, not data.
            sent_count = int(headers.get("Nats-Last-Consumer", received_count))
            if reply := message.reply or headers.get("Nats-Consumer-Stalled"):
                await connection.publish(reply)
        if sent_count != received_count:
            raise OSError("a message of the consumer was lost on its way")
        if "Status" not in headers:
            yield message


async def retry_until(deadline: float, request: Callable[[], Awaitable[None]]) -> None:
    while True:
        try:
            return await request()
        except (Error, OSError):
            if time.monotonic() > deadline:
                raise
            await asyncio.sleep(0.2)


class Connected(NamedTuple):
    """A client's NATS connection, and the key-value bucket that was opened over that connection."""

    connection: Client
    bucket: KeyValue

    async def close(self) -> None:
        await self.connection.close()


class Nats(System):
    """The base class of the NATS adapters, whose reads are allowed to be stale.

    NATS documents that writes are linearizable, but that a client may not read its own writes (docs.nats.io,
    "JetStream").
    """

    port = 4222
    packages: Sequence[str] = ("nats-server",)
    consistency_model = STALE_READS
    time_scale = 4.0  # Faults last four times as long as usual, because electing a new leader takes up to nine seconds.
    survives_power_cuts = False  # By default, NATS syncs only every two minutes: docs.nats.io, "Syncing data to disk".
    stream_name = "splitbrain"
    filler_subject = "splitbrain.filler"
    settings: Mapping[str, Any] = DEFAULTS
    varied: Mapping[str, Sequence[Any]] = {
        "cipher": ("none", "chachapoly", "aes"),
        "compression": ("none", "s2"),
    }
    maintenance: Sequence[str] = ("step_down", "update_stream", "back_up", "purge")

    def prepare(self) -> Mapping[str, Any]:
        if self.settings["sync_interval"] == "always":
            self.survives_power_cuts = True
        if self.survives_minority_loss is None:  # Of more nodes, a minority can hold two of the three replicas.
            self.survives_minority_loss = self.settings.get("node_count", 0) <= MAX_REPLICAS
        if self.settings.get("node_count") == 1:
            # Faults are normally lengthened to outlast NATS's slow leader elections. A single node holds no elections,
            # so its faults keep their usual length.
            self.time_scale = 1.0
            # Use a longer timeout, because clients can be slow here. The harness runs one client process per node, so
            # with a single node, all clients share one process. A short timeout would only cause needless reconnects,
            # because there is no other node to try.
            self.client_timeout_seconds = 3.0
        return resolve_store_executable_path(self.settings)

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        routes = ", ".join(f'"nats://{member.host}:6222"' for member in nodes)
        # A single node runs standalone, because as a cluster of one it would never elect a leader.
        cluster = CLUSTER.format(node=node, routes=routes) if len(nodes) > 1 else ""
        interval = self.settings["sync_interval"]
        options = []
        # Write `sync_interval` only if it differs from the default, so that the default configuration also works with
        # NATS 2.9, which lacks this setting.
        if interval != "2m":
            options.append(f"sync_interval: {interval}")
        if self.settings.get("cipher", "none") != "none":
            options.append(f'cipher: {self.settings["cipher"]}, key: "{ENCRYPTION_KEY}"')
        (node.data / "nats.conf").write_text(CONFIG.format(node=node, cluster=cluster, more=", ".join(options)))
        return [self.settings.get("program", "nats-server"), "-c", node.data / "nats.conf"]

    def version(self) -> Sequence[object]:
        return [self.settings.get("program", "nats-server"), "--version"]

    def begin(self, nodes: Sequence[Node]) -> None:
        asyncio.run(self.create_when_possible(nodes[0], min(MAX_REPLICAS, len(nodes))))

    async def create_when_possible(self, node: Node, replicas: int) -> None:
        """Creates the bucket or stream. Retries until the nodes have elected the leader for JetStream's metadata."""
        deadline = time.monotonic() + START_SECONDS
        async with await self.dial(node) as connection:
            await retry_until(deadline, lambda: self.create(connection.jetstream(), replicas))
            if (compression := self.settings.get("compression", "none")) != "none":
                await retry_until(deadline, lambda: self.configure_stream(connection, {"compression": compression}))

    async def configure_stream(self, connection: Client, changes: Mapping[str, object]) -> None:
        config = (await call_api(connection, f"STREAM.INFO.{self.stream_name}"))["config"]
        await call_api(connection, f"STREAM.UPDATE.{self.stream_name}", {**config, **changes})

    async def create(self, stream: JetStreamContext, replicas: int) -> None:
        raise NotImplementedError

    def is_leader(self, node: Node) -> bool:
        """Returns whether the node is the leader of the cluster's only stream."""
        status = http_request(node, "GET", "/jsz?streams=true", port=8222).json
        streams = [
            stream for account in status.get("account_details", ()) for stream in account.get("stream_detail", ())
        ]
        return any("cluster" not in stream or stream["cluster"].get("leader") == node.name for stream in streams)

    async def step_down(self, node: Node) -> bool:
        """Asks the stream's leader to hand over to another replica. Returns False if there is only one replica."""
        async with await self.dial(node) as connection:
            if (await call_api(connection, f"STREAM.INFO.{self.stream_name}"))["config"]["num_replicas"] == 1:
                return False
            await call_api(connection, f"STREAM.LEADER.STEPDOWN.{self.stream_name}")
        return True

    async def update_stream(self, node: Node) -> None:
        """Changes the description of the stream, so that all replicas write its configuration again."""
        async with await self.dial(node) as connection:
            await self.configure_stream(connection, {"description": f"updated at {time.time()}"})

    async def back_up(self, node: Node) -> None:
        """Downloads a snapshot of the stream, as `nats stream backup` does, and discards it.

        NATS marks the end of the snapshot with an empty message.
        """
        async with await self.dial(node) as connection:
            inbox = connection.new_inbox()
            chunks = await connection.subscribe(inbox)
            await call_api(connection, f"STREAM.SNAPSHOT.{self.stream_name}", {"deliver_subject": inbox})
            while (chunk := await chunks.next_msg(API_SECONDS)).data:
                if chunk.reply:
                    await chunk.respond(b"")

    async def purge(self, node: Node) -> None:
        """Makes NATS compact a data file, by publishing large filler messages and then purging them."""
        async with await self.dial(node) as connection:
            stream = connection.jetstream()
            await asyncio.gather(*(stream.publish(self.filler_subject, FILLER) for _ in range(FILLER_COUNT)))
            await call_api(connection, f"STREAM.PURGE.{self.stream_name}", {"filter": self.filler_subject})

    async def dial(self, node: Node) -> Client:
        # nats-py retries the initial connection for two minutes, even with `allow_reconnect=False`. So allow only one
        # retry. Retries cannot be turned off completely, because nats-py reads a limit of 0 as "unlimited".
        return await nats.connect(
            f"nats://{node.address}", allow_reconnect=False, max_reconnect_attempts=1, reconnect_time_wait=0
        )


class NatsKv(Nats, SupportsWatch):
    """Stores each register under a key in a NATS key-value bucket.

    `cas` reads the key, compares its value, and then writes on condition that the key's revision has not changed.
    """

    settings: Mapping[str, Any] = {**Nats.settings, "reads": ("leader", "any"), "history": 1}
    stream_name = "KV_splitbrain"
    filler_subject = "$KV.splitbrain.filler"

    @property
    def kept_versions(self) -> int:  # type: ignore[override]
        return int(self.settings.get("history", 1))

    async def create(self, stream: JetStreamContext, replicas: int) -> None:
        direct = self.settings["reads"] == "any"
        await stream.create_key_value(bucket="splitbrain", replicas=replicas, direct=direct, history=self.kept_versions)

    async def connect(self, node: Node, nodes: Sequence[Node]) -> Connected:
        connection = await self.dial(node)
        return Connected(connection, await connection.jetstream().key_value("splitbrain"))

    async def read(self, client: Connected, key: str) -> str | None:
        entry = await self.find_entry(client, key)
        return (entry.data or b"").decode() if entry else None

    async def write(self, client: Connected, key: str, value: str) -> int | None:
        return int(await client.bucket.put(key, value.encode()))

    async def delete(self, client: Connected, key: str) -> int | None:
        """Deletes a key, and returns the revision of the deletion.

        The request is sent directly, because the library's `KeyValue.delete` does not return the revision.
        """
        response = await client.connection.jetstream().publish(f"$KV.splitbrain.{key}", headers={KV_OP: KV_DEL})
        return int(response.seq)

    async def watch_changes(self, client: Connected, prefix: str, revision: int) -> AsyncIterator[Change]:
        async for message in consume_in_order(
            client.connection, self.stream_name, f"$KV.splitbrain.{prefix}>", revision
        ):
            value = None if KV_OP in (message.headers or {}) else message.data
            yield Change(message.metadata.sequence.stream, message.subject.removeprefix("$KV.splitbrain."), value)

    async def cas(self, client: Connected, key: str, expected: str, value: str) -> bool:
        entry = await self.find_entry(client, key)
        if entry is None or (entry.data or b"").decode() != expected:
            return False
        try:
            await client.bucket.update(key, value.encode(), entry.seq)
        except KeyWrongLastSequenceError:
            return False
        return True

    async def find_entry(self, client: Connected, key: str) -> RawStreamMsg | None:
        """Returns the latest entry for a key, or None if the key does not exist.

        The request is sent directly, because the library's `KeyValue.get` would report a missing bucket as a missing
        key.
        """
        direct = self.settings["reads"] == "any"
        entry = await find_message(client.connection, self.stream_name, subject=f"$KV.splitbrain.{key}", direct=direct)
        if entry and KV_OP in (entry.headers or {}):  # A message with this header is the tombstone of a deleted key.
            return None
        return entry


class NatsStream(Nats):
    """Stores each list under its own subject in a JetStream stream, with one message per element."""

    @cached_property
    def last_starts(self) -> dict[str, list[int]]:
        """Maps each list to the sequence numbers that its previous read requested. This cache speeds up reads.

        Reading a list takes one request per element: "return the first message at or after sequence number N". Normally
        each N comes from the previous response, so the requests go out one by one. But lists only grow at the end, so a
        read can reuse the cached numbers and send those requests all at once.
        """
        return {}

    async def create(self, stream: JetStreamContext, replicas: int) -> None:
        await stream.add_stream(StreamConfig("splitbrain", subjects=["splitbrain.*"], num_replicas=replicas))

    async def connect(self, node: Node, nodes: Sequence[Node]) -> Client:
        return await self.dial(node)

    async def append(self, client: Client, key: str, element: str) -> None:
        await client.jetstream().publish(f"splitbrain.{key}", element.encode())

    async def elements(self, client: Client, key: str) -> list[str]:
        """Returns the elements of a list. NATS needs a separate request for each element.

        Sending those requests one at a time would be too slow. So the requests that the previous read needed are sent
        in one batch, and only newer elements are fetched one by one. The elements themselves are never cached.
        """
        subject = f"splitbrain.{key}"
        successors = await find_next_messages(client, self.stream_name, subject, self.last_starts.get(key, [1]))
        elements: list[str] = []
        starts = [1]
        while message := successors[starts[-1]]:
            elements.append(base64.b64decode(message["data"]).decode())
            starts.append(message["seq"] + 1)
            if starts[-1] not in successors:
                # Cache the sequence numbers found so far. Even if this read times out, the next read can then reuse
                # them.
                self.last_starts[key] = list(starts)
                successors |= await find_next_messages(client, self.stream_name, subject, starts[-1:])
        return elements

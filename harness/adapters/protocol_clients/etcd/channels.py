"""Sends etcd's messages with grpcio. Of the library aetcd, only the generated message classes are used.

A channel carries one request at a time, and is closed after a failure. So gRPC's reconnect back-off never applies.
Channels are opened on first use, after the client process has been forked.
"""

from __future__ import annotations

import socket
import threading
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing, suppress
from typing import Any

import grpc
from aetcd.rpc import rpc_pb2
from google.protobuf.json_format import MessageToDict, ParseDict

from splitbrain.harness.adapters.api import Node, NotDone, Unreachable
from splitbrain.harness.adapters.protocol_clients.etcd.messages import Message, raise_if_definite

METHODS = {
    "kv/range": "KV/Range",
    "kv/put": "KV/Put",
    "kv/deleterange": "KV/DeleteRange",
    "kv/txn": "KV/Txn",
    "kv/compaction": "KV/Compact",
    "watch": "Watch/Watch",
    "lease/grant": "Lease/LeaseGrant",
    "lease/revoke": "Lease/LeaseRevoke",
    "lease/keepalive": "Lease/LeaseKeepAlive",
    "auth/authenticate": "Auth/Authenticate",
    "cluster/member/list": "Cluster/MemberList",
    "maintenance/status": "Maintenance/Status",
    "maintenance/defragment": "Maintenance/Defragment",
    "maintenance/snapshot": "Maintenance/Snapshot",
    "maintenance/transfer-leadership": "Maintenance/MoveLeader",
}
CHANNEL_OPTIONS = (
    ("grpc.enable_retries", 0),
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),  # Otherwise all channels share one connection, and its back-off.
    ("grpc.max_receive_message_length", -1),
)


class Channel:
    def __init__(self, node: Node, user: str, password: str) -> None:
        """Raises `NotDone` if the node cannot be reached, or if logging in fails."""
        # No status of gRPC proves that a request was not sent, so try the port first.
        try:
            with socket.create_connection((node.host, node.port), node.seconds) as connection:
                host = connection.getpeername()[0]
        except OSError as error:
            raise Unreachable("connect-failed") from error
        target = f"ipv6:[{host}]" if ":" in host else f"ipv4:{host}"
        self._channel = grpc.insecure_channel(f"{target}:{node.port}", CHANNEL_OPTIONS)
        self._metadata: list[tuple[str, str]] = []
        if password:
            try:
                response = self.call("auth/authenticate", {"name": user, "password": password}, node.seconds)
            except (OSError, NotDone) as error:
                self.close()
                raise NotDone(f"logging in as {user}: {error}") from error
            self._metadata.append(("token", response["token"]))

    def close(self) -> None:
        self._channel.close()

    def call(self, path: str, body: Message, seconds: float) -> Message:
        if path == "lease/keepalive":
            with closing(self.stream(path, [body], seconds)) as responses:
                if (response := next(responses, None)) is None:
                    raise OSError("the stream ended without a response")
                return response
        send, request_class = _bind_method(self._channel.unary_unary, path)
        try:
            return _to_json(send(ParseDict(body, request_class()), seconds, self._metadata))
        except grpc.RpcError as error:
            raise_if_definite(error.details())
            raise _convert_error(error) from None

    def stream(self, path: str, bodies: Sequence[Message], seconds: float) -> Generator[Message, None, None]:
        """Yields the responses of a streaming method. `seconds` limits the wait for the first."""
        send, request_class = _bind_method(self._channel.stream_stream, path)
        has_ended = threading.Event()

        def generate_requests() -> Iterator[Any]:
            yield from (ParseDict(body, request_class()) for body in bodies)
            if path != "maintenance/snapshot":
                has_ended.wait()  # A server may end the responses with the requests.

        responses = send(generate_requests(), metadata=self._metadata)
        timer = threading.Timer(seconds, responses.cancel)
        timer.start()
        try:
            for response in responses:
                timer.cancel()
                yield _to_json(response)
        except grpc.RpcError as error:
            raise TimeoutError if responses.cancelled() else _convert_error(error) from None
        finally:
            timer.cancel()
            responses.cancel()
            has_ended.set()


class ChannelPool:
    """The idle channels of a process. It is thread-safe."""

    def __init__(self, user: str, password: str) -> None:
        self._credentials = (user, password)
        self._idle: dict[tuple[str, str], list[Channel]] = {}

    def call(self, node: Node, path: str, body: Message) -> Message:
        idle = self._idle.setdefault((node.address, node.client), [])
        channel = None
        with suppress(IndexError):
            channel = idle.pop()
        channel = channel or Channel(node, *self._credentials)
        try:
            response = channel.call(path, body, node.seconds)
        except BaseException:
            channel.close()
            raise
        idle.append(channel)
        return response

    def stream(self, node: Node, path: str, bodies: Sequence[Message]) -> Generator[Message, None, None]:
        with closing(Channel(node, *self._credentials)) as channel:
            yield from channel.stream(path, bodies, node.seconds)


def _bind_method(bind: Any, path: str) -> tuple[Any, Any]:
    """Returns the function that sends a request, and the class of the request."""
    service, _, name = METHODS[path].partition("/")
    method = rpc_pb2.DESCRIPTOR.services_by_name[service].methods_by_name[name]
    request_class, response_class = getattr(rpc_pb2, method.input_type.name), getattr(rpc_pb2, method.output_type.name)
    send = bind(f"/etcdserverpb.{service}/{name}", request_class.SerializeToString, response_class.FromString)
    return send, request_class


def _to_json(response: Any) -> Message:
    return dict(MessageToDict(response, preserving_proto_field_name=True))


def _convert_error(error: Any) -> OSError:
    if error.code() == grpc.StatusCode.DEADLINE_EXCEEDED:
        return TimeoutError("timeout")
    return OSError(f"{error.code().name}: {error.details()}")

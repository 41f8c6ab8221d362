"""Tests how `SidecarNetwork` reads the output of its container, with a pipe in place of the container."""

import os

import pytest

from splitbrain.harness.clusters.container_stdio import FRAME_HEADER, STREAM_STDOUT
from splitbrain.harness.clusters.network_sidecar_container import SidecarNetwork
from splitbrain.harness.net.network_rpc_client import RemoteNetwork
from splitbrain.harness.process.rpc_client import STATUS_REPLY_ID, RpcClient
from splitbrain.harness.process.rpc_server import RpcReply, encode_message_as_line
from splitbrain.harness.util.errors import HostError

STREAM_STDERR = 2


def read_sidecar_output(frames: list[tuple[int, bytes]]) -> RpcClient:
    """Lets a `SidecarNetwork` without a container read (stream, payload) frames, and returns its RPC client."""
    network = SidecarNetwork.__new__(SidecarNetwork)
    RemoteNetwork.__init__(network, RpcClient("the helper container", lambda _call: None))
    read_fd, write_fd = os.pipe()
    with open(write_fd, "wb") as pipe:
        for stream, payload in frames:
            pipe.write(FRAME_HEADER.pack(stream, len(payload)) + payload)
    network._read_replies(read_fd)
    return network.rpc


@pytest.mark.parametrize("blank", [b"", b"\n", b" \t\r\n"])
def test_replies_are_still_delivered_after_a_blank_frame_on_stderr(blank):
    reply = encode_message_as_line(RpcReply(STATUS_REPLY_ID, result="started"))
    rpc = read_sidecar_output([(STREAM_STDERR, blank), (STREAM_STDOUT, reply)])
    assert rpc.await_reply(rpc.startup_reply) == "started"


@pytest.mark.parametrize(
    "payloads, reason",
    [([b"Traceback\nOSError: no bridge", b"\n"], "OSError: no bridge"), ([b"\n"], "it wrote nothing")],
)
def test_exit_is_reported_with_the_last_line_on_stderr_that_is_not_blank(payloads, reason):
    rpc = read_sidecar_output([(STREAM_STDERR, payload) for payload in payloads])
    with pytest.raises(HostError, match=f"the helper container has ended: {reason}$"):
        rpc.await_reply(rpc.startup_reply)

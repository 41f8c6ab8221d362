"""Controls a run's bridge from a privileged sidecar container, for a harness that may use Docker but is not root.

    python3 -m splitbrain.harness.net.netns.bridge_control_server TABLE BRIDGE ADDRESS...

The container shares the host's network and PID namespaces. It reads one RPC call per line from standard input, and
writes the replies to standard output in any order. When standard input ends, it exits and its nftables tables are
deleted. The client side is `harness/clusters/network_sidecar_container.py`. This module and its imports may use only
the standard library and msgspec, because the container has no other packages.
"""

from __future__ import annotations

import sys
import threading
from functools import partial

from splitbrain.harness.net.netns.bridge_network import BridgeNetwork
from splitbrain.harness.process.rpc_server import (
    STATUS_REPLY_ID,
    RpcCall,
    RpcReply,
    decode_line,
    encode_message_as_line,
    serve_rpc_call_in_thread,
)
from splitbrain.harness.util.errors import HostError

_stdout_lock = threading.Lock()


def _write_reply(reply: RpcReply) -> None:
    with _stdout_lock:
        sys.stdout.buffer.write(encode_message_as_line(reply))
        sys.stdout.buffer.flush()


def main(argv: list[str]) -> int:
    """Serves RPC calls from the harness until standard input is closed."""
    table_name, bridge, *host_addresses = argv
    try:
        network = BridgeNetwork(table_name, bridge, host_addresses)
    except HostError as error:
        _write_reply(RpcReply(STATUS_REPLY_ID, error=str(error)))
        return 1
    try:
        _write_reply(RpcReply(STATUS_REPLY_ID, result=network.mechanism))
        for line in sys.stdin.buffer:
            call = decode_line(line, RpcCall)
            serve_rpc_call_in_thread(
                call.call_id, partial(getattr(network, call.method), *call.arguments), _write_reply
            )
    finally:
        network.close()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

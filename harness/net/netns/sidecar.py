"""Control of a run's network from inside a helper container, for a harness that may use Docker but is not root.

`python3 -m splitbrain.harness.net.netns.sidecar TABLE INTERFACE ADDRESS...` in the host's namespaces. Requests come as lines on standard
input (MessagePack in base64), answers go to standard output in any order; the end of the input is the end of the helper, and of its
table. The other end is `harness/clusters/docker_sidecar.py`. Only the standard library, msgspec and what `network.py` needs may be
imported here: the container holds nothing else.
"""

from __future__ import annotations

import sys
import threading
from functools import partial

from splitbrain.harness.net.netns.bridge_network import BridgeNetwork
from splitbrain.harness.process.rpc_server import RpcCall, RpcReply, answer_apart, decode_line, encode_line
from splitbrain.harness.util.errors import HostError

_writing = threading.Lock()


def _reply(reply: RpcReply) -> None:
    """Writes one line."""
    with _writing:
        sys.stdout.buffer.write(encode_line(reply))
        sys.stdout.buffer.flush()


def main(argv: list[str]) -> int:
    """Serves until the input ends."""
    table, interface, *addresses = argv
    try:
        network = BridgeNetwork(table, interface, addresses)
    except HostError as error:
        _reply(RpcReply(0, refusal=str(error)))
        return 1
    try:
        _reply(RpcReply(0, result=network.mechanism))
        for line in sys.stdin.buffer:
            call = decode_line(line, RpcCall)
            answer_apart(call.number, partial(getattr(network, call.method), *call.arguments), _reply)
    finally:
        network.close()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

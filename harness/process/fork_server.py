"""A server that forks the adapter's loader and each cluster's daemons, to avoid starting a new Python for each one.

Starting Python and importing a daemon's modules costs as much CPU time as running that daemon for several seconds. With
this server, a series of runs pays that cost only once. The server has a single thread and keeps no state about any
cluster. Its client is `fork_server_client.py`.
"""

from __future__ import annotations

import importlib
import os
import socket
from functools import partial

from splitbrain.harness.process.forked_child import run_module_main, start_forked_child
from splitbrain.harness.process.rpc_server import RpcCall, RpcServer


def _handle_fork_or_wait(call: RpcCall, fds: list[int]) -> int:
    """Handles one RPC. "fork" returns the pid of a child with `fds` as its streams, and "wait" a child's status."""
    if call.method == "wait":
        (pid,) = call.arguments
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    (module_name,) = call.arguments
    return start_forked_child(partial(run_module_main, importlib.import_module(module_name)), fds)


if __name__ == "__main__":
    RpcServer(socket.socket(fileno=os.dup(0))).serve_calls(_handle_fork_or_wait)
    os._exit(0)  # The fork server has nothing to clean up, so it skips the interpreter's shutdown.

"""Starts each cluster's network daemon and disk daemons by forking, which is cheaper than starting Python.

Starting Python and importing a daemon costs as much CPU time as several seconds of the daemon's work. With this server,
a series of runs pays that cost only once. The server has a single thread and holds no state of any cluster. Its client
is `fork_server_client.py`.
"""

from __future__ import annotations

import importlib
import os
import socket
from functools import partial

from splitbrain.harness.process.rpc_server import RpcCall, RpcServer
from splitbrain.harness.process.run_in_forked_child import run_module_main, start_forked_child


def _handle_fork_or_wait(call: RpcCall, fds: list[int]) -> int:
    """Returns the process id of a new child for a "fork" call, and the exit status of a child for a "wait" call."""
    if call.method == "wait":
        (pid,) = call.arguments
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    (module_name,) = call.arguments
    control_fd, log_fd = fds
    return start_forked_child(
        partial(run_module_main, importlib.import_module(module_name)), (control_fd, log_fd, log_fd)
    )


if __name__ == "__main__":
    RpcServer(socket.socket(fileno=os.dup(0))).serve_calls(_handle_fork_or_wait)
    os._exit(0)  # The fork server has nothing to clean up, so it skips the interpreter's shutdown.

"""Forks the processes that serve a cluster: the keeper of its network, and those of its disks.

Starting Python and importing a keeper costs as much as several seconds of its work, so a search does that once. This
process has a single thread and never holds anything of a cluster. `fork_client.py` is the harness's end.
"""

from __future__ import annotations

import importlib
import os
import socket
from functools import partial

from splitbrain.harness.process.forking import run_module, start_forked
from splitbrain.harness.process.rpc_server import RpcCall, RpcServer


def _act(call: RpcCall, files: list[int]) -> int:
    """Returns the id of a new child for "fork", and the exit status of a child for "wait"."""
    (argument,) = call.arguments
    if call.method == "wait":
        return os.waitstatus_to_exitcode(os.waitpid(argument, 0)[1])
    control, errors = files
    return start_forked(partial(run_module, importlib.import_module(argument)), (control, errors, errors))


if __name__ == "__main__":
    RpcServer(socket.socket(fileno=os.dup(0))).serve(_act)
    os._exit(0)  # there is nothing to clean up

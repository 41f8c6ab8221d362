"""Estimates how many file descriptors the processes of a run need, and checks that against this machine's limit."""

from __future__ import annotations

import resource

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.process.fd_limit import raise_open_file_limit
from splitbrain.harness.util.text import format_count

# The number of file descriptors that each process is assumed to need for libraries, pipes and logs.
RESERVED_FDS_PER_PROCESS = 32
# A node of the built-in store reserves this many file descriptors for its log and peers. Clients get the rest.
RESERVED_FDS_PER_NODE = 400


def ensure_open_file_limit_suffices(plan: Plan) -> None:
    """Increases this process's limit on open files. Raises `ClusterError` if the limit is still too low for the run."""
    if plan.cluster == "sim":
        return
    raise_open_file_limit()
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    needed = _estimate_needed_descriptors(plan)
    if limit != resource.RLIM_INFINITY and limit < needed:
        raise ClusterError(
            f"a process may have only {limit} files and sockets open here, and with"
            f" {format_count(plan.concurrency, 'client')} and {format_count(plan.nodes, 'node')} one needs {needed}:"
            " allow more (`ulimit -n 4096`), or use fewer clients (--concurrency)"
        )


def _estimate_needed_descriptors(plan: Plan) -> int:
    """Estimates the largest number of file descriptors that any one process of the run needs on this machine."""
    if plan.cluster != "local":
        # Nodes in containers or on other machines have their own descriptor limits, so only the clients are counted.
        return RESERVED_FDS_PER_PROCESS + 8 * plan.nodes + plan.concurrency + plan.concurrency // plan.nodes
    # The TCP proxy needs four descriptors for each directed pair of nodes, and two sockets for each client.
    proxy_fds = RESERVED_FDS_PER_PROCESS + 4 * plan.nodes * (plan.nodes - 1) + 2 * plan.concurrency
    # In the worst case all clients connect to one node, which then needs a socket for each of them.
    node_fds = RESERVED_FDS_PER_NODE + plan.concurrency
    return max(proxy_fds, node_fds)

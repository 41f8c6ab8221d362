"""How many files and sockets a process of a run needs to have open, and whether this machine lets it.

Not here: how the limit is raised (`harness/process/fd_limit.py`), which the processes of a run import as well.
"""

from __future__ import annotations

import resource

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.process.fd_limit import raise_file_limit
from splitbrain.harness.util.text import format_count

SPARE_FILES = 32  # what every process has open: libraries, pipes, logs
SPARE_FILES_OF_NODES = 400  # what a node keeps free for its log and its peers; all clients may connect to one leader


def require_file_descriptors(plan: Plan) -> None:
    """Before a run starts: raises `ClusterError` if one of its processes could not open the files and sockets it needs.

    Of local clusters that is a node, or the process of the links: it has a port and two sockets for each link between nodes,
    of which there is one for peers and one for clients, and two sockets for each client. Containers have limits of their own.
    """
    if plan.cluster == "sim":
        return
    raise_file_limit()
    most, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    of_clients = SPARE_FILES + 8 * plan.nodes + plan.concurrency + plan.concurrency // plan.nodes
    of_links = SPARE_FILES + 4 * plan.nodes * (plan.nodes - 1) + 2 * plan.concurrency
    of_nodes = SPARE_FILES_OF_NODES + plan.concurrency
    needed = max(of_links, of_nodes) if plan.cluster == "local" else of_clients
    if most != resource.RLIM_INFINITY and most < needed:
        raise ClusterError(
            f"a process may have only {most} files and sockets open here, and with {format_count(plan.concurrency, 'client')} and"
            f" {format_count(plan.nodes, 'node')} one needs {needed}: allow more (`ulimit -n 4096`), or use fewer clients"
            " (--concurrency)"
        )

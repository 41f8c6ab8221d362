"""Tells Splitbrain how to start my store and how to send it operations. Adapt each method to your own store.

    splitbrain try FILE             # check the adapter itself; run this after each change
    splitbrain run --system FILE    # test the store

Splitbrain's docs/reference/adapters.md lists all that an adapter can do. To have libraries installed for this file,
list them in a block like the following one, with a single `#` at the start of each line:

## /// script
## dependencies = ["redis>=5"]
## ///
"""

# Annotations are optional. The next line makes mypy check the methods that have none, too.
# mypy: allow-untyped-defs, check-untyped-defs

import sys
from pathlib import Path

from splitbrain.systems import NotDone, System, http_request

STORE = Path(__file__).with_name("store.py")


class MyStore(System):
    # Nodes listen for clients at this port. Each node has its own IP address, so all nodes can use the same port.
    port = 8000

    # Splitbrain checks the store against this guarantee: "linearizable", "sequential", "sessions" or "stale reads".
    consistency_model = "linearizable"

    def command(self, node, nodes):
        """Returns the command that starts or restarts a node. Data that must survive a restart belongs in node.data."""
        return [sys.executable, STORE, node.address, node.data, *[member.address for member in nodes]]

    # If your store elects a leader, define `is_leader`. Faults then target the leader, and a run passes only if another
    # node has taken over. This example does not need the method, because its first node is always the leader.
    #
    # def is_leader(self, node):
    #     return http_request(node, "GET", "/status").json["is_leader"]

    # The following methods are the clients' operations. Keys and values are short strings. Do not catch errors here:
    # an exception means that the outcome is unknown. Raise NotDone only if the operation certainly did not take
    # effect, for example if a node responds that it is not the leader.

    def read(self, node, key):
        response = http_request(node, "GET", f"/{key}")
        if response.status == 421:
            raise NotDone("not the leader")  # The client then tries another node.
        return response.json["value"]

    def write(self, node, key, value):
        response = http_request(node, "PUT", f"/{key}", {"value": value})
        if response.status == 421:
            raise NotDone("not the leader")
        if response.status != 200:
            raise OSError(f"the store answered {response.status}")

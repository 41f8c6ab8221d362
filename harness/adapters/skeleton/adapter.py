"""How Splitbrain starts my store and talks to it. Replace it method by method with what your own store needs.

    splitbrain try FILE             # would this adapter accuse a correct store? Type it after each change
    splitbrain run --system FILE    # test the store

docs/systems.md of Splitbrain has all that an adapter can do. Libraries that this file imports are installed if a block like this one,
without the first `#`, names them:

## /// script
## dependencies = ["redis>=5"]
## ///
"""

import sys
from pathlib import Path

from splitbrain.systems import NotDone, System, ask

STORE = Path(__file__).with_name("store.py")


class MyStore(System):
    # Where a node listens for its clients. Each node has an IP address of its own, so all of them use the same port.
    port = 8000

    # What the store promises its clients: "linearizable", "sequential", "sessions" or "stale reads". Splitbrain checks that.
    promises = "linearizable"

    def command(self, node, nodes):
        """The command that starts a node, also after a kill. What has to survive a restart belongs into node.data."""
        return [sys.executable, STORE, node.address, node.data, *[each.address for each in nodes]]

    # If the nodes of your store elect a leader, say whether this node is the one. Faults then aim at leaders, and for a
    # pass another node must have taken over. In the store of this example the first node always leads.
    #
    # def leads(self, node):
    #     return ask(node, "GET", "/status").json["leads"]

    # What clients do. Keys and values are short strings. Do not catch errors here: an exception means that the outcome is unknown.
    # Raise NotDone only if the operation certainly did not happen, as when a node answers that it is not the leader.

    def read(self, node, key):
        answer = ask(node, "GET", f"/{key}")
        if answer.status == 421:
            raise NotDone("not the leader")  # then the client asks another node
        return answer.json["value"]

    def write(self, node, key, value):
        answer = ask(node, "PUT", f"/{key}", {"value": value})
        if answer.status == 421:
            raise NotDone("not the leader")
        if answer.status != 200:
            raise OSError(f"the store answered {answer.status}")

"""Provides adapters for a store that refuses to run as root, and loads a library from /tmp as Java stores do."""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence

from splitbrain.harness.adapters.api import Node, System

NOBODY = 65534
STORE_SOURCE = """
import _ctypes, ctypes, os, pathlib, shutil, socketserver, sys, tempfile
data, host, port = sys.argv[1:]
if not os.getuid():
    sys.exit("this store refuses to run as root")
ctypes.CDLL(shutil.copy(_ctypes.__file__, tempfile.mkdtemp()))
pathlib.Path(data, "log").write_text("written")
# A connection from before a restart may still be in TIME_WAIT.
socketserver.TCPServer.allow_reuse_address = True
socketserver.TCPServer((host, int(port)), socketserver.BaseRequestHandler).serve_forever()
"""


class DropsRootWithSetpriv(System):
    port = 7000

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        command = ["/usr/bin/python3", "-c", STORE_SOURCE, node.data, node.host, node.port]
        if os.getuid() != 0:
            return command
        shutil.chown(node.data, NOBODY, NOBODY)
        return ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups", *command]


class DropsRootWithRunAs(System):
    """Lets Splitbrain switch the user. Each start appends its kind and the node's number to the file `starts`."""

    port = 7000
    run_as = "nobody"

    def environment(self, node: Node) -> dict[str, object]:
        return {"NUMBER": node.number}

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        start_kind = "first" if node.first_start else "again"
        log_start = f"import os; print('{start_kind}', os.environ['NUMBER'], file=open('starts', 'a'), flush=True)"
        return ["/usr/bin/python3", "-c", f"{log_start}\n{STORE_SOURCE}", node.data, node.host, node.port]


class DropsRootAndPrintsEvents(DropsRootWithRunAs):
    events = True

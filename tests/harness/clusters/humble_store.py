"""A store that refuses to run as root, and that loads a library which it has unpacked, as those written in Java do."""

from __future__ import annotations

import os
import shutil
from collections.abc import Sequence

from splitbrain.harness.adapters.api import Node, System

NOBODY = 65534
STORE = """
import _ctypes, ctypes, os, pathlib, shutil, socketserver, sys, tempfile
data, host, port = sys.argv[1:]
if not os.getuid():
    sys.exit("this store refuses to run as root")
ctypes.CDLL(shutil.copy(_ctypes.__file__, tempfile.mkdtemp()))
pathlib.Path(data, "log").write_text("written")
socketserver.TCPServer.allow_reuse_address = True  # a connection of its last life may linger
socketserver.TCPServer((host, int(port)), socketserver.BaseRequestHandler).serve_forever()
"""


class Humble(System):
    port = 7000

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        as_nobody = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
        if os.getuid():
            as_nobody = []  # nor does this user run it as root
        else:
            shutil.chown(node.data, NOBODY, NOBODY)
        return [*as_nobody, "/usr/bin/python3", "-c", STORE, node.data, node.host, node.port]


class AsNobody(System):
    """The same, by what adapters can say of it; its log tells each start with a variable of the node."""

    port = 7000
    run_as = "nobody"

    def environment(self, node: Node) -> dict[str, object]:
        return {"NUMBER": node.number}

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        how = "first" if node.first_start else "again"
        says = f"print('{how}', os.environ['NUMBER'], file=open('starts', 'a'), flush=True)"
        return ["/usr/bin/python3", "-c", f"import os; {says}\n{STORE}", node.data, node.host, node.port]

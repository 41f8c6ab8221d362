"""Gives each node a place for the local output of the Antithesis SDK, and copies what is new there to its folder.

The place is a temporary folder, so no fault reaches it, and a store without the SDK leaves nothing in the results. Each
start of a node gets a new file, which the node creates: the C++ SDK gives up on a file that another user owns.
"""

from __future__ import annotations

import os
import shutil
import struct
import tempfile
import threading
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import msgspec

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.nodes.assertions.local_output import LocalOutput
from splitbrain.harness.nodes.assertions.records import ASSERTIONS_FILE, PropertyState
from splitbrain.harness.nodes.assertions.sdk_format import RepeatFilter, convert_assertion, parse_assertions
from splitbrain.harness.nodes.cluster_node import NodeProgram
from splitbrain.harness.process.ledger import temp_folder_prefix

POLL_SECONDS = 0.05
IDLE_POLL_SECONDS = 0.25  # until a node has written something: most stores lack the SDK
# For each node. A store that puts values into its messages has no end of properties.
MAX_PROPERTIES = {**dict.fromkeys(PropertyState, 5_000), PropertyState.BROKEN: 100}
# A default ACL of rw- for the owner, the group and others. It overrules the umask of a node that runs as another user.
SHARED_FILES_ACL = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", tag, 0o6, -1) for tag in (0x01, 0x04, 0x20))


class _NodeAssertions:
    def __init__(self, program: NodeProgram, output_path: Path) -> None:
        self._node = program.name
        self._kept_path = program.folder / ASSERTIONS_FILE
        self.output_path = output_path
        self._lock = threading.Lock()  # for the next two
        self._current: LocalOutput | None = None
        self._finished: list[LocalOutput] = []
        self._seen: set[int] = set()  # hashes, since names may be long
        self._counts = Counter[PropertyState]()
        self._repeats = RepeatFilter()
        self.has_output = False

    def detach_output(self) -> None:
        """Leaves the reading to `collect`, so that a restart does not wait for it."""
        with self._lock:
            if output := self._current or LocalOutput.open(self.output_path):
                self._finished.append(output)
                self._current = None
                self.output_path.unlink(missing_ok=True)

    def collect(self, now: Callable[[], int]) -> None:
        with self._lock:
            finished, self._finished = self._finished, []
            current = self._current = self._current or LocalOutput.open(self.output_path)
        try:
            for output in filter(None, (*finished, current)):
                self.has_output = True
                for lines in output.read_lines(is_final=output is not current):
                    if self._repeats.has_news(lines):
                        self._keep_new(lines, max(0, now() - output.age_ns))
        finally:
            for output in finished:
                output.close()

    def _keep_new(self, lines: bytes, at_ns: int) -> None:
        new = []
        for found in parse_assertions(lines):
            state = found.state
            key = hash((found.name, state, found.quoted_errors))
            if key not in self._seen and self._counts[state] < MAX_PROPERTIES[state]:
                self._seen.add(key)
                self._counts[state] += 1
                new.append(convert_assertion(found, self._node, at_ns))
        if new:
            with self._kept_path.open("ab") as file:
                file.write(msgspec.json.Encoder().encode_lines(new))


class AssertionCollector:
    """Reads the local output of a cluster's nodes in a thread of its own."""

    def __init__(self, now: Callable[[], int], on_error: Callable[[BaseException], None]) -> None:
        self._now = now
        self._on_error = on_error
        self._folder: Path | None = None
        self._nodes: dict[str, _NodeAssertions] = {}
        self._closing = threading.Event()
        self._thread = threading.Thread(target=self._collect_until_closed, name="assertions", daemon=True)

    def add_node(self, program: NodeProgram) -> None:
        if self._folder is None:
            self._folder = Path(tempfile.mkdtemp(prefix=temp_folder_prefix()))
            self._folder.chmod(0o711)
            self._thread.start()
        # A node may run as any user. Other users of this machine cannot list the folder above, and so cannot find it.
        folder = Path(tempfile.mkdtemp(dir=self._folder))
        folder.chmod(0o777)
        with suppress(OSError):
            os.setxattr(folder, "system.posix_acl_default", SHARED_FILES_ACL)
        self._nodes[program.name] = _NodeAssertions(program, folder / "sdk.jsonl")

    def get_output_path(self, node: str) -> Path | None:
        return self._nodes[node].output_path if node in self._nodes else None

    def prepare_start(self, node: str) -> None:
        """Takes the output of the node's last start out of the way. Raises `ClusterError`."""
        try:
            if node in self._nodes:
                self._nodes[node].detach_output()
        except OSError as error:
            raise _explain(node, error) from error

    def _collect(self) -> None:
        for node, assertions in list(self._nodes.items()):
            try:
                assertions.collect(self._now)
            except OSError as error:
                raise _explain(node, error) from error

    def _collect_until_closed(self) -> None:
        try:
            has_output = False
            while not self._closing.wait(POLL_SECONDS if has_output else IDLE_POLL_SECONDS):
                self._collect()
                has_output = any(node.has_output for node in list(self._nodes.values()))
        except BaseException as error:  # noqa: BLE001 - The main loop raises the error.
            self._on_error(error)

    def close(self) -> None:
        """Reads the rest, once the nodes have exited. Raises `ClusterError`."""
        if self._folder is None:
            return
        self._closing.set()
        self._thread.join()
        try:
            for node in self._nodes:
                self.prepare_start(node)
            self._collect()
        finally:
            shutil.rmtree(self._folder, ignore_errors=True)


def _explain(node: str, error: OSError) -> ClusterError:
    return ClusterError(f"the assertions of {node} could not be collected: {error}")

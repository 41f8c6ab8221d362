"""Rot: a bit flips in what a disk held durably, while its machine has no power. The node must notice, and refuse to start.

Rot costs a copy, so only one node of a cluster that can do without it may be hit. `harness/sim/env/file_system.py` says why.

On real nodes the bit flips in the first half of the largest file, far from writes that may never have finished. The
node may exit when it notices, even long after the fault, but must not serve wrong data. The bit is restored at the end
of the fault, so that most stores can serve again. If the node cannot, the run is inconclusive.
"""

from __future__ import annotations

import contextlib
import errno
import os
import time
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.cluster import NANOSECONDS, ClusterError
from splitbrain.harness.faults.context import FaultContext, FaultTargets
from splitbrain.harness.faults.description_helpers import format_nodes
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.kill import restart
from splitbrain.harness.faults.lifecycle import FaultLifecycle, await_serving
from splitbrain.harness.faults.power_cut import dark
from splitbrain.harness.sim.env.fault_context import (
    SimulatedFault,
    SimulatedFaultContext,
    kill_node,
    list_corruptible_files,
)
from splitbrain.harness.util.errors import HostError

LEAST_BYTES = 4096
CHUNK_BYTES = 1 << 16
NEIGHBOURS = 32  # bytes on each side of the flipped one, by which a rewritten file is recognized
PLACE = 0.3  # of the bit, as a share of the file, where a fault does not say it
START_SECONDS = 15.0  # for a node to notice, or to serve
LOOK = NANOSECONDS // 20


def _live(life: FaultLifecycle, stage: FaultContext, hit: FaultTargets) -> None:
    """What was flipped is the evidence, and that the node serves its end."""
    each = stage.nodes[hit.nodes[0]]
    flipped: Flipped | None = None

    def start_again() -> None:
        end = time.monotonic() + START_SECONDS
        while flipped and not each.is_serving and each.runtime.exit_status() is None and time.monotonic() < end:
            life.sleep_ns(LOOK)  # it may not have come to the damage yet
        if flipped:
            flipped.restore()
            _write_through(stage, each.name)
            each.claim_unexpected_exit()  # marks the node as down if it has noticed the damage
        each.forbid_exit(life.fault.id)
        each.start()

    with life.heal_on_exit(start_again):
        if not life.poll_for_result(lambda: each.kill_if_running() or None):
            raise ClusterError("its node was not up until its end")
        each.await_exit()
        flipped = Flipped.in_folder(each.folder / "data", life.fault.parameters.get("place", PLACE))
        if flipped is None:
            life.report_phase("not-bitten", reason="the node has next to nothing on its disk")
        else:
            each.allow_exit(life.fault.id)
            flipped.flip()
            _write_through(stage, each.name)
            life.report_phase("installed", mechanism="SIGKILL, and a bit of its data is another one")
            life.report_phase("bitten", file=flipped.path.name, byte=flipped.byte)
            each.start()
            life.wait_for_heal_request()
    await_serving(life, [each])


def _write_through(context: FaultContext, node: str) -> None:
    """Makes a change to a node's files durable, so that a later power cut does not undo it."""
    if context.optional_disks is not None:
        with contextlib.suppress(HostError):  # syncs cannot be tracked here, so there are no power cuts either
            context.disks.start_tracking_syncs(node)


def size_without_padding(path: Path) -> int:
    """Returns the size of a file without the zeros at its end, since logs are often allocated far ahead.

    Holes are not read. That would be slow, and would make them look like data to every later copy of the file.
    """
    with path.open("rb", buffering=0) as file:
        extents, end = [], 0
        try:
            while True:
                start = file.seek(end, os.SEEK_DATA)
                end = file.seek(start, os.SEEK_HOLE)
                extents.append((start, end))
        except OSError as error:
            if error.errno != errno.ENXIO:  # there is no further data
                raise
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)  # no read-ahead into the holes
        for start, end in reversed(extents):
            for offset in reversed(range(start, end, CHUNK_BYTES)):
                chunk = os.pread(file.fileno(), min(CHUNK_BYTES, end - offset), offset)
                if chunk != bytes(len(chunk)):
                    return offset + len(chunk.rstrip(b"\0"))
    return 0


class Flipped(msgspec.Struct):
    """One bit of a file that is no longer what it was, or is again."""

    path: Path
    byte: int
    damaged: bytes = b""  # the flipped byte and its neighbours

    @classmethod
    def in_folder(cls, folder: Path, place: float) -> Flipped | None:
        """A byte of the file with the most data, so far (a share of it) from its beginning; None if there is none."""
        files = [path for path in folder.rglob("*") if path.is_file() and not path.is_symlink()]
        sizes = {path: size_without_padding(path) for path in files}
        path = max(sizes, key=sizes.__getitem__, default=None)
        return cls(path, round(sizes[path] * place)) if path and sizes[path] >= LEAST_BYTES else None

    def flip(self) -> None:
        self._toggle()
        self.damaged = self._read_neighbourhood()

    def restore(self) -> None:
        """Undoes the flip, unless the store has repaired, rewritten or removed that part of the file."""
        with contextlib.suppress(FileNotFoundError):
            if self._read_neighbourhood() == self.damaged:
                self._toggle()

    def _toggle(self) -> None:
        with self.path.open("r+b") as file:
            original = os.pread(file.fileno(), 1, self.byte)[0]
            os.pwrite(file.fileno(), bytes([original ^ 1]), self.byte)

    def _read_neighbourhood(self) -> bytes:
        with self.path.open("rb") as file:
            return os.pread(file.fileno(), 2 * NEIGHBOURS + 1, max(0, self.byte - NEIGHBOURS))


def _rot(scene: SimulatedFaultContext, done: SimulatedFault) -> None:
    """A bit flips where that is no torn tail.

    With less than two records, or where another fault has taken the process, there is nothing to rot.
    """
    for node in done.nodes:
        host = scene.hosts[node]
        scene.down_reasons.setdefault(node, []).append(done.fault.id)
        if not host.up:
            continue
        kill_node(scene, node, power_cut=True)
        files, draw = host.disk.files, scene.power_cut_rngs[node]
        places = list_corruptible_files(files)
        if places:
            path, size = places[int(draw.random() * len(places))]
            host.has_bit_rot = True
            done.saved_state[node] = files.flip_bit(draw, path, 0, size)


def _end(scene: SimulatedFaultContext, done: SimulatedFault) -> dict[str, Any]:
    restart(scene, done)
    return {"flipped": [[node, *place] for node, place in done.saved_state.items()]}


BIT_ROT = FaultType(
    name="rot",
    description="a bit flips in durable data",
    kills_nodes=True,
    real=RealImplementation(_live, can_target=lambda node: not node.is_down),
    simulated=SimulatedImplementation(_rot, _end),
    schedule_policy=SchedulePolicy(
        FaultTimeRanges(
            duration_seconds=(2.0, 3.0),
            gap_seconds=(86_400, 86_400),
            first_delay_seconds=5.0,
            max_first_delay_share=0.4,
        ),
        variants=("one",),
        sample_variant=lambda whom, draw, _number: ("", (whom,), {"place": round(draw.uniform(0.1, 0.5), 3)}),
        opening_variants=("one",),
        leader_variant="one",
    ),
    sample_for_chaos=lambda _draw, _ids: ("", ("one",), {}),
    describe_start=lambda _fault, nodes, _resolved: f"{format_nodes(nodes)} {dark(nodes)} and a bit flips on the disk",
)

"""Flips one bit in a node's durable data while the node is down. The node must detect the damage.

Bit rot destroys one copy of the data, so it may affect only one node, in a cluster that can do without that node.
`harness/sim/env/file_system.py` explains why.

On real nodes, the bit flips in the first half of the largest file, far from writes that may never have finished. The
node may exit when it notices the damage, even long after the fault, but it must not serve wrong data. Healing the
fault restores the bit, so that most stores can serve again. If the node still cannot, the run is inconclusive.
"""

from __future__ import annotations

import contextlib
import errno
import os
import time
from pathlib import Path
from random import Random

import msgspec

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.fault_phase import FaultPhase
from splitbrain.harness.faults.cluster_access_for_faults import FaultContext, FaultTargets
from splitbrain.harness.faults.fault_type import (
    FaultTimeRanges,
    FaultType,
    RealImplementation,
    SampledFault,
    SchedulePolicy,
    SimulatedImplementation,
)
from splitbrain.harness.faults.kill import heal_simulated_kill
from splitbrain.harness.faults.power_cut import describe_power_loss
from splitbrain.harness.faults.track_inject_and_heal import Evidence, FaultLifecycle, wait_until_nodes_serve_again
from splitbrain.harness.sim.env.fault_injection_primitives import (
    SimulatedFault,
    SimulatedFaultContext,
    kill_node,
    list_corruptible_files,
)
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.units import MILLISECOND

MIN_FILE_BYTES = 4096
READ_CHUNK_BYTES = 1 << 16
# To detect that the store has rewritten the file, this many bytes on each side of the damaged byte are compared.
CONTEXT_BYTES = 32
# The bit flips at this fraction of the file's size, unless the fault's parameter `place` gives another fraction.
DEFAULT_POSITION = 0.3
# A restarted node gets this long to either detect the damage or start serving.
START_TIMEOUT_SECONDS = 15.0
START_POLL_INTERVAL_NS = 50 * MILLISECOND


def file_size_without_trailing_zeros(path: Path) -> int:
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
            # SEEK_DATA fails with ENXIO when there is no more data after the offset.
            if error.errno != errno.ENXIO:
                raise
        # Read-ahead is turned off, because holes that it loads into the page cache would later look like data.
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        for start, end in reversed(extents):
            for offset in reversed(range(start, end, READ_CHUNK_BYTES)):
                chunk = os.pread(file.fileno(), min(READ_CHUNK_BYTES, end - offset), offset)
                if chunk != bytes(len(chunk)):
                    return offset + len(chunk.rstrip(b"\0"))
    return 0


class BitFlip(msgspec.Struct):
    """Flips one bit of a file, and can restore it later."""

    path: Path
    offset: int
    # After the flip, this attribute holds the damaged byte together with the bytes around it.
    damaged_bytes: bytes = b""

    @classmethod
    def locate_in_largest_file(cls, folder: Path, position: float) -> BitFlip | None:
        """Selects a byte in the folder's largest file, at the given fraction of its size.

        Returns None if all files are too small.
        """
        files = [path for path in folder.rglob("*") if path.is_file() and not path.is_symlink()]
        sizes = {path: file_size_without_trailing_zeros(path) for path in files}
        largest = max(sizes, key=sizes.__getitem__, default=None)
        if largest is None or sizes[largest] < MIN_FILE_BYTES:
            return None
        return cls(largest, round(sizes[largest] * position))

    def flip_bit(self) -> None:
        self._toggle_lowest_bit()
        self.damaged_bytes = self._read_surrounding_bytes()

    def restore_bit(self) -> None:
        """Undoes the flip, unless the store has repaired, rewritten or removed that part of the file."""
        with contextlib.suppress(FileNotFoundError):
            if self._read_surrounding_bytes() == self.damaged_bytes:
                self._toggle_lowest_bit()

    def _toggle_lowest_bit(self) -> None:
        with self.path.open("r+b") as file:
            original = os.pread(file.fileno(), 1, self.offset)[0]
            os.pwrite(file.fileno(), bytes([original ^ 1]), self.offset)

    def _read_surrounding_bytes(self) -> bytes:
        with self.path.open("rb") as file:
            return os.pread(file.fileno(), 2 * CONTEXT_BYTES + 1, max(0, self.offset - CONTEXT_BYTES))


def _run_real_bit_rot(lifecycle: FaultLifecycle, ctx: FaultContext, targets: FaultTargets) -> None:
    """Kills a node, flips a bit in its data, and restarts it. The evidence is the file and offset of the flip."""
    node = ctx.nodes[targets.nodes[0]]
    bit_flip: BitFlip | None = None

    def restore_bit_and_start_node() -> None:
        if bit_flip:
            # The bit is restored only once the node serves or has exited, so that its startup gets to read the damage.
            deadline = time.monotonic() + START_TIMEOUT_SECONDS
            while not node.is_serving and node.runtime.exit_status() is None and time.monotonic() < deadline:
                lifecycle.sleep_ns(START_POLL_INTERVAL_NS)
            bit_flip.restore_bit()
            _mark_files_durable(ctx, node.name)
            # The damage may have made the node exit. This call marks it as down, which lets `start` below restart it.
            node.claim_unexpected_exit()
        node.forbid_exit(lifecycle.fault.id)
        node.start()

    with lifecycle.heal_on_exit(restore_bit_and_start_node):
        if not lifecycle.poll_until(lambda: bool(node.kill_if_running())):
            raise ClusterError("its node stayed down until the fault ended")
        node.await_exit()
        position = lifecycle.fault.parameters.get("place", DEFAULT_POSITION)
        bit_flip = BitFlip.locate_in_largest_file(node.folder / "data", position)
        if bit_flip is None:
            lifecycle.report_phase(FaultPhase.NO_EFFECT, reason="the node has almost no data on its disk")
        else:
            node.allow_exit(lifecycle.fault.id)
            bit_flip.flip_bit()
            _mark_files_durable(ctx, node.name)
            lifecycle.report_phase(FaultPhase.INSTALLED, mechanism="SIGKILL, then a flipped bit in the node's data")
            lifecycle.report_phase(FaultPhase.TOOK_EFFECT, file=bit_flip.path.name, byte=bit_flip.offset)
            node.start()
            lifecycle.wait_for_heal_request()
    wait_until_nodes_serve_again(lifecycle, [node])


def _mark_files_durable(ctx: FaultContext, node: str) -> None:
    """Makes a change to a node's files durable, so that a later power cut does not undo it."""
    if ctx.optional_disks is not None:
        # This call fails on a machine that cannot track syncs. There are no power cuts there, so the error is ignored.
        with contextlib.suppress(HostError):
            ctx.disks.start_tracking_syncs(node)


def _inject_simulated_bit_rot(ctx: SimulatedFaultContext, active: SimulatedFault) -> None:
    """Cuts the node's power, and flips one bit in its stored data.

    The bit is chosen so that the node cannot mistake the damage for a torn last write. No bit flips if the log has
    fewer than two records, or if another fault has already killed the node.
    """
    for node in active.nodes:
        host = ctx.hosts[node]
        ctx.down_reasons.setdefault(node, []).append(active.fault.id)
        if not host.up:
            continue
        kill_node(ctx, node, power_cut=True)
        files, rng = host.disk.files, ctx.power_cut_rngs[node]
        candidates = list_corruptible_files(files)
        if candidates:
            path, size = candidates[int(rng.random() * len(candidates))]
            host.has_bit_rot = True
            active.saved_state[node] = files.flip_bit(rng, path, 0, size)


def _heal_simulated_bit_rot(ctx: SimulatedFaultContext, active: SimulatedFault) -> Evidence:
    heal_simulated_kill(ctx, active)
    return {"flipped": [[node, *location] for node, location in active.saved_state.items()]}


def _sample_bit_rot_variant(target: str, rng: Random, _number: int) -> SampledFault:
    return SampledFault(None, (target,), {"place": round(rng.uniform(0.1, 0.5), 3)})


BIT_ROT = FaultType(
    name="rot",
    description="a bit flips in durable data",
    kills_nodes=True,
    real=RealImplementation(_run_real_bit_rot, can_target=lambda node: not node.is_down),
    simulated=SimulatedImplementation(_inject_simulated_bit_rot, _heal_simulated_bit_rot),
    schedule_policy=SchedulePolicy(
        # The gap between two of these faults is a whole day, so a run gets only one, and only one node is corrupted.
        FaultTimeRanges(
            duration_seconds=(2.0, 3.0),
            gap_seconds=(86_400, 86_400),
            first_delay_seconds=5.0,
            max_first_delay_share=0.4,
        ),
        variants=("one",),
        sample_variant=_sample_bit_rot_variant,
        opening_variants=("one",),
        leader_variant="one",
    ),
    sample_for_chaos=lambda _rng, _node_ids: SampledFault(None, ("one",), {}),
    describe_start=lambda _fault, nodes, _resolved: f"{describe_power_loss(nodes)} and a bit flips on the disk",
)

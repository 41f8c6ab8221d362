"""The process that answers the syncs of one node; `client.py` has it forked.

The node is started by `harness/process/seccomp_launcher.py`, so the kernel asks here before each of its syncs. It waits until the answer is there, and
so does a power cut: what the node was told to be safe is known to be.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
import time
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import msgspec

from splitbrain.harness.disk.crash_trap import CrashTrap
from splitbrain.harness.disk.durable_names import inode_of
from splitbrain.harness.disk.durable_state import DurableState, PowerCutLosses
from splitbrain.harness.disk.interface import SyncCounts, SyncFault, TrapSpec, TrapState
from splitbrain.harness.disk.sync_syscalls import OPENS, MadeSafe, made_safe
from splitbrain.harness.disk.syscall_arguments import descriptor_link
from splitbrain.harness.process.event_loop import EventLoop, Timer
from splitbrain.harness.process.fd_limit import raise_file_limit
from splitbrain.harness.process.rpc_server import RpcCall, RpcReply, RpcServer
from splitbrain.harness.process.seccomp import WRITES, SeccompListener, SystemCall

WORDS_BYTES = 4096
OPEN_SECONDS = 0.05  # for the kernel to make a file that is being opened
LOOK_SECONDS = 0.00005
FILE_SYNCS = frozenset({"fsync", "fdatasync"})

Waiting = tuple[SeccompListener, SystemCall, list[MadeSafe]]


class NodeDisk:
    """The disk of a node, through all its lives."""

    def __init__(self, turns: EventLoop, data: Path) -> None:
        self._turns, self._data, self._synced = turns, data, DurableState(data)
        self._counts = SyncCounts()
        self._manners: list[SyncFault] = []
        self.refusal = ""  # why its syncs are not reported
        self._trouble = ""  # why it is not known any more what was synced
        self._waiting: dict[Timer, Waiting] = {}
        self._trap = CrashTrap(data, self._handle)

    def attach(self, channel: socket.socket, first_trap: dict[str, Any] | None) -> None:
        """The node is about to start. `first_trap` was armed before this process existed."""
        if first_trap is not None:
            self.arm_trap(first_trap)
        self._turns.set_reader(channel.fileno(), partial(self._listen, channel))

    def _listen(self, channel: socket.socket) -> None:
        """The node has started, and tells where its syncs are reported, or why they are not."""
        try:
            words, files, _, _ = socket.recv_fds(channel, WORDS_BYTES, 1)
        except ConnectionResetError:  # it was killed before it had read which calls to report
            words, files = b"", []
        self._turns.set_reader(channel.fileno(), None)
        channel.close()
        if files:
            listener = SeccompListener(files[0])
            self._turns.set_reader(listener.file, partial(self._hear, listener))
        else:
            self.refusal = words.decode()  # "": it was killed before it could tell

    def _hear(self, listener: SeccompListener) -> None:
        try:
            call = listener.next()
        except EOFError:
            self._turns.set_reader(listener.file, None)
            for timer in [timer for timer, (whose, *_) in self._waiting.items() if whose is listener]:
                timer.cancel()  # nobody waits for that answer any more
                del self._waiting[timer]
            self._trap.forget(listener)
            listener.close()
            return
        if call is not None:
            self._trap.handle(listener, call)

    def _pass_over_sync(self, call: SystemCall) -> bool:
        """Notes a plain sync of a busy file, which most calls are, at little cost. Returns False for other calls."""
        if call.name not in FILE_SYNCS or self._manners:
            return False
        try:
            status = os.stat(descriptor_link(call, call.arguments[0]))  # noqa: PTH116 - pathlib would double the time
        except OSError:
            return False
        if not self._synced.pass_over_sync(inode_of(status)):
            return False
        self._counts = msgspec.structs.replace(self._counts, requested=self._counts.requested + 1)
        return True

    def _handle(self, listener: SeccompListener, call: SystemCall) -> None:
        """Answers a call that no trap holds; a sync may be delayed or fail."""
        if self._pass_over_sync(call):
            listener.go_on(call)
            return
        if call.name not in WRITES and call.name not in FILE_SYNCS:  # these change no names
            self._catch_up_names()
        safe = self._made_safe(listener, call)
        if call.name in OPENS or not safe:
            self._let(listener, call, safe)
            return
        counts, error = self._counts, next((each.error for each in self._manners if each.error), 0)
        self._counts = msgspec.structs.replace(
            counts, requested=counts.requested + 1, failed=counts.failed + (error > 0)
        )
        if error:
            listener.refuse(call, error)
        elif late := sum(each.delay_seconds for each in self._manners):
            self._counts = msgspec.structs.replace(self._counts, delayed=counts.delayed + 1)
            self._hold(late, (listener, call, safe))
        else:
            self._let(listener, call, safe)

    def _catch_up_names(self) -> None:
        try:
            self._synced.catch_up_names()
        except FileNotFoundError:
            pass  # the node has removed its folder
        except OSError as error:
            self._trouble = f"the synced names could not be listed: {error}"

    def _made_safe(self, listener: SeccompListener, call: SystemCall) -> list[MadeSafe]:
        try:
            return list(made_safe(listener, call))
        except (FileNotFoundError, ProcessLookupError, OverflowError, struct.error):
            pass  # it was killed meanwhile, or asks for what the kernel will refuse
        except OSError as error:
            if error.errno != errno.EIO:  # the same: there is no such memory
                self._trouble = f"it is not known what {call.name} has synced: {error}"
        return []

    def _hold(self, seconds: float, what: Waiting) -> None:
        def due() -> None:
            del self._waiting[timer]
            self._let(*what)

        timer = self._turns.call_later(seconds, due)
        self._waiting[timer] = what

    def begin(self, manner: dict[str, Any]) -> None:
        self._manners.append(msgspec.convert(manner, SyncFault))

    def end(self, manner: dict[str, Any]) -> None:
        """What waits goes on at once."""
        self._manners.remove(msgspec.convert(manner, SyncFault))
        for timer, what in list(self._waiting.items()):
            timer.cancel()
            del self._waiting[timer]
            self._let(*what)

    def syncs(self) -> SyncCounts:
        return msgspec.structs.replace(self._counts, waiting=len(self._waiting))

    def _let(self, listener: SeccompListener, call: SystemCall, safe: list[MadeSafe]) -> None:
        """What is synced is copied first: once the node has its answer, it may promise something."""
        new = [each for each in safe if listener.waits(call) and not self._note(each) and each.creates]
        began = time.monotonic()
        listener.go_on(call)
        for each in new:
            end = time.monotonic() + OPEN_SECONDS
            while not (noted := self._note(each)) and time.monotonic() < end:
                time.sleep(LOOK_SECONDS)
            if not noted:
                self._synced.trust_files_since(began)

    def _note(self, safe: MadeSafe) -> bool:
        """Whether that could be done: a file that is written through may not be there yet."""
        try:
            if safe.writes:
                self._synced.write_through(safe.path, safe.start, safe.end)
            elif safe.path:
                self._synced.sync(safe.path)
            else:
                self._synced.sync_all()
        except (FileNotFoundError, ProcessLookupError):
            return not safe.writes  # it was killed, or has removed the file
        except OSError as error:
            self._trouble = f"what was synced could not be copied: {error}"
        return True

    def check_readable(self) -> None:
        for path in (self._data, *self._data.rglob("*")):
            if not os.access(path, os.R_OK) and path.exists():
                raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))

    def keep(self) -> None:
        self._synced.start_tracking()

    def expect_cut(self) -> None:
        self._synced.prepare_power_cut()

    def cancel_cut(self) -> None:
        self._synced.cancel_power_cut()

    def cut(self, seed: int, strict_names: bool) -> PowerCutLosses:  # noqa: FBT001 - calls from the harness have no keywords
        """What is left is safe, and counts as synced from now on."""
        if self._trouble or not self._synced.settled:
            raise ValueError(self._trouble or "it is not known what was synced")
        rng = Random(seed) if seed else None  # noqa: S311 - chance, not a secret
        lost = self._synced.cut_power(rng, strict_names=strict_names)
        self._synced = DurableState(self._data)
        self._synced.start_tracking()
        return lost

    def arm_trap(self, trap: dict[str, Any]) -> None:
        self._trap.arm(msgspec.convert(trap, TrapSpec))

    def end_startup(self) -> None:
        self._trap.end_startup()

    def trap_state(self) -> TrapState:
        return self._trap.state()

    def close_trap(self) -> str | None:
        return self._trap.close()

    def release_trap(self) -> None:
        self._trap.release()

    def fail_trap(self) -> None:
        self._trap.fail()

    def disarm_trap(self) -> None:
        self._trap.disarm()

    def give_up(self) -> None:
        """Nobody will ask any more."""
        self._synced.remove_copies()


class DiskKeeper(RpcServer):
    """Answers calls, one by one."""

    def __init__(self, control: socket.socket) -> None:
        super().__init__(control)
        self._disk: NodeDisk | None = None

    def work(self) -> None:
        """Returns when the harness is gone."""
        self.tell(RpcReply(0))
        self.serve(self._act)
        if self._disk:
            self._disk.give_up()

    def _act(self, call: RpcCall, files: list[int]) -> Any:
        if call.method == "attach":
            data, first_trap = call.arguments
            self._disk = self._disk or NodeDisk(self.loop, Path(data))
            return self._disk.attach(socket.socket(fileno=os.dup(files[0])), first_trap)
        assert self._disk is not None  # it was started
        if self._disk.refusal:
            raise ValueError(f"the kernel does not report syncs (seccomp user notification): {self._disk.refusal}")
        return getattr(self._disk, call.method)(*call.arguments)


def main() -> None:
    """Serves until the harness is gone."""
    raise_file_limit()  # a copy keeps all files of a node open
    DiskKeeper(socket.socket(fileno=os.dup(0))).work()

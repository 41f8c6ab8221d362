"""Fails writes of Linux AIO at their completion, as a disk does. This code runs in the disk daemon.

io_submit(2) reports success without running, and the next io_getevents(2) returns the errors. A program that reads the
kernel's ring itself would miss them, and one that waits for several events might get too few. So writes fail only in a
*suitable* process: one that has called io_getevents, always ready to block, and always content with one event.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from typing import NamedTuple

from splitbrain.harness.disk.sync_syscalls import IOCB, IOCB_CMD_PWRITE, IOCB_CMD_PWRITEV, list_iocb_pointers
from splitbrain.harness.disk.syscall_arguments import borrow_descriptor, read_process_id
from splitbrain.harness.process.event_loop import Callback
from splitbrain.harness.process.seccomp import SeccompListener, SystemCall

# The following definitions are from linux/aio_abi.h.
IO_EVENT = struct.Struct("=QQqq")
IOCB_FLAG_RESFD = 1
TIMESPEC_BYTES = 16


class AioWrite(NamedTuple):
    iocb_pointer: int
    user_data: int
    fd: int
    eventfd: int | None  # announces the completion


def read_aio_writes(listener: SeccompListener, call: SystemCall) -> list[AioWrite]:
    writes = []
    with listener.open_caller_memory(call) as memory_fd:
        for pointer in list_iocb_pointers(call, memory_fd):
            user_data, _, _, opcode, _, fd, *_, flags, eventfd = IOCB.unpack(os.pread(memory_fd, IOCB.size, pointer))
            if opcode in {IOCB_CMD_PWRITE, IOCB_CMD_PWRITEV}:
                writes.append(AioWrite(pointer, user_data, fd, eventfd if flags & IOCB_FLAG_RESFD else None))
    return writes


def _signal_and_close(eventfd: int) -> None:
    with suppress(OSError):  # The caller may have named another kind of descriptor.
        os.eventfd_write(eventfd, 1)
    os.close(eventfd)


class AioCompletions:
    """The AIO contexts of a node, each identified by its process and its id."""

    def __init__(self) -> None:
        self._is_suitable: dict[int, bool] = {}  # by process
        self._pending_events: dict[tuple[int, int], list[bytes]] = {}

    def clear(self) -> None:
        self._is_suitable.clear()
        self._pending_events.clear()

    def try_fail_writes(
        self,
        listener: SeccompListener,
        call: SystemCall,
        writes: Sequence[AioWrite],
        error: int,
        delay: Callable[[Callback], object],
    ) -> bool:
        """Responds to an io_submit call that consists of these writes, if its process is suitable."""
        pid = read_process_id(call)
        if not self._is_suitable.get(pid):
            return False
        with ExitStack() as stack:
            numbers = [write.eventfd for write in writes if write.eventfd is not None]
            borrowed = [stack.enter_context(borrow_descriptor(call, number)) for number in numbers]
            eventfds = [fd for fd in borrowed if fd is not None]
            if len(eventfds) < len(numbers):
                return False
            if listener.complete_call(call, len(writes)):
                events = self._pending_events.setdefault((pid, call.arguments[0]), [])
                events += [IO_EVENT.pack(write.user_data, write.iocb_pointer, -error, 0) for write in writes]
                for fd in eventfds:
                    delay(partial(_signal_and_close, os.dup(fd)))
        return True

    def try_deliver_events(self, listener: SeccompListener, call: SystemCall) -> bool:
        """Handles one of `AIO_COMPLETION_SYSCALLS`. Returns whether it has got its response."""
        context_id, min_count, max_count, events_pointer, timeout_pointer, _ = call.arguments
        pid = read_process_id(call)
        context = pid, context_id
        if call.name == "io_destroy":  # The next context may get the same id.
            self._pending_events.pop(context, None)
            return False
        with listener.open_caller_memory(call, os.O_RDWR) as memory_fd:
            # With a timeout of zero, libaio looks at the ring first, and makes no call if that is empty.
            may_block = not timeout_pointer or any(os.pread(memory_fd, TIMESPEC_BYTES, timeout_pointer))
            self._is_suitable[pid] = self._is_suitable.get(pid, True) and may_block and min_count <= 1
            if not (events := self._pending_events.get(context, [])[:max_count]):
                return False
            os.pwrite(memory_fd, b"".join(events), events_pointer)
        if listener.complete_call(call, len(events)):
            del self._pending_events[context][: len(events)]
        return True

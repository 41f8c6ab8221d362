"""Fails writes of Linux AIO at their completion, as a disk does. This code runs in the disk daemon.

io_submit(2) reports success without running, and io_getevents(2) returns the errors. A program that reads the kernel's
ring itself would miss them, and one that waits for several events might get too few. So writes fail only in a
*suitable* context: one for which io_getevents was called, always ready to block, and always content with one event.

A thread that already waits in the kernel cannot be given an event. So a write succeeds in order to wake it, and its
next call is *held*: it waits in the daemon until there is an error, an event in the ring, or the end of the fault.
"""

from __future__ import annotations

import math
import os
import platform
import struct
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import NamedTuple

from splitbrain.harness.disk.sync_syscalls import IOCB, IOCB_CMD_PWRITE, IOCB_CMD_PWRITEV, list_iocb_pointers
from splitbrain.harness.disk.syscall_arguments import borrow_descriptor, read_process_id
from splitbrain.harness.process.event_loop import Callback, EventLoop
from splitbrain.harness.process.seccomp import AIO_COMPLETION_SYSCALLS, SeccompListener, SystemCall
from splitbrain.harness.process.syscall_numbers import ARCHITECTURES

# The following definitions are from linux/aio_abi.h and fs/aio.c. The id of a context is the address of its ring.
IO_EVENT = struct.Struct("=QQqq")
RING_HEAD_AND_TAIL = struct.Struct("=8xII")
IOCB_FLAG_RESFD = 1
TIMESPEC = struct.Struct("=qq")
RING_POLL_SECONDS = 0.003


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


class _FailedWrite(NamedTuple):
    event: bytes
    on_delivery: Callback


@dataclass
class _Context:
    collectors: set[int] = field(default_factory=set)  # the threads that have called io_getevents
    held_collectors: set[int] = field(default_factory=set)
    is_suitable: bool = True
    is_under_fault: Callable[[], bool] = lambda: False
    failing_count: int = 0  # writes that still take their time to fail
    failed_writes: list[_FailedWrite] = field(default_factory=list)


class AioCompletions:
    """The AIO contexts of a node, each identified by its process and its id."""

    def __init__(self, loop: EventLoop) -> None:
        self._loop = loop
        self._contexts: dict[tuple[int, int], _Context] = {}

    def clear(self) -> None:
        self._contexts.clear()

    def is_suitable(self, call: SystemCall) -> bool:
        context = self._contexts.get(_identify_context(call))
        return context is not None and context.is_suitable

    def prepare_failure(self, call: SystemCall, is_under_fault: Callable[[], bool]) -> bool:
        """Begins to hold the calls for a suitable context. Returns False while its collectors wait in the kernel."""
        context = self._contexts[_identify_context(call)]
        context.is_under_fault = is_under_fault
        if context.held_collectors:
            return True
        for thread_id in list(context.collectors):
            try:
                if _is_collecting(thread_id, call.arguments[0]):
                    return False
            except OSError:  # The thread has exited.
                context.collectors.remove(thread_id)
        return True

    def try_fail_writes(
        self,
        listener: SeccompListener,
        call: SystemCall,
        writes: Sequence[AioWrite],
        error: int,
        delay: Callable[[Callback], object],
        on_delivery: Callback,
    ) -> bool:
        """Responds to an io_submit call that consists of these writes. `on_delivery` is called for each of them."""
        context = self._contexts[_identify_context(call)]
        with ExitStack() as stack:
            numbers = [write.eventfd for write in writes if write.eventfd is not None]
            borrowed = [stack.enter_context(borrow_descriptor(call, number)) for number in numbers]
            if None in borrowed or not listener.complete_call(call, len(writes)):
                return False
            eventfds = [os.dup(fd) for fd in borrowed if fd is not None]
        events = [IO_EVENT.pack(write.user_data, write.iocb_pointer, -error, 0) for write in writes]

        def complete_writes() -> None:
            context.failing_count -= len(events)
            context.failed_writes += [_FailedWrite(event, on_delivery) for event in events]
            for fd in eventfds:
                _signal_and_close(fd)

        context.failing_count += len(events)
        delay(complete_writes)
        return True

    def try_take_call(self, listener: SeccompListener, call: SystemCall) -> bool:
        """Handles one of `AIO_COMPLETION_SYSCALLS`. Returns False if the kernel is to run it."""
        if call.name == "io_destroy":  # The next context may get the same id.
            self._contexts.pop(_identify_context(call), None)
            return False
        _, min_count, _, _, timeout_pointer, _ = call.arguments
        timeout_seconds = math.inf
        if timeout_pointer:
            with listener.open_caller_memory(call) as memory_fd:
                seconds, nanoseconds = TIMESPEC.unpack(os.pread(memory_fd, TIMESPEC.size, timeout_pointer))
            timeout_seconds = seconds + nanoseconds / 1e9
        context = self._contexts.setdefault(_identify_context(call), _Context())
        context.collectors.add(call.thread_id)
        # With a timeout of zero, libaio looks at the ring first, and makes no call if that is empty.
        context.is_suitable &= timeout_seconds > 0 and min_count <= 1
        return self._try_serve(listener, call, context, time.monotonic() + (timeout_seconds if min_count else 0))

    def _try_serve(self, listener: SeccompListener, call: SystemCall, context: _Context, deadline: float) -> bool:
        context_id, _, max_count, events_pointer, *_ = call.arguments
        if failed := context.failed_writes[:max_count]:
            with listener.open_caller_memory(call, os.O_RDWR) as memory_fd:
                os.pwrite(memory_fd, b"".join(write.event for write in failed), events_pointer)
            if listener.complete_call(call, len(failed)):
                del context.failed_writes[: len(failed)]
                for write in failed:
                    write.on_delivery()
            return True
        if not context.failing_count and not (context.is_suitable and context.is_under_fault()):
            return False
        with listener.open_caller_memory(call) as memory_fd:
            head, tail = RING_HEAD_AND_TAIL.unpack(os.pread(memory_fd, RING_HEAD_AND_TAIL.size, context_id))
        if head != tail:
            return False
        if (remaining_seconds := deadline - time.monotonic()) <= 0:
            listener.complete_call(call, 0)
        else:
            context.held_collectors.add(call.thread_id)
            retry = partial(self._serve_held_call, listener, call, context, deadline)
            self._loop.call_later(min(RING_POLL_SECONDS, remaining_seconds), retry)
        return True

    def _serve_held_call(self, listener: SeccompListener, call: SystemCall, context: _Context, deadline: float) -> None:
        context.held_collectors.discard(call.thread_id)
        with suppress(OSError, OverflowError, struct.error):  # The caller or the context is gone.
            if self._try_serve(listener, call, context, deadline):
                return
        listener.continue_call(call)


def _identify_context(call: SystemCall) -> tuple[int, int]:
    return read_process_id(call), call.arguments[0]


def _is_collecting(thread_id: int, context_id: int) -> bool:
    """Returns whether the thread is blocked in io_getevents for that context; see proc_pid_syscall(5)."""
    numbers = ARCHITECTURES[platform.machine()].syscall_numbers
    starts = tuple(f"{numbers[name]} {context_id:#x} " for name in AIO_COMPLETION_SYSCALLS)
    return Path(f"/proc/{thread_id}/syscall").read_text(encoding="ascii").startswith(starts)

"""Turns SIGINT, SIGTERM and SIGHUP into `KeyboardInterrupt`, and lets cleanup code postpone that exception.

The exception is raised wherever the main thread happens to be. Work that must finish, such as removing the processes
of a run, goes inside `defer_interrupts`. That work then completes however often the user presses Ctrl-C.
"""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Iterator
from dataclasses import dataclass

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
STDOUT_AND_STDERR_FDS = (1, 2)


@dataclass
class _InterruptState:
    defer_depth: int = 0
    is_pending: bool = False
    is_terminating: bool = False
    # Records which of stdout and stderr are terminals. This is checked at start-up, because isatty() returns False once
    # the terminal has hung up.
    terminal_fds: tuple[int, ...] = ()


_state = _InterruptState()


def install_signal_handlers() -> None:
    """Makes SIGINT, SIGTERM and SIGHUP raise `KeyboardInterrupt`.

    A signal that is already ignored, like SIGHUP under nohup, stays ignored.

    The `./splitbrain` launcher blocks these signals while Python starts. Any signal that arrived during that time is
    delivered now.
    """
    _state.terminal_fds = tuple(fd for fd in STDOUT_AND_STDERR_FDS if os.isatty(fd))
    for signal_number in STOP_SIGNALS:
        if signal.getsignal(signal_number) != signal.SIG_IGN:
            signal.signal(signal_number, _handle_stop_signal)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)


def reset_interrupts_after_fork() -> None:
    """Resets the Ctrl-C handling in a forked child, which must not inherit a postponed interrupt from its parent.

    The child also stops postponing interrupts, even if it was forked inside `with defer_interrupts()`.
    """
    _state.defer_depth = 0
    _state.is_pending = False


def is_terminating() -> bool:
    """Returns whether SIGTERM or SIGHUP has arrived. Unlike Ctrl-C, they come once, so no further step may start."""
    return _state.is_terminating


def _handle_stop_signal(signal_number: int, _frame: object) -> None:
    _state.is_terminating |= signal_number in {signal.SIGTERM, signal.SIGHUP}
    if signal_number == signal.SIGHUP:
        # SIGHUP means that the terminal is gone. Output is discarded, so that write errors cannot abort the clean-up.
        for fd in _state.terminal_fds:
            redirect_to_devnull(fd)
    if _state.defer_depth:
        _state.is_pending = True
        return
    raise KeyboardInterrupt


@contextlib.contextmanager
def interrupt_after(seconds: float) -> Iterator[None]:
    """Acts like Ctrl-C if a `with` block in the main thread takes longer. Forked processes are not affected."""
    former_handler = signal.signal(signal.SIGALRM, _handle_stop_signal)
    former_timer = signal.setitimer(signal.ITIMER_REAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, *former_timer)
        signal.signal(signal.SIGALRM, former_handler)


@contextlib.contextmanager
def defer_interrupts() -> Iterator[None]:
    """Postpones Ctrl-C and other stop signals during a `with` block.

    If any such signal arrived, one `KeyboardInterrupt` is raised when the block ends. If blocks are nested, it is
    raised when the outermost block ends.
    """
    _state.defer_depth += 1
    try:
        yield
    finally:
        _state.defer_depth -= 1
        if _state.is_pending and not _state.defer_depth:
            _state.is_pending = False
            raise KeyboardInterrupt


def redirect_to_devnull(fd: int) -> None:
    """Points a file descriptor at /dev/null, so that writes keep succeeding after its reader has gone."""
    devnull_fd = os.open(os.devnull, os.O_WRONLY)
    os.dup2(devnull_fd, fd)
    os.close(devnull_fd)

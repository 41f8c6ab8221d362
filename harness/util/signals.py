"""Ctrl-C, SIGTERM and a closed terminal: one request to stop, which waits while something is being taken down.

It arrives as `KeyboardInterrupt`, wherever the main thread is. What must be completed (removing what a run started)
runs under `held_back`, however often the user presses Ctrl-C meanwhile.
"""

from __future__ import annotations

import contextlib
import os
import signal
from collections.abc import Iterator
from dataclasses import dataclass

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@dataclass
class _Wish:
    holders: int = 0
    waiting: bool = False
    terminals: tuple[int, ...] = ()  # of standard output and error; one that is gone is no longer known as one


_wish = _Wish()


def install_signal_handlers() -> None:
    """From now on each of the signals is a wish to stop, unless this process was started to ignore it (nohup).

    One that came while this process started was kept by `./splitbrain`, and is heard now.
    """
    _wish.terminals = tuple(stream for stream in (1, 2) if os.isatty(stream))
    for number in STOP_SIGNALS:
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, _heard)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, STOP_SIGNALS)


def reset_interrupts_after_fork() -> None:
    """Called in a process that was forked: what its parent holds back is not its own."""
    _wish.holders, _wish.waiting = 0, False


def _heard(number: int, _frame: object) -> None:
    if number == signal.SIGHUP:
        # The terminal is gone: what is still said to it must not fail, since things remain to be taken down.
        for stream in _wish.terminals:
            redirect_to_devnull(stream)
    if _wish.holders:
        _wish.waiting = True
        return
    raise KeyboardInterrupt


@contextlib.contextmanager
def defer_interrupts() -> Iterator[None]:
    """While this lasts a wish to stop waits; at the end it is heard (once, however often it was made)."""
    _wish.holders += 1
    try:
        yield
    finally:
        _wish.holders -= 1
        if _wish.waiting and not _wish.holders:
            _wish.waiting = False
            raise KeyboardInterrupt


def redirect_to_devnull(stream: int) -> None:
    """Lets what is written to a file descriptor, whose reader is gone, go nowhere from now on."""
    nobody = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nobody, stream)
    os.close(nobody)

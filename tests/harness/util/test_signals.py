"""Tests that every stop signal raises `KeyboardInterrupt`, and that cleanup code can postpone it."""

from __future__ import annotations

import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator

import pytest

from splitbrain.harness.util.signals import STOP_SIGNALS, defer_interrupts, install_signal_handlers
from tests.support.sampling import tiered_params
from tests.support.source_tree import ROOT

EXIT_TIMEOUT_SECONDS = 300


@pytest.fixture(autouse=True)
def temporary_signal_handlers() -> Iterator[None]:
    original_handlers = {number: signal.getsignal(number) for number in STOP_SIGNALS}
    install_signal_handlers()
    yield
    for number, handler in original_handlers.items():
        signal.signal(number, handler)


@pytest.mark.parametrize("number", STOP_SIGNALS)
def test_each_stop_signal_raises_keyboard_interrupt(number: signal.Signals) -> None:
    with pytest.raises(KeyboardInterrupt):
        signal.raise_signal(number)


def test_deferred_signals_let_the_block_finish_and_then_raise_once() -> None:
    completed_work = []

    @defer_interrupts()
    def clean_up_cluster() -> None:
        signal.raise_signal(signal.SIGINT)
        with defer_interrupts():
            signal.raise_signal(signal.SIGTERM)
        completed_work.append("cleanup")

    with pytest.raises(KeyboardInterrupt):
        clean_up_cluster()
    assert completed_work == ["cleanup"]
    with defer_interrupts():
        completed_work.append("a later block sees no pending interrupt")


def test_exception_inside_the_block_does_not_lose_a_pending_interrupt() -> None:
    @defer_interrupts()
    def clean_up_cluster() -> None:
        signal.raise_signal(signal.SIGINT)
        raise ValueError("no")

    with pytest.raises(KeyboardInterrupt) as caught:
        clean_up_cluster()
    assert isinstance(caught.value.__context__, ValueError)
    with defer_interrupts():
        pass


def test_sighup_stays_ignored_if_the_process_started_that_way() -> None:
    """Under nohup SIGHUP is ignored from the start."""
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    install_signal_handlers()
    signal.raise_signal(signal.SIGHUP)


@pytest.mark.parametrize("number", tiered_params(STOP_SIGNALS, gate=[signal.SIGTERM]))
def test_signal_during_startup_exits_without_a_traceback(number: signal.Signals) -> None:
    """The launcher starts Python with the stop signals blocked. Without a violation, an interrupt gives status 3."""
    program = (
        "import os, signal, sys\n"
        # A test runner in the background of a shell script ignores SIGINT, and its children would inherit that.
        "signal.signal(signal.SIGINT, signal.SIG_DFL)\n"
        f"signal.pthread_sigmask(signal.SIG_BLOCK, {list(map(int, STOP_SIGNALS))})\n"
        f"os.kill(os.getpid(), {int(number)})\n"
        "os.execv(sys.executable, [sys.executable, '-m', 'splitbrain', 'list', 'models'])\n"
    )
    process = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, check=False)
    assert (process.returncode, process.stdout, process.stderr) == (3, b"", b"splitbrain: interrupted\n")


def test_printing_after_the_terminal_has_closed_does_not_fail() -> None:
    """A closed terminal sends SIGHUP, and from then on every write to it fails with EIO."""
    program = (
        "import sys, time\n"
        "from splitbrain.harness.util.signals import install_signal_handlers\n"
        "install_signal_handlers()\n"
        "try:\n"
        "    print('begun', flush=True)\n"
        # The program sleeps in short steps, because one long sleep could begin just after the signal and miss it.
        "    for _ in range(30_000): time.sleep(0.01)\n"
        "except KeyboardInterrupt: print('to nobody', flush=True); sys.exit(7)\n"
    )
    master_fd, terminal_fd = pty.openpty()
    command = [sys.executable, "-c", program]
    with subprocess.Popen(command, cwd=ROOT, stdout=terminal_fd, start_new_session=True) as process:
        os.close(terminal_fd)
        # Unbuffered, `print` writes the newline separately. The terminal must stay open until that write is done.
        with os.fdopen(master_fd, "rb") as terminal:
            assert terminal.readline() == b"begun\r\n"
        process.send_signal(signal.SIGHUP)
        assert process.wait(EXIT_TIMEOUT_SECONDS) == 7

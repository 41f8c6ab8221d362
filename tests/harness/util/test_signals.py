"""One wish to stop, by whichever signal; while things are taken down it waits."""

from __future__ import annotations

import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from splitbrain.harness.util.signals import STOP_SIGNALS, defer_interrupts, install_signal_handlers

ROOT = Path(__file__).resolve().parents[3]
SECONDS = 10


@pytest.fixture(autouse=True)
def listening() -> Iterator[None]:
    before = {number: signal.getsignal(number) for number in STOP_SIGNALS}
    install_signal_handlers()
    yield
    for number, handler in before.items():
        signal.signal(number, handler)


@pytest.mark.parametrize("number", STOP_SIGNALS)
def test_each_signal_is_a_wish_to_stop(number: signal.Signals) -> None:
    with pytest.raises(KeyboardInterrupt):
        signal.raise_signal(number)


def test_what_is_held_back_is_done_whole_and_the_wish_is_heard_once_afterwards() -> None:
    done = []

    @defer_interrupts()
    def take_down() -> None:
        signal.raise_signal(signal.SIGINT)
        with defer_interrupts():
            signal.raise_signal(signal.SIGTERM)
        done.append("all of it")

    with pytest.raises(KeyboardInterrupt):
        take_down()
    assert done == ["all of it"]
    with defer_interrupts():
        done.append("and nothing is left of the wish")


def test_a_failure_while_a_wish_waits_does_not_lose_the_wish() -> None:
    @defer_interrupts()
    def take_down() -> None:
        signal.raise_signal(signal.SIGINT)
        raise ValueError("no")

    with pytest.raises(KeyboardInterrupt) as caught:
        take_down()
    assert isinstance(caught.value.__context__, ValueError)
    with defer_interrupts():
        pass


def test_who_was_started_to_ignore_a_closed_terminal_goes_on() -> None:
    """Under nohup SIGHUP is ignored from the start."""
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    install_signal_handlers()
    signal.raise_signal(signal.SIGHUP)


@pytest.mark.parametrize("number", STOP_SIGNALS)
def test_a_wish_that_comes_while_the_command_starts_is_heard_without_a_traceback(number: signal.Signals) -> None:
    """Ctrl-C: 1 if a violation was proved, else 3. `./splitbrain` starts Python with these signals kept."""
    start = (
        "import os, signal, sys\n"
        "signal.signal(signal.SIGINT, signal.SIG_DFL)\n"  # a runner in the background of a script ignores it
        f"signal.pthread_sigmask(signal.SIG_BLOCK, {[int(each) for each in STOP_SIGNALS]})\n"
        f"os.kill(os.getpid(), {int(number)})\n"
        "os.execv(sys.executable, [sys.executable, '-m', 'splitbrain', 'list', 'models'])\n"
    )
    done = subprocess.run([sys.executable, "-c", start], cwd=ROOT, capture_output=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (3, b"", b"splitbrain: interrupted\n")


def test_what_is_said_to_a_terminal_that_is_gone_does_not_fail() -> None:
    """A closed terminal sends SIGHUP, and from then on every write to it fails with EIO."""
    program = (
        "import sys, time; from splitbrain.harness.util.signals import install_signal_handlers; install_signal_handlers()\n"
        "try:\n"
        "    print('begun', flush=True)\n"
        "    for _ in range(1000): time.sleep(0.01)\n"  # one long wait could begin just after the signal, and miss it
        "except KeyboardInterrupt: print('to nobody', flush=True); sys.exit(7)\n"
    )
    ours, theirs = pty.openpty()
    command = [sys.executable, "-c", program]
    with subprocess.Popen(command, cwd=ROOT, stdout=theirs, start_new_session=True) as process:
        os.close(theirs)
        assert b"begun" in os.read(ours, 100)
        os.close(ours)
        process.send_signal(signal.SIGHUP)
        assert process.wait(SECONDS) == 7

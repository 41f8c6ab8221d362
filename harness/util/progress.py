"""What a person sees while long work goes on: a progress bar on a terminal, plain lines in a log, or nothing.

Everything goes to standard error; standard output belongs to the answer.
"""

from __future__ import annotations

import logging
import time
from typing import Any

from rich.console import Console
from rich.progress import BarColumn, Progress, TaskID, TextColumn
from rich.text import Text

from splitbrain.harness.util.text import escape_for_terminal

MAX_SILENCE_SECONDS = 10.0  # seconds of wall clock; a simulated second can take longer than one
OF_SECONDS = "{task.completed:4.1f} of {task.total:g} s {task.description}"


class EscapingConsole(Console):
    """A console for text that others wrote, and whose reader may leave (`| head`)."""

    def render_str(self, text: str, **options: Any) -> Text:
        """Everything that is printed comes through here. A key `:x:` stays what it is, and is no picture."""
        return super().render_str(escape_for_terminal(text), **{**options, "emoji": False})

    def on_broken_pipe(self) -> None:
        """What is printed now goes nowhere, and the work goes on. Rich would end with status 1, which accuses the store."""
        self.quiet = True


class EscapingFormatter(logging.Formatter):
    """Formats log records for a terminal. The exception in a traceback may quote a node."""

    def format(self, record: logging.LogRecord) -> str:
        return escape_for_terminal(super().format(record))


class ProgressReporter:
    """Who watches a run."""

    def print_message(self, sentence: str) -> None:
        """Something worth a line happened."""

    def update_progress(self, seconds: float, whole: float, state: str) -> None:
        """So far of so many seconds are over; `state` says what is going on."""


class SilentProgress(ProgressReporter):
    """Nobody watches."""


class LineProgress(ProgressReporter):
    """Plain lines, for a log: every sentence, and the state of things every five seconds of the run's clock or ten of ours."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._next = 5.0
        self._spoken = time.monotonic()

    def print_message(self, sentence: str) -> None:
        self._next = 5.0 if "waiting for the first leader" in sentence else self._next
        self._spoken = time.monotonic()
        self._console.print(sentence, markup=False, highlight=False, soft_wrap=True)

    def update_progress(self, seconds: float, whole: float, state: str) -> None:
        if seconds >= self._next or time.monotonic() >= self._spoken + MAX_SILENCE_SECONDS:
            self._next, self._spoken = seconds - seconds % 5 + 5, time.monotonic()
            text = f"{seconds:5.1f} of {round(whole, 1):g} s: {state}"
            self._console.print(text, markup=False, highlight=False, soft_wrap=True)


class ProgressBar(ProgressReporter):
    """A progress bar for a terminal; it is gone when the work is done. `threaded`: a thread of its own draws it."""

    def __init__(self, console: Console, text: str = OF_SECONDS, *, threaded: bool = True) -> None:
        columns = BarColumn(bar_width=24), TextColumn(text, markup=False)
        self._progress = Progress(*columns, console=console, transient=True, auto_refresh=threaded)
        self._threaded = threaded
        self._task: TaskID | None = None
        self._console = console

    def print_message(self, sentence: str) -> None:
        self.stop()
        self._console.print(sentence, markup=False, highlight=False, soft_wrap=True)

    def update_progress(self, seconds: float, whole: float | None, state: str) -> None:
        """`whole` None: nobody knows how much there is to do."""
        total = whole and round(whole, 1)
        if self._task is None:
            self._progress.start()
            self._task = self._progress.add_task("", total=total)
        done, draw = min(seconds, whole or seconds), not self._threaded
        self._progress.update(self._task, total=total, completed=done, description=state, refresh=draw)

    def stop(self) -> None:
        if self._task is not None:
            self._progress.stop()
            self._progress.remove_task(self._task)
            self._task = None


def make_progress_reporter() -> ProgressReporter:
    """A bar where standard error is a terminal, else plain lines."""
    console = EscapingConsole(stderr=True)
    return ProgressBar(console) if console.is_terminal else LineProgress(console)

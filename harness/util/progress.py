"""Reports the progress of long work: as a progress bar on a terminal, as plain lines in a log, or not at all.

Progress goes to standard error, because standard output is reserved for a command's result.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any

from rich.console import Console
from rich.text import Text

from splitbrain.harness.util.text import escape_for_terminal

if TYPE_CHECKING:
    from rich.progress import TaskID

# The interval between progress lines when stderr is not a terminal. A simulated run measures it in simulated time.
LINE_INTERVAL_SECONDS = 5.0
# The longest wall-clock interval between progress lines. It matters when a simulation runs much slower than real time.
MAX_SILENCE_SECONDS = 10.0
# How often a log repeats a status that has not changed, if the work takes many times as long, as a campaign does.
REPEAT_INTERVAL_SECONDS = 60.0
SECONDS_BAR_FORMAT = "{task.completed:4.1f} of {task.total:g} s {task.description}"


class EscapingConsole(Console):
    """A `rich.Console` that escapes untrusted text, and that tolerates a closed pipe, as after `| head`."""

    def render_str(self, text: str, **options: Any) -> Text:
        """Escapes control characters in every printed string.

        This also turns off emoji codes, because `rich` would otherwise print a store's key such as `:x:` as an emoji.
        """
        return super().render_str(escape_for_terminal(text), **{**options, "emoji": False})

    def on_broken_pipe(self) -> None:
        """Discards all further output once the pipe is closed.

        By default, the `rich` library would exit with status 1, which Splitbrain uses to report a violation.
        """
        self.quiet = True


class ProgressReporter:
    """Receives the messages and progress updates of a run. This base class ignores both."""

    def print_message(self, message: str) -> None:
        """Shows a message on a line of its own."""

    def update_progress(self, elapsed_seconds: float, total_seconds: float, status: str) -> None:
        """Shows the progress of a run or another long task. `status` is a short text about its current state."""

    def stop(self) -> None:
        """Makes way for other output."""


class SilentProgress(ProgressReporter):
    """Shows no progress at all."""


class LineProgress(ProgressReporter):
    """Prints progress as plain lines for a log: every message, and a status line at regular intervals."""

    def __init__(self, console: Console) -> None:
        self._console = console
        self._next_line_seconds = LINE_INTERVAL_SECONDS
        self._last_printed_at = time.monotonic()
        self._last_status: str | None = None

    def print_message(self, message: str) -> None:
        if "waiting for the first leader" in message:
            # This message marks the start of a new run, so the timer for progress lines starts over.
            self._next_line_seconds = LINE_INTERVAL_SECONDS
        self._print_line(message)

    def update_progress(self, elapsed_seconds: float, total_seconds: float, status: str) -> None:
        silent_seconds = time.monotonic() - self._last_printed_at
        is_long_work = total_seconds > 20 * REPEAT_INTERVAL_SECONDS
        if is_long_work and status == self._last_status and silent_seconds < REPEAT_INTERVAL_SECONDS:
            return
        if elapsed_seconds >= self._next_line_seconds or silent_seconds >= MAX_SILENCE_SECONDS:
            self._last_status = status
            self._next_line_seconds = (elapsed_seconds // LINE_INTERVAL_SECONDS + 1) * LINE_INTERVAL_SECONDS
            total = "" if total_seconds == elapsed_seconds else f" of {round(total_seconds, 1):g}"
            self._print_line(f"{elapsed_seconds:5.1f}{total} s: {status}")

    def _print_line(self, line: str) -> None:
        self._last_printed_at = time.monotonic()
        self._console.print(line, markup=False, highlight=False, soft_wrap=True)


class ProgressBar(ProgressReporter):
    """Draws a progress bar on a terminal, and erases the bar when the work is done.

    If `threaded` is set, a background thread redraws the bar. Otherwise each update redraws it.
    """

    def __init__(self, console: Console, text_format: str = SECONDS_BAR_FORMAT, *, threaded: bool = True) -> None:
        from rich.progress import BarColumn, Progress, TextColumn  # Short commands draw no bar.

        columns = BarColumn(bar_width=24), TextColumn(text_format, markup=False)
        self._progress = Progress(
            *columns, console=console, transient=True, auto_refresh=threaded, redirect_stdout=False
        )
        self._is_threaded = threaded
        self._task: TaskID | None = None
        self._console = console

    def print_message(self, message: str) -> None:
        self.stop()
        self._console.print(message, markup=False, highlight=False, soft_wrap=True)

    def update_progress(self, elapsed_seconds: float, total_seconds: float | None, status: str) -> None:
        """Updates the bar. `total_seconds` is None if the total amount of work is unknown."""
        total = total_seconds and round(total_seconds, 1)
        if self._task is None:
            self._progress.start()
            self._task = self._progress.add_task("", total=total)
        completed = min(elapsed_seconds, total_seconds or elapsed_seconds)
        self._progress.update(
            self._task, total=total, completed=completed, description=status, refresh=not self._is_threaded
        )

    def stop(self) -> None:
        """Erases the progress bar from the terminal. A later `update_progress` shows it again."""
        if self._task is not None:
            self._progress.stop()
            self._progress.remove_task(self._task)
            self._task = None


def make_progress_reporter(*, threaded: bool = True) -> ProgressReporter:
    """Returns a progress bar if standard error is a terminal, and a reporter of plain lines otherwise."""
    console = EscapingConsole(stderr=True)
    if console.is_terminal:
        return ProgressBar(console, threaded=threaded)
    return LineProgress(console)

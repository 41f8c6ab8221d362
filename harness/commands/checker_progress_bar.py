"""Shows the progress of `splitbrain check`: a bar on a terminal, or a line every few seconds in a log."""

from __future__ import annotations

import sys
import time
from typing import TYPE_CHECKING

from splitbrain.checker import Progress
from splitbrain.harness.util.text import format_count

if TYPE_CHECKING:
    from splitbrain.checker.follow import FollowProgress
    from splitbrain.harness.util.progress import ProgressBar

TERMINAL_DELAY_SECONDS = 0.3  # A check that ends sooner than this shows no progress bar at all.
TERMINAL_INTERVAL_SECONDS = 0.1
LOG_INTERVAL_SECONDS = 5.0


class CheckProgressDisplay:
    """Shows how far the check of one history has come."""

    def __init__(self, file_name: str) -> None:
        self._is_terminal = sys.stderr.isatty()
        self._file_name = file_name
        self._started_at = time.monotonic()
        delay_seconds = TERMINAL_DELAY_SECONDS if self._is_terminal else LOG_INTERVAL_SECONDS
        self._next_update_at = self._started_at + delay_seconds
        self._bar: ProgressBar | None = None

    def show_check_progress(self, progress: Progress) -> None:
        status = f"of {format_count(progress.operations, 'operation')}"
        if progress.keys > 1:
            status += f", {progress.keys_done} of {progress.keys} keys"
        self._redraw_if_due(progress.operations_done, progress.operations, status)

    def show_follow_progress(self, progress: FollowProgress) -> None:
        waiting = format_count(progress.lag, "event waits", "events wait")
        self._redraw_if_due(progress.operations, None, f"operations, {waiting} for older operations to end")

    def remove_progress_bar(self) -> None:
        if self._bar is not None:
            self._bar.stop()

    def _redraw_if_due(self, completed: int, total: int | None, status: str) -> None:
        now = time.monotonic()
        if now < self._next_update_at:
            return
        from splitbrain.harness.util.progress import EscapingConsole, ProgressBar  # A short check needs no rich.

        console = EscapingConsole(stderr=True)
        if self._is_terminal:
            self._next_update_at = now + TERMINAL_INTERVAL_SECONDS
            if self._bar is None:
                # The bar must not start a thread, because the checker forks, which is safe only with a single thread.
                self._bar = ProgressBar(console, "{task.completed:,.0f} {task.description}", threaded=False)
            self._bar.update_progress(completed, total, status)
        else:
            self._next_update_at = now + LOG_INTERVAL_SECONDS
            line = f"{now - self._started_at:5.1f} s: {self._file_name}: {completed:,} {status}"
            console.print(line, markup=False, highlight=False, soft_wrap=True)

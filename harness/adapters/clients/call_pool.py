"""A thread pool that runs adapter methods when the harness requests them, and detects calls that hang."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable
from dataclasses import dataclass

# How long a thread may be idle before it exits and drops its keep-alive HTTP connections. This is short on purpose: if
# the node restarted while a connection sat idle, the next call on that connection would fail.
IDLE_SECONDS = 0.1


@dataclass(frozen=True)
class PendingCall:
    """A call of an adapter method, and its deadline."""

    run: Callable[[], None]
    overdue_at: float
    """The value of time.monotonic() at which the call counts as hung."""
    report_hang: Callable[[int], None]
    """The callback for a hung call. It gets the id of the call's thread."""


class CallThreads:
    """A thread pool that grows on demand, so that no call waits for another. Methods may be called from any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._idle_inboxes: list[queue.Queue[PendingCall]] = []
        self._calls_by_thread_id: dict[int, PendingCall] = {}

    def run_in_new_thread(self, call: PendingCall) -> None:
        threading.Thread(target=self._run_and_track_call, args=(call,), daemon=True).start()

    def run_in_reused_thread(self, call: PendingCall) -> None:
        """Runs a call in an idle thread, or starts a new thread. Reusing a thread also reuses its HTTP connections."""
        with self._lock:
            if self._idle_inboxes:
                self._idle_inboxes.pop().put(call)
                return
        threading.Thread(target=self._serve_calls_until_idle, args=(call,), daemon=True).start()

    def report_overdue(self, now: float) -> list[float]:
        """Reports each call that has missed its deadline as hung, once. Returns the deadlines of the other calls."""
        with self._lock:
            overdue = {thread: call for thread, call in self._calls_by_thread_id.items() if call.overdue_at <= now}
            for thread in overdue:
                del self._calls_by_thread_id[thread]
            deadlines = [call.overdue_at for call in self._calls_by_thread_id.values()]
        for thread, call in overdue.items():
            call.report_hang(thread)
        return deadlines

    def _run_and_track_call(self, call: PendingCall) -> None:
        thread = threading.get_ident()
        with self._lock:
            self._calls_by_thread_id[thread] = call
        try:
            call.run()
        finally:
            with self._lock:
                self._calls_by_thread_id.pop(thread, None)

    def _serve_calls_until_idle(self, call: PendingCall) -> None:
        inbox: queue.Queue[PendingCall] = queue.Queue()
        while True:
            self._run_and_track_call(call)
            with self._lock:
                self._idle_inboxes.append(inbox)
            try:
                call = inbox.get(timeout=IDLE_SECONDS)
            except queue.Empty:
                with self._lock:
                    if inbox in self._idle_inboxes:
                        self._idle_inboxes.remove(inbox)
                        return
                # This thread was about to exit for lack of work. But a caller has just picked it from the idle list,
                # and is about to hand it a call. So wait for that call.
                call = inbox.get()

"""Runs the harness's calls of adapter methods in threads of a client process, and notices calls that hang."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable
from dataclasses import dataclass

# A thread keeps its HTTP connections. It ends this soon, so that a call hardly ever finds one that a restart of the
# node has broken.
IDLE_SECONDS = 0.1


@dataclass(frozen=True)
class PendingCall:
    run: Callable[[], None]
    overdue_at: float  # by time.monotonic()
    report_hang: Callable[[int], None]  # gets the id of the thread


class CallThreads:
    """No call ever waits for another one. Methods may be called from any thread."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._idle: list[queue.SimpleQueue[PendingCall]] = []  # the inbox of each idle thread
        self._running: dict[int, PendingCall] = {}  # by thread id

    def run_in_new_thread(self, call: PendingCall) -> None:
        threading.Thread(target=self._run, args=(call,), daemon=True).start()

    def run_in_reused_thread(self, call: PendingCall) -> None:
        """Saves a thread and a connection for calls that come in quick succession."""
        with self._lock:
            if self._idle:
                self._idle.pop().put(call)
                return
        threading.Thread(target=self._serve, args=(call,), daemon=True).start()

    def report_overdue(self, now: float) -> list[float]:
        """Reports each overdue call once. Returns the times at which the other calls become overdue."""
        with self._lock:
            overdue = {thread: call for thread, call in self._running.items() if call.overdue_at <= now}
            for thread in overdue:
                del self._running[thread]
            deadlines = [call.overdue_at for call in self._running.values()]
        for thread, call in overdue.items():
            call.report_hang(thread)
        return deadlines

    def _run(self, call: PendingCall) -> None:
        thread = threading.get_ident()
        with self._lock:
            self._running[thread] = call
        try:
            call.run()
        finally:
            with self._lock:
                self._running.pop(thread, None)

    def _serve(self, call: PendingCall) -> None:
        inbox: queue.SimpleQueue[PendingCall] = queue.SimpleQueue()
        while True:
            self._run(call)
            with self._lock:
                self._idle.append(inbox)
            try:
                call = inbox.get(timeout=IDLE_SECONDS)
            except queue.Empty:
                with self._lock:
                    if inbox in self._idle:
                        self._idle.remove(inbox)
                        return
                call = inbox.get()  # it arrived just after the timeout

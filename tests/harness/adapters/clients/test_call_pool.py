"""Calls of adapter methods never wait for each other, and one that hangs is reported once."""

from __future__ import annotations

import queue
import threading
import time

from splitbrain.harness.adapters.clients import call_pool
from splitbrain.harness.adapters.clients.call_pool import CallThreads, PendingCall

TIMEOUT_SECONDS = 20


def run_call_and_get_thread(calls):
    threads = queue.SimpleQueue()
    calls.run_in_reused_thread(PendingCall(lambda: threads.put(threading.current_thread()), 0.0, print))
    return threads.get(timeout=TIMEOUT_SECONDS)


def test_calls_in_quick_succession_share_threads(monkeypatch):
    monkeypatch.setattr(call_pool, "IDLE_SECONDS", TIMEOUT_SECONDS)
    calls, threads = CallThreads(), []
    for _ in range(20):
        threads.append(run_call_and_get_thread(calls))
        time.sleep(0.001)
    assert len(set(threads)) < len(threads)


def test_an_idle_thread_ends_and_later_calls_still_run():
    calls = CallThreads()
    first = run_call_and_get_thread(calls)
    first.join(TIMEOUT_SECONDS)
    assert not first.is_alive()
    assert run_call_and_get_thread(calls) is not first


def test_a_call_that_hangs_is_reported_once_and_holds_up_no_other():
    calls, started, release, hangs = CallThreads(), queue.SimpleQueue(), threading.Event(), []

    def hang():
        started.put(threading.get_ident())
        release.wait()

    calls.run_in_reused_thread(PendingCall(hang, 5.0, hangs.append))
    thread = started.get(timeout=TIMEOUT_SECONDS)
    assert calls.report_overdue(4.0) == [5.0]
    assert hangs == []
    assert calls.report_overdue(5.0) == calls.report_overdue(6.0) == []
    assert hangs == [thread]
    assert run_call_and_get_thread(calls).ident != thread
    release.set()

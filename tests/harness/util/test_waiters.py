"""Tests that a waiting thread wakes up when its condition becomes true."""

from __future__ import annotations

import threading

from splitbrain.harness.util.waiters import Waiters

NEVER_SECONDS = 3600


def test_a_waiter_returns_once_its_condition_holds() -> None:
    waiters, updates, is_waiting = Waiters(), [], threading.Event()

    def has_three_updates() -> bool:
        is_waiting.set()
        return len(updates) >= 3

    def publish_updates() -> None:
        is_waiting.wait()
        for update in range(3):
            updates.append(update)
            waiters.notify()

    threading.Thread(target=publish_updates).start()
    assert waiters.wait_for(has_three_updates, NEVER_SECONDS)


def test_a_condition_that_holds_already_needs_no_notification() -> None:
    assert Waiters().wait_for(lambda: True, NEVER_SECONDS)


def test_a_wait_ends_after_its_timeout() -> None:
    assert not Waiters().wait_for(lambda: False, 0.001)

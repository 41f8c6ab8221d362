"""Tests that the bisection benchmark stops at Ctrl-C."""

import sys
import threading
import time
from types import SimpleNamespace

import pytest

from benchmarks import bisection


def test_ctrl_c_stops_a_search_that_is_running_in_a_thread(monkeypatch):
    is_searching = threading.Event()
    was_stopped = threading.Event()

    def press_ctrl_c(*_):
        assert is_searching.wait(timeout=120)
        raise KeyboardInterrupt

    def search(good, _commits, _cluster, replay, *_):
        """The first trial ends at once, and the second replays until it is interrupted."""
        if good == "trial-1":
            return
        is_searching.set()
        try:
            for _ in range(600):
                replay(good, 1, 1)
                time.sleep(0.05)
        except KeyboardInterrupt:
            was_stopped.set()

    monkeypatch.setattr(sys, "argv", ["bisection", "--trials", "2"])
    monkeypatch.setattr(bisection, "find_flaky_scenario", lambda _: (SimpleNamespace(scenario=None), 0.3))
    monkeypatch.setattr(bisection.BisectedFailure, "of", lambda *_: None)
    monkeypatch.setattr(bisection, "Random", lambda number: number)
    monkeypatch.setattr(bisection, "create_commit_history", lambda number: ([f"trial-{number}", "bad"], 1))
    monkeypatch.setattr(bisection, "list_commits_changing_raftnode", lambda *_: [])
    monkeypatch.setattr(bisection, "make_function_to_replay_run_on_commit", lambda *_: lambda *_: None)
    monkeypatch.setattr(bisection, "bisect_commits", search)
    monkeypatch.setattr(bisection, "has_named_commit", press_ctrl_c)
    with pytest.raises(KeyboardInterrupt):
        bisection.main()
    assert was_stopped.is_set()

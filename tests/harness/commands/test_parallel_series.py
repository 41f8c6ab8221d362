"""Tests `run --jobs`: with scripted runs in real processes where the order matters, and with a real store."""

import json
import os
import signal
import time

import pytest
from msgspec.structs import replace

from splitbrain.checker import rules
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.commands import seed_series
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner import run
from splitbrain.harness.runner.run_result import make_interrupted_result, make_run_result
from splitbrain.harness.util import signals
from tests.support.harness.real_time_polling import wait_until
from tests.support.source_tree import ROOT

STORE = f"--system={ROOT}/tests/support/harness/two_bug_store.py"


@pytest.fixture
def search(splitbrain, monkeypatch, tmp_path):
    """Runs two jobs. A script gets the seed, and returns the rule that its run breaks."""

    def run_scripts(script, *options):
        def run_plan(plan, progress, *_, **__):
            folder = tmp_path / str(plan.seed)
            try:
                folder.mkdir()
                progress.update_progress(0, 1, "")
                rule = script(plan.seed)
            except KeyboardInterrupt:
                return replace(make_interrupted_result(plan), run=str(folder))
            result = make_run_result(plan, Outcome.VIOLATION if rule else Outcome.PASS, ["scripted"])
            return replace(result, run=str(folder), findings=[Finding(result.outcome, "history", rule or "")])

        monkeypatch.setattr(seed_series, "run_plan", run_plan)
        monkeypatch.setattr(seed_series, "run_experiment", lambda folder, *_: (folder / "experiment").touch())
        done = splitbrain("run", "--seeds=1..5", "--jobs=2", "--json", f"--out={tmp_path}", *options)
        runs = json.loads(done.stdout)["runs"] if done.stdout else []
        return done.returncode, sorted(each["seed"] for each in runs)

    return run_scripts


@pytest.mark.parametrize("options, seeds", [([], [1, 2]), (["--keep-going"], [1, 2, 3, 4, 5])])
def test_run_under_way_keeps_its_violation_and_each_failure_gets_one_experiment(search, tmp_path, options, seeds):
    def script(seed):
        if seed != 1:
            return rules.STALE
        wait_until((tmp_path / "2/experiment").exists)
        return rules.LOST

    assert search(script, *options) == (1, seeds)
    assert {path.parent.name for path in tmp_path.glob("*/experiment")} == {"1", "2"}


def test_spent_budget_allows_only_the_first_run(search):
    assert search(lambda _: None, "--budget=1e-9") == (0, [1])


def test_error_does_not_hide_the_violation_of_a_run_under_way(search, tmp_path):
    def script(seed):
        if seed != 1:
            raise ClusterError("no room")
        wait_until((tmp_path / "2").exists)
        return rules.LOST

    assert search(script) == (1, [1])


@pytest.mark.parametrize("stop_signal", [signal.SIGINT, signal.SIGTERM])
def test_interrupt_reaches_all_runs_even_if_the_other_signal_is_ignored(search, stop_signal):
    def script(seed):
        if seed == 2:
            os.kill(os.getppid(), stop_signal)
        for _ in range(300):
            time.sleep(0.1)
        return rules.LOST

    handlers = {each: signal.signal(each, signal.SIG_IGN) for each in signals.STOP_SIGNALS}
    try:
        signal.signal(stop_signal, signal.default_int_handler)
        signals.install_signal_handlers()
        assert search(script) == (3, [1, 2])
    finally:
        for each, handler in handlers.items():
            signal.signal(each, handler)


@pytest.mark.parametrize(
    "options, message",
    [
        ("", "add --budget or --seeds"),
        ("--budget=9 --cluster=sim", "all cores"),
        ("--budget=9 --cluster=external", "share the external one"),
        ("--budget=9 --system=missing.py", "missing.py"),
    ],
)
def test_usage_errors(splitbrain, tmp_path, options, message):
    done = splitbrain("run", "--jobs=2", f"--out={tmp_path}", *options.split())
    assert (done.returncode, done.stderr.count(message)) == (2, 1)


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.usefixtures("without_reports")
def test_real_runs_share_one_adapter_check_and_the_search_history(splitbrain, monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    options = ["--nodes=1", "--rate=50", "--time=10", "--faults=chaos", "--seeds=1..2", "--jobs=2", "--json"]
    done = splitbrain("run", STORE, f"--out={tmp_path}", *options)
    assert done.stderr.count("checking the adapter") == 1
    assert sorted(each["coverage"]["so_far"]["runs"] for each in json.loads(done.stdout)["runs"]) == [1, 2]


@pytest.mark.thorough
@pytest.mark.slow
def test_violation_of_a_killed_run_is_reported(splitbrain, monkeypatch, tmp_path):
    monkeypatch.setenv("STORE_BUGS", "bad-compaction")
    monkeypatch.setattr(run, "analyze_run", lambda *_: os.kill(os.getpid(), signal.SIGKILL))
    options = ["--nodes=1", "--rate=100", "--time=10", "--faults=none", "--seeds=1..1", "--set=compaction=on"]
    done = splitbrain("run", STORE, f"--out={tmp_path}", "--jobs=2", "--skip-adapter-check", *options)
    assert done.returncode == 1, done.stderr
    assert "internal error" not in done.stderr
    assert "1 run: 1 violation" in done.stdout

import os
import subprocess
import sys

import psutil
import pytest

from splitbrain.checker import precompile
from splitbrain.harness.runner import idle_compiler, real_cluster_session, run
from tests.support.harness import crashing_store
from tests.support.harness.real_time_polling import wait_until


@pytest.fixture
def _own_machine(monkeypatch, tmp_path):
    monkeypatch.setenv("NUMBA_CACHE_DIR", str(tmp_path / "code"))
    monkeypatch.setattr(idle_compiler, "measure_cpu_quota", os.cpu_count)


def list_compilers():
    children = psutil.Process().children()
    return [
        child
        for child in psutil.process_iter(["cmdline"])
        if child in children and idle_compiler.PROGRAM in (child.info["cmdline"] or ())
    ]


@pytest.mark.usefixtures("_own_machine")
@pytest.mark.parametrize(
    "operations, is_compiled, cores, count",
    [(20_000, False, 999, 1), (3_000, False, 999, 0), (20_000, True, 999, 0), (20_000, False, 0.5, 0)],
)
def test_compiler_starts_only_if_the_check_may_need_it(operations, is_compiled, cores, count, monkeypatch):
    monkeypatch.setattr(idle_compiler, "measure_cpu_quota", lambda: cores)
    monkeypatch.setattr(precompile, "are_searches_compiled", lambda: is_compiled)
    monkeypatch.setattr(idle_compiler, "PROGRAM", "import time; time.sleep(600)")
    before = set(psutil.Process().children())
    with idle_compiler.compile_while_idle(operations), idle_compiler.compile_while_idle(operations):
        started = set(psutil.Process().children()) - before
        assert [os.sched_getscheduler(child.pid) for child in started] == [os.SCHED_IDLE] * count
    assert not any(child.is_running() for child in started)


@pytest.mark.slow
def test_program_leaves_nothing_to_compile():
    subprocess.run([sys.executable, "-P", "-c", idle_compiler.PROGRAM], check=True)
    assert precompile.are_searches_compiled()


@pytest.mark.slow
@pytest.mark.usefixtures("_own_machine")
def test_compiler_works_beside_the_nodes_and_does_not_delay_the_verdict(splitbrain, tmp_path, monkeypatch):
    def count_compilers_before(function):
        return lambda *arguments: (counts.append(len(list_compilers())), function(*arguments))[1]

    counts = []
    monkeypatch.setattr(precompile, "are_searches_compiled", lambda: False)
    monkeypatch.setattr(idle_compiler, "PROGRAM", "import time; time.sleep(600)")
    monkeypatch.setattr(idle_compiler, "MIN_OPS_FOR_COMPILER", 100)
    monkeypatch.setattr(idle_compiler.os, "sched_setscheduler", lambda *_: wait_until(list_compilers))
    for module, name in ((real_cluster_session, "run_all_test_phases"), (run, "analyze_run")):
        monkeypatch.setattr(module, name, count_compilers_before(getattr(module, name)))
    options = ["--nodes=1", "--faults=none", "--rate=30", "--time=10", "--skip-adapter-check"]
    assert splitbrain("run", f"--system={crashing_store.__file__}", *options, cwd=tmp_path).returncode == 0
    assert counts == [1, 0]

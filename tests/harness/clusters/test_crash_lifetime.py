"""Tests on real nodes that a crash counts in any process, from the first start to the last stop."""

import pytest

from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.runner.reanalysis import reanalyze_run
from splitbrain.harness.stacks import libdw
from tests.support.harness import crashing_store

SKIP_CHECK = "--skip-adapter-check"
NEEDS_TRACER = pytest.mark.skipif(libdw.library is None, reason="workers are seen only with crash stacks")


def case(ending, option, status, signature, *marks):
    return pytest.param(ending, option, status, signature, marks=marks, id=f"{ending}{option}")


@pytest.mark.slow
@pytest.mark.parametrize(
    "ending, option, status, signature",
    [
        case("start-crashes", SKIP_CHECK, 1, "exit/signal 11"),
        case("start-crashes", "--seed=1", 1, "exit/signal 11"),
        case("start-fails", "--seed=1", 4, "exit/FATAL no such flag"),
        case("begin-fails", SKIP_CHECK, 4, "liveness/start"),
        case("not-launched", SKIP_CHECK, 4, None),
        case("worker-crashes", SKIP_CHECK, 1, "exit/signal 11", NEEDS_TRACER),
        case("stop-crashes", SKIP_CHECK, 1, "exit/signal 11", pytest.mark.thorough),
        case("harmless", SKIP_CHECK, 0, None),
    ],
)
def test_crash_counts_wherever_it_happens(tmp_path, splitbrain, ending, option, status, signature):
    options = ["--nodes=1", "--faults=none", "--rate=30", "--time=10", f"--set=ending={ending}", option]
    output = splitbrain("run", f"--system={crashing_store.__file__}", *options, cwd=tmp_path)
    assert output.returncode == status, output.stdout + output.stderr
    folder = (tmp_path / "results/latest").resolve()
    signatures = [compute_finding_signature(finding) for finding in read_run(folder).findings if finding.is_failure]
    assert [each.partition("/in ")[0].partition("/at ")[0] for each in signatures] == ([signature] if signature else [])
    assert reanalyze_run(folder).list_differences() == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "script, status, signature",
    [("echo FATAL no map; exit 3", 4, "exit/FATAL no map"), ("kill -11 $$", 1, "exit/signal 11")],
)
def test_crash_counts_in_the_probe_of_a_protocol_client(tmp_path, splitbrain, script, status, signature):
    (tmp_path / "store.py").write_text(
        "from splitbrain.protocols import Redis\n"
        f"class Store(Redis):\n    def command(self, node, nodes): return ['sh', '-c', {script!r}]\n"
    )
    output = splitbrain("run", "--system=store.py", "--nodes=1", "--faults=kill", cwd=tmp_path)
    assert output.returncode == status, output.stdout + output.stderr
    (finding,) = [each for each in read_run((tmp_path / "results/latest").resolve()).findings if each.is_failure]
    assert compute_finding_signature(finding).startswith(signature)

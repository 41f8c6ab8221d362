"""Tests when a node that exceeds the budget is the store's failure, and when the machine is too small."""

import pytest

from splitbrain.harness.analysis.overruns import judge_overrun
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.record.overruns import MEGABYTE, Overrun, Resource, Usage
from splitbrain.harness.util.units import SECOND
from tests.support.harness.scripted_run import ScriptedRun

LEAK = [20, 100, 200, 300, 400]


def make_run(folder, megabytes, served=("n1", "n2"), resource=Resource.MEMORY, lazy_heaps=()):
    history = [
        Usage((len(megabytes["n1"]) - 1 - index) * SECOND, dict(zip(megabytes, amounts, strict=True)))
        for index, amounts in enumerate(
            zip(*([each * MEGABYTE for each in own] for own in megabytes.values()), strict=True)
        )
    ]
    run = ScriptedRun(folder)
    first_amounts = {node: history[0].amounts[node] for node in served}
    run.log.machine.overrun = Overrun(resource, 400 * MEGABYTE, history, first_amounts, list(lazy_heaps))
    return run


def list_signatures(run):
    findings = run.analyze_findings()
    return [compute_finding_signature(each) for each in findings if each.rule.startswith(("growth", "budget"))]


@pytest.mark.parametrize(
    "first, second, served, is_failure",
    [
        (LEAK, [20] * 5, ("n1", "n2"), True),
        ([20, 400], [20, 20], ("n1", "n2"), True),
        (LEAK, LEAK, ("n1",), True),
        (LEAK, LEAK, ("n1", "n2"), True),
        (LEAK, [20] * 5, ("n2",), True),  # in its recovery
        (LEAK, [20] * 5, (), False),  # It has only started first.
        ([20, 20, 250, 250], [20, 20, 250, 250], ("n1", "n2"), False),
        ([380, 385, 390, 400], [20] * 4, ("n1", "n2"), False),
        ([10, 15, 20, 25, 30], [1] * 5, ("n1", "n2"), False),
    ],
)
def test_only_a_runaway_is_a_failure(tmp_path, first, second, served, is_failure):
    run = make_run(tmp_path, {"n1": first, "n2": second}, served)
    assert list_signatures(run) == ["liveness/growth/memory" if is_failure else "trouble/budget"]


@pytest.mark.parametrize("peer, signature", [(LEAK, "trouble/budget"), ([20] * 5, "liveness/growth/memory")])
def test_heap_of_a_jvm_is_compared_only_with_its_peers(tmp_path, peer, signature):
    assert list_signatures(make_run(tmp_path, {"n1": LEAK, "n2": peer}, lazy_heaps=["n1", "n2"])) == [signature]


def test_growth_that_the_data_explains_is_no_failure(tmp_path):
    run = make_run(tmp_path, {"n1": LEAK, "n2": LEAK}, served=("n1",))
    run.log.history = [{"type": "invoke", "value": "x" * MEGABYTE}] * 40
    assert [finding.rule for finding in judge_overrun(run.log)] == ["budget"]


def test_node_that_has_filled_the_disk_is_not_excused_by_the_full_disk(tmp_path):
    run = make_run(tmp_path, {"n1": LEAK, "n2": [20] * 5}, resource=Resource.DISK)
    run.log.machine.was_disk_full = True
    assert list_signatures(run) == ["liveness/growth/disk"]

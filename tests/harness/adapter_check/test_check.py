"""The trial of adapters: wrong ones are caught, with their method and its place, and right ones pass.

`wrong/` has the adapters. All speak to one small store, which is right, but for those of etcd.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path

import pytest

from splitbrain.harness.adapter_check import update_probes
from splitbrain.harness.adapter_check.run_checks import (
    STEPS,
    AdapterCheckResult,
    CheckStep,
    _find_misspelled_methods,
    run_adapter_check,
)
from splitbrain.harness.adapters.catalog import find_missing_programs, prepare_adapter
from splitbrain.harness.clusters.local_cluster import open_local_cluster
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.cli import RunCli

WRONG = Path(__file__).parents[1] / "adapters" / "wrong"

# What is wrong, the method and the place that are named, what is said of it, and the steps that suffice to find it.
CAUGHT = {
    "failures.py:Timeouts": (
        "write",
        "only its response was lost: timeout (failures.py:",
        "losing",
    ),
    "retries.py:Three": ("append", "is sent again after its answer was lost: the list has the element twice", "losing"),
    "memory.py:Forever": ("read", "still returns 7 5 s after another client wrote '1000003'", "writing"),
    "past.py:ByASocket": ("write", "takes effect although its client was cut off from every node", "cutting clients"),
    "shared.py:AKey": ("read", "mixes up concurrent clients: one of them got the answer of another", "sending"),
    "late.py:KeptStream": ("read", "returns 1 instead of 3 after an earlier answer came late", "delaying"),
    "swallowed.py:Nothing": ("read", "returns None although its client was cut off from every node", "cutting clients"),
    "queues.py:Unconfirmed": ("enqueue", "returns normally although its answer was lost", "losing"),
    "transactions.py:Denied": ("transact", "only its response was lost: timeout (transactions.py:", "losing"),
}
# The same, where a wrong store could be the reason as well.
UNCLEAR = {
    "forgetful.py:Fresh": ("command", "starts nodes that lose their data: after all were killed", "killing"),
    "leaders.py:All": ("leads", "keeps saying that several nodes lead: n1 and n2 and n3", "asking who"),
    "changed.py:Numbers": ("read", "returns 15 after '4294967311' was written", "writing"),
    "queues.py:Newest": ("dequeue", "returns 0 instead of None after enqueue(), enqueue()", "trying all"),
}
IN_ANOTHER_FORM = {
    "failures.py:BrokenConnections": ("append", "its response was lost: the connection broke (failures.py:"),
    "failures.py:RefusedSwaps": ("cas", "says that nothing happened"),
    "retries.py:AfterABreak": ("write", "an overwritten value came back"),
    "retries.py:InALoop": ("append", "the list has the element twice"),
    "memory.py:ForAMoment": ("elements", "it had read this before"),
    "past.py:ByAFile": ("read", "returns 2 although its client was cut off from every node"),
    "forgetful.py:Tidy": ("command", "starts nodes that lose their data"),
    "shared.py:AConnection": ("write", "fails if several clients ask at the same time"),
    "shared.py:AStream": (
        "",
        "Do not keep the state of an operation in `self`",
    ),  # whichever method meets another's answer
    "late.py:KeptAnswer": ("read", "after an earlier answer came late"),
    "swallowed.py:Best": ("write", "returns normally although its client was cut off from every node"),
    "swallowed.py:Status": ("write", "did not look at an answer with status 421"),
    "leaders.py:First": ("leads", "says that n1 leads, although all nodes were killed"),
    "leaders.py:Nobody": ("leads", "never says that a node leads"),
    "changed.py:Quoted": ("elements", "after 7, 10, 1000003, 4294967311 were appended one by one"),
    "changed.py:Short": ("read", "returns for the key 't1' what was written to 't10'"),
}


def trial_of(name: str, steps: Sequence[CheckStep] = STEPS, nodes: int = 3) -> AdapterCheckResult:
    adapter = prepare_adapter(name, "", {"cluster": "local", "seed": 1}, print)
    return run_adapter_check(adapter, open_local_cluster, print, steps, nodes)


def steps_named(*beginnings: str) -> list[CheckStep]:
    return [step for step in STEPS if step.description.startswith(beginnings)]


def need(system: str) -> None:
    if lacking := find_missing_programs(system):
        pytest.skip(f"not installed: {', '.join(lacking)}")


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[] if place % 4 == 0 else pytest.mark.thorough)
        for place, name in enumerate([*CAUGHT, *UNCLEAR])
    ],
)
def test_a_wrong_adapter_is_caught(name: str) -> None:
    method, says, step = {**CAUGHT, **UNCLEAR}[name]
    trial = trial_of(f"{WRONG}/{name}", [each for each in STEPS if each.description.startswith(step)])
    (caught,) = [each for each in (trial.findings if name in CAUGHT else trial.warnings) if each.method == method]
    assert says in caught.problem
    assert caught.location
    assert caught.advice


@pytest.mark.thorough
@pytest.mark.parametrize("name", [*CAUGHT, *UNCLEAR, *IN_ANOTHER_FORM])
def test_a_wrong_adapter_is_caught_by_a_whole_trial(name: str) -> None:
    if name == "retries.py:InALoop":
        need("etcd")
    method, says, *_ = {**CAUGHT, **UNCLEAR, **IN_ANOTHER_FORM}[name]
    trial = trial_of(f"{WRONG}/{name}")
    found = [*trial.findings, *trial.warnings]
    assert [each.message for each in found if method in ("", each.method)], found
    assert name not in IN_ANOTHER_FORM or any(says in f"{each.problem}: {each.advice}" for each in found)


@pytest.mark.slow
def test_an_answer_after_which_nobody_knows_is_no_refusal() -> None:
    """The store says 504, and has done what it was asked."""
    cutting = [step for step in STEPS if step.description.startswith("cutting nodes")]
    right = trial_of(f"{WRONG}/unfinished.py:Unknown", cutting)
    assert (right.findings, right.warnings) == ([], [])
    wrong = trial_of(f"{WRONG}/unfinished.py:Refused", cutting)
    found = {each.method: each.problem for each in [*wrong.findings, *wrong.warnings]}
    assert found.keys() == {"write", "cas", "append"}
    assert found["write"].startswith(
        "says that nothing happened, but the update took effect after this response: not replicated"
    )


@pytest.mark.slow
def test_the_right_adapter_passes() -> None:
    trial = trial_of(f"{WRONG}/right.py")
    assert (trial.findings, trial.warnings, trial.notes) == ([], [], [])
    not_offered = ("trying all other", "reading the local state", "calling the maintenance")
    assert trial.steps_run == [step.description for step in STEPS if not step.description.startswith(not_offered)]


@pytest.mark.slow
def test_clients_may_keep_connections_to_nodes_that_send_them_elsewhere() -> None:
    """Once these are broken, each fails once more: that is no fault of the adapter."""
    breaking = [step for step in STEPS if step.description.startswith("breaking")]
    assert trial_of(f"{WRONG}/steps.py", breaking).findings == []


@pytest.mark.slow
def test_redirects_of_a_sharded_store_are_accepted() -> None:
    trial = trial_of(f"{WRONG}/deployments.py:Sharded", steps_named("breaking", "cutting nodes"))
    assert (trial.findings, trial.warnings, trial.notes) == ([], [], [])


@pytest.mark.thorough
def test_redirects_do_not_hide_a_wrong_adapter() -> None:
    trial = trial_of(f"{WRONG}/deployments.py:ShardedDeniesTimeouts", steps_named("losing"))
    assert trial.findings
    assert all("only its response was lost: timeout" in finding.problem for finding in trial.findings)


@pytest.mark.slow
def test_busy_may_be_reported_as_an_unknown_outcome() -> None:
    trial = trial_of(f"{WRONG}/deployments.py:Busy", steps_named("sending", "killing"))
    assert (trial.findings, trial.warnings) == ([], [])
    assert any("database is locked" in note for note in trial.notes)


@pytest.mark.thorough
def test_a_single_node_is_checked_without_a_witness() -> None:
    right = trial_of(f"{WRONG}/right.py", nodes=1)
    assert (right.findings, right.warnings, right.notes) == ([], [], [])
    denies = trial_of(f"{WRONG}/failures.py:Timeouts", steps_named("losing"), nodes=1)
    assert "write" in [finding.method for finding in denies.findings]
    retries = trial_of(f"{WRONG}/retries.py:Three", steps_named("breaking"), nodes=1)
    assert "append" in [finding.method for finding in retries.findings]


@pytest.mark.thorough
@pytest.mark.parametrize("name, nodes", [("Sharded", 4), ("Busy", 2), ("FourthServes", 4)])
def test_other_deployments_pass_the_whole_check(splitbrain: RunCli, name: str, nodes: int) -> None:
    done = splitbrain("try", f"{WRONG}/deployments.py:{name}", "--nodes", str(nodes), "--json")
    result = json.loads(done.stdout)
    assert (done.returncode, result["right"], result["trial"]["nodes"]) == (0, True, nodes)


@pytest.mark.slow
def test_a_store_that_keeps_nothing_and_says_so_is_right() -> None:
    killing = [step for step in STEPS if step.description.startswith(("killing", "writing"))]
    assert trial_of(f"{WRONG}/forgetful.py:InMemory", killing).warnings == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", ["sets.py", "counters.py", "queues.py:Confirmed", "transactions.py:Atomic", "transactions.py:Registers"]
)
@pytest.mark.thorough
def test_stores_without_values_and_lists_are_tried_as_well(name: str) -> None:
    trial = trial_of(f"{WRONG}/{name}")
    assert (trial.findings, trial.warnings, trial.notes) == ([], [], [])
    assert {"trying all other operations", "losing answers", "killing all nodes"} <= set(trial.steps_run)


@pytest.mark.slow
def test_an_element_that_comes_back_was_not_taken() -> None:
    losing = [step for step in STEPS if step.description.startswith(("losing", "breaking"))]
    trial = trial_of(f"{WRONG}/queues.py:HandsOut", losing)
    assert (trial.findings, trial.warnings, trial.notes) == ([], [], [])


@pytest.mark.slow
def test_an_element_comes_again_unless_its_client_acknowledges_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """If `receive` itself acknowledges, a lost answer loses the element, and a correct queue would be accused."""
    monkeypatch.setattr(update_probes, "AGAIN_SECONDS", 2.0)
    trying = [step for step in STEPS if step.description.startswith("trying all")]
    assert trial_of(f"{WRONG}/queues.py:Delivers", trying).warnings == []
    (caught,) = trial_of(f"{WRONG}/queues.py:AcknowledgesAtOnce", trying).warnings
    assert (caught.method, caught.problem) == (
        "receive",
        "returns None after enqueue(), receive() without acknowledgement",
    )


def test_a_method_that_is_nearly_called_as_an_operation_is_worth_a_word() -> None:
    assert _find_misspelled_methods(["read", "wriet", "cas", "call"]) == [
        "wriet() is no operation: did you mean write()?"
    ]
    assert _find_misspelled_methods(["read", "write", "writes"]) == []


def test_a_build_that_an_adapter_never_asks_for_is_refused() -> None:
    with pytest.raises(UsageError, match=r"has no build 'v2': it never looks at self\.build"):
        prepare_adapter(f"{WRONG}/right.py", "v2", {"cluster": "local", "seed": 1}, print)


def test_a_revision_is_refused_if_the_adapter_starts_the_same_files_for_each(tmp_path: Path) -> None:
    file = tmp_path / "mine.py"
    own = '    repository = "."  # with all sources\n\n    def command(self, node, nodes):\n        return ["store"]\n'
    file.write_text(f"from splitbrain.systems import System\n\n\nclass Mine(System):\n{own}")
    with pytest.raises(UsageError, match=r"has no build 'git:HEAD': it never looks at self\.source"):
        prepare_adapter(str(file), "git:HEAD", {"cluster": "local", "seed": 1}, print)


@pytest.mark.slow
def test_clients_that_all_ask_one_node_are_worth_a_word() -> None:
    trial = trial_of(
        f"{WRONG}/past.py:ByOneAddress", [step for step in STEPS if step.description.startswith("looking")]
    )
    assert trial.findings == []
    assert trial.notes == [
        "all clients ask only n1, whichever node they are given: runs do not test the answers of the other nodes"
    ]


@pytest.mark.thorough
@pytest.mark.parametrize(
    "name",
    [
        "splitbrain",
        "etcd",
        "mariadb",
        "nats-kv",
        "nats-stream",
        "ovsdb",
        "patroni",
        "rabbitmq",
        "redis",
        "zookeeper-sync",
    ],
)
def test_adapters_that_ship_pass(name: str) -> None:
    need(name)
    trial = trial_of(name)
    assert (trial.findings, trial.warnings) == ([], [])


@pytest.mark.docker
@pytest.mark.thorough
def test_try_takes_containers(splitbrain: RunCli) -> None:
    done = splitbrain("try", "splitbrain", "--cluster", "docker", "--json")
    told = json.loads(done.stdout)
    assert (done.returncode, told["right"], "image" in told["system"]) == (0, True, True)


def test_try_refuses_an_impossible_number_of_nodes(splitbrain: RunCli) -> None:
    done = splitbrain("try", "splitbrain", "--nodes", "0")
    assert (done.returncode, "--nodes must be between 1 and 25" in done.stderr) == (2, True)


def test_try_needs_nodes_that_it_can_start(splitbrain: RunCli) -> None:
    done = splitbrain("try", "splitbrain", "--cluster", "sim")
    assert (done.returncode, "unknown cluster 'sim'" in done.stderr) == (2, True)

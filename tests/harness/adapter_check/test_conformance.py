"""The adapter check passes correct adapters, and names the method and the location of each wrong adapter's mistake.

The adapters are in `tests/harness/adapters/wrong/`. Except for one etcd adapter, they all use the correct small store.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import pytest

from splitbrain.harness.adapter_check import operation_result_checks, outage_checks
from splitbrain.harness.adapter_check.check_round import _find_misspelled_methods
from splitbrain.harness.adapter_check.conformance import AdapterCheckResult, run_adapter_check
from splitbrain.harness.adapter_check.step_catalog import CheckStep, list_steps
from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.clusters.local_cluster import open_local_cluster
from tests.support.harness.cli import RunCli
from tests.support.harness.installed_stores import skip_unless_installed
from tests.support.sampling import REPETITION, tiered_params

ADAPTERS = Path(__file__).parents[1] / "adapters" / "wrong"


class Mistake(NamedTuple):
    """The expected finding. Its text is compared too, because only the text distinguishes the kinds of mistakes."""

    method: str | None
    text: str
    step: str = ""
    """The start of the description of a step that suffices to find the mistake."""


DEFINITE_MISTAKES = {
    "false_refusals.py:RefusesOnTimeout": Mistake(
        "write", "only its response was lost: timeout (false_refusals.py:", "dropping"
    ),
    "hidden_retries.py:TriesThreeTimes": Mistake(
        "append", "is sent again after its response was lost: the list has the element twice", "dropping"
    ),
    "cached_reads.py:CachesForever": Mistake(
        "read", "still returns 7 5 s after another client wrote '1000003'", "writing"
    ),
    "bypassed_network.py:UsesUnixSocket": Mistake(
        "write", "takes effect although its client was cut off from every node", "cutting clients"
    ),
    "shared_state.py:SharesKey": Mistake(
        "read", "mixes up concurrent clients: one of them got the response of another", "sending"
    ),
    "late_responses.py:KeepsSocketAfterTimeout": Mistake(
        "read", "returns 1 instead of 3 after an earlier response came late", "delaying"
    ),
    "swallowed_errors.py:ReturnsNoneOnError": Mistake(
        "read", "returns None although its client was cut off from every node", "cutting clients"
    ),
    "queues.py:IgnoresEnqueueResponse": Mistake(
        "enqueue", "returns normally although its response was lost", "dropping"
    ),
    "transactions.py:RefusesOnTimeout": Mistake(
        "transact", "only its response was lost: timeout (transactions.py:", "dropping"
    ),
}
# A buggy store could cause these findings too, so they are only warnings.
AMBIGUOUS_MISTAKES = {
    "lost_data.py:NewFolderOnRestart": Mistake(
        "command", "starts nodes that lose their data: after all were killed", "killing"
    ),
    "false_leaders.py:EveryNodeIsLeader": Mistake(
        "is_leader", "keeps reporting several leaders: n1 and n2 and n3", "finding the leader"
    ),
    "altered_values.py:TruncatesTo32Bits": Mistake("read", "returns 15 after '4294967311' was written", "writing"),
    "queues.py:InventsElement": Mistake(
        "dequeue", "returns 0 instead of None after enqueue(), enqueue()", "trying all"
    ),
}
VARIANT_MISTAKES = {
    "false_refusals.py:RefusesOnReset": Mistake(
        "append", "its response was lost: the connection broke (false_refusals.py:"
    ),
    "false_refusals.py:FailsCasOnAnyError": Mistake("cas", "reports that nothing happened"),
    "hidden_retries.py:RetriesAfterReset": Mistake("write", "an overwritten value came back"),
    "hidden_retries.py:EtcdRetriesAnyError": Mistake("append", "the list has the element twice"),
    "cached_reads.py:CachesBriefly": Mistake("elements", "it had read this before"),
    "bypassed_network.py:ReadsLogFile": Mistake("read", "returns 2 although its client was cut off from every node"),
    "lost_data.py:WipesFolderOnRestart": Mistake("command", "starts nodes that lose their data"),
    "shared_state.py:SharesConnection": Mistake("write", "fails if several clients send requests at the same time"),
    # Any method may be the one that gets the response of another client.
    "shared_state.py:SharesSocket": Mistake(None, "Do not keep the state of an operation in `self`"),
    "late_responses.py:KeepsSocketAfterReadTimeout": Mistake("read", "after an earlier response came late"),
    "swallowed_errors.py:IgnoresWriteErrors": Mistake(
        "write", "returns normally although its client was cut off from every node"
    ),
    "swallowed_errors.py:IgnoresHttpStatus": Mistake("write", "ignored a response with status 421"),
    "false_leaders.py:FirstNodeIsAlwaysLeader": Mistake(
        "is_leader", "reports n1 as the leader, although all nodes were killed"
    ),
    "false_leaders.py:NoNodeIsLeader": Mistake("is_leader", "never reports a leader"),
    "altered_values.py:QuotesElements": Mistake(
        "elements", "after 7, 10, 1000003, 4294967311 were appended one by one"
    ),
    "altered_values.py:TruncatesKeys": Mistake("read", "returns for the key 't1' the value that was written to 't10'"),
}
ALL_MISTAKES = DEFINITE_MISTAKES | AMBIGUOUS_MISTAKES | VARIANT_MISTAKES


def check_adapter(system: str, steps: Sequence[CheckStep] | None = None, nodes: int = 3) -> AdapterCheckResult:
    adapter = find_and_set_up_adapter(system, "", {"cluster": "local", "seed": 1}, print)
    return run_adapter_check(adapter, open_local_cluster, print, steps, nodes)


def select_steps(*prefixes: str) -> list[CheckStep]:
    steps = [step for step in list_steps() if step.description.startswith(prefixes)]
    assert len(steps) == len(prefixes)
    return steps


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    tiered_params(
        [*DEFINITE_MISTAKES, *AMBIGUOUS_MISTAKES],
        gate=["false_refusals.py:RefusesOnTimeout", "queues.py:InventsElement"],
    ),
)
def test_a_wrong_adapter_is_caught_by_the_step_for_its_mistake(name: str) -> None:
    mistake = ALL_MISTAKES[name]
    result = check_adapter(f"{ADAPTERS}/{name}", select_steps(mistake.step))
    findings = result.findings if name in DEFINITE_MISTAKES else result.warnings
    (finding,) = [finding for finding in findings if finding.method == mistake.method]
    assert mistake.text in finding.problem
    assert finding.location
    assert finding.advice


@pytest.mark.thorough
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name in VARIANT_MISTAKES else REPETITION) for name in ALL_MISTAKES]
)
def test_a_wrong_adapter_is_caught_by_the_whole_check(name: str) -> None:
    if "Etcd" in name:
        skip_unless_installed("etcd")
    mistake = ALL_MISTAKES[name]
    result = check_adapter(f"{ADAPTERS}/{name}")
    findings = [*result.findings, *result.warnings]
    assert any(mistake.method in (None, finding.method) for finding in findings), findings
    if name in VARIANT_MISTAKES:
        assert any(mistake.text in f"{finding.problem}: {finding.advice}" for finding in findings)


@pytest.mark.thorough
@pytest.mark.slow
def test_status_504_must_not_be_reported_as_not_done() -> None:
    """The store responds with 504, although it has applied the update."""
    steps = select_steps("cutting nodes")
    correct = check_adapter(f"{ADAPTERS}/indeterminate_responses.py:ReportsUnknownOutcome", steps, nodes=2)
    assert (correct.findings, correct.warnings) == ([], [])
    wrong = check_adapter(f"{ADAPTERS}/indeterminate_responses.py:RefusesOnStatus504", steps, nodes=2)
    problems = {finding.method: finding.problem for finding in [*wrong.findings, *wrong.warnings]}
    assert problems.keys() == {"write", "cas", "append"}
    assert problems["write"].startswith(
        "reports that nothing happened, but the update took effect after this response: not replicated"
    )


@pytest.mark.slow
def test_the_correct_adapter_passes_all_applicable_steps() -> None:
    result = check_adapter(f"{ADAPTERS}/right.py")
    assert (result.findings, result.warnings, result.notes) == ([], [], [])
    not_applicable = select_steps(
        *("watching", "trying all other", "reading the local state", "calling the maintenance"),
        *("trying requests on ordered", "trying a lease", "trying a time to live", "reading through another node"),
        *("asking for a snapshot", "transferring", "changing the members"),
    )
    assert not result.uncalled_methods
    assert result.steps_run == [step.description for step in list_steps() if step not in not_applicable]


@pytest.mark.slow
@pytest.mark.thorough
def test_clients_may_keep_connections_to_nodes_that_redirect_them() -> None:
    """Each of these connections fails once after a reset, and the adapter is not to blame for that."""
    assert check_adapter(f"{ADAPTERS}/multi_step_updates.py", select_steps("resetting")).findings == []


@pytest.mark.slow
@pytest.mark.thorough
def test_redirects_of_a_sharded_store_are_accepted() -> None:
    result = check_adapter(f"{ADAPTERS}/deployments.py:Sharded", select_steps("resetting", "cutting nodes"))
    assert (result.findings, result.warnings, result.notes) == ([], [], [])


@pytest.mark.thorough
def test_redirects_do_not_hide_a_wrong_adapter() -> None:
    result = check_adapter(f"{ADAPTERS}/deployments.py:ShardedDeniesTimeouts", select_steps("dropping"))
    assert result.findings
    assert all("only its response was lost: timeout" in finding.problem for finding in result.findings)


@pytest.mark.slow
@pytest.mark.thorough
def test_a_busy_store_may_be_reported_as_an_unknown_outcome() -> None:
    result = check_adapter(f"{ADAPTERS}/deployments.py:Busy", select_steps("sending", "killing"))
    assert (result.findings, result.warnings) == ([], [])
    assert any("database is locked" in note for note in result.notes)


@pytest.mark.thorough
def test_a_single_node_is_checked_without_a_witness() -> None:
    correct = check_adapter(f"{ADAPTERS}/right.py", nodes=1)
    assert (correct.findings, correct.warnings, correct.notes) == ([], [], [])
    refuses = check_adapter(f"{ADAPTERS}/false_refusals.py:RefusesOnTimeout", select_steps("dropping"), nodes=1)
    assert "write" in [finding.method for finding in refuses.findings]
    retries = check_adapter(f"{ADAPTERS}/hidden_retries.py:TriesThreeTimes", select_steps("resetting"), nodes=1)
    assert "append" in [finding.method for finding in retries.findings]


@pytest.mark.thorough
@pytest.mark.parametrize("name, nodes", [("Sharded", 4), ("Busy", 2), ("FourthServes", 4)])
def test_other_deployments_pass_the_whole_check(splitbrain: RunCli, name: str, nodes: int) -> None:
    process = splitbrain("try", f"{ADAPTERS}/deployments.py:{name}", "--nodes", str(nodes), "--json")
    output = json.loads(process.stdout)
    assert (process.returncode, output["right"], output["trial"]["nodes"]) == (0, True, nodes)


@pytest.mark.thorough
@pytest.mark.slow
def test_a_store_may_lose_its_data_if_the_adapter_declares_that() -> None:
    steps = select_steps("killing", "writing")
    assert check_adapter(f"{ADAPTERS}/lost_data.py:DeclaresNotDurable", steps, nodes=1).warnings == []


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize(
    "name",
    [
        "sets.py",
        "counters.py",
        "queues.py:CorrectQueue",
        "transactions.py:CorrectTransactions",
        "transactions.py:RegisterTransactionsOnly",
    ],
)
def test_adapters_without_registers_and_lists_are_checked_too(name: str) -> None:
    result = check_adapter(f"{ADAPTERS}/{name}")
    assert (result.findings, result.warnings, result.notes) == ([], [], [])
    assert {"trying all other operations", "dropping responses", "killing all nodes"} <= set(result.steps_run)


@pytest.mark.slow
@pytest.mark.thorough
def test_a_dequeue_does_not_count_as_effective_if_the_element_comes_back() -> None:
    result = check_adapter(f"{ADAPTERS}/queues.py:ConfirmsDequeue", select_steps("dropping", "resetting"))
    assert (result.findings, result.warnings, result.notes) == ([], [], [])


@pytest.mark.thorough
@pytest.mark.slow
def test_receive_must_not_acknowledge_by_itself(monkeypatch: pytest.MonkeyPatch) -> None:
    """If `receive` itself acknowledges, a lost response loses the element, and a correct queue would be blamed."""
    steps = select_steps("trying all")
    assert check_adapter(f"{ADAPTERS}/queues.py:CorrectWorkQueue", steps, nodes=1).warnings == []
    monkeypatch.setattr(operation_result_checks, "REDELIVERY_TIMEOUT_SECONDS", 2.0)
    (warning,) = check_adapter(f"{ADAPTERS}/queues.py:AcknowledgesAtOnce", steps, nodes=1).warnings
    assert warning.method == "receive"
    assert warning.problem == "returns None after enqueue(), receive() without acknowledgement"


@pytest.mark.thorough
def test_the_check_waits_for_the_declared_recovery_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outage_checks, "RECOVERY_TIMEOUT_SECONDS", 0.0)
    assert check_adapter(f"{ADAPTERS}/lost_data.py:DeclaresSlowRecovery", select_steps("killing")).has_passed


def test_a_method_that_resembles_a_missing_operation_gets_a_note() -> None:
    notes = _find_misspelled_methods(["read", "wriet", "cas", "call"])
    assert notes == ["wriet() is not an operation: did you mean write()?"]
    assert _find_misspelled_methods(["read", "write", "writes"]) == []
    assert _find_misspelled_methods(["transact", "ready"]) == []


@pytest.mark.thorough
@pytest.mark.slow
def test_clients_that_all_contact_one_node_get_a_note() -> None:
    result = check_adapter(f"{ADAPTERS}/bypassed_network.py:UsesOnlyFirstNode", select_steps("tracing"))
    assert result.findings == []
    assert result.notes == [
        "all clients contact only n1, whichever node they are given: runs do not test the responses of the other nodes"
    ]


@pytest.mark.thorough
@pytest.mark.parametrize(
    "name",
    [
        "splitbrain",
        "etcd",
        pytest.param("mariadb", marks=pytest.mark.extra("mariadb")),
        "nats-kv",
        "nats-stream",
        pytest.param("ovsdb", marks=pytest.mark.extra("ovsdb")),
        pytest.param("patroni", marks=pytest.mark.extra("patroni")),
        pytest.param("rabbitmq", marks=pytest.mark.extra("rabbitmq")),
        "redis",
        pytest.param("zookeeper-sync", marks=pytest.mark.extra("zookeeper")),
    ],
)
def test_shipped_adapters_pass(name: str) -> None:
    skip_unless_installed(name)
    result = check_adapter(name)
    assert (result.findings, result.warnings) == ([], [])


@pytest.mark.docker
@pytest.mark.thorough
def test_try_checks_an_adapter_in_containers(splitbrain: RunCli) -> None:
    process = splitbrain("try", "splitbrain", "--cluster", "docker", "--json")
    output = json.loads(process.stdout)
    assert (process.returncode, output["right"], "image" in output["system"]) == (0, True, True)


EXITS_AT_FIRST_REQUEST = """
import socket
import sys

from splitbrain.systems import System

SERVER = '''
import socket, sys
listener = socket.create_server((sys.argv[1], 8000))
while not listener.accept()[0].recv(1):
    pass
sys.exit("giving up")
'''

class ExitsAtFirstRequest(System):
    port = 8000
    fails_fast = True

    def command(self, node, nodes):
        return [sys.executable, "-c", SERVER, node.host]

    def read(self, node, key):
        with socket.create_connection((node.host, node.port)) as connection:
            connection.sendall(b"?")
            connection.recv(1)
        raise ConnectionError("the node closed the connection")

    def write(self, node, key, value):
        self.read(node, key)
"""


@pytest.mark.slow
def test_try_does_not_pass_an_adapter_whose_check_could_not_finish(splitbrain: RunCli, tmp_path: Path) -> None:
    (tmp_path / "exits.py").write_text(EXITS_AT_FIRST_REQUEST)
    process = splitbrain("try", "exits.py", "--nodes", "1", cwd=tmp_path)
    assert process.returncode == 0
    assert process.stdout.startswith("unclear  the adapter check could not finish")
    assert "giving up" in " ".join(process.stdout.split())
    assert "\nright" not in process.stdout

    output = json.loads(splitbrain("try", "exits.py", "--nodes", "1", "--json", cwd=tmp_path).stdout)
    assert output["right"] is False
    assert list(Path(output["trial"]["logs"]).rglob("*.log"))


def test_try_refuses_an_impossible_number_of_nodes(splitbrain: RunCli) -> None:
    process = splitbrain("try", "splitbrain", "--nodes", "0")
    assert process.returncode == 2
    assert "--nodes must be between 1 and 25" in process.stderr


def test_try_refuses_the_simulator(splitbrain: RunCli) -> None:
    process = splitbrain("try", "splitbrain", "--cluster", "sim")
    assert process.returncode == 2
    assert "unknown cluster 'sim'" in process.stderr

"""What an adapter says of nodes that lead, of nodes that miss each other, and of nodes that were killed; and whether what was done outlives that."""

from __future__ import annotations

from itertools import permutations
from typing import Any

from splitbrain.harness.adapter_check.findings import AdapterFindings
from splitbrain.harness.adapter_check.fixture import FRESH_SECONDS, NOT_DONE, CheckFixture, NoResponseError
from splitbrain.harness.adapter_check.update_probes import Case, cases, open_connections, times
from splitbrain.harness.adapters.loader import AdapterError
from splitbrain.harness.clusters.real_cluster import NodeNotServingError

LEADER_SECONDS = 10.0  # for one node to lead, and no other; a run waits no longer for its first leader
READ_SECONDS = 15.0  # for a cluster to answer after all of its nodes were killed, with all that it had
STORE_SECONDS = 8.0  # for a store to give up an operation that it cannot complete; etcd takes seven
ASK_SECONDS = 0.3  # for requests to arrive
LATE_SECONDS = 2.0  # for it to complete one after all, once it can
LOOK_SECONDS = 0.2
NOBODY_CAN_KNOW = frozenset({408, 500, 502, 504})  # HTTP statuses after which the operation may still happen

ASK_IT = "Ask the node itself whether it leads, and let the exception pass if it does not answer"
SAME_COMMAND = "After a kill, the same command must start the node again, with its data from node.data"
KEEP = "Let the store write to node.data before it answers, or set `durable = False` if it has only memory"
ONLY_REFUSALS = (
    "Raise NotDone only for answers by which the store has refused the operation for good, not for its timeouts"
)


def leaders(bench: CheckFixture, findings: AdapterFindings) -> None:
    """One node says that it leads, once an election is over."""
    end = bench.now() + LEADER_SECONDS * max(1.0, bench.offer.time_scale)
    while True:
        said, errors = _offices(bench)
        leading = [node for node, term in said.items() if term]
        if len(leading) == 1:
            # A single node has no successor, and without durability the next steps would find a node without data.
            if bench.offer.durable and len(bench.nodes) > 1:
                _replace(bench, findings, leading[0])
            return
        if bench.now() > end:
            break
        bench.wait(LOOK_SECONDS)
    if leading:
        says = f"keeps saying that several nodes lead: {' and '.join(leading)}"
        findings.add("is_leader", says, ASK_IT, "these nodes all take themselves for the leader")
    else:
        why = f": {next(iter(errors.values()))}" if errors else ""
        advice = "Leave it out if the store has no leaders"
        findings.add("is_leader", f"never says that a node leads{why}", advice, "the store elects none")


def _replace(bench: CheckFixture, findings: AdapterFindings, leader: str) -> None:
    """Kills the leader, and measures how long the others take to replace it."""
    node, began = bench.cluster.nodes[leader], bench.now()
    node.kill()
    node.await_exit()
    while not findings.failover and bench.now() < began + LEADER_SECONDS * max(1.0, bench.offer.time_scale):
        bench.wait(LOOK_SECONDS)
        findings.failover = round(bench.now() - began, 1) if any(_offices(bench)[0].values()) else 0.0
    node.start()
    _await_restart(bench, findings)


def _await_restart(bench: CheckFixture, findings: AdapterFindings) -> bool:
    """Waits until the killed nodes listen again. Returns False, with a warning, if one does not."""
    try:
        bench.cluster.await_all_serving()
    except NodeNotServingError as error:
        says = f"cannot start a node again after a kill: {error}"
        findings.add("command", says, SAME_COMMAND, "the store does not recover")
        return False
    return True


def _offices(bench: CheckFixture) -> tuple[dict[str, Any], dict[str, str]]:
    """What the adapter says of each node, or why it does not."""
    said: dict[str, Any] = {}
    errors: dict[str, str] = {}
    for node in bench.nodes:
        try:
            said[node] = bench.ask(node, "is_leader")
        except AdapterError as error:
            errors[node] = str(error)
    return said, errors


def late_effects(bench: CheckFixture, findings: AdapterFindings) -> None:
    """No node reaches another one, so the store answers with its own errors; what it was asked may happen all the same, or later.

    Clients hear these answers, but can ask only once: so what happens is what their first attempt has done.
    """
    assert bench.network is not None
    asked = [(home, case) for home in bench.nodes for case in cases(bench, findings)]
    for home in bench.nodes:
        open_connections(bench, len(asked) // len(bench.nodes), home)
    links = list(permutations([node.address for node in bench.cluster.nodes.values()], 2))
    answers = [pair for home in bench.nodes for pair in bench.answers_to(home)]
    questions = [(client, node) for node, client in answers]
    bench.network.install_partition(links)
    try:
        operations = [
            bench.begin_without_redirects(case.update.f, case.key, case.update.value, home=home, seconds=STORE_SECONDS)
            for home, case in asked
        ]
        bench.wait(ASK_SECONDS)
        bench.network.install_partition(questions)
        links += questions
        told = [bench.end(operation) for operation in operations]
        bench.network.reset_connections(answers)
    finally:
        bench.network.heal_partition(links)
    denied = [(case, answer) for (_, case), answer in zip(asked, told, strict=True) if answer.became == NOT_DONE]
    end = bench.now() + READ_SECONDS * max(1.0, bench.offer.time_scale)
    late = 0.0
    while denied and bench.now() < (late or end):
        try:
            often = times(bench, [case for case, _ in denied])
        except NoResponseError:  # until there is a leader again
            bench.wait(LOOK_SECONDS)
            continue
        late = late or bench.now() + LATE_SECONDS
        for case, each in [pair for pair, count in zip(denied, often, strict=True) if count > 0]:
            says = f"says that nothing happened, but the update took effect after this response: {each.error}"
            store = "" if each.answered in NOBODY_CAN_KNOW else "the store has carried out what it had refused"
            findings.add(case.update.f, says, ONLY_REFUSALS, store)
        denied = [(case, each) for case, each in denied if not findings.about(case.update.f)]
        bench.wait(LOOK_SECONDS)


def kill_all(bench: CheckFixture, findings: AdapterFindings) -> None:
    """All nodes are killed at once and start again; what was done before is still there, if the adapter says so."""
    done = cases(bench, findings) if bench.offer.durable else []
    bench.update_all([(case.update.f, case.key, case.update.value) for case in done], home=bench.home)
    end = bench.now() + FRESH_SECONDS
    while (shown := times(bench, done)) != [1] * len(done) and bench.now() < end:  # a node may lag behind
        bench.wait(LOOK_SECONDS)
    done = [case for case, often in zip(done, shown, strict=True) if often == 1]
    nodes = bench.cluster.nodes.values()
    for node in nodes:
        node.kill()
    for node in nodes:
        node.await_exit()
    if bench.can("is_leader"):
        said, _ = _offices(bench)
        if dead := [node for node, term in said.items() if term]:
            findings.add("is_leader", f"says that {' and '.join(dead)} leads, although all nodes were killed", ASK_IT)
    for node in nodes:
        node.start()
    if _await_restart(bench, findings):
        _are_there(bench, findings, done)


def _are_there(bench: CheckFixture, findings: AdapterFindings, done: list[Case]) -> None:
    """A first answer may be older than the store's log, so only what does not come back soon after it is lost."""
    end = bench.now() + READ_SECONDS * max(1.0, bench.offer.time_scale)
    unclear: NoResponseError | None = None
    while done and bench.now() < end:
        try:
            done = [case for case, often in zip(done, times(bench, done), strict=True) if often != 1]
            unclear, end = None, min(end, bench.now() + FRESH_SECONDS * max(1.0, bench.offer.time_scale))
        except NoResponseError as error:
            unclear = error
        bench.wait(LOOK_SECONDS if done else 0)
    if unclear:
        says = f"gets no answer after all nodes were killed and started again: {unclear}"
        findings.add(unclear.method, says, SAME_COMMAND, "the store does not recover")
    elif done:
        lost = f"what {done[0].update.f.replace('-', '_')}() had done is gone"
        findings.add(
            "command", f"starts nodes that lose their data: after all were killed, {lost}", KEEP, "the store loses it"
        )

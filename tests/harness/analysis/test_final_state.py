"""Tests the verdict when the final reads differ between nodes, because of a lost update or a late one."""

from __future__ import annotations

import pytest

from splitbrain.checker import check
from splitbrain.harness.adapters.declarations.consistency_levels import parse_consistency_model
from splitbrain.harness.analysis.consistency import check_workload_history


def update(value, outcome="ok", *, key="r1"):
    return {"f": "write", "key": key, "value": value, "type": outcome, "node": "n1"}


def read(node, value, *, key="r1", final=False):
    return {"f": "read", "key": key, "value": value, "type": "ok", "node": node, "final": final}


def final_read(node, value, *, key="r1"):
    return read(node, value, key=key, final=True)


def make_history(operations, workload="register"):
    """Builds a sequential history. Each update has a process of its own, and each node has one reading process."""
    events = []
    for number, operation in enumerate(operations):
        is_read = operation["f"] == "read"
        process = int(operation["node"][1:]) if is_read else 100 + number
        completion = {**operation, "workload": workload, "process": process}
        invocation = {**completion, "type": "invoke", "value": None if is_read else operation["value"]}
        del invocation["node"]
        for event in (invocation, completion):
            if workload == "txn-rw-register":
                event.update(f="txn", key="txn", value=[[event["f"][0], event["key"], event["value"]]])
            events.append({**event, "t": 10 * len(events), "i": len(events)})
    return events


CONVERGED = [update(1), update(2), update(3, "info"), read("n1", 2), read("n2", 2)]
LATE_UPDATE = [*CONVERGED, final_read("n1", 3), final_read("n2", 2)]
DIVERGED_BEFORE = [read("n2", None, key="r2"), read("n1", 7, key="r2")]
DIVERGED_AT_END = [final_read("n1", 7, key="r2"), final_read("n2", None, key="r2")]


@pytest.mark.parametrize(
    "workload, consistency",
    [("register", "stale reads"), ("register", "sequential"), ("txn-rw-register", "snapshot-isolation")],
)
@pytest.mark.parametrize(
    "operations, expected",
    [
        pytest.param(LATE_UPDATE, "unknown", id="update reaches one node first"),
        pytest.param([*CONVERGED, final_read("n1", 3), final_read("n2", 3)], "valid", id="update reaches all nodes"),
        pytest.param([*CONVERGED, final_read("n1", 3), final_read("n2", 1)], "invalid", id="a node loses an update"),
        pytest.param([*LATE_UPDATE, final_read("n1", 2)], "invalid", id="a node goes back"),
        pytest.param(
            [*CONVERGED, read("n1", 3), read("n2", 3), final_read("n1", 3), final_read("n2", 2)],
            "invalid",
            id="a node rolls back an update that all had",
        ),
        pytest.param(
            [*CONVERGED, read("n3", 3), read("n3", 2), final_read("n1", 3), final_read("n2", 2)],
            "invalid",
            id="the update was seen before the final reads",
        ),
        pytest.param(
            [*CONVERGED, read("n1", 3), read("n3", 2), final_read("n3", 3), final_read("n2", 2)],
            "invalid",
            id="the nodes never agreed",
        ),
        pytest.param(
            [*CONVERGED, final_read("n1", 3), final_read("n3", 2)], "invalid", id="stale node was not read before"
        ),
        pytest.param(
            [update(7, "info", key="r2"), *CONVERGED, *DIVERGED_BEFORE, *LATE_UPDATE[-2:], *DIVERGED_AT_END],
            "invalid",
            id="another key has diverged all along",
        ),
        pytest.param(
            [*CONVERGED, update(4), final_read("n1", 4), final_read("n2", 2)], "invalid", id="acknowledged update"
        ),
        pytest.param(
            [update(7, key="r2"), *LATE_UPDATE, final_read("n2", None, key="r2")], "invalid", id="another key is lost"
        ),
    ],
)
def test_only_the_lag_after_a_late_update_is_allowed(operations, expected, workload, consistency) -> None:
    assert check_workload_history(workload, make_history(operations, workload), consistency, check).verdict == expected


def test_late_update_does_not_excuse_a_linearizable_store() -> None:
    assert check_workload_history("register", make_history(LATE_UPDATE), "linearizable", check).verdict == "invalid"


def test_late_update_does_not_hide_that_another_key_has_diverged() -> None:
    history = make_history([update(7, "info", key="r2"), *LATE_UPDATE, *DIVERGED_AT_END])
    verdict = check_workload_history("register", history, "stale reads", check)
    assert (verdict.verdict, verdict.key) == ("invalid", "r2")


def test_late_update_does_not_hide_a_broken_session_guarantee() -> None:
    goes_back = [update(7, key="r2"), update(8, key="r2"), read("n1", 8, key="r2"), read("n1", 7, key="r2")]
    verdict = check_workload_history("register", make_history([*goes_back, *LATE_UPDATE]), "sequential", check)
    assert (verdict.verdict, verdict.rule) == ("invalid", "monotonic-reads")


@pytest.mark.parametrize(
    "before, after, expected",
    [
        (([1], [1]), ([1, 2], [1]), "unknown"),
        (([1], [1]), ([1, 2], [1, 3]), "invalid"),
        (([1, 2, 3], [1, 3, 2]), ([1, 2, 3, 4], [1, 3, 2]), "invalid"),
    ],
)
def test_late_update_does_not_hide_lists_that_have_forked(before, after, expected) -> None:
    appends = [{**update(element, "info"), "f": "append"} for element in (1, 2, 3, 4)]
    reads = [read("n1", before[0]), read("n2", before[1]), final_read("n1", after[0]), final_read("n2", after[1])]
    history = make_history([*appends, *reads], "append")
    assert check_workload_history("append", history, "stale reads", check).verdict == expected


def test_totally_available_store_may_not_return_to_an_overwritten_value() -> None:
    history = make_history([*CONVERGED, final_read("n1", 1), final_read("n2", 2)], "txn-rw-register")
    consistency = parse_consistency_model("totally available read committed")
    assert check_workload_history("txn-rw-register", history, consistency, check).verdict == "invalid"


def test_node_that_lacks_an_acknowledged_element_is_not_merely_lagging() -> None:
    adds = [{**update(element, outcome), "f": "add"} for element, outcome in ((1, "ok"), (2, "ok"), (3, "info"))]
    reads = [read("n1", [1]), read("n2", [1]), final_read("n1", [1, 2]), final_read("n2", [1])]
    assert (
        check_workload_history("set", make_history([*adds, *reads], "set"), "stale reads", check).verdict == "invalid"
    )


@pytest.mark.parametrize("consistency", ["linearizable", "sequential", "stale reads"])
@pytest.mark.parametrize("add_outcome, expected", [("ok", "invalid"), ("info", "valid")])
def test_node_that_is_read_first_must_have_all_acknowledged_elements(add_outcome, expected, consistency) -> None:
    adds = [{**update(element, outcome), "f": "add"} for element, outcome in ((1, "ok"), (2, add_outcome))]
    history = make_history([*adds, final_read("n2", [1]), final_read("n1", [1, 2])], "set")
    verdict = check_workload_history("set", history, consistency, check)
    assert (verdict.verdict, verdict.operations) == (expected, 4)
    if expected == "invalid":
        assert verdict.first_impossible["process"] == 2
        assert "from n2 lacks 1 acknowledged element, such as 2," in verdict.explanation


@pytest.mark.parametrize("consistency, expected", [("stale reads", "invalid"), ("sessions", "valid")])
def test_incomplete_final_read_of_a_set_from_an_unknown_node(consistency, expected) -> None:
    adds = [{**update(element), "f": "add"} for element in (1, 2)]
    events = make_history([*adds, final_read("n2", [1]), final_read("n1", [1, 2])], "set")
    history = [{**event, "node": ""} for event in events]
    assert check_workload_history("set", history, consistency, check).verdict == expected


@pytest.mark.parametrize("workload", ["set", "g-set"])
def test_lagging_node_may_return_its_set_in_another_order(workload) -> None:
    adds = [{**update(element, outcome), "f": "add"} for element, outcome in ((1, "ok"), (2, "ok"), (3, "info"))]
    reads = [read("n1", [1, 2]), read("n2", [1, 2]), final_read("n1", [1, 2, 3]), final_read("n2", [2, 1])]
    history = make_history([*adds, *reads], workload)
    assert check_workload_history(workload, history, "stale reads", check).verdict == "unknown"


def test_late_first_element_of_a_set_is_no_violation() -> None:
    reads = [read("n1", []), read("n2", []), final_read("n1", [1]), final_read("n2", [])]
    history = make_history([{**update(1, "info"), "f": "add"}, *reads], "set")
    assert check_workload_history("set", history, "stale reads", check).verdict == "unknown"


def test_late_update_may_bring_back_a_value_that_was_read_before_it() -> None:
    updates = [update(1), read("n1", 1), update(2), update(1, "info")]
    history = make_history([*updates, read("n1", 2), read("n2", 2), final_read("n1", 1), final_read("n2", 2)])
    assert check_workload_history("register", history, "stale reads", check).verdict == "unknown"


def test_read_that_overlaps_an_acknowledged_update_shows_no_agreement() -> None:
    operations = [update(3, "info"), update(1), update(2), read("n2", 1), final_read("n1", 2), final_read("n2", 1)]
    events = make_history(operations)
    events.insert(4, events.pop(6))  # The read now begins before the write of 2.
    events = [{**event, "t": 10 * index, "i": index} for index, event in enumerate(events)]
    assert check_workload_history("register", events, "stale reads", check).verdict == "invalid"

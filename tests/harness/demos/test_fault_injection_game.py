"""Tests that a player can cause a stale read by hand if the node has the bug, and cannot with the correct build."""

from __future__ import annotations

import pytest

from splitbrain.harness.cluster import ClusterError, NodeEvent
from splitbrain.harness.demos.fault_injection_game import CLIENTS_PER_NODE, Game


def find_leader(game: Game) -> str:
    (leader,) = [node.id for node in game.capture_current_state().nodes if node.role == "leader"]
    return leader


def play_stale_read_scenario(build: str) -> Game:
    """Writes, isolates the leader, writes through another node, and then reads from the old leader."""
    game = Game(build)
    captions = [step.text for step in game.advance_time(1500)]
    assert any("is elected leader" in caption for caption in captions)
    old = find_leader(game)
    other = next(node for node in game.node_ids if node != old)
    game.invoke_operation(old, "write", 1)
    game.advance_time(300)
    game.toggle_fault("cut", old)
    assert game.active_fault_labels == [f"cut {old}"]
    game.advance_time(900)
    game.invoke_operation(other, "write", 2)
    game.advance_time(300)
    game.invoke_operation(old, "read")
    game.advance_time(4000)
    return game


def test_isolated_leader_of_buggy_build_returns_stale_value() -> None:
    game = play_stale_read_scenario("bug:read-without-quorum")
    assert [(operation.type, operation.result) for operation in game.operations] == [("ok", 1), ("ok", 2), ("ok", 1)]
    verdict, explanation = game.check_linearizability()
    assert verdict == "invalid"
    assert "returned 1" in explanation


def test_isolated_leader_of_correct_build_does_not_serve_the_read() -> None:
    game = play_stale_read_scenario("current")
    assert [operation.type for operation in game.operations] == ["ok", "ok", "fail"]
    assert game.check_linearizability()[0] == "valid"


def test_isolated_or_killed_node_returns_and_catches_up() -> None:
    game = Game()
    game.advance_time(1500)
    old = find_leader(game)
    for action in ("cut", "kill"):
        game.toggle_fault(action, old)
        game.advance_time(2000)
        game.toggle_fault(action, old)
        assert game.active_fault_labels == []
        game.advance_time(2000)
    game.invoke_operation(old, "write", 7)
    game.advance_time(1000)
    assert game.operations[-1].type == "ok"
    assert len({node.commit for node in game.capture_current_state().nodes}) == 1


def test_violated_invariant_is_shown_as_a_step() -> None:
    game = Game()
    game.advance_time(1500)
    (step,) = game._process_cluster_report(
        NodeEvent("n2", "invariant-broken", game.now_ns, {"sentence": "recovery: n2 refuses its disk"})
    )
    assert step.text == "An invariant is violated, and the simulation ends: recovery: n2 refuses its disk"


def test_unknown_build_and_too_many_pending_operations_are_rejected() -> None:
    with pytest.raises(ClusterError, match="runs the node of this tree"):
        Game("git:HEAD")
    game = Game(node_count=3)
    for _ in range(CLIENTS_PER_NODE):
        game.invoke_operation("n1", "read")
    with pytest.raises(ValueError, match="are waiting for a response"):
        game.invoke_operation("n1", "read")

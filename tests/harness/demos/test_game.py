"""A cluster in a person's hands: a stale read can be made by hand where the node has the bug, and nowhere else."""

from __future__ import annotations

import pytest

from splitbrain.harness.cluster import ClusterError, NodeEvent
from splitbrain.harness.demos.game import CLIENTS, Game


def leader(game: Game) -> str:
    (found,) = [node.id for node in game.scene().nodes if node.role == "leader"]
    return found


def play(build: str) -> Game:
    """Writes, cuts the leader off, writes elsewhere, and reads beside the old leader."""
    game = Game(build)
    told = [scene.text for scene in game.advance(1500)]
    assert any("is elected leader" in says for says in told)
    old = leader(game)
    other = next(node for node in game.ids if node != old)
    game.ask(old, "write", 1)
    game.advance(300)
    game.toggle("cut", old)
    assert game.troubles == [f"cut {old}"]
    game.advance(900)
    game.ask(other, "write", 2)
    game.advance(300)
    game.ask(old, "read")
    game.advance(4000)
    return game


def test_with_the_bug_the_old_leader_answers_with_the_old_value() -> None:
    game = play("bug:read-without-quorum")
    assert [(each.type, each.result) for each in game.asked] == [("ok", 1), ("ok", 2), ("ok", 1)]
    verdict, why = game.verdict()
    assert verdict == "invalid"
    assert "returned 1" in why


def test_the_right_node_does_not_answer_there() -> None:
    game = play("current")
    assert [each.type for each in game.asked] == ["ok", "ok", "fail"]
    assert game.verdict()[0] == "valid"


def test_who_was_cut_off_or_killed_comes_back_and_catches_up() -> None:
    game = Game()
    game.advance(1500)
    old = leader(game)
    for what in ("cut", "kill"):
        game.toggle(what, old)
        game.advance(2000)
        game.toggle(what, old)
        assert game.troubles == []
        game.advance(2000)
    game.ask(old, "write", 7)
    game.advance(1000)
    assert game.asked[-1].type == "ok"
    assert len({node.commit for node in game.scene().nodes}) == 1


def test_a_rule_that_a_node_breaks_is_told() -> None:
    game = Game()
    game.advance(1500)
    (scene,) = game._taken(NodeEvent("n2", "invariant-broken", game.now, {"sentence": "recovery: n2 refuses its disk"}))
    assert scene.text == "Here a rule is broken, and the simulation ends: recovery: n2 refuses its disk"


def test_what_cannot_be_played_is_said() -> None:
    with pytest.raises(ClusterError, match="runs the node of this tree"):
        Game("git:HEAD")
    game = Game(nodes=3)
    for _ in range(CLIENTS):
        game.ask("n1", "read")
    with pytest.raises(ValueError, match="are waiting for an answer"):
        game.ask("n1", "read")

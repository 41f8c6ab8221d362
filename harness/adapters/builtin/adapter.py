"""Our own node as a store under test: how it starts, who leads, and what an operator can ask of it."""

from __future__ import annotations

import importlib
from collections.abc import Mapping, Sequence
from typing import Any

from splitbrain.harness.adapters.api import Members, Node, NotDone, Position, System, ask
from splitbrain.harness.adapters.builtin.client import StoreClient
from splitbrain.harness.adapters.builtin.requests import OPERATIONS

PEER_PORT = 7002
IN_OFFICE_MS = 300  # whom a majority has answered since then leads: for as long it votes for nobody else (thesis 4.2.3)


class Splitbrain(System):
    """How nodes are started, and what an operator can do. Its clients need no method for each operation."""

    port = 7001
    events = True
    maintenance: Sequence[str] = ("take_snapshot",)
    _client, _operations = StoreClient, OPERATIONS

    def prepare(self) -> Mapping[str, Any]:
        # By name and only here: it takes long to import, and clients do without it.
        builds = importlib.import_module("splitbrain.harness.adapters.builtin.builds")
        found: Mapping[str, Any] = builds.prepared(self.build or "current", self.settings)
        return found

    @property
    def environment(self) -> Mapping[str, str]:  # type: ignore[override]
        return dict(self.settings.get("environment", {}))

    @property
    def image(self) -> str:  # type: ignore[override]
        return str(self.settings.get("image", ""))

    def command(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        return self._command(node, nodes, "--members", ",".join(each.name for each in nodes))

    def join(self, node: Node, nodes: Sequence[Node]) -> Sequence[object]:
        return self._command(node, nodes, "--join")

    def _command(self, node: Node, nodes: Sequence[Node], *begins: str) -> Sequence[object]:
        settings = self.settings
        options = {
            "--id": node.name,
            "--data": node.data,
            "--client": node.address,
            "--peer": f"{node.host}:{PEER_PORT}",
            "--peers": ",".join(f"{each.name}={each.host}:{PEER_PORT}" for each in nodes if each != node),
            "--clients": ",".join(f"{each.name}=http://{each.address}" for each in nodes),
            "--cluster": settings["run"],
            "--seed": settings["seed"],
        }
        return [*settings["program"], *begins, *(word for option in options.items() for word in option)]

    def leads(self, node: Node) -> int:
        told = ask(node, "GET", "/status").json
        return int(told["term"]) if told["role"] == "leader" and (told["last_quorum_ms"] or 0) < IN_OFFICE_MS else 0

    def cluster_members(self, node: Node) -> Members:
        told = _told(node, "GET", "/members")
        here = [member for member in told["members"] if member["vote"] or not member["old_vote"]]
        votes = {member["id"]: member["vote"] for member in here}
        return Members(
            index=told["index"],
            settled=told["committed"] and not told["joint"],
            voters=[name for name, vote in votes.items() if vote],
            learners=[name for name, vote in votes.items() if not vote],
        )

    def change_members(self, node: Node, voters: Sequence[str], learners: Sequence[str]) -> None:
        now = self.cluster_members(node)
        body = {
            "voters": [{"id": name} for name in voters],
            "learners": [{"id": name} for name in learners],
            "remove": sorted({*now.voters, *now.learners} - {*voters, *learners}),
        }
        _told(node, "POST", "/members", body)

    def hand_over(self, node: Node, heir: str) -> str:
        return str(_told(node, "POST", "/leader/transfer", {"target": heir}).get("leader", ""))

    def take_snapshot(self, node: Node) -> bool:
        return ask(node, "POST", "/snapshot").status == 202

    def arm(self, node: Node, point: str, act: str, nth: int) -> bool:
        told = _told(node, "POST", "/points", {"point": point, "act": act, "nth": nth})
        return point in {*told["armed"], *told["sprung"]}

    def sprung(self, node: Node) -> Sequence[str]:
        found: Sequence[str] = _told(node, "GET", "/points")["sprung"]
        return found

    def position(self, node: Node) -> Position:
        told = _told(node, "GET", "/status")
        return Position(told["applied"], told["snapshot"], told["first"])


def _told(node: Node, method: str, path: str, body: Any = None) -> dict[str, Any]:
    """What a node answers to an operator; raises NotDone where it refuses."""
    answer = ask(node, method, path, body)
    told: dict[str, Any] = answer.json
    if answer.status != 200:
        raise NotDone(told.get("code", answer.status))
    return told

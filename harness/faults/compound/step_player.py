"""Carries out simple steps (`simple_steps.py`) on real nodes, and knows which nodes they have left alone."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from splitbrain.harness.faults.compound.demands import demand_service
from splitbrain.harness.faults.compound.fault_injection_interface import Injection
from splitbrain.harness.faults.compound.real import get_real_node_controller
from splitbrain.harness.faults.compound.records import Demand
from splitbrain.harness.faults.compound.scenario_scripting_api import (
    LEADER_POLL_SECONDS,
    ActiveInjection,
    Script,
    ScriptAbortedError,
)
from splitbrain.harness.faults.compound.simple_steps import (
    FOLLOWER,
    LEADER,
    REQUESTS,
    WAYS_OUT,
    SimpleStep,
    Verb,
)
from splitbrain.harness.faults.recording.recorder import StepStart
from splitbrain.harness.faults.step import Effect

MAINTENANCE_SECONDS = 3.0  # times `time_scale`; an action that takes longer ends the script


class StepPlayer:
    def __init__(self, script: Script) -> None:
        self.script = script
        self.controls = get_real_node_controller(script)
        self.out: dict[str, Verb] = {}
        self.removed = ""
        self.played: list[SimpleStep] = []
        self._injections: dict[str, ActiveInjection] = {}
        self._removal: tuple[Injection, StepStart] | None = None
        self._names = {node: node for node in script.nodes}  # the node that each name in given steps stands for

    @property
    def healthy(self) -> list[str]:
        return [node for node in self.script.nodes if node not in self.out and node != self.removed]

    @property
    def has_majority(self) -> bool:
        """A removed node counts as a member that is out, which errs on the side of the store."""
        return 2 * len(self.healthy) > len(self.script.nodes)

    def can_send(self, request: Verb) -> bool:
        admin = self.controls.ctx.admin
        return {
            Verb.SNAPSHOT: admin.can("take_snapshot"),
            Verb.MAINTAIN: bool(admin.maintenance_actions),
            Verb.TRANSFER: admin.can("transfer_leadership"),
            Verb.REMOVE: self.controls.can_change_members,
        }[request]

    def find_leader(self) -> str | None:
        return self.script.current_leader(self.healthy) if self.controls.has_leader and self.healthy else None

    async def replay(self, step: SimpleStep) -> None:
        if step.part and self._names[step.nodes[0]] in self.healthy:
            await self._cast(step.nodes[0], step.part)
        cast = step._replace(nodes=tuple(self._names[name] for name in step.nodes))
        if not await self.play(cast):
            self.script.skipped_steps.append(str(step))

    async def _cast(self, name: str, part: str) -> None:
        """Gives the name to a node with that part. Of the followers, it prefers one that no step has named yet."""
        if self.has_majority and self.controls.has_leader:
            await self.script.wait_until(self.find_leader, self.script.election_timeout_seconds, LEADER_POLL_SECONDS)
        node, leader = self._names[name], self.find_leader()
        if not leader or (node == leader) == (part == LEADER):
            return
        named = {each for step in self.played for each in step.nodes}
        followers = sorted((each for each in self.healthy if each != leader), key=named.__contains__)
        other = next(iter(followers), node) if part == FOLLOWER else leader
        self._names = {each: {node: other, other: node}.get(meant, meant) for each, meant in self._names.items()}

    async def play(self, step: SimpleStep) -> bool:
        """Returns False for a step that the cluster's state rules out."""
        self.played.append(step)
        if self._is_ruled_out(step):
            return False
        match step.verb:
            case verb if verb in WAYS_OUT:
                self._take_out(verb, step.nodes[0])
            case Verb.BACK:
                for node in filter(self.out.__contains__, step.nodes):
                    del self.out[node]
                    self.script.undo(self._injections.pop(node))
            case Verb.WRITE | Verb.CHECK:
                await self._demand(step.updates)
            case Verb.OFFER:
                await demand_service(self.script, Demand(step.nodes, step.updates, is_offer=True))
            case Verb.WAIT:
                await self.script.wait_until(lambda: False, self.script.failover_seconds, LEADER_POLL_SECONDS)
            case Verb.REMOVE | Verb.ADD:
                await self._change_members(step)
            case verb if verb in REQUESTS:
                return self._send_request(step)
        return True

    def _is_ruled_out(self, step: SimpleStep) -> bool:
        match step.verb:
            case verb if verb in WAYS_OUT:
                return step.nodes[0] not in self.healthy
            case Verb.BACK:
                return self.out.keys().isdisjoint(step.nodes)
            case Verb.WRITE | Verb.CHECK:
                return not self.has_majority
            case Verb.REMOVE:
                return not self.can_remove(step.nodes[0])
            case Verb.ADD:
                return step.nodes[0] != self.removed or bool(self.out)
        return False

    def _take_out(self, verb: Verb, node: str) -> None:
        script = self.script
        ways: dict[Verb, Callable[[str], ActiveInjection]] = {
            Verb.CUT: script.cut_off,
            Verb.HOLD: script.isolate,
            Verb.PAUSE: script.pause,
            Verb.KILL: script.kill,
            Verb.POWER: script.cut_power if self.controls.ctx.optional_disks else script.kill,
        }
        self._injections[node], self.out[node] = ways[verb](node), verb

    async def _demand(self, updates: int) -> None:
        """Without updates, it is a check. A store that misses a demand gets all of its nodes back."""
        script, nodes = self.script, tuple(sorted(self.healthy))
        if not updates:
            await script.wait_until_serving(nodes)
        if not await demand_service(script, Demand(nodes, updates, checks_nodes=not updates)):
            script.record_line("no update succeeded" if updates else "the nodes did not all serve and catch up")
            raise ScriptAbortedError

    def _send_request(self, step: SimpleStep) -> bool:
        """Returns whether there was a node to ask."""
        admin, steps = self.controls.ctx.admin, self.controls.steps
        requests: dict[str, Callable[[], object]]
        seconds = MAINTENANCE_SECONDS * self.controls.time_scale
        if step.verb is Verb.TRANSFER:
            leader, text = self.find_leader(), f"hand over to {step.nodes[0]}"
            requests = {leader: partial(admin.transfer_leadership, leader, step.nodes[0])} if leader else {}
        elif step.verb is Verb.SNAPSHOT:
            text = "take a snapshot"
            requests = {node: partial(admin.take_snapshot, node) for node in step.nodes}
        else:
            text = f"run `{step.action}`"
            requests = {node: partial(admin.run_maintenance_action, node, step.action, seconds) for node in step.nodes}
        for node, send in requests.items():
            start = steps.begin(Effect.ADMIN, [node], f"{node} was asked to {text}", fault_type=REQUESTS[step.verb])
            sent_seconds, is_done = self.script.elapsed_seconds, send()
            steps.end(start)
            self.script.record_line(f"asked {node} to {text}")
            if is_done:
                self.script.verified["request"] = True
            elif step.verb is Verb.MAINTAIN and self.script.elapsed_seconds - sent_seconds >= seconds:
                raise ScriptAbortedError  # The action may still block its node, which no majority could then count on.
        return bool(requests)

    def can_remove(self, node: str) -> bool:
        """The others must all be there, or they might be no majority of the new members."""
        is_kept = node not in self.out or not self.controls.ctx.admin.removal_is_final
        return not self.removed and self.out.keys() <= {node} and is_kept

    async def _change_members(self, step: SimpleStep) -> None:
        """A change that is still pending could take effect at any time, so it ends the script."""
        script, steps, node = self.script, self.controls.steps, step.nodes[0]
        removal = self._removal
        if removal is None:
            text = f"{node} was asked to leave the cluster"
            start = steps.begin(Effect.ADMIN, [node], text, fault_type=REQUESTS[Verb.REMOVE])
            self.removed, self._removal = node, (self.controls.remove_member(node), start)
            voters = script.other_nodes(node)
        else:
            removal[0].undo()
            voters = script.nodes
        try:
            await script.wait_for_voters(voters)
        except ScriptAbortedError:
            await self._demand(1)
            raise
        script.verified["members"] = True
        if removal:
            steps.end(removal[1])
            self.removed, self._removal = "", None

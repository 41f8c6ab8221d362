"""Defines the *simple steps* of the move `steps`, and their text in its parameter `steps`.

docs/availability.md lists the steps. A node that a step has cut off, paused, killed or removed is *out*.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from enum import StrEnum
from typing import NamedTuple

from splitbrain.harness.util.text import join_with_and

STEPS_MOVE = "steps"
LEADER, FOLLOWER = "leader", "follower"
MAX_UPDATES = 10_000


class Verb(StrEnum):
    CUT = "cut"
    HOLD = "hold"
    PAUSE = "pause"
    KILL = "kill"
    POWER = "power"
    BACK = "back"
    WRITE = "write"
    OFFER = "offer"
    CHECK = "check"
    WAIT = "wait"
    SNAPSHOT = "snapshot"
    MAINTAIN = "maintain"
    TRANSFER = "transfer"
    REMOVE = "remove"
    ADD = "add"


# The fault type that each verb stands for.
WAYS_OUT = {Verb.CUT: "partition", Verb.HOLD: "partition", Verb.PAUSE: "pause", Verb.KILL: "kill", Verb.POWER: "power"}
REQUESTS = {Verb.SNAPSHOT: "snapshot", Verb.MAINTAIN: "maintenance", Verb.TRANSFER: "transfer", Verb.REMOVE: "members"}
STEP_TYPES = frozenset({*WAYS_OUT.values(), *REQUESTS.values()})

PHRASES = {
    Verb.CUT: "cut off {}",
    Verb.HOLD: "hold the messages of {}",
    Verb.POWER: "cut the power of {}",
    Verb.OFFER: "try to write at {}",
    Verb.CHECK: "check the nodes",
    Verb.SNAPSHOT: "take a snapshot at {}",
    Verb.MAINTAIN: "run {1} at {0}",
    Verb.TRANSFER: "hand over to {}",
}
UNDO_PHRASES = {Verb.CUT: "reconnect {}", Verb.HOLD: "reconnect {}", Verb.PAUSE: "resume {}"}


class SimpleStep(NamedTuple):
    verb: Verb
    nodes: tuple[str, ...] = ()
    updates: int = 0
    action: str = ""
    part: str = ""  # that its only node had: `LEADER`, `FOLLOWER`, or "" for any

    def __str__(self) -> str:
        return " ".join(filter(None, (self.verb, self.part, *self.nodes, self.action, str(self.updates or ""))))


def parse_step(text: str, nodes: Collection[str]) -> SimpleStep:
    """Raises `ValueError` for any other text than that of a step on these nodes."""
    word, *words = text.split()
    verb = Verb(word)
    updates = int(words.pop()) if words and verb in {Verb.WRITE, Verb.OFFER} else 0
    action = words.pop() if words and verb is Verb.MAINTAIN else ""
    part = words.pop(0) if len(words) == 2 and words[0] in {LEADER, FOLLOWER} else ""
    if verb in {Verb.WRITE, Verb.CHECK, Verb.WAIT}:
        has_its_nodes = not words
    else:
        has_its_nodes = len(words) == 1 or (len(words) > 1 and verb in {Verb.BACK, Verb.SNAPSHOT})
    has_its_count = 0 < updates <= MAX_UPDATES or verb not in {Verb.WRITE, Verb.OFFER}
    if not (has_its_nodes and has_its_count and set(words) <= set(nodes)):
        raise ValueError(text)
    return SimpleStep(verb, tuple(words), updates, action, part)


def drop_idle_steps(steps: Iterable[SimpleStep]) -> list[SimpleStep]:
    """Leaves out what does nothing once other steps are gone, such as the return of a node that is not out."""
    kept: list[SimpleStep] = []
    out, removed = set[str](), set[str]()
    for step in steps:
        absent = removed if step.verb in {Verb.REMOVE, Verb.ADD} else out
        if step.verb in {Verb.BACK, Verb.ADD}:
            if not (nodes := tuple(node for node in step.nodes if node in absent)):
                continue
            step = step._replace(nodes=nodes)
            absent.difference_update(nodes)
        elif step.verb in {*WAYS_OUT, Verb.REMOVE}:
            if step.nodes[0] in absent:
                continue
            absent.update(step.nodes)
        elif step.verb is Verb.CHECK and kept[-1:] == [step]:
            continue
        kept.append(step)
    return kept


def describe_steps(steps: Sequence[SimpleStep]) -> str:
    """Returns a text such as "cut off n3; write once; reconnect n3; check the nodes"."""
    phrases, ways = [], dict[str, Verb]()
    for step in steps:
        names = join_with_and(step.nodes) if step.nodes else ""
        if step.verb is Verb.BACK:
            phrases += [UNDO_PHRASES.get(ways.get(node, step.verb), "start {}").format(node) for node in step.nodes]
            continue
        if step.verb in WAYS_OUT:
            ways[step.nodes[0]] = step.verb
        phrase = PHRASES.get(step.verb, f"{step.verb} {{}}")
        phrase = phrase.format(f"the leader {names}" if step.part == LEADER else names, step.action).strip()
        times = {0: "", 1: " once", 2: " twice"}.get(step.updates, f" {step.updates} times")
        phrases.append(phrase + times)
    return "; ".join(phrases)

"""Tells a simulated run in at most twelve lines: what clients asked, what failed, what the nodes did, what went wrong.

The lines come from the nodes' protocol events, the history and the steps of the faults, in their order. Each kind of line
has a weight, more if it names a node, a term or an index of the sentence on the violation; the lightest are left out
until the rest fits, and consecutive lines of a kind are merged.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import groupby
from typing import Any

import msgspec

from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.faults.catalog import FAULT_TYPES, describe_fault
from splitbrain.harness.faults.description_helpers import is_or_are
from splitbrain.harness.reports.format_findings import format_reason
from splitbrain.harness.sim.run import SimulatedRun, simulate
from splitbrain.harness.util.text import join_with_and
from splitbrain.workloads.catalog import WORKLOADS

MOST_LINES = 12
MOST_TOLD = 3  # of the same kind in one line
PLURALS = {"is": "are", "goes": "go"}  # others lose their s


class SummaryEvent(msgspec.Struct, frozen=True):
    """One thing that came to pass, with how much it matters.

    `verb` and `rest` are told once for all neighbours that share them; `who` of each is named.
    """

    at: int  # ns from the start of the run
    order: int  # among those of the same time
    kind: str
    who: str
    verb: str
    rest: str
    weight: int


class TracedSimulation(msgspec.Struct):
    """A run and what was seen of it."""

    simulated: SimulatedRun
    events: list[dict[str, Any]]  # of the nodes, in order; `t` from the start of the run

    @property
    def moments(self) -> list[tuple[int, str]]:
        """What triggers can wait for, in order, but for the election that the run begins with."""
        told = [(event["t"], event["kind"]) for event in self.events if event["t"] > 0]
        for event in self.simulated.history:
            if event["type"] in {"invoke", "ok"}:
                told.append((event["t"], "op-invoked" if event["type"] == "invoke" else "op-ok"))
        return sorted(told, key=lambda each: each[0])


def simulate_with_events(scenario: Scenario) -> TracedSimulation:
    """Runs a scenario and keeps what the nodes tell of themselves."""
    lines: list[bytes] = []
    simulated = simulate(scenario, save_events=lambda _, text: lines.extend(text.splitlines()))
    events = [msgspec.json.decode(line) for line in lines]
    # The run counts from the moment at which its first leader was known.
    start = min((event["t"] for event in events if event["kind"] == "leader-elected"), default=0)
    for event in events:
        event["t"] -= start
    return TracedSimulation(simulated, sorted(events, key=lambda event: event["t"]))


def summarize_scenario(scenario: Scenario) -> tuple[str, ...]:
    """The story of a run that fails, its last line the promise that was broken; () for one that does not."""
    return summarize_simulation(scenario.faults, simulate_with_events(scenario))


def summarize_simulation(faults: Sequence[Fault], told: TracedSimulation) -> tuple[str, ...]:
    if told.simulated.failure is None:
        return ()
    end = _sentence(told.simulated)
    happened = sorted(
        [
            *_protocol(told.events),
            *_clients(told.simulated.history),
            *_faults(faults, told.simulated.log.fault_steps),
        ],
        key=lambda each: (each.at, each.order),
    )
    named = _named(end)
    weighed = [msgspec.structs.replace(each, weight=_weight(each, named)) for each in happened]
    return (*_fitting(weighed, MOST_LINES - 1), end)


def _sentence(simulated: SimulatedRun) -> str:
    """The first reason of the violation, as a last line."""
    return format_reason(simulated.judgement.findings[0]).removeprefix("safety: ").splitlines()[0]


def _named(sentence: str) -> tuple[set[str], set[str]]:
    """The nodes, and the numbers of terms and indexes, that a sentence speaks of."""
    return set(re.findall(r"\bn\d+\b", sentence)), set(re.findall(r"(?<![\w.])\d+(?![\w.])", sentence))


def _weight(each: SummaryEvent, named: tuple[set[str], set[str]]) -> int:
    nodes, numbers = _named(f"{each.who} {each.verb} {each.rest}")
    return each.weight + 12 * bool(nodes & named[0]) + 10 * bool(numbers & named[1])


def _fitting(happened: Sequence[SummaryEvent], most: int) -> list[str]:
    """The lines of what matters most, as many as fit."""
    for least in sorted({0, *(each.weight for each in happened)}):
        lines = list(_lines([each for each in happened if each.weight >= least]))
        if len(lines) <= most:
            return lines
    heaviest = max(each.weight for each in happened)
    lines = list(_lines([each for each in happened if each.weight == heaviest]))
    head = most // 2
    return [*lines[:head], f"({len(lines) - most + 1} similar)", *lines[len(lines) - most + head + 1 :]]


def _lines(happened: Sequence[SummaryEvent]) -> Iterator[str]:
    """Neighbours of one kind as one line."""
    for _, group in groupby(happened, key=lambda each: each.kind):
        yield from _told(list(group))


def _told(group: list[SummaryEvent]) -> Iterator[str]:
    """What several did alike is told of all of them; different things of a kind stand beside each other."""
    if not group[0].kind:
        yield from (_phrase([each.who], each.verb, each.rest) for each in group)
        return
    if group[0].kind == "committed":  # of each node the last one tells it all
        group = list({each.who: each for each in group}.values())
    acts: dict[tuple[str, str], list[str]] = {}  # who does it -> what
    for each in group:
        rests = acts.setdefault((each.who, each.verb), [])
        rests += [] if each.rest in rests else [each.rest]
    alike: dict[tuple[str, str], list[str]] = {}  # what is done -> who all do it
    for (who, verb), rests in acts.items():
        alike.setdefault((verb, _some(rests)), []).append(who)
    phrases = [_phrase(sorted(who), verb, rest) for (verb, rest), who in alike.items()]
    if len(phrases) > MOST_TOLD:
        phrases = [phrases[0], f"{len(phrases) - 2} similar", phrases[-1]]
    yield "; ".join(phrases)


def _some(rests: Sequence[str]) -> str:
    return join_with_and(rests if len(rests) <= MOST_TOLD + 1 else [rests[0], f"{len(rests) - 2} more", rests[-1]])


def _phrase(who: Sequence[str], verb: str, rest: str) -> str:
    if len(who) > 1:
        first, space, more = verb.partition(" ")
        verb = PLURALS.get(first, first.removesuffix("s")) + space + more
    return " ".join(part for part in (join_with_and(who), verb, rest) if part)


# --- the nodes ----------------------------------------------------------------------------------------------------------


def _protocol(events: Sequence[Mapping[str, Any]]) -> Iterator[SummaryEvent]:
    lives: dict[str, int] = {}
    leaders: dict[str, int] = {}
    for event in events:
        node, kind = event["node"], event["kind"]
        if kind == "started":
            lives[node] = lives.get(node, 0) + 1
            leaders.pop(node, None)
            if lives[node] == 1:
                continue
        elif kind == "leader-elected":
            leaders[node] = event["term"]
        elif kind == "resigned":
            leaders.pop(node, None)
        elif kind == "role" and event["role"] != "candidate":
            continue
        if kind in _NODE_LINES:
            verb, rest, weight = _NODE_LINES[kind](event)
            if kind == "appended" and leaders.get(node) == event["term"]:
                weight += 8  # a leader takes something new in
            yield SummaryEvent(event["t"], 0, kind, node, verb, rest, weight)


Line = tuple[str, str, int]


def _span(event: Mapping[str, Any]) -> str:
    first, last = event["first"], event["last"]
    return f"index {first}" if first == last else f"indexes {first} to {last}"


_NODE_LINES: dict[str, Callable[[Mapping[str, Any]], Line]] = {
    "started": lambda event: ("starts", f"again in term {event['term']}, its log up to index {event['last']}", 60),
    "role": lambda event: ("stands", f"for election in term {event['term']}", 28),
    "leader-elected": lambda event: ("is", f"elected in term {event['term']}", 70),
    "vote-granted": lambda event: ("votes", f"for {event['candidate']} in term {event['term']}", 30),
    "resigned": lambda event: ("resigns", f"from term {event['term']}: {event['why']}", 40),
    "appended": lambda event: ("appends", f"{_span(event)} of term {event['term']}", 20),
    "cut": lambda event: ("cuts", f"its log from index {event['from']} on", 55),
    "committed": lambda event: ("commits", f"up to index {event['index']}", 35),
}


# --- clients ------------------------------------------------------------------------------------------------------------


def _clients(history: Sequence[Mapping[str, Any]]) -> Iterator[SummaryEvent]:
    """What was asked, by what became of it: one line an operation, and one more for what a read was answered."""
    ends = {event["op"]: event for event in history if event["type"] != "invoke"}
    for event in history:
        if event["type"] != "invoke":
            continue
        client, end = f"c{event['worker']}", ends.get(event["op"])
        final = bool(event.get("final"))
        to = _asked_first(end)
        yield SummaryEvent(event["t"], 3, "asked", client, f"asks {to}".strip(), _wish(event), 15 if final else 45)
        if end is not None and end["type"] == "ok" and end["f"] in WORKLOADS[end["workload"]].answers:
            answer = f"{_value(end['value'])} for {end['key']} from {end['node']}"
            yield SummaryEvent(end["t"], 1, "answered", client, "gets", answer, 10 if final else 25)
        elif end is not None and end["type"] == "fail":
            why = str(end.get("error", "")).partition(":")[0]
            yield SummaryEvent(end["t"], 1, "denied", client, "is", f"told that it failed ({why})", 20)
        elif end is not None and end["type"] == "ok":
            yield SummaryEvent(end["t"], 1, "done", client, "is", f"told by {end['node']} that it is done", 18)


def _asked_first(end: Mapping[str, Any] | None) -> str:
    if end is None:
        return ""
    attempts = end.get("attempts", ())
    return str(attempts[0]["node"] if attempts else end["node"])


def _wish(event: Mapping[str, Any]) -> str:
    key, value = event["key"], event["value"]
    match event["f"]:
        case "append":
            return f"to append {_value(value)} to {key}"
        case "write":
            return f"to write {_value(value)} to {key}"
        case "cas":
            return f"to turn {key} from {_value(value[0])} to {_value(value[1])}"
        case "read":
            return f"to read {key}"
        case "transfer":
            return f"to move {value['amount']} from {value['from']} to {value['to']}"
        case "txn":
            steps = [{"f": {"r": "read", "w": "write"}.get(f, f), "key": at, "value": new} for f, at, new in value]
            return join_with_and([_wish(step) for step in steps])
        case other:
            return f"to {other} {key}" + (f" ({_value(value)})" if value is not None else "")


def _value(value: Any) -> str:
    return msgspec.json.encode(value).decode().replace(",", ", ")


# --- faults -------------------------------------------------------------------------------------------------------------


def _faults(faults: Sequence[Fault], progress: Sequence[FaultProgress]) -> Iterator[SummaryEvent]:
    of = {fault.id: fault for fault in faults}
    resolved: dict[str, dict[str, Any]] = {}
    for step in progress:
        fault = of[step.fault]
        family, nodes = FAULT_TYPES[fault.family], list(step.resolved.get("nodes", ()))
        if step.phase == "installed":
            resolved[fault.id] = step.resolved
            begins = family.describe_start(fault, nodes, step.resolved)
            begins = begins or f"{join_with_and(nodes)} {is_or_are(nodes)} hit by {describe_fault(fault)}"
            yield SummaryEvent(step.at, 2, "", begins, "", "", 90)
        elif step.phase == "healed":
            hit = resolved.get(fault.id, {})
            if ends := family.describe_end(fault, list(hit.get("nodes", ())), hit):
                yield SummaryEvent(step.at, 2, "", ends, "", "", 50)

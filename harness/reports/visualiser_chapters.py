"""Which steps of a run are worth seeing: where it broke, each election, one entry from its proposal to its end, a log that is repaired.

A run has up to a million events, and a page some hundred scenes. So the rare events are read first; of the others (`FREQUENT`) only those
near a chapter.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.cluster import SERVES_AGAIN
from splitbrain.harness.reports.counterexample import (
    BEFORE,
    core_operations,
    cycle_of,
    lines_of_logs,
    violating_operation,
)
from splitbrain.harness.reports.node_logs import clock_offset, events_of, last_letters, unpacked
from splitbrain.harness.reports.rule_descriptions import RuleDescription, find_violated_rule
from splitbrain.harness.reports.run_loader import (
    NODE_DOWN_FAMILIES,
    UPDATES,
    RecordedFault,
    RecordedOperation,
    RunFiles,
    list_elections,
)
from splitbrain.harness.reports.timeline import question, returned, who
from splitbrain.harness.reports.violation_causes import explain_violation_causes
from splitbrain.harness.reports.visualiser_steps import (
    CANDIDATE,
    LEADER,
    PRE_CANDIDATE,
    ClusterStateTracker,
    Labels,
    VisualiserEvent,
    VisualiserStep,
    saying,
)
from splitbrain.harness.util.text import join_with_and

SECOND = 1_000_000_000
FREQUENT = re.compile(rb'"kind":"(appended|committed|durable)"')
TIME = re.compile(rb'"t":(\d+)')
LEAD = SECOND  # before a chapter: so far back frequent events are read, for the ends of the logs to be there
BROKE = "Where it broke"
MOST_SCENES = 40  # of a chapter
MOST_ELECTIONS = 4
MOST_LOST = 3  # elections that nobody won, before the one that a chapter is about
# By kinds of events: without these fields there is nothing to tell.
NEEDED: dict[str, set[str]] = {
    "leader-elected": {"term"},
    "started": {"term"},
    "leader-known": {"term", "leader"},
    "role": {"role", "term"},
    "vote-granted": {"term", "candidate"},
    "appended": {"first", "last", "term"},
    "cut": {"from"},
    "committed": {"index"},
    "snapshot-installed": {"index"},
    "snapshot-taken": {"index"},
    "compacted": {"index"},
}
AWAY = 3 * SECOND  # before a snapshot: a node that needs one was out of reach so long ago
MOST_UPDATES = 10  # of all clients together, for a chapter on all of them
CALM = SECOND // 2  # after an election, until all nodes follow
TRAFFIC = frozenset(
    {"appended", "committed", "compacted", "snapshot-taken", "request"}
)  # changes nobody who may decide
WRITTEN = {"write": "=", "append": "+"}  # how the log says what a client asked for
ENTRY_LABELS_FILE = "log.jsonl.gz"  # what the entries of the log say, by index and term

Wants = Callable[[VisualiserEvent, ClusterStateTracker], bool]


class Chapter(msgspec.Struct):
    """Some scenes in a row, and what they are about."""

    title: str
    description: str = msgspec.field(name="says")
    steps: list[VisualiserStep] = msgspec.field(default=[], name="scenes")


class Walkthrough(msgspec.Struct):
    """A run as it is shown step by step."""

    chapters: list[Chapter]
    rule: RuleDescription | None = None  # that was broken
    broken: int = 0  # the number of the step that did it, in the first chapter; 0: nothing was broken
    causes: list[str] = []


class Wish(msgspec.Struct):
    """A chapter that is looked for between two moments (ns from the start of the run)."""

    title: str
    says: str
    since: int
    until: int
    wants: Wants
    focus: int = 0  # the index around which logs are shown; 0: their ends
    told: list[VisualiserEvent] = []  # what clients and checks add to the events
    scenes: list[VisualiserStep] = []  # what was found


def build_walkthrough(run: RunFiles) -> Walkthrough:
    """The chapters of a run, in the order in which somebody wants to see them: what broke comes first."""
    rare = {node: _rare(run.folder, node) for node in run.nodes}
    offset = clock_offset(run, rare) or 0
    calm = [_happening(line, node, offset) for node, lines in rare.items() for line in lines]
    if not calm and run.has_raft_events:  # the nodes' files were deleted: what the run itself has kept of them
        calm = [
            VisualiserEvent(each["t"], str(each.get("node")), each["kind"], each)
            for each in run.cluster_events
            if _is_whole(each)
        ]
    calm += [happening for fault in run.faults for happening in _of_fault(fault)]
    exits = [line for line in run.cluster_events if line.get("kind") == "process-exited" and line.get("node")]
    calm += [VisualiserEvent(line["t"], str(line["node"]), "process-exited", line) for line in exits]
    calm += [] if run.has_raft_events else _seen_from_outside(run)
    labels = _labels(run.folder)
    wishes = list(_wishes(run, sorted(calm, key=lambda each: each.at_ns), labels))
    told = [each for wish in wishes for each in wish.told]
    told += last_letters(run.folder, run.broken_invariant.node, offset) if run.broken_invariant else []
    windows = [(wish.since - LEAD + offset, wish.until + offset) for wish in wishes]
    busy = (_happening(line, node, offset) for node in run.nodes for line in _frequent(run.folder, node, windows))
    stage = ClusterStateTracker(run.nodes, labels)
    for happening in sorted([*calm, *told, *busy], key=lambda each: each.at_ns):
        said = stage.apply_event(happening)
        for wish in wishes:
            if said[0] and wish.since <= happening.at_ns <= wish.until and wish.wants(happening, stage):
                # What is said again and again is told where it was said last.
                wish.scenes = [each for each in wish.scenes if each.text != said[0]]
                wish.scenes.append(stage.capture_step(happening, said, wish.focus))
    shown = [Chapter(each.title, each.says, _most_telling(each.scenes)) for each in wishes if len(each.scenes) > 1]
    rule = find_violated_rule(run.findings) if run.metadata.get("outcome") == "violation" else None
    broke = [place for place, scene in enumerate(shown[0].steps, 1) if scene.kind == "broken"] if shown else []
    return Walkthrough(shown, rule, max(broke, default=0), explain_violation_causes(run))


def _most_telling(scenes: list[VisualiserStep]) -> list[VisualiserStep]:
    """The last ones, with all that clients were told."""
    others = [place for place, scene in enumerate(scenes) if scene.kind not in {"client", "broken"}]
    left_out = set(others[: max(0, len(scenes) - MOST_SCENES)])
    return [scene for place, scene in enumerate(scenes) if place not in left_out]


# --- what there is to read ------------------------------------------------------------------------------------------------


def _rare(folder: Path, node: str) -> list[dict[str, Any]]:
    return [event for event in events_of(folder, node, lambda line: not FREQUENT.search(line)) if _is_whole(event)]


def _frequent(folder: Path, node: str, windows: Sequence[tuple[int, int]]) -> Iterator[dict[str, Any]]:
    """Events of the other kinds within these moments of the node's clock."""

    def is_near(line: bytes) -> bool:
        found = TIME.search(line) if FREQUENT.search(line) else None
        return found is not None and any(since <= int(found[1]) <= until for since, until in windows)

    return filter(_is_whole, events_of(folder, node, is_near))


def _is_whole(event: dict[str, Any]) -> bool:
    return event.keys() >= NEEDED.get(str(event.get("kind")), set())


def _happening(event: dict[str, Any], node: str, offset: int) -> VisualiserEvent:
    return VisualiserEvent(event["t"] - offset, node, str(event.get("kind", "")), event)


def _labels(folder: Path) -> Labels:
    """What the run has kept of the contents of the log."""
    found: dict[int, dict[int, str]] = {}
    for index, term, says in unpacked(folder / ENTRY_LABELS_FILE, tuple[int, int, str]):
        found.setdefault(index, {})[term] = says
    return found


def _seen_from_outside(run: RunFiles) -> Iterator[VisualiserEvent]:
    """Who led, and who came back, in a store whose nodes write no events."""
    for span in list_elections(run):
        yield saying(span.start_ns, span.node, "leads", f"{span.node} is the leader now.")
    says = {"resigned": "no longer says that it leads", SERVES_AGAIN: "was started again, and serves"}
    for line in run.cluster_events:
        if (kind := line.get("kind")) in says:
            yield saying(line["t"], line["node"], f"seen-{kind}", f"{line['node']} {says[kind]}.")


def _of_fault(fault: RecordedFault) -> Iterator[VisualiserEvent]:
    """A fault as it begins and ends."""
    down = fault.nodes if fault.family in NODE_DOWN_FAMILIES else []
    paused = fault.nodes if fault.family == "pause" else []
    for phase, says, begins in (("installed", "A fault begins", True), ("healed", "The fault ends", False)):
        if (at := fault.phase_time_ns(phase)) is not None:
            told = {"fault": fault.id, "says": f"{says}: {fault.display_name}, {who(fault)}.", "begins": begins}
            cut = fault.blocked_links if begins else []
            yield VisualiserEvent(at, "", "fault", {**told, "paused": paused, "down": down, "cut": cut})


# --- what is worth seeing -------------------------------------------------------------------------------------------------


def _wishes(run: RunFiles, calm: Sequence[VisualiserEvent], labels: Labels) -> Iterator[Wish]:
    """The chapters to look for."""
    elections = [each for each in calm if each.kind == "leader-elected"]
    yield from _broken(run, elections[0].at_ns + CALM if elections else 0)
    before = 0
    for elected in elections[:MOST_ELECTIONS]:
        yield _election(elected, before, calm)
        before = elected.fields["term"]
    yield from islice((_life_of(*found) for each in elections if (found := _request(run, each, labels))), 1)
    yield from _side_by_side(run, labels)
    yield from [_repair(each) for each in calm if each.kind == "cut"][:1]
    yield from [_snapshot(each) for each in calm if each.kind == "snapshot-installed"][:1]
    yield from [_members(each) for each in calm if each.kind == "configured" and each.fields.get("old")][:1]


def _broken(run: RunFiles, settled: int) -> Iterator[Wish]:
    """Where it went wrong: the answer that fits nothing, or the step that broke a rule; how the cluster began, until it was `settled`, says little."""
    last, broken, core = violating_operation(run), run.broken_invariant, core_operations(run)
    fate, told = Fate(0), []
    if last is not None:
        says = "The steps that led to the impossible answer."
        names = {each.invocation.i: f"T{number}: " for number, (each, _) in enumerate(cycle_of(run), 1)}
        told = [_client(each, names.get(each.invocation.i, "")) for each in core if each.end_ns is not None]
        proof = _proof(run, last)
        first = min(each.start_ns for each in core)
        since = max(first - BEFORE, min(settled, first))
    elif broken is not None:
        says = "The steps before a rule was broken."
        proof = [saying(broken.at_ns + 1, broken.node, "broken", f"Here a rule is broken: {broken.evidence}")]
        since = broken.at_ns - BEFORE
        since = max(since, settled) if settled + CALM < broken.at_ns else since
        found = re.search(r"index (\d+)", broken.message)
        fate = Fate(int(found[1]) if found else 0)
    else:
        return
    logged = [
        saying(each.t, each.node, "log", f"{each.node} logs: {each.text}", text=each.text, file=f"nodes/{each.node}/{each.file}")
        for each in lines_of_logs(run)
    ]  # fmt: skip
    end = proof[-1].at_ns

    def wants(each: VisualiserEvent, _stage: ClusterStateTracker) -> bool:
        """Of what comes after it, logs alone may say why. Faults that end at that moment do so because the run does."""
        by_the_end = each.kind == "fault" and not each.fields["begins"] and each.at_ns >= end - 1
        matters = (fate.index and fate.concerns(each)) or (each.kind not in TRAFFIC and not by_the_end)
        return each.kind == "log" or bool(each.at_ns <= end and matters)

    until = max([end, *(each.at_ns for each in logged)])
    yield Wish(BROKE, says, since, until, wants, fate.index, [*told, *proof, *logged])


def _proof(run: RunFiles, last: RecordedOperation) -> list[VisualiserEvent]:
    """Why that answer cannot be; of transactions step by step."""
    at, cycle = last.end_ns or last.start_ns, cycle_of(run)
    says = [
        f"T{number} must come before T{number % len(cycle) + 1}: {why}." for number, (_, why) in enumerate(cycle, 1)
    ]
    says = [*says, "This answer is impossible: no order of the operations explains it."]
    return [saying(at + number, last.node, "broken", each) for number, each in enumerate(says, 1)]


def _client(operation: RecordedOperation, name: str = "") -> VisualiserEvent:
    """What a client was told; only answered ones are asked for. `name`: of a transaction."""
    asked = operation.invocation
    result = {"ok": "done", "fail": "not done"}.get(operation.type, "unknown")
    if operation.completion and operation.has_result:
        result = returned(operation, 60)
    what = question(asked.f, asked.value, 60) + (f" at {asked.key}" if asked.f != "txn" else "")
    after = f", after {(operation.latency_ns or 0) / SECOND:.2f} s," if (operation.latency_ns or 0) > SECOND else ""
    says = f"{name}A client asks {operation.node or 'a node'} to {what}. The answer{after} is: {result}."
    return VisualiserEvent(operation.end_ns or operation.start_ns, operation.node, "client", {"says": says})


class Fate:
    """What becomes of the entry at an index: who takes it in, gives it up, and commits it."""

    def __init__(self, index: int) -> None:
        self.index = index
        self._committed: set[str] = set()  # nodes that have it behind them

    def concerns(self, each: VisualiserEvent) -> bool:
        """Whether a happening is about it."""
        fields = each.fields
        if each.kind == "appended":
            return bool(fields["first"] <= self.index <= fields["last"])
        if each.kind == "cut":
            return bool(fields["from"] <= self.index)
        if each.kind != "committed" or fields["index"] < self.index or each.node in self._committed:
            return False
        self._committed.add(each.node)
        return True


def _election(elected: VisualiserEvent, before: int, calm: Iterable[VisualiserEvent]) -> Wish:
    """How a leader came to be, with the elections since the last one (of the term `before`) that nobody won."""
    term = elected.fields["term"]
    first = min(max(before + 1, term - MOST_LOST), term)

    def belongs(each: VisualiserEvent) -> bool:
        """Who stands later does so for another reason."""
        of_it = any(_is_of_term(each, number) for number in range(first, term + 1))
        return of_it and (each.kind != "role" or elected.at_ns - SECOND <= each.at_ns <= elected.at_ns)

    mine = [each for each in calm if belongs(each)]
    stood = Counter(each.fields["term"] for each in mine if each.fields.get("role") == CANDIDATE)
    split = any(count > 1 for number, count in stood.items() if number < term)
    begun = min((each.at_ns for each in mine), default=elected.at_ns)
    title = f"Election of {elected.node}, term {term}"
    says = "A node that has no contact with a leader asks for votes. It is elected if a majority votes for it."
    if split:
        title = f"A split vote, then the e{title[1:]}"
        says = "The votes were split, so no node got a majority. Each node waits for a random time, and the first one tries again."
    return Wish(title, says, begun, elected.at_ns + SECOND // 2, lambda each, _stage: belongs(each))


def _is_of_term(each: VisualiserEvent, term: int) -> bool:
    """Whether it is part of the election of a term. A pre-candidate is still in the term before."""
    fields = each.fields
    if each.kind == "role":
        before = fields.get("role") == PRE_CANDIDATE
        return fields.get("role") in {PRE_CANDIDATE, CANDIDATE} and fields.get("term") == term - before
    return each.kind in {"vote-granted", "leader-elected", "leader-known"} and fields.get("term") == term


def _request(run: RunFiles, elected: VisualiserEvent, labels: Labels) -> tuple[RecordedOperation, int] | None:
    """A write that this leader answered a little later, and the index of its entry."""
    places = {says: index for index, terms in labels.items() for says in terms.values()}
    for each in run.operations:
        sign = WRITTEN.get(each.invocation.f)
        if sign and each.type == "ok" and each.node == elected.node and each.start_ns > elected.at_ns + CALM:
            index = places.get(f"{each.invocation.key} {sign} {msgspec.json.encode(each.invocation.value).decode()}")
            if index:
                return each, index
    return None


def _life_of(operation: RecordedOperation, index: int) -> Wish:
    """From a client's request to the moment when every node knows that it is done."""
    fate, done = Fate(index), operation.end_ns or operation.start_ns
    what = f"{question(operation.invocation.f, operation.invocation.value, 60)} at {operation.invocation.key}"
    told = _conversation(operation, "a client")

    def wants(each: VisualiserEvent, _stage: ClusterStateTracker) -> bool:
        return each in told or fate.concerns(each)

    says = "The leader proposes it, a majority writes it to disk, and then it is committed for good."
    return Wish(f"The life of an entry: {what}", says, operation.start_ns, done + SECOND, wants, index, told)


def _conversation(operation: RecordedOperation, who: str) -> list[VisualiserEvent]:
    """What a client requests, and what it is answered."""
    node, asked = operation.node, operation.invocation
    what = f"{question(asked.f, asked.value, 60)} at {asked.key}"
    result = {"ok": "done", "fail": f"refused ({operation.error})"}.get(operation.type, "")
    name = f"{who[0].upper()}{who[1:]}"
    told = f"{node} answers {who}: {result}." if result else f"{name} gets no answer: the outcome is unknown."
    steps = ((operation.start_ns, f"{name} asks {node} to {what}."), (operation.end_ns or operation.start_ns, told))
    return [VisualiserEvent(t, node, "request", {"says": says}) for t, says in steps]


def _side_by_side(run: RunFiles, labels: Labels) -> Iterator[Wish]:
    """All updates of a run that has only a few: the answers, and what the leader wrote to its log."""
    asked = [each for each in run.operations if each.invocation.f in UPDATES and each.node]
    if not 1 < len(asked) <= MOST_UPDATES:
        return
    told = [each for operation in asked for each in _conversation(operation, f"client {operation.invocation.process}")]

    def wants(each: VisualiserEvent, stage: ClusterStateTracker) -> bool:
        if each in told or not each.node or stage.nodes[each.node].role != LEADER:
            return each in told
        index = {"appended": each.fields.get("last"), "committed": each.fields.get("index")}.get(each.kind)
        return index is not None and any(" = " in says for says in labels.get(index, {}).values())

    says = "What the clients requested, in which order the leader added it to its log, and the answers."
    yield Wish("All updates", says, told[0].at_ns, max(each.at_ns for each in told), wants, told=told)


def _repair(cut: VisualiserEvent) -> Wish:
    """A follower gives up what nobody else has, and copies what its leader has."""
    fate = Fate(cut.fields["from"])

    def wants(each: VisualiserEvent, _stage: ClusterStateTracker) -> bool:
        told = each.at_ns >= cut.at_ns and fate.concerns(each)
        return each.node == cut.node and (each.kind == "leader-known" or told)

    title = f"The log of {cut.node} is repaired"
    says = "Entries that were never committed are replaced by those of the leader."
    return Wish(title, says, cut.at_ns - SECOND, cut.at_ns + SECOND // 2, wants, fate.index)


def _snapshot(installed: VisualiserEvent) -> Wish:
    """Why the node needed it, and the first entries that it can take again."""
    copied: list[VisualiserEvent] = []
    begun: set[str] = set()  # faults

    def wants(each: VisualiserEvent, stage: ClusterStateTracker) -> bool:
        if each.kind == "fault":
            begun.update([each.fields["fault"]] if each.fields["begins"] else [])
            return each.fields["fault"] in begun
        if each.kind in {"snapshot-taken", "compacted"}:
            return stage.nodes[each.node].role == LEADER and each.at_ns <= installed.at_ns
        if each.kind == "appended" and each.node == installed.node and each.at_ns > installed.at_ns and not copied:
            copied.append(each)
            return True
        return each.node == installed.node and each.kind in {"leader-known", "snapshot-installed"}

    says = "A node that is too far behind gets the state instead of the entries."
    return Wish(f"A snapshot for {installed.node}", says, installed.at_ns - AWAY, installed.at_ns + SECOND // 4, wants)


def _members(joint: VisualiserEvent) -> Wish:
    voters, old = joint.fields["voters"], joint.fields["old"]
    gone = sorted(set(old) - set(voters))
    what = f"{join_with_and(gone)} leave{'s' if len(gone) == 1 else ''}" if gone else "The members change"
    says = "For a while the old and the new majority must both agree."
    told = frozenset({"configured", "resigned"})
    return Wish(
        what, says, joint.at_ns - SECOND // 10, joint.at_ns + SECOND // 2, lambda each, _stage: each.kind in told
    )

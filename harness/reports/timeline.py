"""What the timeline of a page draws, as compact columns: operations, faults, leaders and nodes on one axis.

Everything is computed here and only drawn in `page/drawing.js`, on a canvas of our own: chart libraries cannot draw tens of thousands of
intervals in lanes, and trace viewers do not know that an unknown operation stays open. Times are whole microseconds from the start of the run.
In a long history only the operations nearest to the point of interest are sent, with those of the key in question;
the rest are counts per slice of time. Each operation is sent either whole or not at all.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Literal

import msgspec

from splitbrain.harness.reports import run_loader
from splitbrain.harness.reports.run_loader import NodeInterval, RecordedFault, RecordedOperation, RunFiles, shorten

FAMILY_COLOURS = {"partition": "#E9DCA0", "kill": "#E9A4A0", "pause": "#A0B1E9"}
OTHER_FAMILY = "#D1E8A0"
MOST_OPERATIONS = 20_000
MOST_CHARACTERS = 2_000  # of one value in a note
SLICES = 600
MICROSECOND = 1_000
LATEST = 2**52  # the greatest number of microseconds that JavaScript counts one by one, and more than any run has
LEAST_VIEW = 60_000  # microseconds: a view opened on an operation shows at least this much
MOST_BEFORE = 3_000_000  # microseconds: what lies further back is named at the edge of its lane
TYPES = ("ok", "fail", "info")


COLUMNS = ("start", "length", "index", "process", "worker", "type", "key", "label", "note")
"""What is sent of each operation. `length` is -1 if no completion was recorded; `type`, `key` and `note` are places in lists."""


def timeline(run: RunFiles, most: int = MOST_OPERATIONS, *, core_only: bool = False) -> dict[str, Any]:
    """The data of the timeline.

    It opens at the first impossible operation, or where an invariant broke, else on the whole run. With `core_only` nothing but
    the operations of the counterexample is sent.
    """
    verdict = run.invalid_verdict or {}
    first = (verdict.get("first_impossible") or {}).get("invoke_index")
    core = {op.get("invoke_index") for op in verdict.get("core") or []} | ({first} - {None})
    key = verdict.get("key") if verdict else None
    told = [operation for operation in run.operations if operation.invocation.i in core]
    focus = next((operation for operation in told if operation.invocation.i == first), told[-1] if told else None)
    wanted = told if core_only else run.operations
    at = focus.start_ns if focus else run.broken_invariant.at_ns if run.broken_invariant else 0
    chosen, window = choose(wanted, focus, key, core, most, at)
    notes: dict[str, int] = {}  # strings that occur often are sent once: text -> its place
    keys: dict[str, int] = {}
    rows = [_row(operation, keys, notes, long=operation.invocation.i in core) for operation in chosen]
    columns = {name: [row[place] for row in rows] for place, name in enumerate(COLUMNS)}
    broken = run.broken_invariant
    return {
        "end": run.end_ns // MICROSECOND,
        "whole": len(chosen) == len(wanted),
        "window": window,
        "open": opening(run, focus, [operation for operation in chosen if core_only or operation.invocation.i in core]),
        "broken": {"at": broken.at_ns // MICROSECOND, "node": broken.node, "sentence": broken.message}
        if broken
        else None,
        "first": columns["index"].index(first) if first in columns["index"] else -1,
        "core": [place for place, index in enumerate(columns["index"]) if index in core],
        "key": keys.get(text_of(key), -1) if verdict else -1,
        "keyWhole": bool(verdict) and _count(wanted, key) == _count(chosen, key),
        "keys": list(keys),
        "notes": list(notes),
        "operations": columns,
        "density": density(run.operations, run.end_ns),
        **lanes(run),
    }


def _count(operations: Iterable[RecordedOperation], key: Any) -> int:
    return sum(operation.invocation.key == key for operation in operations)


def choose(
    operations: list[RecordedOperation],
    focus: RecordedOperation | None,
    key: Any,
    core: set[Any],
    most: int,
    moment: int,
) -> tuple[list[RecordedOperation], list[int]]:
    """At most `most` operations (those of the counterexample always), and the stretch of time that they cover whole.

    `moment` (ns) is what the others are to be near to.
    """
    if len(operations) <= most:
        return operations, [0, LATEST]
    told = [operation for operation in operations if operation.invocation.i in core]
    near = sorted(operations, key=lambda operation: abs(operation.start_ns - moment))
    on_key = [operation for operation in near if focus and operation.invocation.key == key]
    nearest = near[: max(0, most - len(on_key)) or most // 2]
    reach = max((abs(operation.start_ns - moment) for operation in nearest), default=0)
    taken = {id(operation) for group in (told, on_key[: most - len(nearest)], nearest) for operation in group}
    window = [max(0, moment - reach) // MICROSECOND, (moment + reach) // MICROSECOND]
    return [operation for operation in operations if id(operation) in taken], window


def _row(operation: RecordedOperation, keys: dict[str, int], notes: dict[str, int], *, long: bool) -> tuple[Any, ...]:
    """One operation, as `COLUMNS` says; with `long` its note has its values in full."""
    asked, end = operation.invocation, operation.end_ns
    short, whole = label(operation), label(operation, MOST_CHARACTERS) if long else ""
    told = "\n".join(filter(None, (whole if whole != short else "", note(operation))))
    return (
        asked.t // MICROSECOND,
        -1 if end is None else max(1, (end - asked.t) // MICROSECOND),
        asked.i,
        asked.process,
        asked.worker,
        TYPES.index(operation.type) if operation.type in TYPES else TYPES.index("info"),
        keys.setdefault(text_of(asked.key), len(keys)),
        short,
        notes.setdefault(told, len(notes)),
    )


def text_of(key: Any) -> str:
    """A key as it is, if it is a text; else as JSON."""
    return key if isinstance(key, str) else msgspec.json.encode(key).decode()


def label(operation: RecordedOperation, most: int = 48) -> str:
    """An operation in a few words: what was asked, and what came back."""
    asked, done = operation.invocation, operation.completion
    told = question(asked.f, asked.value, most)
    if done and operation.has_result:
        told += f" \N{RIGHTWARDS ARROW} {returned(operation, most)}"
    return told


def question(f: str, value: Any, most: int = 48) -> str:
    """What was asked: `read`, `write 3`, `cas 3 \N{RIGHTWARDS ARROW} 4`."""
    if f == "cas" and isinstance(value, list) and len(value) == 2:
        return f"cas {shorten(value[0], most)} \N{RIGHTWARDS ARROW} {shorten(value[1], most)}"
    if f == "transfer" and isinstance(value, dict) and value.keys() == {"from", "to", "amount"}:
        amount, source, target = (shorten(value[name], most).strip('"') for name in ("amount", "from", "to"))
        return f"transfer {amount} from {source} to {target}"
    if f == "txn" and (steps := _steps(value)):
        words = {"r": "read {0}", "w": "write {1} to {0}", "append": "append {1} to {0}"}
        return ", ".join(words[kind].format(key, shorten(written, most)) for kind, key, written in steps)
    return f if value is None or f == "read" else f"{f} {shorten(value, most)}"


def _steps(value: Any) -> list[tuple[str, str, Any]]:
    """The steps of a transaction; none if they are not what our own workloads ask for."""
    try:
        steps = msgspec.convert(value, list[tuple[Literal["r", "w", "append"], Any, Any]])
    except msgspec.ValidationError:
        return []
    return [(kind, text_of(key), found) for kind, key, found in steps]


def returned(operation: RecordedOperation, most: int = 48) -> str:
    """What came back; of a transaction what it read."""
    value = operation.completion.value if operation.completion else None
    if operation.invocation.f == "txn" and (steps := _steps(value)):
        return ", ".join(f"{key}: {answer(found, most)}" for kind, key, found in steps if kind == "r") or "ok"
    return answer(value, most)


def answer(value: Any, most: int = 48) -> str:
    """What a read returned; `nil`, as in the checker's sentences, if the key has no value."""
    return "nil" if value is None else shorten(value, most)


def note(operation: RecordedOperation) -> str:
    """Where it was answered, what went wrong, and the attempts, for those who point at an operation."""
    done = operation.completion
    if done is None:
        return "no answer was recorded"
    lines = [f"answered by {done.node}" if done.type == "ok" else f"last asked: {done.node}"] if done.node else []
    if done.error is not None:
        error = done.error if isinstance(done.error, list) else [done.error]
        lines.append(": ".join(str(part) for part in error))
    if done.attempts:
        attempts = [f"{each.get('node')} {each.get('error') or 'ok'}" for each in done.attempts]
        lines.append(f"attempts: {', '.join(attempts)}")
    return "\n".join(lines)


def opening(run: RunFiles, focus: RecordedOperation | None, core: list[RecordedOperation]) -> list[int]:
    """The stretch of time that is seen first: the counterexample with room about it, else the whole run.

    Of a counterexample whose operations lie far apart the end is shown, where the impossible one is.
    """
    if focus is None:
        whole = run.end_ns // MICROSECOND
        return (
            [0, whole]
            if run.broken_invariant is None
            else [max(0, run.broken_invariant.at_ns // MICROSECOND - MOST_BEFORE), whole]
        )
    end = (focus.end_ns or focus.start_ns) // MICROSECOND
    start = min(operation.start_ns for operation in [focus, *core]) // MICROSECOND
    start = max(start, end - MOST_BEFORE)
    room = max(LEAST_VIEW, end - start)
    return [max(0, start - room // 6), end + room // 4]


def density(operations: list[RecordedOperation], end: int) -> dict[str, Any]:
    """How many operations ended in each slice of the run, by type."""
    width = max(1, -(-(end + 1) // SLICES))
    counts = {type_: [0] * SLICES for type_ in TYPES}
    for operation in operations:
        moment = operation.start_ns if operation.end_ns is None else operation.end_ns
        counts.get(operation.type, counts["info"])[min(SLICES - 1, max(0, moment // width))] += 1
    return {"width": width // MICROSECOND, **counts}


def lanes(run: RunFiles) -> dict[str, Any]:
    """Faults, leaders and nodes; a missing end is null."""
    return {
        "nodes": run.nodes,
        "terms": run.has_raft_events,
        "faults": [_fault(fault) for fault in run.faults],
        "outages": [_span(each, family=name) for name in ("kill", "pause") for each in run_loader.outages(run, name)],
        "leaders": [_span(span, term=span.term) for span in run_loader.leaderships(run)],
        "elected": [_span(span, term=span.term) for span in reigns(run)],
    }


def _span(span: NodeInterval, **what: Any) -> dict[str, Any]:
    return {"node": span.node, **what, "start": _micro(span.start_ns), "end": _micro(span.end_ns)}


def reigns(run: RunFiles) -> list[NodeInterval]:
    """Who led the latest term, with gaps where nobody did: from an election to the next one or to the leader's end."""
    lost = {(span.node, span.term): span.end_ns for span in run_loader.leaderships(run)}
    found = []
    for span in run_loader.list_elections(run):
        ends = [end for end in (span.end_ns, lost.get((span.node, span.term))) if end is not None]
        found.append(NodeInterval(span.node, span.start_ns, min(ends, default=None), span.term))
    return found


def _fault(fault: RecordedFault) -> dict[str, Any]:
    return {
        "id": fault.id,
        "family": fault.family,
        "says": fault.description,
        "who": who(fault),
        "start": _micro(fault.start_ns),
        "end": _micro(fault.end_ns),
        "bit": fault.took_effect,
        "healed": fault.recovered,
    }


def _micro(moment: int | None) -> int | None:
    return None if moment is None else moment // MICROSECOND


def who(fault: RecordedFault) -> str:
    """What a fault acted on, in a few words: nodes, or the two sides of a cut."""
    edges = {(str(a), str(b)) for a, b in fault.resolved.get("edges") or []}
    if not edges:
        return ", ".join(fault.nodes)
    nodes = sorted({node for edge in edges for node in edge})
    if len(edges) == len(nodes) * (len(nodes) - 1) and len(nodes) > 2:
        return f"every link of {' '.join(nodes)}"
    for node in nodes:
        # A clean cut: everybody whom the first node does not hear stands on the other side, in both directions.
        far = {other for other in nodes if (other, node) in edges and (node, other) in edges}
        near = [other for other in nodes if other not in far]
        if far and edges == {(a, b) for a in near for b in far} | {(b, a) for a in near for b in far}:
            return " | ".join(sorted((" ".join(near), " ".join(sorted(far))), key=len))
    heard: dict[str, list[str]] = {}
    for a, b in sorted(edges):
        heard.setdefault(b, []).append(a)
    senders = {tuple(sources) for sources in heard.values()}
    if len(senders) == 1:
        return f"{' '.join(senders.pop())} \N{RIGHTWARDS ARROW WITH STROKE} {' '.join(heard)}"
    return "; ".join(f"{' '.join(sources)} \N{RIGHTWARDS ARROW WITH STROKE} {node}" for node, sources in heard.items())

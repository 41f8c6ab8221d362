"""Finds the chain of Raft messages that led to the last action of a simulated node.

The chain is read from the run's trace, in which each record lists its causes (see sim/trace.py). Only simulated runs
have a trace.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from splitbrain.harness.reports.animation.steps import VisualiserEvent
from splitbrain.harness.reports.jsonl_files import read_gzipped_jsonl
from splitbrain.harness.util.text import format_count
from splitbrain.harness.util.units import MILLISECOND, SECOND

TRACE_FILE = "trace.jsonl.gz"
MAX_CAUSAL_MESSAGES = 6
MAX_VISITED_RECORDS = 40
MAX_NORMAL_DELAY_NS = 200 * MILLISECOND
# Templates that describe each type of Raft message in plain words. {0}, {1} and so on stand for the message's numeric
# fields in the simulator's trace, such as its term.
MESSAGE_TEMPLATES = {
    "appended": "I have your log up to entry {1} (term {0})",
    "refused": "that does not fit my log, which may agree with yours up to entry {1} (term {0})",
    "pre-vote?": "would you vote for me in term {0}? My log ends at entry {1} of term {2}",
    "vote?": "vote for me in term {0}. My log ends at entry {1} of term {2}",
    "pre-vote": "I would vote for you in term {0}",
    "pre-no-vote": "I would not vote for you in term {0}",
    "vote": "you have my vote in term {0}",
    "no-vote": "you don't have my vote in term {0}",
    "read?": "which entry must I have applied before I serve a read (term {0})?",
    "read": "entry {1}",
    "stand": "start an election now (term {0})",
    "snapshot": "a snapshot up to entry {1} (term {0})",
    "installed": "I have the whole snapshot",
    "snapshot-part?": "send me the next part of the snapshot",
}


def find_messages_leading_to_last_event(run_folder: Path, node: str, clock_offset_ns: int) -> list[VisualiserEvent]:
    """Returns the chain of messages that caused the last simulated event on `node`, oldest first.

    If `node` is "", the chain ends at the last event of the whole run.
    """
    records = read_gzipped_jsonl(run_folder / TRACE_FILE, dict[str, Any])
    last_step_index = next((record["i"] for record in reversed(records) if node in {"", record["n"]}), -1)
    unvisited_indices = {last_step_index}
    arrival_ns_by_index: dict[int, int] = {}
    messages: list[VisualiserEvent] = []
    for _ in range(MAX_VISITED_RECORDS):
        if not unvisited_indices or len(messages) == MAX_CAUSAL_MESSAGES:
            break
        index = max(unvisited_indices)
        unvisited_indices.remove(index)
        if not 0 <= index < len(records):
            break
        record = records[index]
        for cause_index in record.get("c", ()):
            arrival_ns_by_index[cause_index] = record["t"]
            unvisited_indices.add(cause_index)
        if record["k"] == "send":
            messages.append(_to_message_event(record, arrival_ns_by_index.get(index, record["t"]), clock_offset_ns))
    return messages[::-1]


def _to_message_event(record: Mapping[str, Any], arrival_ns: int, clock_offset_ns: int) -> VisualiserEvent:
    """Converts a message from the simulator's trace into an event for the sequence diagram.

    A message is normally drawn at the time when it was sent. If the network delayed it for a long time, it is drawn
    just before its arrival instead, so that it appears next to the events that it caused.
    """
    shown_at_ns, delay_seconds = record["t"], 0.0
    if arrival_ns - record["t"] > MAX_NORMAL_DELAY_NS:
        shown_at_ns, delay_seconds = arrival_ns - 1, (arrival_ns - record["t"]) / SECOND
    kind, *numbers = record["m"]
    fields = {"to": record["to"], "says": _describe_raft_message(kind, numbers), "delay_seconds": delay_seconds}
    return VisualiserEvent(shown_at_ns - clock_offset_ns, record["n"], "message", fields)


def _describe_raft_message(kind: str, numbers: Sequence[int]) -> str:
    if kind != "append":
        return MESSAGE_TEMPLATES.get(kind, kind).format(*numbers)
    term, previous_index, previous_term, entry_count, commit_index = numbers
    if entry_count:
        text = f"{format_count(entry_count, 'entry', 'entries')} of term {term}"
    else:
        text = f"a heartbeat of term {term}"
    if previous_index:
        text += f" after entry {previous_index} of term {previous_term}"
    return f"{text}; committed up to entry {commit_index}"

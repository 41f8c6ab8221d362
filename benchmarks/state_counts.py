"""Counts the states in which bugs live, in the logs of `logged_stores.py`.

*Soon* after an event means before the cluster has acknowledged as many updates as lie between two snapshots, since the
next one may replace the evidence. A node *is read* if one of its processes serves ten reads in that time.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from enum import StrEnum
from itertools import islice
from pathlib import Path

SOON_UPDATES = 100
MIN_READS = 10


class Event(StrEnum):
    READ = "read"
    UPDATE = "update"
    ELECTION = "election"
    RECOVERY = "recovery"  # any start but the first, once the node has loaded its log
    INSTALL = "snapshot install"
    OVERWRITE = "overwritten log tail"
    TEAR = "torn record"


# The built-in store's event, and then etcd's message.
PATTERNS = {
    Event.READ: r"^read$",
    Event.UPDATE: r"^update$",
    Event.ELECTION: r'"kind":"leader-elected"|became leader at term',
    Event.RECOVERY: r'"kind":"ready"|"msg":"(?:re)?starting local member"',
    Event.INSTALL: r'"kind":"snapshot-installed"|"msg":"applied snapshot"',
    Event.OVERWRITE: r'"kind":"cut"|found conflict at index',
    Event.TEAR: r'"kind":"torn-tail"|"msg":"repaired WAL"',
}
EVENT_PATTERN = re.compile("|".join(f"(?P<{event.name}>{pattern})" for event, pattern in PATTERNS.items()), re.M)
ETCD_TEAR = "repaired WAL"
REPAIRS = (Event.INSTALL, Event.OVERWRITE, Event.TEAR)
CRASH_POINT = "crash point"
NEW_CRASH_POINT = "crash point that is new to the search"
STATES = (
    *(CRASH_POINT, NEW_CRASH_POINT, Event.ELECTION, Event.RECOVERY, *REPAIRS),
    *(f"{event}, then a restart" for event in REPAIRS),
    *(f"{event}, then a read" for event in (Event.RECOVERY, *REPAIRS)),
)


def count_states(runs: Sequence[Path]) -> Counter[str]:
    """Counts the states in the folders of one search's runs."""
    crashes = [crash for run in runs for crash in _iter_crashes(run)]
    counts = Counter({CRASH_POINT: len(crashes), NEW_CRASH_POINT: len(set(crashes))})
    for run in runs:
        for log in run.glob("nodes/*/states.txt"):
            counts.update(iter_node_states(parse_events(log.read_text(errors="replace"))))
    return counts


def parse_events(log: str) -> list[Event]:
    events = []
    is_repaired = False
    for match in EVENT_PATTERN.finditer(log):
        event = Event[str(match.lastgroup)]
        if ETCD_TEAR in match[0]:  # etcd logs it before its recovery, which is no further restart.
            is_repaired = True
            continue
        events.append(event)
        if is_repaired and event is Event.RECOVERY:
            events.append(Event.TEAR)
            is_repaired = False
    if Event.RECOVERY in events:
        events.remove(Event.RECOVERY)
    return events


def iter_node_states(events: Sequence[Event]) -> Iterator[str]:
    for index, event in enumerate(events):
        if event in {Event.READ, Event.UPDATE}:
            continue
        yield event
        reads, has_restarted = _follow(islice(events, index + 1, None))
        if event in REPAIRS and has_restarted:
            yield f"{event}, then a restart"
        if event is not Event.ELECTION and reads >= MIN_READS:
            yield f"{event}, then a read"


def _follow(events: Iterable[Event]) -> tuple[int, bool]:
    """Returns how many reads the process serves soon, and whether another one recovers soon."""
    counts: Counter[Event] = Counter()
    for event in events:
        counts[event] += 1
        if counts[Event.RECOVERY] or counts[Event.UPDATE] >= SOON_UPDATES:
            break
    return counts[Event.READ], bool(counts[Event.RECOVERY])


def _iter_crashes(run: Path) -> Iterator[tuple[str, str]]:
    """Yields the method and the call of each crash. A dead node logs nothing, so this reads what the trap caught."""
    for path in run.glob("faults.jsonl"):
        for line in map(json.loads, path.read_bytes().splitlines()):
            if line["family"] == "crash" and line["kind"] != "stall" and "point" in line["evidence"]:
                parameters = line["resolved"]["parameters"]
                yield [parameters, *parameters["again"]][-1]["method"], line["evidence"]["point"]

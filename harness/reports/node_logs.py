"""What the nodes of a run wrote: their protocol events, the lines of their logs that say most, and the letters that led to a step.

Nodes stamp their protocol events with the clock of their host, the run counts from its own start. The two are brought
together by the elections, which both have recorded. `harness/nodes/log_timestamps.py` knows when the lines of logs came.
Only simulated nodes have letters, in `trace.jsonl.gz` (`harness/sim/trace.py` has its format).
"""

from __future__ import annotations

import gzip
import re
import zlib
from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from splitbrain.harness.nodes.log_timestamps import read_timestamped_lines
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.visualiser_steps import VisualiserEvent
from splitbrain.harness.util.files import JSON_DECODE_ERRORS, JSON_READ_ERRORS
from splitbrain.harness.util.text import format_count

T = TypeVar("T")
Named = tuple[str, str]
"""A key, and a value that was written there."""
MOST_LINES, LEAST_LINES = 24, 4  # of all logs together, and of each node: nobody's flood hides what others say
MOST_CHARACTERS = 260  # of one line
LAST_LINES = 15
CHANGES = re.compile(
    r"elect|leader|master|primary|promot|demot|fail-?over|\bvot(e|ing)|\bterm\b|epoch|start|listen|recover|ready|shut|exit",
    re.IGNORECASE,
)
TROUBLE = re.compile(
    r"warn|error|fail|fatal|panic|exception|refus|reject|denied|lost|time.?out|timed out|conflict|abort|discard|truncat|corrupt"
    r"|disconnect|unreach|stale|down\b",
    re.IGNORECASE,
)
OWN_TIME = frozenset({"ts", "time", "timestamp", "caller", "logger"})  # of lines in JSON: what need not be shown
NUMBERS = re.compile(r"\W*[\da-f]*\d\w*[\W\d]*")
NAMED = 1000.0  # the weight of lines that name a value which a client wrote
CLOSE = 300_000_000  # nanoseconds: a line that says nothing special counts as near up to here
TOUCH = 20_000_000  # lines that are nearer to a moment than this are as near as can be
EVENT = msgspec.json.Decoder(dict[str, Any])
TRACE = "trace.jsonl.gz"
MOST_LETTERS = 6
LATE = 200_000_000  # ns on the way
DEEP = 40  # steps that are followed back
SAYS = {  # by the kind of message; its numbers are those of the trace
    "appended": "I have your log up to entry {1} (term {0})",
    "refused": "that does not fit my log, which may agree with yours up to entry {1} (term {0})",
    "pre-vote?": "would you vote for me in term {0}? My log ends at entry {1} of term {2}",
    "vote?": "vote for me in term {0}. My log ends at entry {1} of term {2}",
    "pre-vote": "I would vote for you in term {0}",
    "pre-no-vote": "I would not vote for you in term {0}",
    "vote": "you have my vote in term {0}",
    "no-vote": "you don't have my vote in term {0}",
    "read?": "which entry must I have applied before I answer a read (term {0})?",
    "read": "entry {1}",
    "stand": "start an election now (term {0})",
    "snapshot": "a snapshot up to entry {1} (term {0})",
    "installed": "I have the whole snapshot",
    "snapshot-part?": "send me the next part of the snapshot",
}


class LogLine(msgspec.Struct, frozen=True):
    """A line of a node's log; `t` in nanoseconds from the start of the run."""

    t: int
    node: str
    file: str
    text: str
    weight: float  # how much it says: NAMED, or less; what a node writes all the time says little


def log_lines(
    run: RunFiles, since: int, until: int, moments: Collection[tuple[int, str]], sought: Collection[Named]
) -> list[LogLine]:
    """The lines that say most about some moments of some nodes, in their order; `sought`: keys and values that clients wrote.

    Nobody knows the words of a store. So near lines count, and those that speak of leaders, starts or trouble also from further away.
    Of lines that differ in their numbers alone, each node has one.
    """
    if (begun := run.log_clock_start_ns) is None:
        return []
    found: dict[tuple[str, object], list[LogLine]] = {}
    for node in run.nodes:
        for at, file, text in read_timestamped_lines(run.folder / "nodes" / node, since + begun, until + begun):
            named = next((each for each in sought if all(_has(text, word) for word in each)), None)
            weight = 6 if CHANGES.search(text) else 3 if TROUBLE.search(text) else 0 if file.startswith("data/") else 1
            # What lies with the data may be data, and what is indented belongs to the line before it.
            if named or (weight and re.match(r"\S.*[^\W\d]{2}", text)):
                line = LogLine(at - begun, node, file, text, NAMED if named else weight)
                found.setdefault((node, named or NUMBERS.sub("#", text)[:60]), []).append(line)
    said = [_nearest(lines, moments) for lines in found.values()]
    said = [line for line in said if line.weight > 1 or distance(line, moments) < CLOSE]
    best = sorted(said, key=lambda line: distance(line, moments))
    most = max(LEAST_LINES, MOST_LINES // len(run.nodes))
    shown = [line for node in run.nodes for line in [each for each in best if each.node == node][:most]]
    shown = [msgspec.structs.replace(line, text=_readable(line.text, sought)) for line in shown]
    return sorted(shown, key=lambda line: line.t)


def _nearest(alike: list[LogLine], moments: Collection[tuple[int, str]]) -> LogLine:
    """One of lines that say the same: of those that name a value the first, which is when the node got it."""
    if alike[0].weight == NAMED:
        return min(alike, key=lambda line: line.t)
    line = min(alike, key=lambda line: distance(line, moments))
    return msgspec.structs.replace(line, weight=line.weight / len(alike))


def distance(line: LogLine, moments: Collection[tuple[int, str]]) -> float:
    """How far a line is from the nearest moment. What another node wrote is further away, and what says much is nearer."""
    return min(abs(line.t - at) * (1 + (line.node != node)) + TOUCH for at, node in moments) / line.weight


def _has(text: str, word: str) -> bool:
    return word in text and re.search(rf"(?<!\w){re.escape(word)}(?!\w)", text) is not None


def _readable(text: str, sought: Collection[Named]) -> str:
    """A line as people read it: of JSON its message first; of a long one its beginning, and what it says of a value that is sought."""
    try:
        said = EVENT.decode(text)
        first = [str(said.pop(name)) for name in ("level", "msg", "message") if name in said]
        text = " ".join([*first, *(f"{name}={value}" for name, value in said.items() if name not in OWN_TIME)])
    except JSON_DECODE_ERRORS:
        pass
    if len(text) <= MOST_CHARACTERS:
        return text
    at = max((text.rfind(value) for key, value in sought if _has(text, key) and _has(text, value)), default=0)
    half, dots = MOST_CHARACTERS // 2, "\N{HORIZONTAL ELLIPSIS}"
    middle = at - half // 2
    if middle <= half:
        return f"{text[:MOST_CHARACTERS]}{dots}"
    return f"{text[:half]} {dots} {text[middle : middle + half]}{dots if middle + half < len(text) else ''}"


def clock_offset(run: RunFiles, logs: dict[str, list[dict[str, Any]]]) -> int | None:
    """Nanoseconds to take from a node's stamp to get the time of the run; None if no election tells.

    An event may reach the run a little after it was stamped, which makes the difference smaller: the greatest one is right.
    """
    won = [line for line in run.cluster_events if line.get("kind") == "leader-elected"]
    seen = {(line.get("node"), line.get("term")): line["t"] for line in won}
    elected = [(node, each) for node, events in logs.items() for each in events if each.get("kind") == "leader-elected"]
    keyed = [((node, each.get("term")), each["t"]) for node, each in elected]
    return max((t - seen[key] for key, t in keyed if key in seen), default=None)


def decoded(path: Path, kind: type[T], is_read: Callable[[bytes], object] = bool) -> Iterator[T]:
    """The lines of a file that `is_read` lets through; none if there is no file. A line that a kill has torn is skipped."""
    decoder = msgspec.json.Decoder(kind)
    if path.is_file():
        with path.open("rb") as file:
            for line in filter(is_read, file):
                try:
                    yield decoder.decode(line)
                except JSON_DECODE_ERRORS:
                    continue


def unpacked(path: Path, kind: type[T]) -> list[T]:
    """The lines of a compressed file; none if it is missing or damaged, since pages can do without."""
    try:
        return [msgspec.json.decode(line, type=kind) for line in gzip.decompress(path.read_bytes()).splitlines()]
    except (*JSON_READ_ERRORS, EOFError, zlib.error):
        return []


def events_of(folder: Path, node: str, is_read: Callable[[bytes], object] = bool) -> Iterator[dict[str, Any]]:
    """What a node of a run wrote."""
    events = decoded(folder / "nodes" / node / "events.jsonl", dict[str, Any], is_read)
    return (event for event in events if isinstance(event.get("t"), int))


def last_words(folder: Path) -> list[str]:
    """The last lines of a node's logs."""
    words: list[str] = []
    for path in sorted(folder.glob("*.log")):
        with path.open(encoding="utf-8", errors="replace") as file:
            words += [line.rstrip("\n") for line in deque(file, maxlen=LAST_LINES)]
    return words[-LAST_LINES:]


def last_letters(folder: Path, node: str, offset: int) -> list[VisualiserEvent]:
    """What led to the last step of that node ("": of any), oldest first; nothing where no trace was kept."""
    records = unpacked(folder / TRACE, dict[str, Any])
    ahead = [next((each["i"] for each in reversed(records) if node in {"", each["n"]}), -1)]
    found: list[VisualiserEvent] = []
    arrived: dict[int, int] = {}  # a message -> when it took effect
    for _ in range(DEEP):
        if not ahead or len(found) == MOST_LETTERS:
            break
        number = max(ahead)
        ahead.remove(number)
        if not 0 <= number < len(records):
            break
        record = records[number]
        for cause in record.get("c", ()):
            arrived[cause] = record["t"]
            ahead += [cause] if cause not in ahead else []
        if record["k"] == "send":
            found.append(_told(record, arrived.get(number, record["t"]), offset))
    return found[::-1]


def _told(record: Mapping[str, Any], arrived: int, offset: int) -> VisualiserEvent:
    """One that was held for long is told when it arrives."""
    kind, *numbers = record["m"]
    says = SAYS.get(kind, kind).format(*numbers)
    if kind == "append":
        term, previous, previous_term, count, commit = numbers
        what = format_count(count, "entry", "entries") if count else "a heartbeat"
        after = f" after entry {previous} of term {previous_term}" if previous else ""
        says = f"{what} of term {term}{after}; committed up to entry {commit}"
    late = arrived - record["t"] > LATE
    fields = {"to": record["to"], "says": says, "late": (arrived - record["t"]) / 1e9 if late else 0.0}
    return VisualiserEvent((arrived - 1 if late else record["t"]) - offset, record["n"], "message", fields)

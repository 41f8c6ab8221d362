"""Selects the lines of the nodes' logs that are most likely to explain a violation.

Splitbrain does not know the log format of a store, so the selection is a heuristic. A line is more relevant if it is
close in time to the violation, if it mentions a value from the counterexample, or if it has keywords about leadership
or errors. nodes/log_times.py records when each line was written.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from splitbrain.harness.nodes.log_times import read_timestamped_lines
from splitbrain.harness.reports.counterexample import find_violating_operation, list_counterexample_operations
from splitbrain.harness.reports.records import RecordedOperation
from splitbrain.harness.reports.run_loader import RunFiles, list_elections
from splitbrain.harness.reports.text.operations import ELLIPSIS, format_value_without_quotes
from splitbrain.harness.util.files import JSON_DECODE_ERRORS
from splitbrain.harness.util.units import MILLISECOND, SECOND

CONTEXT_BEFORE_VIOLATION_NS = 4 * SECOND
CONTEXT_AFTER_VIOLATION_NS = SECOND

# The maximum number of log lines that a report shows. Each node gets an equal share, so that a noisy node cannot crowd
# out the others.
MAX_EXCERPT_LINES = 24
MIN_LINES_PER_NODE = 4
MAX_LINE_LENGTH = 260
LOG_TAIL_LINES = 15

# Weights for choosing which log lines a report shows. Lines are ranked by their distance in time from the violation,
# divided by their weight. So an error line (weight 3) that is 3 s away ranks about the same as an ordinary line that is
# 1 s away.
WRITTEN_VALUE_WEIGHT = 1000.0
STATE_CHANGE_WEIGHT = 6.0
ERROR_WEIGHT = 3.0
ORDINARY_WEIGHT = 1.0
MAX_ORDINARY_LINE_DISTANCE_NS = 300 * MILLISECOND
# Keeps an uninformative log line from ranking first merely because it was logged at the instant of the violation. A
# line's score is its distance in time from the violation, divided by a weight for how informative it is. The lowest
# score wins. At distance zero the weight would have no effect, so this offset is added to every distance.
BASE_DISTANCE_NS = 20 * MILLISECOND

STATE_CHANGE_KEYWORDS = re.compile(
    r"elect|leader|master|primary|promot|demot|fail-?over|\bvot(e|ing)|\bterm\b|epoch"
    r"|start|listen|recover|ready|shut|exit",
    re.IGNORECASE,
)
ERROR_KEYWORDS = re.compile(
    r"warn|error|fail|fatal|panic|exception|refus|reject|denied|lost|time.?out|timed out|conflict|abort|discard"
    r"|truncat|corrupt|disconnect|unreach|stale|down\b",
    re.IGNORECASE,
)
# Matches a log line that starts a new message: it contains a word and is not indented. An indented line, as in a stack
# trace, only continues the previous message.
MESSAGE_LINE = re.compile(r"\S.*[^\W\d]{2}")
NUMBER_OR_HEX_ID = re.compile(r"\W*[\da-f]*\d\w*[\W\d]*")
HIDDEN_JSON_LOG_FIELDS = frozenset({"ts", "time", "timestamp", "caller", "logger"})


class LogLine(msgspec.Struct, frozen=True):
    """A line of a node's log. A higher `weight` means that the line is more informative."""

    at_ns: int
    node: str
    file: str
    text: str
    weight: float


class PointOfInterest(NamedTuple):
    """When and on which node something related to a violation happened. Reports prefer log lines near such events."""

    at_ns: int
    node: str


class _WrittenValue(NamedTuple):
    key: str
    value: str


def select_violation_log_lines(run: RunFiles) -> list[LogLine]:
    """Returns the log lines that are most relevant to a run's violation, in chronological order."""
    if operation := find_violating_operation(run):
        violation = PointOfInterest(operation.last_event_ns, operation.node)
    elif broken := run.broken_invariant:
        violation = PointOfInterest(broken.at_ns, broken.node)
    else:
        return []
    core = list_counterexample_operations(run)
    first_ns = min([violation.at_ns, *(operation.start_ns for operation in core)])
    points = [violation, *(PointOfInterest(operation.last_event_ns, operation.node) for operation in core)]
    # Log lines around an election are relevant too. If the store has several groups of nodes, such as shards, use only
    # the elections in the group where the violation happened. If that group had no elections, use those of all groups.
    for election in list_elections(run, run.role_of(violation.node)) or list_elections(run):
        if first_ns <= election.start_ns <= violation.at_ns:
            points.append(PointOfInterest(election.start_ns, election.node))
    written_values = {written for operation in core for written in _iter_written_values(operation)}
    start_ns = first_ns - CONTEXT_BEFORE_VIOLATION_NS
    end_ns = min(violation.at_ns + CONTEXT_AFTER_VIOLATION_NS, run.end_ns)
    node_ids = run.nodes
    excerpt = []
    for node in node_ids:
        groups = _group_similar_lines(run, node, start_ns, end_ns, written_values)
        line_limit = max(MIN_LINES_PER_NODE, MAX_EXCERPT_LINES // len(node_ids))
        for line in _rank_line_groups(groups, points)[:line_limit]:
            excerpt.append(msgspec.structs.replace(line, text=_shorten_log_line(line.text, written_values)))
    return sorted(excerpt, key=lambda line: line.at_ns)


def score_log_line_distance_from_violation(line: LogLine, points: Collection[PointOfInterest]) -> float:
    """Returns a score for ranking a log line by its relevance to the violation. A lower score is more relevant.

    The score is the time between the line and the nearest event in `points`. The time counts double if the event
    happened on another node. It is then divided by `line.weight`, which is higher for informative lines such as errors.
    """
    distances_ns = (abs(line.at_ns - point.at_ns) * (1 if line.node == point.node else 2) for point in points)
    return (min(distances_ns) + BASE_DISTANCE_NS) / line.weight


def read_log_tail(node_folder: Path) -> list[str]:
    """Returns the last lines of a node's log files."""
    lines: list[str] = []
    for path in sorted(node_folder.glob("*.log")):
        with path.open(encoding="utf-8", errors="replace") as file:
            lines += [line.rstrip("\n") for line in deque(file, maxlen=LOG_TAIL_LINES)]
    return lines[-LOG_TAIL_LINES:]


def _iter_written_values(operation: RecordedOperation) -> Iterator[_WrittenValue]:
    invocation = operation.invocation
    if invocation.f == "txn":
        micro_operations = invocation.value
    elif invocation.f == "cas":
        micro_operations = [("w", invocation.key, invocation.value[-1])]
    else:
        micro_operations = [("w", invocation.key, invocation.value)]
    for kind, key, value in micro_operations:
        if kind != "r" and value is not None:
            yield _WrittenValue(format_value_without_quotes(key), format_value_without_quotes(value))


def _group_similar_lines(
    run: RunFiles, node: str, start_ns: int, end_ns: int, written_values: Collection[_WrittenValue]
) -> list[list[LogLine]]:
    """Reads a node's log lines and groups near-duplicates, so that a report can show just one line of each group.

    Lines belong to one group if they mention the same value that a client wrote, or if they differ only in numbers.
    """
    offset_ns = run.log_clock_start_ns
    if offset_ns is None:
        return []
    groups: dict[_WrittenValue | str, list[LogLine]] = {}
    node_folder = run.folder / "nodes" / node
    for clock_ns, file, text in read_timestamped_lines(node_folder, start_ns + offset_ns, end_ns + offset_ns):
        at_ns = clock_ns - offset_ns
        if mentioned := next((written for written in written_values if _mentions_value(text, written)), None):
            groups.setdefault(mentioned, []).append(LogLine(at_ns, node, file, text, WRITTEN_VALUE_WEIGHT))
        elif (weight := _weigh_by_keywords(file, text)) and MESSAGE_LINE.match(text):
            pattern = NUMBER_OR_HEX_ID.sub("#", text)[:60]
            groups.setdefault(pattern, []).append(LogLine(at_ns, node, file, text, weight))
    return list(groups.values())


def _weigh_by_keywords(file: str, text: str) -> float:
    if STATE_CHANGE_KEYWORDS.search(text):
        return STATE_CHANGE_WEIGHT
    if ERROR_KEYWORDS.search(text):
        return ERROR_WEIGHT
    # Files in the node's data folder may hold stored data rather than log messages. So ignore their lines, unless a
    # line mentions an error or a change of state.
    if file.startswith("data/"):
        return 0.0
    return ORDINARY_WEIGHT


def _rank_line_groups(groups: list[list[LogLine]], points: Collection[PointOfInterest]) -> list[LogLine]:
    """Returns one line from each group of similar log lines, with the most relevant line first.

    A line is kept only if at least one of the following is true:

    - It shows a value that a client wrote.
    - It reports an error or a change of state, and the node does not repeat it often.
    - It was logged close to the time of the violation.
    """
    lines = [_pick_representative_line(group, points) for group in groups]
    relevant_lines = [
        line
        for line in lines
        if line.weight > ORDINARY_WEIGHT
        or score_log_line_distance_from_violation(line, points) < MAX_ORDINARY_LINE_DISTANCE_NS
    ]
    return sorted(relevant_lines, key=lambda line: score_log_line_distance_from_violation(line, points))


def _pick_representative_line(similar_lines: list[LogLine], points: Collection[PointOfInterest]) -> LogLine:
    if similar_lines[0].weight == WRITTEN_VALUE_WEIGHT:
        # These lines all mention the same value that a client wrote. The earliest one is the most useful, because it
        # shows when the node received that value.
        return min(similar_lines, key=lambda line: line.at_ns)
    nearest = min(similar_lines, key=lambda line: score_log_line_distance_from_violation(line, points))
    # A message that a node logs all the time says little, so rank it lower the more often it is repeated.
    return msgspec.structs.replace(nearest, weight=nearest.weight / len(similar_lines))


def _mentions_value(text: str, written: _WrittenValue) -> bool:
    """Returns whether a line contains both the key and the value as whole words."""
    return all(word in text and re.search(rf"(?<!\w){re.escape(word)}(?!\w)", text) for word in written)


def _shorten_log_line(text: str, written_values: Collection[_WrittenValue]) -> str:
    """Shortens a log line for display.

    The beginning of the line is kept. If the rest mentions a value that a client wrote, the text around that value is
    kept too.
    """
    text = _flatten_json_log_line(text)
    if len(text) <= MAX_LINE_LENGTH:
        return text
    value_offsets = (text.rfind(written.value) for written in written_values if _mentions_value(text, written))
    half = MAX_LINE_LENGTH // 2
    excerpt_start = max(value_offsets, default=0) - half // 2
    if excerpt_start <= half:
        return f"{text[:MAX_LINE_LENGTH]}{ELLIPSIS}"
    excerpt_end = excerpt_start + half
    suffix = ELLIPSIS if excerpt_end < len(text) else ""
    return f"{text[:half]} {ELLIPSIS} {text[excerpt_start:excerpt_end]}{suffix}"


def _flatten_json_log_line(text: str) -> str:
    """Turns a JSON log line into its level and message, followed by `name=value` pairs. Other lines stay unchanged."""
    try:
        fields = msgspec.json.decode(text, type=dict[str, Any])
        parts = [str(fields.pop(name)) for name in ("level", "msg", "message") if name in fields]
        parts += [f"{name}={value}" for name, value in fields.items() if name not in HIDDEN_JSON_LOG_FIELDS]
    except JSON_DECODE_ERRORS:
        return text
    return " ".join(parts)

"""Selects the lines of the nodes' logs that are most likely to explain a violation.

Splitbrain does not know a store's log format. So it goes by a line's template, which is the line without its numbers:
what the nodes log at every start or election says little, and what was logged once in the run says much.
nodes/log_times.py records when each line was written.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from splitbrain.harness.faults.step import FaultStep
from splitbrain.harness.nodes.log_patterns import NETWORK_ERROR
from splitbrain.harness.nodes.log_times import read_timestamped_lines
from splitbrain.harness.reports.causes.incident import Incident
from splitbrain.harness.reports.counterexample import list_counterexample_operations
from splitbrain.harness.reports.records import RecordedOperation
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.text.operations import ELLIPSIS, format_value_without_quotes
from splitbrain.harness.util.files import JSON_DECODE_ERRORS
from splitbrain.harness.util.units import MILLISECOND, SECOND

CONTEXT_BEFORE_VIOLATION_NS = 4 * SECOND
CONTEXT_AFTER_VIOLATION_NS = SECOND
# A line gets its time when the harness sees it, which may be this much later than it was written.
LOG_DELAY_NS = 100 * MILLISECOND
LINES_BEFORE_RESTART = 3
LINES_AFTER_RESTART = 30

# The maximum number of log lines that a report shows. Each node gets an equal share, so that a noisy node cannot crowd
# out the others.
MAX_EXCERPT_LINES = 24
MIN_LINES_PER_NODE = 4
MAX_LINE_LENGTH = 260
LOG_TAIL_LINES = 15

MAX_QUOTES = 3
TEMPLATE_WORDS = 12

# A line's weight is 1 divided by how often its template occurs in the run, multiplied by the factors that apply.
ERROR_FACTOR = 2.0
RESTART_FACTOR = 3.0  # for a suspect node's lines around its restart
CONTEXT_FACTOR = 0.25  # for lines before the story begins, or after the violation
ROUTINE_FACTOR = 0.1  # for elections and broken connections, which any fault causes in many variations
# These are added for a line that mentions the written value, or shares a file name or number with a fatal error.
WRITTEN_VALUE_WEIGHT = 100.0
SHARED_TOKEN_WEIGHT = 10.0
MIN_QUOTE_WEIGHT = 0.5

ERROR_KEYWORDS = re.compile(
    r"warn|error|fail|fatal|panic|exception|refus|reject|denied|lost|time.?out|timed out|conflict|abort|discard"
    r"|truncat|corrupt|disconnect|unreach|stale|down\b",
    re.IGNORECASE,
)
ROUTINE_KEYWORDS = re.compile(r"election|candidate|vote|heartbeat|connect|contact|\bpeer\b|\bEOF\b", re.IGNORECASE)
# Matches a log line that starts a new message: it contains a word and is not indented. An indented line, as in a stack
# trace, only continues the previous message.
MESSAGE_LINE = re.compile(r"\S.*[^\W\d]{2}")
TEMPLATE_WORD = re.compile(r"\b[^\W\d]{2,}\b")
TIMESTAMP = re.compile(r"\d{4}[-/]\d\d[-/]\d\dT?|\d+:\d\d:\d\d\S*|\d+(\.\d+){3}(:\d+)?|^\w?\d+[: ]")
FILE_OR_NUMBER = re.compile(r"[\w.-]*\d\d[\w-]*|[\w-]{2,}\.[a-z]{2,}\b")
HIDDEN_JSON_LOG_FIELDS = frozenset({"ts", "time", "timestamp", "caller", "logger"})


class LogLine(msgspec.Struct, frozen=True):
    """A line of a node's log. A higher `weight` means that the line is more informative."""

    at_ns: int
    node: str
    file: str
    text: str
    weight: float


class _WrittenValue(NamedTuple):
    key: str
    value: str


def select_log_lines(
    run: RunFiles, incident: Incident, suspect_nodes: Collection[str], steps: Sequence[FaultStep]
) -> list[LogLine]:
    """Returns each node's most telling lines, in the order in which they were logged."""
    lines = _read_messages(run)
    operations = [incident.update] if incident.update else list_counterexample_operations(run)
    written_values = {written for operation in operations for written in _iter_written_values(operation)}
    templates = [_make_template(line.text) for line in lines]
    counts = Counter(templates)
    shared_weights = _weigh_shared_tokens(lines, incident, steps)
    around_restarts = _find_lines_around_restarts(lines, suspect_nodes, steps)
    # For each node and template, the weight and the index of the best line. Of equal lines, the latest is the best.
    best: dict[str, dict[str | _WrittenValue, tuple[float, int]]] = {node: {} for node in run.nodes}
    for index, (line, template) in enumerate(zip(lines, templates, strict=True)):
        factor = _weigh_time(line, incident, steps) * (RESTART_FACTOR if index in around_restarts else 1)
        if not factor and index not in shared_weights:
            continue
        if mentioned := next((written for written in written_values if _mentions_value(line.text, written)), None):
            best[line.node].setdefault(mentioned, (WRITTEN_VALUE_WEIGHT, index))  # when the node got the value
        elif weight := factor * _weigh_text(line) / counts[template] + shared_weights.get(index, 0):
            best[line.node][template] = max(best[line.node].get(template, (0.0, 0)), (weight, index))
    limit = max(MIN_LINES_PER_NODE, MAX_EXCERPT_LINES // max(1, len(best)))
    weights = {index: weight for own in best.values() for weight, index in sorted(own.values())[-limit:]}
    return [
        msgspec.structs.replace(lines[index], text=_shorten_log_line(lines[index].text, written_values), weight=weight)
        for index, weight in sorted(weights.items())
    ]


def pick_quotes(excerpt: Sequence[LogLine], suspect_nodes: Collection[str], violation_ns: int) -> list[LogLine]:
    """Returns the few lines of the suspect nodes that are worth showing next to the story."""
    best_by_template: dict[str, LogLine] = {}
    for line in sorted(excerpt, key=lambda line: -line.weight):
        is_in_time = line.at_ns <= violation_ns + LOG_DELAY_NS or line.weight == WRITTEN_VALUE_WEIGHT
        if is_in_time and line.node in suspect_nodes and line.weight >= MIN_QUOTE_WEIGHT:
            best_by_template.setdefault(_make_template(line.text), line)
    quotes = list(best_by_template.values())[:MAX_QUOTES]
    return [line for line in excerpt if line in quotes]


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


def _read_messages(run: RunFiles) -> list[LogLine]:
    """Returns the lines of all nodes. The sort is stable, so lines that were seen together keep their order."""
    offset_ns = run.log_clock_start_ns
    if offset_ns is None:
        return []
    until_ns = offset_ns + run.end_ns  # Later lines belong to the shutdown.
    lines = [
        LogLine(clock_ns - offset_ns, node, file, text, 0.0)
        for node in run.nodes
        for clock_ns, file, text in read_timestamped_lines(run.folder / "nodes" / node, 0, until_ns)
        if MESSAGE_LINE.match(text)
    ]
    return sorted(lines, key=lambda line: line.at_ns)


def _make_template(text: str) -> str:
    return " ".join(TEMPLATE_WORD.findall(_flatten_json_log_line(text)[:MAX_LINE_LENGTH])[:TEMPLATE_WORDS])


def _weigh_time(line: LogLine, incident: Incident, steps: Sequence[FaultStep]) -> float:
    """Returns 0 for a line outside the story and its context. Times before 0 belong to the first start."""
    start_ns = min([incident.start_ns, *(step.start_ns for step in steps)])
    if not max(0, start_ns - CONTEXT_BEFORE_VIOLATION_NS) <= line.at_ns <= incident.end_ns + CONTEXT_AFTER_VIOLATION_NS:
        return 0.0
    return 1.0 if start_ns - LOG_DELAY_NS <= line.at_ns <= incident.end_ns + LOG_DELAY_NS else CONTEXT_FACTOR


def _find_lines_around_restarts(
    lines: Sequence[LogLine], nodes: Collection[str], steps: Sequence[FaultStep]
) -> set[int]:
    """Returns the indexes of the nodes' last lines before a kill, and of their first lines after it."""
    indexes: set[int] = set()
    for node in nodes:
        own = [index for index, line in enumerate(lines) if line.node == node]
        for step in steps:
            if step.takes_nodes_down and node in step.nodes:
                position = bisect_left(own, step.start_ns, key=lambda index: lines[index].at_ns)
                indexes.update(own[max(0, position - LINES_BEFORE_RESTART) : position + LINES_AFTER_RESTART])
    return indexes


def _weigh_text(line: LogLine) -> float:
    if NETWORK_ERROR.search(line.text) or ROUTINE_KEYWORDS.search(line.text):
        return ROUTINE_FACTOR
    if ERROR_KEYWORDS.search(line.text):
        return ERROR_FACTOR
    # A file in the data folder may hold stored data instead of messages.
    return CONTEXT_FACTOR if line.file.startswith("data/") else 1.0


def _weigh_shared_tokens(lines: Sequence[LogLine], incident: Incident, steps: Sequence[FaultStep]) -> dict[int, float]:
    """Weighs the failed node's lines that share a file name or number with its error. The keys are indexes."""
    error_tokens = _find_tokens(incident.error)
    lost_names = {Path(path).name for step in steps for path in step.lost_files.get(incident.witness, ())}
    error_names = lost_names.intersection(TEMPLATE_WORD.findall(incident.error))
    if not error_tokens and not error_names:
        return {}
    shared = {
        index: (_find_tokens(line.text) & error_tokens) | error_names.intersection(TEMPLATE_WORD.findall(line.text))
        for index, line in enumerate(lines)
        if line.node == incident.witness and line.at_ns <= incident.end_ns + LOG_DELAY_NS
    }
    counts = Counter(token for tokens in shared.values() for token in tokens)
    return {
        index: SHARED_TOKEN_WEIGHT / min(counts[token] for token in tokens)
        for index, tokens in shared.items()
        if tokens
    }


def _find_tokens(text: str) -> set[str]:
    return set(FILE_OR_NUMBER.findall(TIMESTAMP.sub(" ", _flatten_json_log_line(text))))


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
    if not text.startswith("{"):
        return text
    try:
        fields = msgspec.json.decode(text, type=dict[str, Any])
        parts = [str(fields.pop(name)) for name in ("level", "msg", "message") if name in fields]
        parts += [f"{name}={value}" for name, value in fields.items() if name not in HIDDEN_JSON_LOG_FIELDS]
    except JSON_DECODE_ERRORS:
        return text
    return " ".join(parts)

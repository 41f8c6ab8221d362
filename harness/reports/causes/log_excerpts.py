"""Selects the lines of the nodes' logs that are most likely to explain a violation.

The rule: take the lines of the story's window, first those that name the violation's subject, then rare ones, then
routine ones. A line that names the written value or a detail of the node's error also counts if it is older.

Splitbrain does not know a store's log format. So it goes by a line's template, which is the line without its numbers.
A template is *rare* if the node logs it only a few times in the run, and *unusual* if it also has not done so before
the window. Any fault causes elections and broken connections, in many variations, so those lines are never rare.
nodes/log_times.py records the lines' times.
"""

from __future__ import annotations

import re
from collections import Counter, deque
from collections.abc import Collection, Iterable, Iterator, Sequence
from enum import IntEnum
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from splitbrain.harness.nodes.error_lines import (
    ANSI_COLOUR_CODE,
    CRASH_LINE,
    HANDLER_REPORT,
    HANDLER_REPORT_LINES,
    NETWORK_ERROR,
)
from splitbrain.harness.nodes.log_times import read_timestamped_lines
from splitbrain.harness.reports.records import RecordedOperation
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.text.operations import ELLIPSIS, format_value_without_quotes
from splitbrain.harness.util.files import JSON_DECODE_ERRORS
from splitbrain.harness.util.units import MILLISECOND

# A line gets its time when the harness sees it, which may be this much later than it was written.
LOG_DELAY_NS = 100 * MILLISECOND
# A crash handler prints its statistics and advice within this time after its message.
CRASH_REPORT_NS = 500 * MILLISECOND

# The maximum number of log lines that a report shows. Each node gets an equal share, so that a noisy node cannot crowd
# out the others.
MAX_EXCERPT_LINES = 24
MIN_LINES_PER_NODE = 4
MAX_LINE_LENGTH = 260
LOG_TAIL_LINES = 15

MAX_QUOTES = 3
TEMPLATE_WORDS = 12
MAX_EARLIER_ERRORS = 2  # An error is still unusual if it occurs this often before the window.
MAX_RARE_LINES = 8

ERROR_KEYWORDS = re.compile(
    r"warn|error|fail(?!over)|fatal|panic|exception|refus|reject|denied|lost|time.?out|timed out|conflict|abort|discard"
    r"|truncat|corrupt|disconnect|unreach|stale|down\b",
    re.IGNORECASE,
)
ROUTINE_KEYWORDS = re.compile(
    r"election|candidate|follower|campaign|\b(at|higher|lower) term\b|vote|heartbeat|connect|contact|\bpeer\b|\bEOF\b",
    re.IGNORECASE,
)
STATE_KEYWORDS = re.compile(
    r"step\w* down|\b(bec[ao]m\w+|enter\w*|now|elected) (a |the )?(leader|primary|master)",
    re.IGNORECASE,
)
RECOVERY_KEYWORDS = re.compile(
    r"restor|recover|replay|install|repair|truncat|conflict|resync|roll\w* ?back", re.IGNORECASE
)
# Matches a log line that starts a new message: it contains a word and is not indented. An indented line, as in a stack
# trace, only continues the previous message.
MESSAGE_LINE = re.compile(r"\S.*[^\W\d]{2}")
# What runtimes print before and after the frames of a stack. It says nothing without them.
STACK_BOUNDARY = re.compile(
    r"[Ss]tack backtrace:$|note: .*`RUST_BACKTRACE=|Traceback \(most recent call last\):$|goroutine \d+ .*\]:$"
)
TEMPLATE_WORD = re.compile(r"\b[^\W\d]{2,}\b")
TIMESTAMP = re.compile(r"\d{4}[-/]\d\d[-/]\d\dT?|\d+:\d\d:\d\d\S*|\d+(\.\d+){3}(:\d+)?|^\w?\d+[: ]")
FILE_OR_NUMBER = re.compile(r"[\w.-]*\d\d[\w-]*|[\w-]{2,}\.[a-z]{2,}\b")
DISTINCTIVE_KEY = re.compile(r"(?=..).*[^\W\d]")  # A number or a single letter occurs in too many lines.
HIDDEN_JSON_LOG_FIELDS = frozenset({"ts", "time", "timestamp", "caller", "logger"})


class Relevance(IntEnum):
    ROUTINE = 0
    CHANGE_OF_STATE = 1  # routine too, but it says what the node took itself for
    RARE = 2
    RECOVERY = 3  # Rare or not, it says where the node's data came from.
    UNUSUAL = 4
    UNUSUAL_ERROR = 5
    NAMES_KEY = 6
    NAMES_DETAIL = 7  # the written value with its key, or a rare file name or number of the node's error


class LogQuery(msgspec.Struct, frozen=True):
    """The window of a story, and its subject."""

    start_ns: int
    end_ns: int
    nodes: Sequence[str]  # the most suspect first
    keys: Sequence[str] = ()
    operations: Sequence[RecordedOperation] = ()  # for their written values
    error: str = ""  # the message with which the first node has failed
    stopped_ns: int = 0  # when a fault last took that node down before it failed

    def contains_time(self, at_ns: int) -> bool:
        """Times before 0 belong to the first start."""
        return max(0, self.start_ns) <= at_ns <= self.end_ns + LOG_DELAY_NS


class LogLine(msgspec.Struct, frozen=True):
    at_ns: int  # since the start of the run
    node: str
    file: str
    text: str
    relevance: Relevance = Relevance.ROUTINE
    occurrences: int = 1  # of its template, at all nodes in the whole run

    @property
    def rank(self) -> tuple[int, int]:
        """Returns a key that sorts the most telling lines first."""
        return -self.relevance, self.occurrences


class _WrittenValue(NamedTuple):
    key: str
    value: str


def select_log_lines(run: RunFiles, query: LogQuery) -> list[LogLine]:
    """Returns each node's most telling lines, in the order in which they were logged."""
    values = {written for operation in query.operations for written in _iter_written_values(operation)}
    lines = list(_rate_lines(_read_messages(run), query, values))
    limit = max(MIN_LINES_PER_NODE, MAX_EXCERPT_LINES // max(1, len(run.nodes)))
    # Of a line that every start logs, the one from the start that failed is the best.
    ordered = sorted(lines, key=lambda line: line.node in query.nodes[:1] and line.at_ns < query.stopped_ns)
    best = {line for node in run.nodes for line in _pick_best((own for own in ordered if own.node == node), limit)}
    words = [*(written.value for written in values), *query.keys]
    return [replace(line, text=_shorten_log_line(line.text, words)) for line in dict.fromkeys(lines) if line in best]


def pick_quotes(excerpt: Sequence[LogLine], query: LogQuery) -> list[LogLine]:
    """Returns the few lines of the suspect nodes that are worth showing next to the story."""
    telling = (
        line for node in query.nodes for line in excerpt if line.node == node and line.relevance > Relevance.ROUTINE
    )
    quotes = _pick_best(telling, MAX_QUOTES)
    return [line for line in excerpt if line in quotes]


def _pick_best(lines: Iterable[LogLine], count: int) -> list[LogLine]:
    """Returns lines with different templates. Of equal lines, the first is the best."""
    best: dict[str, LogLine] = {}
    for line in sorted(lines, key=lambda line: line.rank):
        best.setdefault(_make_template(line.text), line)
        if len(best) == count:
            break
    return list(best.values())


def _rate_lines(lines: Sequence[LogLine], query: LogQuery, values: Collection[_WrittenValue]) -> Iterator[LogLine]:
    """Yields the lines that count, with their relevance."""
    templated = [(line, _make_template(line.text)) for line in lines]
    totals = Counter(template for _, template in templated)
    counts = Counter((line.node, template) for line, template in templated)
    earlier = Counter((line.node, template) for line, template in templated if line.at_ns < query.start_ns)
    of_first_start = {template for line, template in templated if line.at_ns < 0}
    in_time = [line for line in lines if 0 <= line.at_ns <= query.end_ns + LOG_DELAY_NS]
    detailed = {*_find_lines_about_values(in_time, values), *_find_lines_about_error(in_time, query)}
    keys = [key for key in query.keys if DISTINCTIVE_KEY.match(key)]
    for line, template in templated:
        if line in detailed:
            relevance = Relevance.NAMES_DETAIL
        elif not query.contains_time(line.at_ns):
            continue
        elif any(_find_word(line.text, key) for key in keys):
            relevance = Relevance.NAMES_KEY
        else:
            is_rare = template not in of_first_start and counts[line.node, template] <= MAX_RARE_LINES
            relevance = _rate_by_rarity(line.text, earlier[line.node, template], is_rare=is_rare)
        yield replace(line, relevance=relevance, occurrences=totals[template])


def _rate_by_rarity(text: str, earlier_count: int, *, is_rare: bool) -> Relevance:
    is_noise = " " not in text or NETWORK_ERROR.search(text)
    if RECOVERY_KEYWORDS.search(text) and not is_noise:
        relevance = Relevance.RECOVERY
    elif STATE_KEYWORDS.search(text):
        return Relevance.CHANGE_OF_STATE
    elif is_noise or not is_rare or ROUTINE_KEYWORDS.search(text):
        return Relevance.ROUTINE
    else:
        relevance = Relevance.RARE
    if is_rare and earlier_count <= MAX_EARLIER_ERRORS and ERROR_KEYWORDS.search(text):
        return Relevance.UNUSUAL_ERROR
    return Relevance.UNUSUAL if is_rare and not earlier_count else relevance


def _find_lines_about_values(lines: Sequence[LogLine], values: Collection[_WrittenValue]) -> Iterable[LogLine]:
    """Returns each node's first line about each value."""
    first: dict[tuple[str, _WrittenValue], LogLine] = {}
    for written in values:
        for line in lines:
            if written.key in line.text and all(_find_word(TIMESTAMP.sub(" ", line.text), word) for word in written):
                first.setdefault((line.node, written), line)
    return first.values()


def _find_lines_about_error(lines: Sequence[LogLine], query: LogQuery) -> Iterator[LogLine]:
    """Yields the failed node's error, and its lines that share a rare file name or number with it."""
    if not query.error:
        return
    own = [line for line in lines if line.node in query.nodes[:1]]
    for line in own:
        is_message = query.error in line.text or query.error.endswith(line.text) or _is_crash_message(line.text)
        if is_message and query.contains_time(line.at_ns):
            yield line
    for token in _find_tokens(query.error):
        sharing = [line for line in own if token in line.text and token in _find_tokens(line.text)]
        if len(sharing) <= MAX_RARE_LINES:
            yield from sharing


def read_log_tail(node_folder: Path) -> list[str]:
    """Returns the last lines of a node's log files, after the message of a crash if they leave that out."""
    lines: list[str] = []
    for path in sorted(node_folder.glob("*.log")):
        with path.open(encoding="utf-8", errors="replace") as file:
            lines += [ANSI_COLOUR_CODE.sub("", line.rstrip("\n")) for line in deque(file, HANDLER_REPORT_LINES)]
    crashes = [line for line in lines[:-LOG_TAIL_LINES] if _is_crash_message(line)]
    tail = lines[-LOG_TAIL_LINES:]
    return [crashes[0], ELLIPSIS, *tail] if crashes else tail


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
    lines = []
    for node in run.nodes:
        report_ends_ns: dict[str, int] = {}  # by file
        for clock_ns, file, raw in read_timestamped_lines(run.folder / "nodes" / node, 0, until_ns):
            text = _flatten_json_log_line(ANSI_COLOUR_CODE.sub("", raw))
            if MESSAGE_LINE.match(text) and not STACK_BOUNDARY.match(text) and clock_ns >= report_ends_ns.get(file, 0):
                lines.append(LogLine(clock_ns - offset_ns, node, file, text))
                if _is_crash_message(text) and not text.endswith(":"):  # After a colon, the message continues.
                    report_ends_ns[file] = clock_ns + CRASH_REPORT_NS
    return sorted(lines, key=lambda line: line.at_ns)


def _is_crash_message(text: str) -> bool:
    return bool(CRASH_LINE.search(text) or HANDLER_REPORT.search(text))


def _make_template(text: str) -> str:
    return " ".join(TEMPLATE_WORD.findall(text[:MAX_LINE_LENGTH])[:TEMPLATE_WORDS])


def _find_tokens(text: str) -> set[str]:
    return set(FILE_OR_NUMBER.findall(TIMESTAMP.sub(" ", _flatten_json_log_line(text))))


def _find_word(text: str, word: str) -> re.Match[str] | None:
    return re.search(rf"(?<!\w){re.escape(word)}(?!\w)", text) if word in text else None


def _shorten_log_line(text: str, words: Sequence[str]) -> str:
    """Keeps the beginning of a long line, and the text around one of the words if that comes later."""
    if len(text) <= MAX_LINE_LENGTH:
        return text
    offsets = (text.rfind(word) for word in words if _find_word(text, word))
    half = MAX_LINE_LENGTH // 2
    excerpt_start = max(offsets, default=0) - half // 2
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

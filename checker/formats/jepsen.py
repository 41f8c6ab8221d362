"""Histories of Jepsen: EDN in its many shapes, and lines of columns, in its `history.txt` and in its logs."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from functools import lru_cache, partial
from typing import Any, BinaryIO

from msgspec import UNSET

from ..history import FAIL, INFO, INVOKE, NEMESIS, OK, TYPES, History, HistoryError
from ..models.base import is_integer
from ..models.registers import Register
from ..values import short_repr
from .edn import EdnError, quote_string, read_first_form, read_forms, to_edn
from .fast_reader import FastEvent, FastPairing, FastPathError
from .jsonl import decode_block, to_fast_event
from .reading import OTHER_LOG_LINE, NumberedEvents, TornError, is_transaction, numbered_lines, strip_keywords
from .source import Source
from .writing import (
    can_write_keys_as_pairs,
    describe_losses,
    iter_events,
    renumber_processes,
    with_step_names,
    without_failures,
)


def read_edn_events(text: str) -> NumberedEvents:
    """EDN maps, in a vector or list or one after the other. Raises `HistoryError`, `TornError`."""
    try:
        yield from read_forms(text)
    except EdnError as error:
        if error.at_end:
            raise TornError(error.line, str(error)) from None
        raise HistoryError(f"not EDN: {error}", error.line) from None


_WORD = r'[^\s,{}\[\]()"\\;#]+'
_NAMES = ("type", "process", "f", "node", "op", "workload")
_CLOSING = {"[": "]", "(": ")"}
_NOTHING_MORE = "\n"
"""What no line ends with: the vector is closed, and a line after it is for the general reader."""
_TAG = "#jepsen.history.Op"


def read_edn_fast(source: Source) -> History:
    """Reads a usual history: one map a line, alone or in one vector or list.

    Raises `DoubtfulError` where the general reader has to look.
    """
    pairing = FastPairing()
    awaited = ""  # what closes the vector or list that began in the first line
    first, begun = 1, False
    for block in source.blocks():
        try:
            lines = block.decode().split("\n")
        except UnicodeDecodeError:
            raise FastPathError from None
        if b"\0" in block:
            raise FastPathError
        texts, numbers = [], []
        for number, line in enumerate(lines, first):
            text = line.strip()
            if not text or text[0] == ";":
                continue
            if not begun:
                begun = True
                awaited = _CLOSING.get(text[0], "")
                text = text[1:] if awaited else text
            if awaited:
                text = text.rstrip(" ,")
                if text.endswith(awaited):
                    awaited, text = _NOTHING_MORE, text[:-1].rstrip(" ,")
                elif awaited == _NOTHING_MORE:
                    raise FastPathError
            if text or not awaited:
                texts.append(text.strip().removeprefix(_TAG))
                numbers.append(number)
        pairing.add_events(_events(texts), numbers)
        first += len(lines) - 1
    if awaited not in {"", _NOTHING_MORE}:
        raise FastPathError
    return pairing.finish()


_ODD = re.compile(r"[#\\(;]")


def _events(lines: Sequence[str]) -> list[FastEvent]:
    """The events of lines. Those with characters, comments, tags, sets, lists or inner maps are read one by one."""
    text = "".join(lines)
    odd = {
        place: _general_event(line)
        for place, line in enumerate(lines if text.count("{") > len(lines) or _ODD.search(text) else ())
        if line.rfind("{") > 0 or _ODD.search(line)
    }
    usual = [line for place, line in enumerate(lines) if place not in odd] if odd else lines
    events = _usual_events(usual) if usual else []
    for place, event in odd.items():
        events.insert(place, event)
    for event in events:
        if event.f is UNSET and event.type == INVOKE and event.process != NEMESIS:
            if not is_transaction(event.value):
                raise FastPathError
            event.f = "txn"  # as in Elle's histories
    return events


_INSIDE = r"[^\s\0,\[\]{}()]"
_WORDS = re.compile(rf"([{{,:A-Za-z] ?:?{_INSIDE}*+ ?(?::{_INSIDE}++)?)")
"""Keywords and symbols; with the bracket or comma before it, a keyword is the name of a field."""
_AS_JSON = {"nil": "null", "true": "true", "false": "false"}


def _usual_events(lines: Sequence[str]) -> list[FastEvent]:
    """The events of lines that become JSON if words get quotes, and colons and commas stand where JSON has them.

    What is no usual EDN becomes no JSON. Strings are taken out meanwhile, so that they stay as they are.
    """
    parts = "\n".join(lines).split('"')
    texts = _WORDS.split("\0".join(parts[::2]))
    texts[1::2] = map(_as_json, texts[1::2])
    parts[::2] = "".join(texts).replace('"time":-1', '"time":null').replace(" ", ",").split("\0")
    return decode_block('"'.join(parts).encode(), len(lines))


@lru_cache(1 << 14)
def _as_json(text: str) -> str:
    words = text.strip("{, ").split(" ")
    if text[0] not in "{,":
        return ",".join(_AS_JSON.get(word, f'"{word}"') for word in words) + ("," if text[-1] == " " else "")
    if not words[0].startswith(":"):
        return text.replace(" ", "")  # a comma between other things
    name = words[0][1:]
    values = (word.removeprefix(":") if name in _NAMES else word for word in words[1:])
    return f'{text[0]}"{name}":' + "".join(f'"{value}"' for value in values)


def _general_event(line: str) -> FastEvent:
    """The event in a line, read in the general way. Raises `DoubtfulError` where a field of it is not of the usual kind."""
    try:
        ((_, form),) = read_forms(f"[{line}\n]")
        return to_fast_event(strip_keywords(form))
    except (ValueError, AttributeError, RecursionError):
        raise FastPathError from None


_KEYWORD = re.compile(_WORD)


def write_edn(history: History, file: BinaryIO) -> list[str]:
    """Writes a history as Jepsen's tools read it, a map a line; keys become [key value] where that is read back."""
    paired = can_write_keys_as_pairs(history)
    order = dict.fromkeys(("index", "time", "type", "process", "f", "key", "value"))
    for number, event in enumerate(iter_events(history, echo=True)):
        event = {**order, "index": event.pop("i", number), "time": event.pop("t", -1), **event}
        f, key = event["f"], event["key"]
        value = with_step_names(f, event["value"], keywords=True)
        event |= {"type": f":{event['type']}", "f": f":{f}" if _KEYWORD.fullmatch(f) else f}
        event["value"] = [key, value] if paired else value
        if paired or key is None:
            del event["key"]
        entries = ", ".join(f"{_keyword(name)} {to_edn(part)}" for name, part in event.items())
        file.write(f"{{{entries}}}\n".encode())
    return []


def _keyword(name: str) -> str:
    """Writes the name of a field as a keyword, or as a string if no keyword can hold it."""
    return f":{name}" if _KEYWORD.fullmatch(name) else quote_string(name)


def write_kv_log(history: History, file: BinaryIO) -> list[str]:
    """Writes a log as Porcupine's key-value tests read it: strings only, a missing key is the empty one, and all have quotes.

    Operations that failed are left out, and gets that were never answered: Porcupine would take them for gets of the empty string.
    """
    name = "porcupine-kv"
    history, warnings = without_failures(history, name)
    for event in iter_events(History(op for op in history if op.type == OK or op.f != "get"), echo=True):
        kind, f, key, value = (event.get(part) for part in ("type", "f", "key", "value"))
        if not isinstance(key, str) or not isinstance(value, str | None) or f not in {"get", "put", "append"}:
            raise HistoryError(
                f"{name} can't hold {f} of key {key!r} with {value!r}: expected get, put or append of strings"
            )
        told = "nil" if kind == INVOKE and f == "get" else quote_string(value or "")
        line = f"{{:process {event['process']}, :type :{kind}, :f :{f}, :key {quote_string(key)}, :value {told}}}\n".encode()
        if len(line) > _LONGEST:
            raise HistoryError(
                f"{name} holds lines of {_LONGEST:,} bytes at most, which {f} of key {short_repr(key)} exceeds"
            )
        if kind != INFO:
            file.write(line)
    return warnings


_LONGEST = 4096
"""Porcupine's tests stop at longer lines."""


_LEVEL = r"\b(?:INFO|WARN|DEBUG|ERROR)\b"
_LOGGER = r"jepsen\.(?:util|print)"
LOG_START = re.compile(rf"^(?:[^\[{{(]*|[0-9][0-9-]* [0-9:,.]+\{{\w+\}}\s+){_LEVEL}")
"""How a line of a log begins: in the file of a run with its time and {GMT}, on the console with the level."""
_LOG_LINE = re.compile(
    rf"^.*?{_LEVEL}.*?(?: - (?:{_LOGGER}:? )?|\b{_LOGGER}:? (?:- )?)(?P<process>-?[0-9]+|:nemesis)\s+:(?P<rest>\S(?s:.*))$"
)
_SPEAKS_OF_AN_EVENT = re.compile(rf"^.*?{_LEVEL}.*?(?:\b{_LOGGER}\b| - ).*?:(?:invoke|ok|fail|info)\s")
COLUMNS_START = re.compile(rf"^\s*:?[\w.-]+\s+:(?:{'|'.join(TYPES)})\s+:?[^\s:]")
"""How a line of a `history.txt` begins."""
_COLUMNS = re.compile(r"^\s*:?(?P<process>[\w.-]+)\s+:(?P<rest>\S(?s:.*))$")
_WITH_ERROR = re.compile(r"\s:(?:fail|info)(?:(?:\t[^\t]*){3}| )")


def _whole_lines(text: str, start: re.Pattern[str]) -> Iterator[tuple[int, str, bool]]:
    """The lines, each with the further lines of its error: messages of databases have several."""
    first, whole, last = 1, "", False
    for number, line, last in numbered_lines(text):  # noqa: B007 - the last one counts
        if not start.match(line) and _WITH_ERROR.search(whole):
            whole = f"{whole.removesuffix(chr(13))}\n{line}"
            continue
        if number > 1:
            yield first, whole, False
        first, whole = number, line
    yield first, whole, last


def read_log_events(text: str) -> NumberedEvents:
    """Log lines such as `INFO  jepsen.util - 0 :invoke :read nil`; other lines are `OTHER_LOG_LINE`.

    With the thread, as Jepsen writes them since 0.1: `INFO [time] jepsen worker 0 - jepsen.util 0 :invoke :read nil` on the
    console, `time{GMT} INFO [jepsen worker 0] jepsen.util: 0 :invoke :read nil` in the file of a run.
    """
    found = False
    for number, line, last in _whole_lines(text, LOG_START):
        match = _LOG_LINE.match(line)
        if match is None or match["process"] == f":{NEMESIS}":
            if last and not line.endswith("\n") and LOG_START.match(line):
                raise TornError(number, f"expected a whole log line, this is {line[:40]!r}")
            if match is None and _SPEAKS_OF_AN_EVENT.match(line):
                raise HistoryError(
                    f"a line with an event that can't be read, expected 'jepsen.util - 0 :invoke :read nil', this is {line[:80]!r}",
                    number,
                )
            if line.strip():
                yield number, OTHER_LOG_LINE if match is None else {"process": NEMESIS}
            continue
        found = True
        yield number, _event(match, number, last=last)
    if text.strip() and not found:
        raise HistoryError(
            "no event in the whole log, expected lines such as 'INFO  jepsen.util - 0 :invoke :read nil'", 1
        )


def read_txt_events(text: str) -> NumberedEvents:
    """The lines of a `history.txt`, such as `0 :invoke :read nil`: process, type, function, value and maybe an error."""
    for number, line, last in _whole_lines(text, COLUMNS_START):
        if not line.strip():
            continue
        match = _COLUMNS.match(line)
        if match is None:
            what = f"expected a process, a type, a function and a value, such as '0 :invoke :read nil', this is {line[:40]!r}"
            raise TornError(number, what) if last else HistoryError(what, number)
        if match["process"] == NEMESIS:
            yield number, {"process": NEMESIS}
        else:
            yield number, _event(match, number, last=last)


def _event(match: re.Match[str], number: int, *, last: bool) -> dict[str, Any]:
    process = match["process"]
    try:
        kind, f, value, error = _parts_of(match["rest"])
    except (EdnError, ValueError):
        what = f"expected ':type :f value' after the process, this is {match['rest'][:40]!r}"
        raise (TornError(number, what) if last else HistoryError(what, number)) from None
    event = {
        "process": int(process) if re.fullmatch("-?[0-9]+", process) else process,
        "type": kind,
        "f": f,
        "value": value,
    }
    return {**event, "error": error} if error else event


def _parts_of(text: str) -> tuple[str, str, Any, str]:
    """Type, function, value and error of an event. Raises `ValueError` where there are fewer than three, `EdnError`.

    Jepsen writes tabs between them, and no value has one. Where these became spaces, the error is what follows the value.
    """
    tabs = text.count("\t") > 1
    kind, f, told, *error = text.split("\t", 3) if tabs else text.split(None, 2)
    value, more = read_first_form(told)
    if more.strip() and (tabs or kind in {INVOKE, OK}):
        raise ValueError
    return kind.strip(), f.strip(), value, "".join([more, *error]).strip()


def _write_lines(history: History, file: BinaryIO, name: str, before: str) -> list[str]:
    """Writes such lines, each with some text before it, and says what is lost."""
    paired = can_write_keys_as_pairs(history)
    if not paired and history.columns.key.any():
        raise HistoryError(f"{name} can hold keys only if every operation has one and reads have no other value")
    history, renamed = renumber_processes(history, name)
    for event in iter_events(history, echo=True):
        process, f = event["process"], event["f"]
        if not _KEYWORD.fullmatch(f):
            raise HistoryError(f"{name} can't hold the function {f!r}")
        value = with_step_names(f, event.get("value"), keywords=True)
        told = to_edn([event["key"], value] if paired else value)
        file.write(f"{before}{process}\t:{event['type']}\t:{f}\t{told}\n".encode())
    return [*describe_losses(history, name), *renamed]


def write_log(history: History, file: BinaryIO) -> list[str]:
    """Writes the lines of a log; one of a register is written as Porcupine's tests read it.

    These take a failed cas for one that met another value, and know no other failures: what failed otherwise would stay open.
    """
    register = Register()
    write = partial(_write_lines, name="jepsen-log", before="INFO  jepsen.util - ")
    if not register.functions.issuperset(history.functions()):
        return write(history, file)
    kept = History(op for op in history if op.type != FAIL or register.observes(op))
    told = write(kept, file)
    if len(kept) < len(history):
        told.append(f"jepsen-log: {len(history) - len(kept):,} failed operations are left out, which changes nothing")
    values = (each for op in kept for each in (op.value if op.f == "cas" else (op.value, op.result)))
    if not all(each is None or (is_integer(each) and each >= 0) for each in values):
        told.append("jepsen-log: Porcupine's tests read only values that are whole numbers from 0, and skip all others")
    return told


write_txt = partial(_write_lines, name="jepsen-txt", before="")

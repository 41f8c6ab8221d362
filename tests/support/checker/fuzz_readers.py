"""Compares the fast reader with the general one on random files, of which many are damaged.

    .venv-selftest/bin/python -m tests.support.checker.fuzz_readers SECONDS [FIRST_SEED]

That command compiles the scanner with numba's bounds checks. The gate interprets it, which checks bounds too.
"""

import json
import os
import sys
import time
from collections import Counter
from itertools import count
from random import Random
from unittest.mock import patch

from splitbrain.checker.formats import history_loader, source
from splitbrain.checker.formats.edn import to_edn
from splitbrain.checker.formats.fast import reader, scanner
from splitbrain.checker.history import HistoryError
from splitbrain.checker.value_interning import freeze

NUMBERS = [
    sign * 2**power + step for power in (0, 5, 7, 8, 15, 16, 31, 32, 62, 64) for sign in (1, -1) for step in (-1, 0, 1)
]
STRINGS = [
    "",
    "a",
    ":a",
    "::a",
    "nil",
    "1",
    'a"b',
    "x 1 y",
    "\\",
    ";",
    "{",
    "]",
    "é",
    "\x07",
    "\t",
    "😀",
    "\u2003",
    "send",
]
STRINGS += ["x" * length for length in (31, 32, 255, 256)]
SCALARS = [None, None, True, False, 1, 2, 1.0, 0.5, -0.0, 1e20, *NUMBERS, *STRINGS]
STEPS = [[":append", 1, 2], [":r", 1, None], [":r", 1, [1, 2]], ["w", 3, 1], ["send", 1, 2]]
FIELDS = {
    "key": ["k", 1, 1.0, True, None, [1], [1, 2]],
    "error": [None, ":timeout", [":timeout", "no answer"], "x", {"a": 1}, 1.5],
    "node": ["n1", ":n2", "::n", None, 5, "", "é\n"],
    "op": ["o1", None, ""],
    "workload": ["register", "", None],
    "worker": [1, "w"],
    "final": [True, 1, None],
    "attempts": [[{"t": 1.5}], None],
    "f": ["read", None, ":write", 3],
    "process": ["nemesis", ":nemesis", "alice", "", True, -1, 1 << 70, None, 1.0],
    "client": [1, ":c"],
    "type": ["ok", "started", ":ok", None, "call"],
    "time": [-1, 5, None, 7.5, True, 1 << 70, 2**53 - 1, 2**63 - 1],
    "t": [0, 9, None, -3, -1],
    "index": [0, 100, None, "1", 2.0, -7],
    "i": [0, 100, None],
    "etag": ["a", None, [1], 2.5],
    "register": ["r"],
    "result": [1, "ok"],
    "timestamp": [1700000000.1234567, 3],
    ":value": [4],
    "note": [{"value": 1, "t": 2}],
}
SPLINTERS = [b"", *(bytes([byte]) for byte in b'{}[]()",:;#\\ \t\r\n\0\x01\x1c09n-.e\xff')]
SPLINTERS += [b"#_", b"#{", b"#tag ", b"##NaN", b"NaN", b"1N", b"+1", b"007", b"-0", b"\\a", b"\\ud83d", b"\\u0061"]
SPLINTERS += [b"nil", b"null", b"true", b"\xc2\xa0", b"\xe2\x80\x83", b"\t\t", b" a b", b"[" * 40, b'"t":1,', b":t 1 "]
LOG_PREFIXES = [
    "INFO  jepsen.util - ",
    "INFO [2020-01-01 10:00:00,001] jepsen worker 3 - jepsen.util ",
    "2020-01-01 10:00:00,001{GMT}\tINFO\t[jepsen worker 3] jepsen.print: ",
]
OTHER_LINES = ["", " ", "; so", "INFO  jepsen.core - Run complete", "\tat clojure.lang.AFn", "0\t:invoke\t:read\tnil"]
FORMATS = ("jsonl", "edn", "jepsen-log", "jepsen-txt")


def draw_value(rng, *, is_edn, depth=0):
    kind = rng.random()
    if kind < 0.55 or depth > 2:
        return "y" * 2**16 if rng.random() < 0.0002 else rng.choice(SCALARS)
    if kind < 0.6:
        return [rng.randrange(3) for _ in range(2**16 if rng.random() < 0.002 else rng.choice([15, 16, 40]))]
    items = [draw_value(rng, is_edn=is_edn, depth=depth + 1) for _ in range(rng.randrange(4))]
    if kind < 0.85:
        return items
    if kind < 0.9 and is_edn:
        return {rng.choice([*SCALARS, (1, 2)]) for _ in items}
    if kind < 0.91:
        return dict.fromkeys(map(str, range(17)), 1)
    return {rng.choice([*STRINGS, *((1, None, (1, 2)) if is_edn else ())]): item for item in items}


def draw_events(rng, format_name):
    def draw_steps():
        return rng.choices(STEPS, k=rng.randrange(4))

    draw = rng.choice(
        [
            lambda: draw_value(rng, is_edn=format_name != "jsonl"),
            lambda: draw_value(rng, is_edn=format_name != "jsonl"),
            lambda: rng.choice([None, 0, 1, [0, 1]]),
            lambda: [rng.choice([7, 7, 7, 7, "k"]), rng.choice([None, None, 1, [1, 2]])],
            lambda: [7, draw_steps()] if rng.random() < 0.03 else draw_steps(),
        ]
    )
    index_name, time_name = rng.choice([("i", "t"), ("index", "time")])
    start, step = rng.choice([(0, 10**6), (0, 50), (1_700_000_000_000, 3)])
    shared = rng.choice([{}, {}, {}, {"worker": 1, "workload": "register", "op": "o"}])
    pending, events = {}, []
    for index in range(rng.randrange(1, 14)):
        process = rng.choice([0, 1, 20, 70_000, "nemesis", *(["alice"] if format_name != "jepsen-log" else [])])
        if process in pending:
            event = pending.pop(process) | {"type": rng.choice(["ok", "ok", "fail", "info"])}
            event["value"] = rng.choice([event["value"], draw()])
        else:
            event = pending[process] = {"type": "invoke", "f": rng.choice(["write", "cas", "read"]), "value": draw()}
        events.append({index_name: index, time_name: start + index * step, "process": process, **event, **shared})
    for _ in range(rng.choice([0, 0, 1, 2])):
        name = rng.choice(list(FIELDS))
        rng.choice(events)[name] = rng.choice(FIELDS[name])
    missing = rng.choice([None] * 12 + ["f", index_name, time_name, "value", "process"])
    return [{name: value for name, value in event.items() if name != missing} for event in events]


def format_lines(rng, events, format_name):
    def label(value):
        return f":{value}" if isinstance(value, str) and value.isalpha() else to_edn(value)

    if format_name == "jsonl":
        separators, is_ascii = rng.choice([(",", ":"), (", ", ": "), (" ,", " :")]), rng.random() < 0.5
        return [json.dumps(event, separators=separators, ensure_ascii=is_ascii) for event in events]
    if format_name == "edn":
        tag, comma = rng.choice(["", "", " ", "#jepsen.history.Op"]), rng.choice([", ", " "])
        pairs = [
            [
                (name, label(value) if name in {"type", "f", "process"} else to_edn(value))
                for name, value in event.items()
            ]
            for event in events
        ]
        lines = [tag + "{" + comma.join(f":{name} {value}" for name, value in each) + "}" for each in pairs]
        opener, closer = rng.choice([("", "")] * 4 + [("[", "]"), ("(", "\n)"), ("[\n", "] ; end"), ("[", "")])
        return (opener + "\n".join(lines) + closer).split("\n")
    prefix, space = (
        rng.choice(LOG_PREFIXES) if format_name == "jepsen-log" else "",
        rng.choice(["\t", "\t", "  ", " \t"]),
    )
    lines = []
    for event in events:
        error = ["no leader"] if event["type"] in ("fail", "info") and rng.random() < 0.3 else []
        cells = [*(label(event.get(name)) for name in ("process", "type", "f")), to_edn(event.get("value")), *error]
        lines.append(prefix + space.join(cells))
    return lines


def draw_file(rng, format_name):
    lines = [line.encode() for line in format_lines(rng, draw_events(rng, format_name), format_name)]
    for _ in range(rng.choice([0, 0, 1, 1, 2])):
        number = rng.randrange(len(lines))
        line, kind = lines[number], rng.random()
        if kind < 0.7:
            cut = rng.randrange(len(line) + 1) if rng.random() < 0.5 else max(0, len(line) - rng.randrange(15))
            lines[number] = line[:cut] + rng.choice(SPLINTERS) + line[cut + rng.choice([0, 0, 1, 3, 999]) :]
        else:
            lines.insert(number, rng.choice(OTHER_LINES).encode() if kind < 0.95 else rng.choice(lines))
    newline = rng.choice([b"\n"] * 5 + [b"\r\n"])
    return newline.join(lines) + rng.choice([newline] * 5 + [b"", b"\n\n"])


def describe_reading(data, format_name):
    """Returns all that a check could notice, or the error's message."""
    try:
        history = history_loader.load_from_bytes(data, format_name)
        values = history.columns.values
    except HistoryError as error:
        return str(error)
    assert all(values.find_code(values[code]) == code for code in range(len(values))), "equal values differ"
    operations = [[freeze_unordered(getattr(op, name)) for name in op.__struct_fields__] for op in history]
    return operations, history.ignored, history.warnings, history.final_indexes, history.has_separate_results


def freeze_unordered(value):
    """`freeze` sorts by `repr`, in which 1 and 1.0 differ. A table of values returns whichever it stored first."""
    if isinstance(value, dict):
        return "map", frozenset((freeze(key), freeze_unordered(item)) for key, item in value.items())
    if isinstance(value, list | tuple):
        return tuple(map(freeze_unordered, value))
    return frozenset(value) if isinstance(value, set) else freeze(value)


def read_fast(data, format_name, *, uses_scanner=True):
    """Returns whether the fast reader has accepted the file, and `describe_reading`."""
    general = history_loader.read_history_with_general_parser
    sizes = dict.fromkeys(reader._SIZES_TO_SCAN, (0, 0) if uses_scanner else (len(data), len(data)))
    with (
        patch.dict(reader._SIZES_TO_SCAN, sizes),
        patch.object(history_loader, general.__name__, wraps=general) as fallback,
    ):
        reading = describe_reading(data, format_name)
    return not fallback.called and not isinstance(reading, str), reading


def compare_readers(data, format_name):
    """Asserts that the readers agree. Returns whether the scanner's way has accepted the file."""
    with patch.object(history_loader, "DIALECTS", ()):
        expected = describe_reading(data, format_name)
    if format_name == "jsonl":
        assert read_fast(data, format_name, uses_scanner=False)[1] == expected, data
    is_accepted, reading = read_fast(data, format_name)
    assert reading == expected, data
    return is_accepted


def try_seed(seed):
    rng = Random(seed)
    format_name = rng.choice(FORMATS)
    data = draw_file(rng, format_name)
    with patch.object(source, "BLOCK_BYTES", rng.choice([300, 1 << 20]) if len(data) < 10_000 else 1 << 20):
        return format_name, compare_readers(data, format_name)


def main(seconds, first_seed=0):
    os.environ["NUMBA_BOUNDSCHECK"] = "1"
    import numba

    from splitbrain.checker.machine_code.compiler import register_callees

    register_callees(scanner._scan.function)
    scanner._scan = numba.njit(scanner._scan.function)
    scanner.is_compiled = lambda: True
    tally, deadline = Counter(), time.monotonic() + seconds
    for seed in count(first_seed):
        try:
            format_name, is_accepted = try_seed(seed)
            tally[f"{format_name} {'accepted' if is_accepted else 'refused'}"] += 1
        except Exception as error:  # noqa: BLE001 - The search goes on.
            tally["FAILED"] += 1
            print(f"seed {seed}: {type(error).__name__}: {str(error)[:300]}", flush=True)
        if time.monotonic() > deadline:
            print(dict(sorted(tally.items())))
            return int(bool(tally["FAILED"]))
    return 1


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))

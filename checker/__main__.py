"""`python -m checker FILE --model M`: checks a history file without the rest of the product."""

from __future__ import annotations

import argparse
import os
import sys
from pathlib import Path

import msgspec

from .budget import Budget
from .check import Interrupted
from .command import ORDERS, check_file, parse_initial_value, parse_memory_size, recheck_whole_file, resolve_model
from .formats.files import FORMATS
from .history import HistoryError
from .models.base import ModelError
from .models.catalog import MODELS
from .printable import (
    escape_controls,
    escape_json_controls,
    escape_single_line,
    escape_unencodable_output,
    print_to_stderr,
)
from .tail import FollowOptions, follow_file
from .verdict import INVALID, VALID, Verdict

_STATUS = {VALID: 0, INVALID: 1}
_OPTIONS = ("meaning", "consistency", "linearizable", "linearizable_keys", "negative_balances")
_UNKNOWN = 3
_USAGE = 2


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m checker", description="Checks whether a history is linearizable.")
    parser.add_argument("file", help="the history, or a folder that has one")
    parser.add_argument(
        "--model",
        help=f"one of {', '.join(MODELS)}, or FILE.py:Name for your own; default: chosen by the functions in the history",
    )
    parser.add_argument("--workload", help="check only this workload")
    parser.add_argument("--init", help="the initial value: JSON, nil, or unknown (any value); default: the model's")
    parser.add_argument(
        "--meaning", help="what results or fields mean if the history leaves that open, such as add=old"
    )
    parser.add_argument("--format", choices=list(FORMATS), help="default: recognized by the content")
    parser.add_argument(
        "--consistency", help="the consistency model for transactions, by Elle's name; default: strict-serializable"
    )
    parser.add_argument(
        "--linearizable-keys",
        action="store_true",
        help="assume that each key of list-append and rw-register is linearizable by itself",
    )
    parser.add_argument(
        "--linearizable",
        action="store_true",
        help="require linearizability where Jepsen's checkers require less (set-full, bank, total-queue, comments)",
    )
    parser.add_argument("--negative-balances", action="store_true", help="allow negative balances in a bank")
    parser.add_argument(
        "--seconds",
        "--budget",
        type=float,
        default=60.0,
        help="stop after this many seconds, reading included; the verdict is then unknown",
    )
    parser.add_argument("--memory", default="1GiB", help="memory for reading the history, and as much for the search")
    parser.add_argument("--steps", type=int, help="stop after this many steps: the same verdict on every machine")
    parser.add_argument("--workers", type=int, help="processes that check keys in parallel; default: one per core")
    parser.add_argument("--witness", help="write the order that proves a valid history to this file")
    parser.add_argument(
        "--follow", action="store_true", help="keep reading while the file grows, until the verdict is certain"
    )
    parser.add_argument(
        "--idle", type=float, default=5.0, help="with --follow: stop when the file has not grown for this many seconds"
    )
    parser.add_argument("--parent", type=int, help="with --follow: stop when the process with this number ends")
    parser.add_argument("--order", choices=ORDERS, help="what to trust if times contradict the order of the events")
    parser.add_argument("--allow-torn-tail", action="store_true", help="ignore an incomplete last line")
    parser.add_argument("--json", action="store_true", help="print the whole verdict as one JSON object")
    return parser


def main(arguments: list[str] | None = None) -> int:
    """Prints the verdict and returns the exit status: 0 valid, 1 invalid, 2 usage or bad input, 3 unknown."""
    given = _parser().parse_args(arguments)
    escape_unencodable_output()
    for name, number in (("seconds", given.seconds), ("steps", given.steps)):
        if number is not None and not number > 0:
            return _refused(f"--{name} must be a number above 0, not {number:g}")
    try:
        verdict, interrupted = _verdict(given)
    except OSError as error:
        written = given.witness is not None and error.filename == given.witness
        return _refused(f"cannot {f'write {given.witness}' if written else f'read {given.file}'}: {error.strerror}")
    except HistoryError as error:
        return _refused(f"{given.file}: {error}")
    except ModelError as error:
        return _refused(str(error))
    for warning in verdict.warnings:
        print_to_stderr(f"{given.file}: {warning}")
    if given.json:
        _print(escape_json_controls(msgspec.json.encode(verdict.as_dict()).decode()))
    else:
        reason = f": {verdict.reason}" if verdict.reason else ""
        _print(f"{verdict.verdict}{escape_controls(reason)}")
        for ignored in verdict.ignored_lines():
            _print(f"ignored: {escape_single_line(ignored)}")
        _print(f"{verdict.operations:,} operations, {verdict.way}, {verdict.took()}")
    return _UNKNOWN if interrupted and verdict.verdict != INVALID else _STATUS.get(verdict.verdict, _UNKNOWN)


def _verdict(given: argparse.Namespace) -> tuple[Verdict, bool]:
    """The verdict, and whether Ctrl-C cut it short."""
    init = None if given.init is None else parse_initial_value(given.init)
    budget = Budget(seconds=given.seconds, bytes=parse_memory_size(given.memory), steps=given.steps)
    options = {name: value for name in _OPTIONS if (value := getattr(given, name))}
    try:
        if given.follow:
            model = None if given.model is None else resolve_model(given.model, init, options)
            path = Path(given.file)
            following = FollowOptions(path, model, given.workload, given.idle, given.parent, given.allow_torn_tail)
            verdict = follow_file(following, budget)
            if given.parent is None:  # A run that follows its own history knows its model and its fields.
                verdict = recheck_whole_file(path, verdict, model, given.workload, budget)
            return verdict, False
        verdict = check_file(
            given.file,
            given.model,
            init,
            given.format,
            budget,
            allow_torn_tail=given.allow_torn_tail,
            workload=given.workload,
            workers=given.workers,
            witness_file=given.witness,
            options=options,
            order=given.order,
        )
    except Interrupted as interrupted:
        return interrupted.verdict, True
    return verdict, False


def _refused(sentence: str) -> int:
    print_to_stderr(sentence)
    return _USAGE


def _print(text: str) -> None:
    """Prints to standard output. If its reader has gone away, such as `head`, the exit status still gives the verdict."""
    try:
        print(text, flush=True)
    except BrokenPipeError:
        # Python writes what is left once more at its end.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


if __name__ == "__main__":
    sys.exit(main())

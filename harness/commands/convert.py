"""`splitbrain convert SOURCE TARGET`: a history from one format into another."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import msgspec
import typer
from rich.markup import escape

from splitbrain.checker import HistoryError
from splitbrain.checker.formats.convert import convert, writable_formats
from splitbrain.checker.formats.files import FORMATS
from splitbrain.checker.printable import escape_single_line
from splitbrain.harness.commands.output import Json, as_json, console, say
from splitbrain.harness.run_dir import DISK_FULL_ERRNOS, ResultsWriteError
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.files import path_to_text
from splitbrain.harness.util.text import format_count

READ_ONLY = {True: ", read only", False: ""}
HELP = f"""Convert a recorded history into another format.

The content of SOURCE and the name of TARGET show their formats. If the target's format cannot hold something that the verdict depends on, the conversion is refused
and leaves no file; other losses are listed on standard error. With {{key}} in its name, TARGET becomes one file per key, for checkers that judge one object at a time.

Formats: {"; ".join(f"{name} ({each.description}, {each.suffix}{READ_ONLY[each.write is None]})" for name, each in FORMATS.items())}.

Exit status: 0 converted, 2 wrong usage, or a file that cannot be read or converted, 4 the disk is full.

Examples:
  splitbrain convert results/latest/history.jsonl history.edn
  splitbrain convert history.edn operations.parquet
  splitbrain convert history.edn page.json --to porcupine --json
  splitbrain convert history.jsonl 'register-{{key}}.edn'
"""


def command(
    source: Annotated[Path, typer.Argument(metavar="SOURCE", help="The history.")],
    target: Annotated[
        Path,
        typer.Argument(
            metavar="TARGET",
            help="The file to write; an existing one is replaced. With {key} in its name: one file per key.",
        ),
    ],
    from_: Annotated[
        str | None, typer.Option("--from", help="The format of SOURCE, if its content does not show it.")
    ] = None,
    to: Annotated[str | None, typer.Option("--to", help="The format of TARGET, if its name does not show it.")] = None,
    allow_torn_tail: Annotated[
        bool, typer.Option("--allow-torn-tail", help="Ignore an incomplete last line instead of refusing the file.")
    ] = False,
    json: Json = False,
) -> None:
    for name, formats in ((from_, FORMATS), (to, writable_formats())):
        if name is not None:
            require_known_name("format", name, formats)
    try:
        done = convert(source, target, from_, to, allow_torn_tail=allow_torn_tail)
    except OSError as error:
        failure = ResultsWriteError if error.errno in DISK_FULL_ERRNOS else UsageError
        what = f"cannot convert {escape_single_line(source)} to {escape_single_line(target)}"
        raise failure(f"{what}: {escape_single_line(error.filename or target)}: {error.strerror}") from error
    except HistoryError as error:
        raise UsageError(f"{escape_single_line(source)}: {error}") from error
    for warning in (*done.warnings, *done.lost):
        say(f"{escape_single_line(source)}: {warning}")
    if json:
        files = [path_to_text(file) for file in done.files]
        as_json(
            {
                "source": path_to_text(source),
                "target": path_to_text(target),
                **msgspec.structs.asdict(done),
                "files": files,
            }
        )
    else:
        operations, where = format_count(done.operations, "operation"), escape_single_line(target)
        if len(done.files) != 1:
            where = f"{len(done.files):,} files, one per key, as {where}"
        console().print(f"{operations} from {done.source_format} to {done.target_format}: {escape(where)}")

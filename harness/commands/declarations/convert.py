"""Declares the help text and the options of `splitbrain convert`."""

from pathlib import Path
from typing import Annotated, NamedTuple

import typer

from splitbrain.checker.formats.history_loader import FORMATS
from splitbrain.harness.commands.declarations.check import FieldOption
from splitbrain.harness.commands.terminal_output import JsonOption


def _describe_file_formats() -> str:
    descriptions = []
    for name, file_format in FORMATS.items():
        read_only = ", read only" if file_format.write is None else ""
        descriptions.append(f"{name} ({file_format.description}, {file_format.suffix}{read_only})")
    return "; ".join(descriptions)


HELP = f"""Convert a recorded history into another format.

The formats are detected from the content of SOURCE and from the name of TARGET. If the target format cannot represent
something that the verdict depends on, the conversion fails and leaves no file. Other losses are listed on standard
error. If the name of TARGET contains {{key}}, each key gets its own file, for checkers that handle one object at a
time.

Formats: {_describe_file_formats()}.

Exit status: 0 converted, 2 usage error or a file that cannot be read or converted, 4 the disk is full.

Examples:
  splitbrain convert results/latest/history.jsonl history.edn
  splitbrain convert history.edn operations.parquet
  splitbrain convert history.edn page.json --to porcupine --json
  splitbrain convert history.jsonl 'register-{{key}}.edn'
"""


class ConvertArgs(NamedTuple):
    context: typer.Context
    source: Annotated[Path, typer.Argument(metavar="SOURCE", help="The history to convert.")]
    target: Annotated[
        Path,
        typer.Argument(
            metavar="TARGET", help="The file to write or replace. With {key} in its name, one file per key is written."
        ),
    ]
    from_: Annotated[
        str | None, typer.Option("--from", help="The format of SOURCE, if it cannot be detected from the content.")
    ] = None
    to: Annotated[
        str | None, typer.Option("--to", help="The format of TARGET, if it cannot be detected from the name.")
    ] = None
    allow_torn_tail: Annotated[
        bool, typer.Option("--allow-torn-tail", help="Ignore an incomplete last line instead of rejecting the file.")
    ] = False
    field: FieldOption = None
    json: JsonOption = False

"""Implements `splitbrain convert`, which converts a history from one file format into another."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import msgspec
import typer

from splitbrain.checker import HistoryError
from splitbrain.checker.formats.convert import convert, list_writable_formats
from splitbrain.checker.formats.field_roles import parse_field_options
from splitbrain.checker.formats.history_loader import FORMATS
from splitbrain.checker.terminal_escaping import escape_single_line
from splitbrain.harness.commands.history_checker_options import FieldOption, list_given_options
from splitbrain.harness.commands.terminal_output import JsonOption, print_json, print_notice, print_plain
from splitbrain.harness.run_dir import DISK_FULL_ERRNOS, ResultsWriteError
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.files import format_path_as_valid_unicode
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.text import format_count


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


def convert_history_format(
    context: typer.Context,
    source: Annotated[Path, typer.Argument(metavar="SOURCE", help="The history to convert.")],
    target: Annotated[
        Path,
        typer.Argument(
            metavar="TARGET", help="The file to write or replace. With {key} in its name, one file per key is written."
        ),
    ],
    from_: Annotated[
        str | None, typer.Option("--from", help="The format of SOURCE, if it cannot be detected from the content.")
    ] = None,
    to: Annotated[
        str | None, typer.Option("--to", help="The format of TARGET, if it cannot be detected from the name.")
    ] = None,
    allow_torn_tail: Annotated[
        bool, typer.Option("--allow-torn-tail", help="Ignore an incomplete last line instead of rejecting the file.")
    ] = False,
    field: FieldOption = None,
    json: JsonOption = False,
) -> None:
    if from_ is not None:
        require_known_name("format", from_, FORMATS)
    if to is not None:
        require_known_name("format", to, list_writable_formats())
    source_name, target_name = escape_single_line(source), escape_single_line(target)
    try:
        conversion = convert(
            source, target, from_, to, allow_torn_tail=allow_torn_tail, fields=parse_field_options(field or ())
        )
    except OSError as error:
        error_type = ResultsWriteError if error.errno in DISK_FULL_ERRNOS else UsageError
        failed_file = escape_single_line(error.filename or target)
        raise error_type(f"cannot convert {source_name} to {target_name}: {failed_file}: {error.strerror}") from error
    except HistoryError as error:
        command = [PROGRAM, "convert", str(source), str(target), *list_given_options(context)]
        raise UsageError(f"{source_name}: {error}{error.format_answers(command)}") from error
    for warning in (*conversion.warnings, *conversion.lost):
        print_notice(f"{source_name}: {warning}")
    if json:
        print_json(
            {
                "source": format_path_as_valid_unicode(source),
                "target": format_path_as_valid_unicode(target),
                **msgspec.structs.asdict(conversion),
                "files": [format_path_as_valid_unicode(file) for file in conversion.files],
            }
        )
        return
    if len(conversion.files) != 1:
        target_name = f"{len(conversion.files):,} files, one per key, as {target_name}"
    operations = format_count(conversion.operations, "operation")
    print_plain(f"{operations} from {conversion.source_format} to {conversion.target_format}: {target_name}")

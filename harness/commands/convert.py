"""Implements `splitbrain convert`, which converts a history from one file format into another."""

from __future__ import annotations

import msgspec

from splitbrain.checker import HistoryError
from splitbrain.checker.formats.convert import convert, list_writable_formats
from splitbrain.checker.formats.field_roles import parse_field_options
from splitbrain.checker.formats.history_loader import FORMATS
from splitbrain.checker.terminal_escaping import escape_single_line
from splitbrain.harness.commands.check_settings import list_given_options
from splitbrain.harness.commands.declarations.convert import ConvertArgs
from splitbrain.harness.commands.terminal_output import print_json, print_notice, print_plain
from splitbrain.harness.run_dir import DISK_FULL_ERRNOS, ResultsWriteError
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.files import format_path_as_valid_unicode
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.text import format_count


def convert_history_format(args: ConvertArgs) -> None:
    source, target, from_, to = args.source, args.target, args.from_, args.to
    if from_ is not None:
        require_known_name("format", from_, FORMATS)
    if to is not None:
        require_known_name("format", to, list_writable_formats())
    source_name, target_name = escape_single_line(source), escape_single_line(target)
    try:
        conversion = convert(
            source,
            target,
            from_,
            to,
            allow_torn_tail=args.allow_torn_tail,
            fields=parse_field_options(args.field or ()),
        )
    except OSError as error:
        error_type = ResultsWriteError if error.errno in DISK_FULL_ERRNOS else UsageError
        failed_file = escape_single_line(error.filename or target)
        raise error_type(f"cannot convert {source_name} to {target_name}: {failed_file}: {error.strerror}") from error
    except HistoryError as error:
        command = [PROGRAM, "convert", str(source), str(target), *list_given_options(args.context)]
        raise UsageError(f"{source_name}: {error}{error.format_answers(command)}") from error
    for warning in (*conversion.warnings, *conversion.lost):
        print_notice(f"{source_name}: {warning}")
    if args.json:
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

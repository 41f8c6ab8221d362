"""Implements `splitbrain check`, which decides whether recorded histories are linearizable.

What only reports, violations or --follow need is imported late, because imports take most of a short check's time.
"""

from __future__ import annotations

import logging
import shlex
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import typer
from msgspec.structs import replace

from splitbrain.checker import Budget, History, HistoryError, Interrupted, Model, ModelError, Verdict
from splitbrain.checker.dropped_fields import reject_unused_roles
from splitbrain.checker.file_check import (
    check_file,
    parse_memory_size,
    read_history,
    report_data_lost_in_format_conversion,
    resolve_model,
)
from splitbrain.checker.formats.field_roles import parse_field_options
from splitbrain.checker.formats.folders import list_unread_files
from splitbrain.checker.models.catalog import find_declared_model
from splitbrain.checker.questions import InputError
from splitbrain.checker.terminal_escaping import escape_single_line
from splitbrain.harness.commands.check_settings import (
    CheckSettings,
    list_given_options,
    require_positive_options,
    validate_check_settings,
)
from splitbrain.harness.commands.checker_progress_bar import CheckProgressDisplay
from splitbrain.harness.commands.declarations.check import CheckArgs
from splitbrain.harness.commands.saved_run import (
    HISTORY_FILE,
    HistoryToCheck,
    describe_violation_not_visible_in_history,
    downgrade_if_starts_were_invented,
    find_run_consistency_model,
    list_histories_to_check,
    recheck_history_with_run_settings,
    require_known_workload,
    require_trusted_runs,
)
from splitbrain.harness.commands.terminal_output import (
    print_json,
    print_lines_with_label,
    print_notice,
    print_plain,
    print_verdict,
)
from splitbrain.harness.reports.text.sentences import split_explanation_into_short_lines
from splitbrain.harness.run_dir import DISK_FULL_ERRNOS, ResultsWriteError
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import format_path_as_valid_unicode
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.text import format_count

logger = logging.getLogger(__name__)

EXIT_STATUS_BY_VERDICT = {"valid": 0, "invalid": 1, "unknown": 3}
EXIT_UNREADABLE = 2
VERDICTS_WORST_FIRST = ("invalid", "unknown", "valid")
MAX_LISTED_KEYS = 8


class _FileCheckResult(NamedTuple):
    verdict: Verdict
    interrupted: bool = False
    page: Path | None = None


def check_recorded_histories(args: CheckArgs) -> None:
    require_positive_options(budget=args.seconds, idle=args.idle, steps=args.steps, workers=args.workers)
    require_trusted_runs(args.files, args.trust or [])
    if args.workload is not None:
        require_known_workload(args.workload, args.files)
    model_options = {
        "meaning": ",".join(args.meaning or ()),
        "consistency": args.consistency,
        "linearizable_keys": args.linearizable_keys,
        "linearizable": args.linearizable,
        "negative_balances": args.negative_balances,
    }
    try:
        settings = CheckSettings(
            model=args.model,
            workload=args.workload,
            init=args.init,
            # Pass on only the options that the user gave. A model, such as a register or a queue, rejects any option
            # that it does not support, even if that option has its default value.
            explicit_model_options={name: value for name, value in model_options.items() if value},
            format=args.format_,
            budget=Budget(steps=args.steps, seconds=args.seconds, bytes=parse_memory_size(args.memory)),
            workers=args.workers,
            witness=args.witness,
            allow_torn_tail=args.allow_torn_tail,
            follow_idle_seconds=args.idle if args.follow_ else None,
            order=args.order,
            report_folder=Path(args.out) if args.report else None,
            folder_arguments=frozenset(file for file in args.files if file.is_dir()),
            fields=parse_field_options(args.field or ()),
            given_options=list_given_options(args.context),
        )
        validate_check_settings(settings, args.files)
    except ModelError as error:
        # An option such as --init does not suit the model (a register, for example) that the history is checked
        # against. The mistake is on the command line, so the error message does not name a history file.
        raise UsageError(str(error)) from error
    raise typer.Exit(_check_all_arguments(args.files, settings, json=args.json))


def _check_all_arguments(files: list[Path], settings: CheckSettings, *, json: bool) -> int:
    """Checks the given files and folders, prints the verdicts, and returns the exit status."""
    histories = [history for file in files for history in list_histories_to_check(file, settings)]
    if len(histories) == 1:
        status = _check_single_history(histories[0].file, replace(settings, workload=histories[0].workload), json=json)
    elif option := settings.single_history_option:
        names = " or ".join(str(history.workload) for history in histories)
        raise UsageError(f"{option} takes one workload of {histories[0].file.parent}: give --workload {names} with it")
    else:
        status = _check_several_histories(histories, settings, json=json)
    if not json:
        notes = dict.fromkeys(describe_violation_not_visible_in_history(history.file) for history in histories)
        for note in filter(None, notes):
            print_plain(note)
    return status


def _check_single_history(file: Path, settings: CheckSettings, *, json: bool) -> int:
    """Prints the verdict and returns the exit status. Raises `UsageError` if the history cannot be read."""
    if settings.report_folder is None:
        verdict, interrupted, page = _check_and_print_warnings(file, settings)
    else:
        with _make_rereadable(file, settings) as source:
            verdict, interrupted, page = _check_and_write_report(file, source, settings, settings.report_folder)
    if json:
        print_json(verdict.as_dict() | ({"page": str(page)} if page else {}))
    else:
        _print_checker_verdict(verdict)
        if page:
            print_lines_with_label("report", str(page))
    if interrupted and verdict.verdict == "valid":
        return EXIT_STATUS_BY_VERDICT["unknown"]
    return EXIT_STATUS_BY_VERDICT[verdict.verdict]


def _check_several_histories(histories: list[HistoryToCheck], settings: CheckSettings, *, json: bool) -> int:
    """Checks several histories, prints each verdict, and returns the exit status.

    An unreadable file does not stop the other files from being checked. If one file is unreadable and another has a
    violation, the exit status reports the violation.
    """
    rows: list[dict[str, Any]] = []
    verdicts: list[str] = []
    interrupted = has_unreadable_file = False
    for file, workload in histories:
        identity = {"file": format_path_as_valid_unicode(file)}
        if workload is not None:
            identity["workload"] = workload
        try:
            verdict, interrupted, _ = _check_and_print_warnings(file, replace(settings, workload=workload))
        except UsageError as error:
            print_notice(str(error))
            rows.append({**identity, "error": str(error)})
            has_unreadable_file = True
            continue
        verdicts.append(verdict.verdict)
        rows.append({**identity, **verdict.as_dict()})
        if not json:
            print_plain(escape_single_line(": ".join(identity.values())))
            _print_checker_verdict(verdict)
        if interrupted:
            break
    # The overall verdict can be "valid" only if every file was checked completely.
    if has_unreadable_file or interrupted:
        verdicts.append("unknown")
    worst_verdict = min(verdicts, key=VERDICTS_WORST_FIRST.index)
    if json:
        print_json({"verdict": worst_verdict, "runs": rows})
    if has_unreadable_file and not interrupted and worst_verdict != "invalid":
        return EXIT_UNREADABLE
    return EXIT_STATUS_BY_VERDICT[worst_verdict]


@contextmanager
def _make_rereadable(file: Path, settings: CheckSettings) -> Iterator[Path]:
    """Yields the path itself or, since a pipe can be read only once, a temporary file of its name and content."""
    from tempfile import TemporaryDirectory

    if file.is_file() or file.is_dir():
        yield file
        return
    with TemporaryDirectory() as folder:
        spooled = Path(folder, file.name)
        with _add_file_name_to_errors(file, settings), file.open("rb") as pipe, spooled.open("wb") as output:
            shutil.copyfileobj(pipe, output)
        yield spooled


def _check_and_write_report(file: Path, source: Path, settings: CheckSettings, out: Path) -> _FileCheckResult:
    """Imports a history into a new folder below `out`, checks it, and writes its report there.

    The history is read from `source`, and messages name `file`.
    """
    from splitbrain.checker.formats.convert import rename_fields_reserved_by_harness
    from splitbrain.harness.adapters.api import LINEARIZABLE, READ_AFTER_WRITE
    from splitbrain.harness.adapters.declarations.consistency_levels import get_required_consistency_model
    from splitbrain.harness.runner.external_history import import_history, write_report_for_imported_history

    with _add_file_name_to_errors(file, settings):
        # Parse the user's file to find out whether the parser skips any of it, because the verdict must mention that.
        # The check itself cannot find out: it reads a converted copy, from which the skipped parts are already gone.
        original = read_history(
            source, settings.format, settings.budget, allow_torn_tail=settings.allow_torn_tail, fields=settings.fields
        )
        if isinstance(original, Verdict):
            return _FileCheckResult(original)
        folder, copy = import_history(
            source, out, settings.format, allow_torn_tail=settings.allow_torn_tail, fields=settings.fields
        )
    checked_consistency = LINEARIZABLE
    try:
        run_consistency_model = find_run_consistency_model(file, settings)
        if run_consistency_model is not None and settings.workload is not None:
            checked_consistency = get_required_consistency_model(settings.workload, run_consistency_model)
            result = _check_and_print_warnings(file, settings)
        else:
            result = _check_converted_copy(copy, file, original, settings)
            if original.has_only_completions and result.verdict.verdict == "valid":
                with _add_file_name_to_errors(file, settings):
                    result = result._replace(verdict=_confirm_with_original(result.verdict, source, settings))
            if (settings.store_consistency or "").replace(" ", "-") == READ_AFTER_WRITE:
                checked_consistency = READ_AFTER_WRITE
    except UsageError:
        shutil.rmtree(folder.path, ignore_errors=True)
        raise
    try:
        rename_fields_reserved_by_harness(folder.path / HISTORY_FILE)
        command_line = shlex.join([PROGRAM, *sys.argv[1:]])
        page = write_report_for_imported_history(
            folder,
            file,
            result.verdict,
            checked_consistency,
            command_line,
            has_only_completions=original.has_only_completions,
        )
    except Exception as error:
        # The check itself has succeeded, so its verdict is returned even if the HTML report cannot be written.
        logger.exception("the report of %s could not be written", file)
        print_notice(f"the report could not be written: {error}")
        return result
    return result._replace(page=page)


def _confirm_with_original(verdict: Verdict, source: Path, settings: CheckSettings) -> Verdict:
    """The copy of a history with only completions has invocations, and so hides that its starts are a guess."""
    original_verdict = _check_file_with_settings(source, replace(settings, witness=None))
    if original_verdict.verdict == "unknown":
        return verdict.downgrade_to_unknown(original_verdict.reason)
    return verdict


def _check_converted_copy(copy: Path, file: Path, original: History, settings: CheckSettings) -> _FileCheckResult:
    """Checks `copy`, which holds the history from the user's `file` in the format used for reports.

    The returned verdict also mentions any warnings and skipped input from the user's file.
    """
    # The conversion has applied all roles but `data`, which changes nothing and only answers a question.
    fields = {name: role for name, role in settings.fields.items() if role == "data"}
    if settings.model_name is None:
        settings = replace(settings, model=find_declared_model(original))
    result = _check_and_print_warnings(
        copy, replace(settings, format=copy.suffix[1:], fields=fields), original_file=file
    )
    with _add_file_name_to_errors(file, settings):
        reject_unused_roles(result.verdict, settings.fields)
        report_data_lost_in_format_conversion(
            result.verdict, original, settings.budget, settings.initial_value, settings.model_options
        )
    for warning in original.warnings:
        if warning not in result.verdict.warnings:
            result.verdict.warnings.append(warning)
            print_notice(f"{escape_single_line(file)}: {warning}")
    return result


def _check_and_print_warnings(
    history: Path, settings: CheckSettings, original_file: Path | None = None
) -> _FileCheckResult:
    """Checks one history, and shows the progress and any warnings.

    If `history` is only a converted copy, pass the user's own file as `original_file`. Messages then use the file name
    that the user knows.
    """
    file = original_file or history
    display = CheckProgressDisplay(str(file))
    interrupted = False
    try:
        with _add_file_name_to_errors(file, settings):
            if settings.follow_idle_seconds is None:
                verdict = _check_complete_file(history, settings, display)
            else:
                verdict = _check_growing_file(history, settings, display)
    except Interrupted as interrupt:
        verdict, interrupted = interrupt.verdict, True
        print_notice("interrupted; known so far:")
    finally:
        display.remove_progress_bar()
    if file.name == HISTORY_FILE and file.parent in settings.folder_arguments:
        verdict.ignored = [*verdict.ignored, *list_unread_files(file.parent, [file])]
    for warning in verdict.warnings:
        print_notice(f"{escape_single_line(file)}: {warning}")
    if settings.model_name is None and verdict.model:
        print_notice(
            f"{escape_single_line(file)}: using model {verdict.model}, chosen by the functions of this history;"
            " --model names another"
        )
    # A valid history can come from a test run that failed for another reason, such as a crashed node. Store a warning
    # about that in the verdict, so that it appears in the --json output as well as in the text output.
    if note := describe_violation_not_visible_in_history(file):
        verdict.warnings = [*verdict.warnings, note]
    return _FileCheckResult(verdict, interrupted)


@contextmanager
def _add_file_name_to_errors(file: Path, settings: CheckSettings) -> Iterator[None]:
    """Converts errors from reading or checking a history into errors for the user that name the file."""
    try:
        yield
    except OSError as error:
        action = f"read {escape_single_line(file)}"
        if settings.witness is not None and error.filename == str(settings.witness):
            action = f"write the witness {escape_single_line(settings.witness)}"
        error_type = ResultsWriteError if error.errno in DISK_FULL_ERRNOS else UsageError
        raise error_type(f"cannot {action}: {error.strerror}") from error
    except (HistoryError, ModelError, msgspec.DecodeError) as error:
        message = f"{escape_single_line(file)}: {error}"
        if note := describe_violation_not_visible_in_history(file):
            message += f"; {note}"
        if isinstance(error, InputError):
            message += error.format_answers(_make_check_command(file, settings))
        raise UsageError(message) from error


def _make_check_command(file: Path, settings: CheckSettings) -> list[str]:
    path = f"./{file}" if str(file).startswith("-") else str(file)
    command = [PROGRAM, "check", path, *settings.given_options]
    if settings.workload is not None and "--workload" not in command:
        command += ["--workload", settings.workload]
    return command


def _check_complete_file(file: Path, settings: CheckSettings, display: CheckProgressDisplay) -> Verdict:
    if (verdict := recheck_history_with_run_settings(file, settings, display)) is not None:
        return verdict
    return downgrade_if_starts_were_invented(_check_file_with_settings(file, settings, display), file)


def _check_file_with_settings(
    file: Path, settings: CheckSettings, display: CheckProgressDisplay | None = None
) -> Verdict:
    return check_file(
        file,
        model=settings.model_name,
        init=settings.initial_value,
        format=settings.format,
        budget=settings.budget,
        allow_torn_tail=settings.allow_torn_tail,
        workload=settings.workload,
        workers=settings.workers,
        progress=display.show_check_progress if display else None,
        witness_file=settings.witness,
        options=settings.model_options,
        order=settings.order,
        fields=settings.fields,
    )


def _check_growing_file(file: Path, settings: CheckSettings, display: CheckProgressDisplay) -> Verdict:
    from splitbrain.checker.follow import FollowOptions, check_growing_history_file

    model: Model | None = None
    if settings.model_name is not None:
        model = resolve_model(settings.model_name, settings.initial_value, settings.model_options)
    idle_seconds = settings.follow_idle_seconds or 0.0
    options = FollowOptions(
        file,
        model,
        settings.workload,
        idle_seconds,
        allow_torn_tail=settings.allow_torn_tail,
        init=settings.initial_value,
        model_options=settings.model_options,
        fields=settings.fields,
        order=settings.order,
        format=settings.format,
        workers=settings.workers,
        witness_file=settings.witness,
    )
    return check_growing_history_file(options, settings.budget, display.show_follow_progress)


def _print_checker_verdict(verdict: Verdict) -> None:
    headline = verdict.explanation or verdict.reason or ""
    details: list[str] = []
    if verdict.verdict == "invalid" and headline:
        headline, *details = split_explanation_into_short_lines(headline)
        if verdict.fate is not None:
            from splitbrain.checker.fate.description import list_fate_lines

            proof = [line for line in (headline, *details) if not verdict.fate.headline.startswith(line.rstrip("."))]
            headline, details = verdict.fate.headline, [*list_fate_lines(verdict.fate), *proof]
    elif verdict.verdict == "unknown":
        details = _list_keys_by_verdict(verdict)
    print_verdict(verdict.verdict, headline, details)
    for ignored in verdict.ignored_lines():
        print_plain(f"ignored  {escape_single_line(ignored)}")
    if verdict.has_ignored_fields():
        print_plain("         if a field matters, say what it means with --field NAME=ROLE")
    statistics = [format_count(verdict.operations, "operation")]
    if verdict.model:
        statistics.append(f"model {verdict.model}")
    if verdict.way:
        statistics.append(f"algorithm {verdict.way}")
    print_plain(", ".join([*statistics, verdict.took()]))


def _list_keys_by_verdict(verdict: Verdict) -> list[str]:
    """Lists the keys of a history by their verdict, in lines such as "2 keys are invalid: a, b".

    Returns [] if the history has only one key.
    """
    if len(verdict.per_key) < 2:
        return []
    lines = []
    for key_verdict in VERDICTS_WORST_FIRST:
        keys = [str(row["key"]) for row in verdict.per_key if row["verdict"] == key_verdict]
        if not keys:
            continue
        line = f"{format_count(len(keys), 'key is', 'keys are')} {key_verdict}: {', '.join(keys[:MAX_LISTED_KEYS])}"
        if len(keys) > MAX_LISTED_KEYS:
            line += f" and {len(keys) - MAX_LISTED_KEYS} more"
        lines.append(line)
    return lines

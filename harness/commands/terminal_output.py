"""Defines the options that many commands share, and prints their results as JSON or as text for the terminal."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import msgspec
import typer

from splitbrain.checker import terminal_escaping
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.signals import redirect_to_devnull
from splitbrain.harness.util.text import escape_for_terminal

if TYPE_CHECKING:  # A short `check` imports neither.
    from rich.console import Console

    from splitbrain.harness.record.client_errors import ClientError

EXIT_INTERRUPTED = 3
LABEL_WIDTH = 12
VERDICT_COLOURS = {
    **dict.fromkeys((Outcome.PASS, "valid"), "green"),
    **dict.fromkeys((Outcome.VIOLATION, "invalid", "failed"), "red"),
    **dict.fromkeys((Outcome.INCONCLUSIVE, "unknown"), "yellow"),
}

TrustOption = Annotated[
    list[Path] | None,
    typer.Option(metavar="FILE", help="Let the run execute this workload file or adapter from outside the project."),
]
JsonOption = Annotated[
    bool, typer.Option("--json", help="Print the result as one JSON object. Messages go to standard error.")
]
ResultsOption = Annotated[str, typer.Option("--out", "--results", help="The folder with all results.")]
RunArgument = Annotated[
    str, typer.Argument(metavar="RUN", help="The run's folder or name, `latest` or `latest-violation`.")
]
FailingRunArgument = Annotated[
    str, typer.Argument(metavar="RUN", help="The run's folder or name, `latest-violation`, or a scenario file.")
]


def print_json(value: object) -> None:
    """Writes a value to standard output as JSON."""
    text = terminal_escaping.escape_json_control_characters(
        msgspec.json.format(msgspec.json.encode(value), indent=2).decode()
    )
    # GitHub Actions would interpret "##[" in the output as a command. So the second "#" is written as a JSON escape,
    # which a JSON parser turns back into "#".
    _write_line(text.replace("##[", "#\\u0023["))


def _write_line(text: str) -> None:
    try:
        sys.stdout.write(f"{text}\n")
        sys.stdout.flush()
    except BrokenPipeError:
        # A reader such as `head` has closed the pipe. Discard the remaining output, so that the exit status still
        # reports the command's result.
        redirect_to_devnull(1)


def print_notice(message: str) -> None:
    """Writes a message to standard error, prefixed with the program's name."""
    terminal_escaping.print_to_stderr(escape_for_terminal(f"splitbrain: {message}"))


def make_stdout_console() -> Console:
    """Returns a console for standard output, which escapes control characters and uses colours on a terminal."""
    from splitbrain.harness.util.progress import EscapingConsole

    return EscapingConsole(soft_wrap=True, highlight=False)


def print_plain(text: str = "") -> None:
    """Prints text to standard output, with control characters escaped."""
    _write_line(escape_for_terminal(text))


def _should_use_colours() -> bool:
    is_terminal = sys.stdout.isatty() or bool(os.environ.get("FORCE_COLOR"))
    return is_terminal and not os.environ.get("NO_COLOR") and os.environ.get("TERM") != "dumb"


def print_verdict(verdict: str, headline: str, details: Iterable[str] = ()) -> None:
    """Prints an outcome or a verdict in colour with a short headline, and then each detail on its own line."""
    if _should_use_colours():
        verdict = typer.style(verdict, fg=VERDICT_COLOURS.get(verdict), bold=True)
    _write_line(f"{verdict}  {escape_for_terminal(headline)}")
    for detail in details:
        print_plain(f"    {detail}")


def print_lines_with_label(label: str, *lines: str) -> None:
    """Prints several lines with the same indentation, and a label in the left margin of the first line."""
    for index, line in enumerate(lines):
        print_plain(f"{label if index == 0 else '':<{LABEL_WIDTH}}{line}")


def print_client_errors(errors: Iterable[ClientError], outcome: Outcome) -> None:
    """Prints the most frequent errors of a run's clients, one per line."""
    from rich.markup import escape

    from splitbrain.harness.record.client_errors import select_client_errors_to_show

    for index, error in enumerate(select_client_errors_to_show(errors, outcome)):
        label = "errors" if index == 0 else ""
        source = "adapter bug: " if error.in_adapter else ""
        operations = ", ".join(error.operations)
        make_stdout_console().print(
            f"{label:<{LABEL_WIDTH}}{error.count} x {source}{escape(error.message)} [dim]in {escape(operations)}[/]"
        )


def split_comma_option(text: str) -> tuple[str, ...]:
    """Splits an option value such as "kill,pause" into names. The value "none" gives an empty tuple.

    Raises `UsageError` if "none" is combined with other names.
    """
    names = tuple(name.strip() for name in text.split(",") if name.strip())
    if "none" not in names:
        return names
    if len(names) > 1:
        raise UsageError(f"{text!r} has both none and a name: give one of the two")
    return ()

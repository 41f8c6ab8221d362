"""What commands have in common: some options, and how they answer, with one JSON object or with prose for a person."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from typing import Annotated, Any

import msgspec
import typer
from rich.console import Console
from rich.markup import escape

from splitbrain.checker import printable
from splitbrain.harness.analysis.client_errors import ClientError, errors_to_show
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import EscapingConsole
from splitbrain.harness.util.signals import redirect_to_devnull
from splitbrain.harness.util.text import escape_for_terminal

NONE = "none"
JSON_HELP = "Print the result as one JSON object; messages go to standard error."

Json = Annotated[bool, typer.Option("--json", help=JSON_HELP)]
Results = Annotated[str, typer.Option("--out", "--results", help="The folder with all results.")]
AnyRun = Annotated[str, typer.Argument(metavar="RUN", help="The run's folder or name, `latest` or `latest-violation`.")]


def as_json(value: Any) -> None:
    """Writes one JSON object, and nothing else, to standard output."""
    try:
        text = msgspec.json.format(msgspec.json.encode(value), indent=2).decode()
        text = printable.escape_json_controls(text).replace("##[", "#\\u0023[")  # else a command for GitHub Actions
        sys.stdout.write(f"{text}\n")
    except BrokenPipeError:  # whoever read it has seen enough; the exit status still counts
        redirect_to_devnull(1)


def say(sentence: str) -> None:
    """Writes a sentence about the command to standard error."""
    printable.print_to_stderr(escape_for_terminal(f"splitbrain: {sentence}"))


def console() -> Console:
    """Where prose goes: standard output, in colour on a terminal."""
    return EscapingConsole(soft_wrap=True, highlight=False)


def tell_causes(found: Iterable[str]) -> None:
    """Writes what led to a violation, in a line each."""
    for place, each in enumerate(found):
        console().print(f"{'' if place else 'led to it':<12}{escape(each)}")


def print_client_errors(errors: Iterable[ClientError], outcome: str) -> None:
    """Prints the most frequent errors of a run's clients, one per line."""
    for index, error in enumerate(errors_to_show(errors, outcome)):
        label = "errors" if index == 0 else ""
        source = "adapter bug: " if error.in_adapter else ""
        operations = ", ".join(error.operations)
        console().print(f"{label:<12}{error.count} x {source}{escape(error.message)} [dim]in {escape(operations)}[/]")


def print_coverage(lines: Iterable[str]) -> None:
    for index, line in enumerate(lines):
        label = "coverage" if index == 0 else ""
        console().print(f"{label:<12}{escape(line)}")


COLOURS = {
    **dict.fromkeys(("pass", "valid"), "bold green"),
    **dict.fromkeys(("violation", "invalid"), "bold red"),
    **dict.fromkeys(("inconclusive", "unknown"), "bold yellow"),
    "infrastructure": "bold",
}


def split(text: str) -> tuple[str, ...]:
    """A comma-separated option; `none` and the empty text are no names at all. Raises `UsageError` for `none` together with others."""
    words = tuple(word.strip() for word in text.split(",") if word.strip())
    if NONE in words and len(words) > 1:
        raise UsageError(f"{text!r} has both none and a name: give one of the two")
    return () if words == (NONE,) else words

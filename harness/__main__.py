"""`python -m harness`: the command line, and what each end of a command means as an exit status.

0 pass or valid, 1 violation or invalid, 2 usage, 3 inconclusive or unknown, 4 infrastructure. An exception of our own
exits with 4, never with 1, which would accuse the store.
"""

from __future__ import annotations

import importlib
import logging
import os
import re
import sys
from typing import Annotated, Any, NoReturn

import typer
from rich.markup import escape
from typer.core import TyperCommand, TyperGroup, TyperOption
from typer.exceptions import TyperException

from splitbrain.checker import HistoryError
from splitbrain.checker.printable import escape_unencodable_output, print_to_stderr
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.run_dir import DISK_FULL_ERRNOS, ResultsWriteError
from splitbrain.harness.util import signals
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.files import path_to_text
from splitbrain.harness.util.program import PROGRAM, PROGRAM_NAME, VERSION
from splitbrain.harness.util.progress import EscapingFormatter
from splitbrain.harness.util.text import escape_for_terminal

COMMANDS = {
    "run": "Test a store under load and faults.",
    "repeat": "Try what a published report claims of a store.",
    "new": "Write an adapter for your own store, to start from.",
    "try": "Check an adapter: would it blame a correct store?",
    "doctor": "Show which clusters and faults work on this machine.",
    "list": "List systems, workloads, faults, planted bugs or models.",
    "show": "Print a summary of a run.",
    "report": "Draw the report of a run again from its files.",
    "visualise": "Write a page that plays a run step by step.",
    "serve": "Show all runs in the browser, live.",
    "replay": "Repeat a run, once or many times.",
    "shrink": "Reduce a failing run to what its failure needs.",
    "export": "Write a failing run down, for others to repeat.",
    "campaign": "Run many combinations of builds, faults and seeds.",
    "triage": "Group a campaign's failures by cause, and mark known ones.",
    "keep": "Keep a failure as a regression test.",
    "compare": "Compare two builds under the same load and faults.",
    "bisect": "Find the commit that introduced a failure.",
    "worker": "Run campaigns of other machines on this one.",
    "check": "Decide whether a recorded history is linearizable.",
    "convert": "Convert a recorded history into another format.",
    "node": "Start a cluster to try out.",
    "kv": "Read and write in that cluster, and change its members.",
    "play": "Break a simulated cluster by hand, in the browser.",
    "lessons": "Write a page that explains Raft in eight short lessons.",
    "selftest": "Run the tests of Splitbrain itself; needs a clone.",
}
GROUPS = {  # in `--help`, each by its first command
    "run": "Test a store",
    "show": "Look at a run",
    "campaign": "Many runs",
    "check": "Histories",
    "node": "Only for the built-in Raft store",
    "selftest": "The project",
}
HELP = """Find stale reads, lost updates and broken locks in replicated stores.

Splitbrain starts a cluster, partitions its network and kills its nodes while clients use it, and then checks whether the recorded history is
linearizable. To test your own store, you write one Python class.
"""
MODULES = {"try": "splitbrain.harness.commands.try_"}  # of commands whose name is a word of Python

USAGE, INFRASTRUCTURE, INTERRUPTED = 2, 4, 3
TYPERS_INTERRUPTED = 130


def main() -> NoReturn:
    """Runs the command that the arguments name and exits."""
    escape_unencodable_output()
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(EscapingFormatter("%(levelname)s %(name)s: %(message)s"))
    logging.basicConfig(level=logging.WARNING, handlers=[handler])
    try:
        signals.install_signal_handlers()
        status = run_command_line(sys.argv[1:])
    except KeyboardInterrupt:  # before the command began, or once more while it was told of the first
        status = _say("interrupted", INTERRUPTED)
    try:
        sys.stdout.flush()
    except BrokenPipeError:  # whoever read it has seen enough; that is no failure of the command
        signals.redirect_to_devnull(1)
    sys.exit(status)


def run_command_line(arguments: list[str]) -> int:
    """Runs one command; returns its exit status. Whatever went wrong has been said on standard error."""
    try:
        return _call(arguments)
    except TyperException as error:
        # Each one that typer raises has `show`, only their common base lacks it. Some exit with 1: not here.
        error.show()  # type: ignore[attr-defined]
        return USAGE
    except (UsageError, HistoryError) as error:
        return _say(str(error), USAGE)
    except (ClusterError, ResultsWriteError) as error:
        return _say(str(error), INFRASTRUCTURE)
    except KeyboardInterrupt:
        return _say("interrupted", INTERRUPTED)
    except (BrokenPipeError, SystemExit):  # rich's consoles, such as that of --help, end with status 1 then
        signals.redirect_to_devnull(1)
        return 0
    except Exception as error:
        if isinstance(error, OSError) and error.errno in DISK_FULL_ERRNOS:
            return _say(f"the disk is full: {error}", INFRASTRUCTURE)
        odd = next((word for word in arguments if path_to_text(word) != word), None)
        if isinstance(error, UnicodeEncodeError) and odd is not None:
            return _say(f"paths and names must be text in UTF-8, not {os.fsencode(odd)!r}", USAGE)
        why = "internal error, not a failure of the store: please report it with these lines"
        logging.getLogger("splitbrain").exception(why)
        return INFRASTRUCTURE


class Command(TyperCommand):
    """One command, and its page of help."""

    def get_params(self, ctx: Any) -> list[Any]:
        return _in_groups(super().get_params(ctx))


class Commands(TyperGroup):
    """All commands, and the first page of help."""

    def get_params(self, ctx: Any) -> list[Any]:
        return _in_groups(super().get_params(ctx))


def _in_groups(params: list[Any]) -> list[Any]:
    """An option that names no group belongs to that of the option before it. Switches take no value, so none is shown."""
    group = None
    for each in params:
        if isinstance(each, TyperOption):
            group = each.rich_help_panel = each.rich_help_panel or group
            each.metavar = "" if each.is_flag else each.metavar
            each.default = f"{each.default:g}" if isinstance(each.default, float) else each.default
    return params


def build_app(arguments: list[str]) -> typer.Typer:
    """The command line. Only the module of the command that is named is loaded: `kv get` need not wait for pandas."""
    name = next((word for word in arguments if not word.startswith("-")), None)
    app = typer.Typer(
        name="splitbrain",
        cls=Commands,
        help=_readable(HELP),
        epilog=f"Help for one command, with examples: {escape(PROGRAM)} run --help",
        no_args_is_help=True,
        add_completion=False,
        rich_markup_mode="rich",
        pretty_exceptions_enable=False,
    )
    app.callback(invoke_without_command=True)(_options)
    group = ""
    for command, says in COMMANDS.items():
        group, called, settings = GROUPS.get(command, group), _not_loaded, None
        if name and command == require_known_name("command", name, COMMANDS):
            module = importlib.import_module(MODULES.get(command, f"splitbrain.harness.commands.{command}"))
            says, called, settings = _readable(module.HELP), module.command, getattr(module, "SETTINGS", None)
        app.command(command, cls=Command, help=says, rich_help_panel=group, context_settings=settings)(called)
    return app


def _not_loaded() -> None:
    """In the place of the commands that are only on the first page of help."""
    raise AssertionError("this command was called without being loaded")


def _readable(text: str) -> str:
    """Help with paragraphs as wide as the terminal, and examples as they are typed where the user stands."""
    text = re.sub(r"(?<=\S)\n(?=\S)", " ", text)
    return re.sub(r"\n+  splitbrain ", lambda _: f"\n  {escape(PROGRAM)} ", text)


def _options(
    *, version: Annotated[bool, typer.Option("--version", help="Print the version, and exit.")] = False
) -> None:
    """What the program does without a command."""
    if version:
        tree = importlib.import_module("splitbrain.harness.adapters.builtin.builds").working_tree_state()
        changes = " with changes" if tree["dirty"] else ""
        code = f", revision {tree['revision'][:12]}{changes}" if tree["revision"] else ""
        typer.echo(f"{PROGRAM_NAME} {VERSION}{code}")
        raise typer.Exit


def _call(arguments: list[str]) -> int:
    status: Any = build_app(arguments)(arguments, prog_name=PROGRAM, standalone_mode=False)
    if status == TYPERS_INTERRUPTED:
        raise KeyboardInterrupt
    return status if isinstance(status, int) else 0


def _say(sentence: str, status: int) -> int:
    print_to_stderr(escape_for_terminal(f"splitbrain: {sentence}"))
    return status


if __name__ == "__main__":
    main()

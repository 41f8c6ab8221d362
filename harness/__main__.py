"""The entry point of the command line. It loads the requested command, and converts errors to exit statuses.

The statuses are 0 for pass or valid, 1 for violation or invalid, 2 for a usage error, 3 for inconclusive or unknown,
and 4 for an infrastructure error. A bug in Splitbrain exits with 4 and never with 1, which would blame the store.
"""

from __future__ import annotations

import gc
import importlib
import logging
import os
import re
import sys
import time
from contextlib import ExitStack
from types import ModuleType
from typing import Annotated, Any, NamedTuple, NoReturn

import typer
from typer.core import TyperCommand, TyperGroup, TyperOption
from typer.exceptions import TyperException

from splitbrain.checker.garbage_collection import pause_cycle_collector
from splitbrain.checker.terminal_escaping import escape_unencodable_output, print_to_stderr
from splitbrain.harness.commands.list_options import merge_list_options
from splitbrain.harness.commands.plain_values import install_plain_conversion
from splitbrain.harness.util import signals
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.program_name import PROGRAM, PROGRAM_NAME, VERSION
from splitbrain.harness.util.secrets.references import hide_secrets_in_arguments
from splitbrain.harness.util.text import escape_for_terminal


class CommandEntry(NamedTuple):
    """Says where a command is implemented, so that `--help` can list the command without importing it."""

    module_name: str  # The module is in the package `harness.commands`.
    function_name: str
    summary: str


COMMANDS = {
    "run": CommandEntry("run", "run_store_test", "Test a store under load and faults."),
    "repeat": CommandEntry("repeat", "reproduce_published_report", "Try to reproduce a published report on a store."),
    "new": CommandEntry("new", "create_starter_adapter", "Create a starter adapter for your own store."),
    "try": CommandEntry(
        "try_adapter", "check_adapter_conformance", "Check that an adapter would not blame a correct store."
    ),
    "doctor": CommandEntry(
        "doctor", "diagnose_machine_support", "Show which clusters and faults work on this machine."
    ),
    "list": CommandEntry(
        "list",
        "print_available_choices",
        "List systems, workloads, faults, planted bugs or models.",
    ),
    "show": CommandEntry("show", "print_saved_run_summary", "Print a summary of a run."),
    "report": CommandEntry("report", "regenerate_run_report", "Regenerate the report of a run from its files."),
    "visualise": CommandEntry("visualise", "write_run_visualisation", "Write a page that plays a run step by step."),
    "serve": CommandEntry("serve", "serve_results_over_http", "Show all runs in the browser, live."),
    "replay": CommandEntry("replay", "replay_saved_run", "Repeat a run, once or many times."),
    "shrink": CommandEntry("shrink", "shrink_failing_run", "Reduce a failing run to a minimal scenario."),
    "export": CommandEntry("export", "export_failing_run", "Export a failing run, so that others can reproduce it."),
    "campaign": CommandEntry("campaign", "run_test_campaign", "Run many combinations of builds, faults and seeds."),
    "triage": CommandEntry(
        "triage", "list_or_mark_campaign_failures", "List a campaign's failures, and mark them as known or fixed."
    ),
    "keep": CommandEntry("keep", "keep_failure_as_regression_test", "Keep a failure as a regression test."),
    "compare": CommandEntry("compare", "compare_store_builds", "Compare two builds under the same load and faults."),
    "bisect": CommandEntry(
        "bisect", "find_first_bad_commit", "Find the commit that introduced a failure or a slowdown."
    ),
    "worker": CommandEntry(
        "worker", "serve_remote_campaign_jobs", "Run the jobs of other machines' campaigns on this machine."
    ),
    "check": CommandEntry("check", "check_recorded_histories", "Decide whether a recorded history is linearizable."),
    "convert": CommandEntry("convert", "convert_history_format", "Convert a recorded history into another format."),
    "node": CommandEntry("node", "start_playground_cluster", "Start a local cluster to experiment with."),
    "kv": CommandEntry("kv", "send_key_value_request", "Read and write in that cluster, and change its members."),
    "play": CommandEntry("play", "serve_fault_injection_game", "Break a simulated cluster by hand, in the browser."),
    "lessons": CommandEntry(
        "lessons", "write_raft_lessons_page", "Write a page that explains Raft in eight short lessons."
    ),
    "selftest": CommandEntry("selftest", "run_project_tests", "Run the tests of Splitbrain itself; needs a clone."),
}
# `--help` lists the commands in groups. Each key here is the first command of a group, and its value is the group's
# heading.
HELP_PANELS = {
    "run": "Test a store",
    "show": "Look at a run",
    "campaign": "Many runs",
    "check": "Histories",
    "node": "Only for the built-in Raft store",
    "selftest": "The project",
}
HELP = """Find stale reads, lost updates and broken locks in replicated stores.

Splitbrain starts a cluster, partitions its network and kills its nodes while clients use it, and then checks whether
the recorded history is linearizable. To test your own store, you write one Python class.
"""

EXIT_USAGE = 2
EXIT_INTERRUPTED = 3
EXIT_INFRASTRUCTURE = 4
TYPER_INTERRUPTED_STATUS = 130
BLAS_THREADS_VARIABLE = "OPENBLAS_NUM_THREADS"


class EscapingFormatter(logging.Formatter):
    """Escapes control characters in log records, because an exception's message may quote a node's output."""

    def format(self, record: logging.LogRecord) -> str:
        return escape_for_terminal(super().format(record))


def main() -> NoReturn:
    """Runs the command in `sys.argv`, and exits with its status."""
    escape_unencodable_output()
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(EscapingFormatter("%(levelname)s %(name)s: %(message)s"))
    logging.basicConfig(level=logging.WARNING, handlers=[handler])
    try:
        signals.install_signal_handlers()
        status = run_command_line(sys.argv[1:])
    except KeyboardInterrupt:
        # The user pressed Ctrl-C before the command started, or pressed it twice in a row.
        _print_error("interrupted")
        status = EXIT_INTERRUPTED
    try:
        sys.stdout.flush()
    except BrokenPipeError:
        # A reader such as `head` has closed the pipe, which is not a failure of the command.
        signals.redirect_to_devnull(1)
    except OSError as error:
        signals.redirect_to_devnull(1)
        if status != EXIT_INFRASTRUCTURE:  # Otherwise an earlier write has failed too, and said so.
            _print_error(f"the output could not be written: {error}")
        status = status or EXIT_INFRASTRUCTURE
    gc.freeze()  # Otherwise Python searches all loaded libraries for garbage several times before it exits.
    sys.exit(status)


def run_command_line(arguments: list[str]) -> int:
    """Runs one command and returns its exit status. Errors are printed to standard error instead of being raised."""
    try:
        return _invoke_typer_app(hide_secrets_in_arguments(arguments))
    except TyperException as error:
        # Every exception that typer raises has the method `show`, although their base class does not declare it.
        error.show()  # type: ignore[attr-defined]
        # Typer would exit with status 1 for some usage errors, but Splitbrain reserves 1 for "a violation was found".
        return EXIT_USAGE
    except KeyboardInterrupt:
        _print_error("interrupted")
        return EXIT_INTERRUPTED
    except (BrokenPipeError, SystemExit):
        # A reader such as `head` has closed the output pipe, which is not a failure of the command.
        # The library rich reports a closed pipe as SystemExit(1) instead of BrokenPipeError.
        signals.redirect_to_devnull(1)
        return 0
    except Exception as error:  # noqa: BLE001 - an uncaught exception would exit with 1, which means a violation
        return _report_error(error, arguments)


def _report_error(error: Exception, arguments: list[str]) -> int:
    """Prints an exception that no command has handled, and returns the exit status for it."""
    # These imports come late because `--help` needs neither NumPy nor msgspec.
    try:
        from splitbrain.checker import HistoryError
        from splitbrain.harness.cluster import ClusterError
        from splitbrain.harness.run_dir import DISK_FULL_ERRNOS, ResultsWriteError
        from splitbrain.harness.util.files import format_path_as_valid_unicode
    except Exception as import_error:  # noqa: BLE001 - a broken library or a lack of memory may have caused both errors
        return _report_internal_error(import_error)
    if isinstance(error, UsageError | HistoryError):
        _print_error(str(error))
        return EXIT_USAGE
    if isinstance(error, ClusterError | ResultsWriteError):
        _print_error(str(error))
        return EXIT_INFRASTRUCTURE
    if isinstance(error, OSError) and error.errno in DISK_FULL_ERRNOS:
        _print_error(f"the disk is full: {error}")
        return EXIT_INFRASTRUCTURE
    non_utf8_arguments = [argument for argument in arguments if format_path_as_valid_unicode(argument) != argument]
    if isinstance(error, UnicodeEncodeError) and non_utf8_arguments:
        _print_error(f"paths and names must be text in UTF-8, not {os.fsencode(non_utf8_arguments[0])!r}")
        return EXIT_USAGE
    return _report_internal_error(error)


def _report_internal_error(error: Exception) -> int:
    message = "internal error, not a failure of the store: please report it with these lines"
    logging.getLogger("splitbrain").error(message, exc_info=error)
    return EXIT_INFRASTRUCTURE


class TidyHelpCommand(TyperCommand):
    """A typer command with a help page of our own. It imports its implementation once its options are parsed."""

    def get_params(self, ctx: Any) -> list[Any]:
        return _adjust_options_for_help(install_plain_conversion(super().get_params(ctx)))

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        options = [param for param in self.params if isinstance(param, TyperOption)]
        return super().parse_args(ctx, merge_list_options(args, options))

    def format_help(self, ctx: Any, formatter: Any) -> None:
        from splitbrain.harness.commands.help_page import print_command_help

        print_command_help(self, ctx)

    def invoke(self, ctx: Any) -> Any:
        command = COMMANDS[ctx.info_name]
        return getattr(_import_command(command.module_name), command.function_name)(super().invoke(ctx))


class TidyHelpGroup(TyperGroup):
    def get_params(self, ctx: Any) -> list[Any]:
        return install_plain_conversion(super().get_params(ctx))

    def format_help(self, ctx: Any, formatter: Any) -> None:
        from splitbrain.harness.commands.help_page import print_command_overview

        print_command_overview(self, ctx)


def _adjust_options_for_help(params: list[Any]) -> list[Any]:
    """Tidies the options for `--help`.

    An option without a heading is listed under the previous option's heading. Flags show no value placeholder, and a
    default such as 5.0 is shown as 5.
    """
    panel = None
    for param in params:
        if not isinstance(param, TyperOption):
            continue
        panel = param.rich_help_panel = param.rich_help_panel or panel
        if param.is_flag:
            param.metavar = ""
        if isinstance(param.default, float):
            param.default = f"{param.default:g}"
    return params


def build_app(arguments: list[str]) -> typer.Typer:
    """Builds the typer app. It imports only the declaration of the requested command."""
    requested = next((argument for argument in arguments if not argument.startswith("-")), None)
    if requested:
        require_known_name("command", requested, COMMANDS)
    app = typer.Typer(
        name="splitbrain",
        cls=TidyHelpGroup,
        help=_reflow_help_text(HELP),
        epilog=f"Help for one command, with examples: {PROGRAM} run --help",
        no_args_is_help=True,
        add_completion=False,
        rich_markup_mode=None,
        pretty_exceptions_enable=False,
    )
    app.callback(invoke_without_command=True)(_handle_global_options)
    panel = ""
    for name, command in COMMANDS.items():
        panel = HELP_PANELS.get(name, panel)
        if name != requested and arguments[:1] == [requested]:
            continue  # Only `splitbrain --help` lists the other commands.
        help_text, function, settings = command.summary, _placeholder_for_unloaded_command, None
        if name == requested:
            module = import_declaration(name)
            help_text = _reflow_help_text(module.HELP)
            function = getattr(module, f"{name.title()}Args")
            settings = getattr(module, "CONTEXT_SETTINGS", None)
        register = app.command(
            name, cls=TidyHelpCommand, help=help_text, rich_help_panel=panel, context_settings=settings
        )
        register(function)
    return app


def import_declaration(name: str) -> ModuleType:
    """Returns the module with a command's help text and options."""
    return _import_command(f"declarations.{COMMANDS[name].module_name}")


def _import_command(module_name: str) -> ModuleType:
    full_name = f"splitbrain.harness.commands.{module_name}"
    is_first_import = full_name not in sys.modules
    with pause_cycle_collector(), ExitStack() as cleanup:
        if BLAS_THREADS_VARIABLE not in os.environ:
            # Otherwise NumPy starts an idle thread for each core, which spins. Nodes must not inherit the variable.
            os.environ[BLAS_THREADS_VARIABLE] = "1"
            cleanup.callback(os.environ.pop, BLAS_THREADS_VARIABLE)
        module = importlib.import_module(full_name)
        if is_first_import:
            gc.freeze()  # Otherwise each full collection searches all modules, and stalls a run's clients.
    return module


def _placeholder_for_unloaded_command() -> None:
    raise AssertionError("this command was called without being loaded")


def _reflow_help_text(text: str) -> str:
    """Prepares a help text for display.

    Joins the lines of each paragraph, so that the terminal can wrap them. In example commands, replaces `splitbrain`
    with what the user must type in the current directory, such as `./splitbrain`.
    """
    text = re.sub(r"(?<=\S)\n(?=\S)", " ", text)
    return re.sub(r"\n+  splitbrain ", lambda _: f"\n  {PROGRAM} ", text)


def _handle_global_options(
    *, version: Annotated[bool, typer.Option("--version", help="Print the version and exit.")] = False
) -> None:
    if not version:
        return
    # This import is slow, and most commands do not need it.
    from splitbrain.harness.adapters.builtin.project import read_git_revision_and_dirty_flag

    working_tree = read_git_revision_and_dirty_flag()
    text = f"{PROGRAM_NAME} {VERSION}"
    if working_tree["revision"]:
        text += f", revision {working_tree['revision'][:12]}"
        if working_tree["dirty"]:
            text += " with changes"
    typer.echo(text)
    raise typer.Exit


def _invoke_typer_app(arguments: list[str]) -> int:
    start_seconds = time.monotonic()  # Commands get this as `context.obj`, so that a budget includes their imports.
    status: object = build_app(arguments)(arguments, prog_name=PROGRAM, standalone_mode=False, obj=start_seconds)
    if status == TYPER_INTERRUPTED_STATUS:
        raise KeyboardInterrupt
    return status if isinstance(status, int) else 0


def _print_error(message: str) -> None:
    print_to_stderr(escape_for_terminal(f"splitbrain: {message}"))


if __name__ == "__main__":
    main()

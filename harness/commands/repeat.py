"""Implements `splitbrain repeat`, which tries to reproduce the anomalies in a published report, such as Jepsen's.

A TOML file describes the report. It calls each reported anomaly a "claim".
"""

from __future__ import annotations

import argparse
import datetime as dt
import os
import shlex
import subprocess
import sys
from collections.abc import Iterable
from enum import StrEnum
from pathlib import Path
from typing import Annotated

import msgspec
import typer
from rich.markup import escape

from splitbrain.harness.adapters.catalog import find_missing_programs
from splitbrain.harness.adapters.shipped import SHIPPED_ADAPTERS
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.commands.declarations.repeat import RepeatArgs
from splitbrain.harness.commands.terminal_output import (
    make_stdout_console,
    print_json,
    print_plain,
)
from splitbrain.harness.config.spec import parse_seed_range
from splitbrain.harness.diagnosis.failure import Failure
from splitbrain.harness.diagnosis.findings import EXIT_STATUS
from splitbrain.harness.diagnosis.presence import SoughtFailure, judge_presence
from splitbrain.harness.failures.same_failure import collect_evidence
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.process import pdeathsig
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.runner.series import open_series
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.program_name import PROGRAM
from splitbrain.harness.util.progress import make_progress_reporter
from splitbrain.harness.util.secrets.references import hide_secrets_in_options
from splitbrain.harness.util.signals import defer_interrupts
from splitbrain.harness.util.text import format_count
from splitbrain.harness.util.text_files import read_user_toml

PUBLISHED_REPORTS_FOLDER = Path(__file__).resolve().parents[1] / "published"
STORE_LOCATION_SETTINGS = frozenset({"program", "home"})
"""The `--set` settings that make a bundled adapter run the user's copy of a store instead of the installed one."""


class ClaimStatus(StrEnum):
    """Whether the test runs have reproduced an anomaly from a published report."""

    SEEN = "seen"
    NOT_SEEN = "not seen"
    NOT_TRIED = "not tried"


STATUS_STYLES = {ClaimStatus.SEEN: "red", ClaimStatus.NOT_SEEN: "green", ClaimStatus.NOT_TRIED: "dim"}


class Claim(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One anomaly from a published report, and how to reproduce it. This is a `[[claim]]` table in the TOML file."""

    statement: str = msgspec.field(name="says")
    # The options for `splitbrain run`. A relative file name in them is first looked up next to the TOML file.
    run_options: str = msgspec.field(default="", name="run")
    # The names of correctness rules. The published anomaly counts as reproduced if a run violates any of them.
    confirming_rules: tuple[str, ...] = msgspec.field(default=(), name="shows")
    max_runs: Annotated[int, msgspec.Meta(ge=1)] = msgspec.field(default=10, name="runs")
    # Why Splitbrain cannot test for this anomaly, or "" if it can. The TOML file must give either this reason, or both
    # `run_options` and `confirming_rules`.
    untestable_reason: str = msgspec.field(default="", name="untried")
    # The store settings (NAME=VALUE) that the original report, such as a Jepsen analysis, used to find the anomaly.
    # `--set` cannot override them, because a violation under other settings would not confirm that report.
    required_settings: tuple[str, ...] = msgspec.field(default=(), name="requires")

    def __post_init__(self) -> None:
        is_testable = bool(shlex.split(self.run_options) and self.confirming_rules)
        if is_testable == bool(self.untestable_reason):
            raise ValueError("a claim has either `run` and `shows`, or `untried`")


class PublishedReport(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A published analysis of a store, as described in a TOML file."""

    title: str
    url: str
    published: dt.date
    claims: Annotated[tuple[Claim, ...], msgspec.Meta(min_length=1)] = msgspec.field(name="claim")


class ClaimResult(msgspec.Struct):
    """The result of trying to reproduce one anomaly from a published report."""

    claim: str
    status: ClaimStatus = msgspec.field(name="result")
    reason: str = msgspec.field(default="", name="why")
    runs: int = 0
    seconds: float = 0.0
    run: str = ""  # The results folder of the run that reproduced the anomaly.
    command: str = ""


def reproduce_published_report(args: RepeatArgs) -> None:
    shipped = {path.stem.replace("-", ":", 1): path for path in sorted(PUBLISHED_REPORTS_FOLDER.glob("*.toml"))}
    if not args.report:
        for name, path in shipped.items():
            print_plain(f"{name:<32} {read_published_bug_report(path).title}")
        return
    path = (
        Path(args.report)
        if args.report.endswith(".toml")
        else shipped[require_known_name("report", args.report, shipped)]
    )
    published = read_published_bug_report(path)
    common_options = [f"--out={args.out}"]
    if args.cluster:
        common_options.append(f"--cluster={args.cluster}")
    for claim in published.claims:
        if not _find_reason_to_skip_claim(claim, args.options):
            _require_installed_store([*_build_run_options(claim, path.parent, args.options), *common_options])
    if not args.json:
        heading = f"[bold]{escape(published.title)}[/], {published.published}: {escape(published.url)}"
        make_stdout_console().print(heading)
    results: list[ClaimResult] = []
    try:
        for number, claim in enumerate(published.claims, 1):
            make_progress_reporter().print_message(f"claim {number} of {len(published.claims)}: {claim.statement}")
            if reason := _find_reason_to_skip_claim(claim, args.options):
                results.append(ClaimResult(claim.statement, ClaimStatus.NOT_TRIED, reason))
            else:
                run_options = [*_build_run_options(claim, path.parent, args.options), *common_options]
                seed_range = parse_seed_range(args.seeds) if args.seeds else range(1, claim.max_runs + 1)
                is_first_claim = not any(result.runs for result in results)
                results.append(_try_claim(claim, run_options, seed_range, is_first_claim=is_first_claim))
            if not args.json:
                _print_claim_result(results[-1])
    finally:
        # After Ctrl-C, the results for the anomalies that were already tested are still printed.
        if args.json and results:
            print_json({"report": published, "claims": results})
    raise typer.Exit(EXIT_STATUS[_decide_overall_outcome(results)])


def _decide_overall_outcome(results: list[ClaimResult]) -> Outcome:
    statuses = {result.status for result in results if result.runs}
    if ClaimStatus.SEEN in statuses:
        return Outcome.VIOLATION
    if ClaimStatus.NOT_TRIED in statuses:
        return Outcome.INCONCLUSIVE
    return Outcome.PASS


def read_published_bug_report(path: Path) -> PublishedReport:
    try:
        return read_user_toml(path, PublishedReport)
    except (OSError, msgspec.DecodeError) as error:
        raise UsageError(
            f"{path} does not describe a report: {error}; see {PUBLISHED_REPORTS_FOLDER} for examples"
        ) from error


def _find_reason_to_skip_claim(claim: Claim, user_settings: list[str]) -> str | None:
    """Returns why an anomaly from a published analysis cannot be tested, or None if it can be tested."""
    if claim.untestable_reason:
        return claim.untestable_reason
    required = _index_settings_by_name(hide_secrets_in_options(claim.required_settings))
    for name, setting in _index_settings_by_name(user_settings).items():
        if name in required and setting != required[name]:
            return f"the report used {required[name]}; with {setting}, the same failure can have another cause"
    return None


def _require_installed_store(run_options: list[str]) -> None:
    """Raises `ClusterError` if a run with these options needs a store that is not installed on this machine."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    for name in ("--system", "--cluster"):
        parser.add_argument(name, nargs="?")  # A missing value is tolerated, because `splitbrain run` reports it.
    parser.add_argument("--set", action="append", default=[])
    given, _ = parser.parse_known_args(run_options)
    # Look for an installed store only if one of Splitbrain's own adapters will run it as local processes. Containers
    # and external clusters need nothing installed on this machine.
    if given.system not in SHIPPED_ADAPTERS or given.cluster not in {None, "local"}:
        return
    if not STORE_LOCATION_SETTINGS.isdisjoint(_index_settings_by_name(given.set)):
        return
    if missing := find_missing_programs(given.system):
        raise ClusterError(
            f"{given.system} is not installed, so no claim was tried: this machine lacks {', '.join(missing)};"
            f" on Debian and Ubuntu, type `apt install {' '.join(missing.values())}`"
        )


def _build_run_options(claim: Claim, report_folder: Path, user_settings: list[str]) -> list[str]:
    """Returns the `splitbrain run` options that test for a reported anomaly, with the user's --set values applied."""
    options: list[str] = []
    claim_settings: list[str] = []
    arguments = iter(shlex.split(claim.run_options))
    for argument in arguments:
        if argument == "--set":
            claim_settings.append(next(arguments, ""))
        elif argument.startswith("--set="):
            claim_settings.append(argument.removeprefix("--set="))
        elif (report_folder / argument).is_file():
            options.append(str(report_folder / argument))
        else:
            options.append(argument)
    defaults = _index_settings_by_name([*claim_settings, *claim.required_settings])
    overridden = _index_settings_by_name(user_settings)
    settings = [setting for name, setting in defaults.items() if name not in overridden] + user_settings
    return [*options, *(f"--set={setting}" for setting in hide_secrets_in_options(settings))]


def _index_settings_by_name(settings: Iterable[str]) -> dict[str, str]:
    """Turns settings such as ["a=1", "b=2"] into {"a": "a=1", "b": "b=2"}."""
    return {setting.partition("=")[0]: setting for setting in settings}


def _try_claim(claim: Claim, options: list[str], seeds: range, *, is_first_claim: bool) -> ClaimResult:
    """Tries to reproduce an anomaly from a published report, by running one seed after another until it occurs.

    The result says whether the anomaly was "seen" or "not seen". It says "not tried" if no run could have shown it.

    Raises `ClusterError` if the store does not start in the very first run, because all other runs would probably fail
    too. A later failure to start may be temporary, so the next seed is tried.
    """
    result = ClaimResult(claim.statement, ClaimStatus.NOT_TRIED, command=shlex.join([PROGRAM, "run", *options]))
    sought = SoughtFailure(tuple(map(Failure, claim.confirming_rules)))
    with open_series() as series:
        for run in series.run_each(seeds, lambda seed: _run_in_subprocess([*options, f"--seed={seed}"])):
            has_store_started = run.outcome != Outcome.INFRASTRUCTURE or any(run.operations.values())
            if is_first_claim and not result.runs and not has_store_started:
                message = f"the first run could not start, so no claim was tried: {run.reasons[0]}"
                if run.run:
                    message += f" (files: {relative_to_cwd(Path(run.run))})"
                raise ClusterError(message)
            result.runs += 1
            result.seconds = round(series.elapsed_seconds, 1)
            if any(finding.rule in claim.confirming_rules for finding in (*run.findings, *run.symptoms)):
                result.status, result.run, result.command = ClaimStatus.SEEN, run.run, run.command
                break
            if judge_presence(sought, collect_evidence(run)).lacks_own_form:
                result.status = ClaimStatus.NOT_SEEN
            if run.outcome != Outcome.PASS:
                rules = sorted(
                    {finding.rule for finding in run.findings if finding.outcome == Outcome.VIOLATION} - {""}
                )
                result.reason = f"{', '.join(rules)}: {run.reasons[0]}" if rules else run.reasons[0]
    return result


def _run_in_subprocess(options: list[str]) -> RunResult:
    """Runs `splitbrain run` with the given options, and returns its result.

    Raises:
        typer.Exit: The run could not start, and has already printed the reason.
        KeyboardInterrupt: The user has pressed Ctrl-C.
    """
    # `pdeathsig` sets PR_SET_PDEATHSIG, so that the kernel kills the run if this process dies.
    wrapper = [sys.executable, "-I", "-S", pdeathsig.__file__, str(os.getpid())]
    argv = [*wrapper, sys.executable, "-P", "-m", "splitbrain", "run", *options, "--json"]
    # The child process receives Ctrl-C too. Delay the interrupt here until the child has shut down its cluster.
    with defer_interrupts():
        process = subprocess.run(argv, stdout=subprocess.PIPE, check=False)
    if not process.stdout:
        raise typer.Exit(process.returncode)
    return msgspec.json.decode(process.stdout, type=RunResult)


def _print_claim_result(result: ClaimResult) -> None:
    if result.status == ClaimStatus.SEEN:
        details = [
            f"after {result.seconds:.0f} s, in run {result.runs}: {result.command}",
            f"report: {relative_to_cwd(Path(result.run) / 'report.html')}",
        ]
    elif result.status == ClaimStatus.NOT_SEEN:
        details = [f"in {format_count(result.runs, 'run')}: {result.command}"]
        if result.reason:
            details.append(f"one run ended with: {result.reason}")
    else:
        details = [f"because {result.reason}"]
        if result.command:
            details.append(result.command)
    make_stdout_console().print(f"[{STATUS_STYLES[result.status]}]{result.status:<11}[/]{escape(result.claim)}")
    for detail in details:
        print_plain(f"{'':11}{detail}")

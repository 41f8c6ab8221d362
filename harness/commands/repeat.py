"""`splitbrain repeat REPORT`: what a published report claims of a store, tried on this machine."""

from __future__ import annotations

import datetime as dt
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

import msgspec
import typer
from rich.markup import escape

from splitbrain.harness.analysis.findings import EXIT_STATUS
from splitbrain.harness.commands.output import Json, Results, as_json, console
from splitbrain.harness.commands.run import Seeds, Set, Where
from splitbrain.harness.config.plan import parse_seed_range
from splitbrain.harness.process import pdeathsig
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.program import PROGRAM
from splitbrain.harness.util.progress import make_progress_reporter
from splitbrain.harness.util.signals import defer_interrupts
from splitbrain.harness.util.text import format_count

HELP = """Try what a published report claims of a store: on your version, with your settings.

Each claim is a `splitbrain run`, repeated with other seeds until it shows. Without a name, the command lists the reports. A TOML file of your own may describe another one: those in
harness/published/ show how.

Exit status: 1 if a claim was seen, 0 if none was, 3 if all runs of a claim were inconclusive, or after Ctrl-C.

Examples:
  splitbrain repeat
  splitbrain repeat jepsen:mariadb-galera-12.1.2
  splitbrain repeat jepsen:mariadb-galera-12.1.2 --set sync=1
"""

FOLDER = Path(__file__).resolve().parents[1] / "published"
SEEN, NOT_SEEN, NOT_TRIED = "seen", "not seen", "not tried"
COLOURS = {SEEN: "red", NOT_SEEN: "green", NOT_TRIED: "dim"}


class Claim(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """`run`: options of `splitbrain run` that show it, or `untried`: why there are none. Files are looked for beside the report first."""

    says: str
    run: str = ""
    shows: tuple[str, ...] = ()  # the rules of findings that confirm it
    runs: Annotated[int, msgspec.Meta(ge=1)] = 10  # after which it counts as not seen
    untried: str = ""
    # Settings, as NAME=VALUE, without which the same finding would have another cause than the published one.
    # The user's --set may replace a setting in `run`, but none of these.
    requires: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        if bool(self.untried) == bool(shlex.split(self.run) and self.shows):
            raise ValueError("a claim has either `run` and `shows`, or `untried`")


class PublishedReport(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """What somebody has published about a store."""

    title: str
    url: str
    published: dt.date
    claim: Annotated[tuple[Claim, ...], msgspec.Meta(min_length=1)]


class Answer(msgspec.Struct):
    """What came of a claim."""

    claim: str
    result: str
    why: str = ""
    runs: int = 0
    seconds: float = 0.0
    run: str = ""  # the folder of the run that showed it
    command: str = ""


def command(
    report: Annotated[
        str, typer.Argument(metavar="REPORT", help="The name of a report, or a TOML file.", show_default=False)
    ] = "",
    options: Set = [],  # noqa: B006
    cluster: Where = "",
    seeds: Seeds = None,
    out: Results = "results",
    json: Json = False,
) -> None:
    reports = {path.stem.replace("-", ":", 1): path for path in sorted(FOLDER.glob("*.toml"))}
    if not report:
        for name, path in reports.items():
            console().print(f"{name:<32} {escape(read_report(path).title)}")
        return
    path = Path(report) if report.endswith(".toml") else reports[require_known_name("report", report, reports)]
    published, answers = read_report(path), []
    if not json:
        console().print(f"[bold]{escape(published.title)}[/], {published.published}: {escape(published.url)}")
    common = [f"--out={out}", *([f"--cluster={cluster}"] if cluster else [])]
    try:
        for number, claim in enumerate(published.claim, 1):
            make_progress_reporter().print_message(f"claim {number} of {len(published.claim)}: {claim.says}")
            if reason := _reason_to_skip(claim, options):
                answers.append(Answer(claim.says, NOT_TRIED, reason))
            else:
                run_options = [*_build_run_options(claim, path.parent, options), *common]
                answers.append(
                    _try_claim(claim, run_options, parse_seed_range(seeds) if seeds else range(1, claim.runs + 1))
                )
            if not json:
                _tell(answers[-1])
    finally:  # after Ctrl-C, what was found so far
        if json and answers:
            as_json({"report": published, "claims": answers})
    seen, vain = (any(each.result == result and each.runs for each in answers) for result in (SEEN, NOT_TRIED))
    raise typer.Exit(EXIT_STATUS["violation" if seen else "inconclusive" if vain else "pass"])


def read_report(path: Path) -> PublishedReport:
    try:
        return msgspec.toml.decode(path.read_bytes(), type=PublishedReport)
    except (OSError, msgspec.DecodeError) as error:
        raise UsageError(f"{path} does not describe a report: {error}; those in {FOLDER} show how") from error


def _reason_to_skip(claim: Claim, settings: list[str]) -> str | None:
    """Returns why the claim cannot be tried with the user's settings, or None if it can."""
    if claim.untried:
        return claim.untried
    required = _by_name(claim.requires)
    for name, setting in _by_name(settings).items():
        if name in required and setting != required[name]:
            return f"the report used {required[name]}; with {setting}, the same finding can have another cause"
    return None


def _build_run_options(claim: Claim, folder: Path, settings: list[str]) -> list[str]:
    """Returns the claim's options for `run`. The user's settings replace the claim's settings of the same name."""
    options: list[str] = []
    claim_settings: list[str] = []
    words = iter(shlex.split(claim.run))
    for word in words:
        if word == "--set":
            claim_settings.append(next(words, ""))
        elif word.startswith("--set="):
            claim_settings.append(word.removeprefix("--set="))
        elif (folder / word).is_file():
            options.append(str(folder / word))
        else:
            options.append(word)
    defaults = _by_name([*claim_settings, *claim.requires])
    kept = [setting for name, setting in defaults.items() if name not in _by_name(settings)]
    return [*options, *(f"--set={setting}" for setting in [*kept, *settings])]


def _by_name(settings: Iterable[str]) -> dict[str, str]:
    """Maps each NAME to its NAME=VALUE."""
    return {setting.partition("=")[0]: setting for setting in settings}


def _try_claim(claim: Claim, options: list[str], seeds: range) -> Answer:
    """Runs one seed after another until the claim is seen. If all runs are inconclusive, it counts as not tried."""
    answer = Answer(claim.says, NOT_TRIED)
    answer.command = shlex.join([PROGRAM, "run", *options])
    began = time.monotonic()
    for seed in seeds:
        result = _run([*options, f"--seed={seed}"])
        answer.runs, answer.seconds = answer.runs + 1, round(time.monotonic() - began, 1)
        if any(finding.rule in claim.shows for finding in result.findings):
            answer.result, answer.run, answer.command = SEEN, result.run, result.command
            break
        if result.outcome in {"pass", "violation"}:
            answer.result = NOT_SEEN
        if result.outcome != "pass":
            rules = sorted({finding.rule for finding in result.findings if finding.outcome == "violation"} - {""})
            answer.why = f"{', '.join(rules)}{': ' if rules else ''}{result.reasons[0]}"
    return answer


def _run(options: list[str]) -> RunResult:
    """One run in a process of its own. Raises `typer.Exit` if it could not be made, which it has explained, and KeyboardInterrupt after Ctrl-C."""
    words = [sys.executable, "-P", "-m", "splitbrain", "run", *options, "--json"]
    words = [sys.executable, "-I", "-S", pdeathsig.__file__, str(os.getpid()), *words]  # ends if we are killed
    with defer_interrupts():  # the run hears Ctrl-C as well, and ends its cluster
        done = subprocess.run(words, stdout=subprocess.PIPE, check=False)
    if not done.stdout:
        raise typer.Exit(done.returncode)
    return msgspec.json.decode(done.stdout, type=RunResult)


def _tell(answer: Answer) -> None:
    """The result, and below the claim how it was seen, or why not."""
    if answer.result == SEEN:
        details = [f"after {answer.seconds:.0f} s, in run {answer.runs}: {answer.command}"]
        details += [f"report: {relative_to_cwd(Path(answer.run) / 'report.html')}"]
    elif answer.result == NOT_SEEN:
        details = [f"in {format_count(answer.runs, 'run')}: {answer.command}"]
        details += [f"one run ended so: {answer.why}"] if answer.why else []
    else:
        details = [f"because {answer.why}", *([answer.command] if answer.command else [])]
    console().print(f"[{COLOURS[answer.result]}]{answer.result:<11}[/]{escape(answer.claim)}")
    for line in details:
        console().print(f"{'':11}{escape(line)}")

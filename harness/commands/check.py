"""`splitbrain check FILE`: whether a recorded history is linearizable."""

from __future__ import annotations

import importlib
import logging
import shlex
import shutil
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Annotated, Any

import msgspec
import typer
from rich.console import Console
from rich.markup import escape

from splitbrain.checker import MODELS, Budget, History, HistoryError, Interrupted, Model, ModelError, Verdict, check
from splitbrain.checker import Progress as Checked
from splitbrain.checker.command import (
    ORDERS,
    check_file,
    parse_initial_value,
    parse_memory_size,
    read_history,
    recheck_whole_file,
    relate_to_original,
    resolve_model,
)
from splitbrain.checker.formats.convert import rename_run_fields
from splitbrain.checker.formats.files import FORMATS
from splitbrain.checker.formats.folders import ignored_files
from splitbrain.checker.printable import escape_single_line
from splitbrain.checker.tail import FollowOptions, FollowProgress, follow_file
from splitbrain.checker.user_models import is_file_reference
from splitbrain.harness.analysis.consistency import LINEARIZABLE, check_workload_history, promised_consistency
from splitbrain.harness.analysis.findings import Finding
from splitbrain.harness.analysis.legacy import load_stored_findings
from splitbrain.harness.commands.output import COLOURS, Json, as_json, console, say
from splitbrain.harness.config.user_workloads import UserWorkloadError, register_workload_file
from splitbrain.harness.reports.format_findings import format_reason
from splitbrain.harness.run_dir import DISK_FULL_ERRNOS, ResultsWriteError
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.files import path_to_text
from splitbrain.harness.util.program import PROGRAM
from splitbrain.harness.util.progress import EscapingConsole, ProgressBar
from splitbrain.harness.util.text import format_count
from splitbrain.workloads.catalog import WORKLOADS

HELP = """Decide whether a recorded history is linearizable, or its transactions are consistent.

It reads JSON lines as runs write them, Jepsen's EDN, history.txt and logs, elle-cli's JSON, Porcupine's logs and pages, LiMo's logs, reports of etcd's
robustness tests, and tables (CSV, XLSX, Parquet), also gzipped, and recognizes the format by the content.
Parts of the input that the check does not use are listed as ignored. In the folder of a run it checks each workload separately.
A folder of Jepsen's store or of etcd's reports is one history.

Exit status: 0 valid, 1 invalid, 2 wrong usage or an unreadable file, 3 unknown. Of several files the worst counts: invalid, then unreadable, then unknown,
then valid. After Ctrl-C it prints what is known so far; the status is 1 if a violation was proved, else 3.

Examples:
  splitbrain check results/latest
  splitbrain check results/latest --workload append
  splitbrain check history.edn --model register --init 0 --json
  splitbrain check history.jsonl --model my_models.py:Registers
  splitbrain check nightly/*.jsonl --budget 600 --memory 4GiB
  splitbrain check history.jsonl --follow --idle 60
  splitbrain check history.edn --report
"""

log = logging.getLogger(__name__)

EXIT_STATUS = {"valid": 0, "invalid": 1, "unknown": 3}
REFUSED = 2
HISTORY = "history.jsonl"
WORST_FIRST = ("invalid", "unknown", "valid")
WRITTEN = ("process", "workload")  # fields that runs write of each event, and judge it by


class Options(msgspec.Struct, frozen=True):
    """What was asked about each file."""

    model: str | None
    workload: str | None
    init: str | None
    given: dict[str, Any]  # options of the model
    format: str | None
    budget: Budget
    workers: int | None
    witness: Path | None
    allow_torn_tail: bool
    idle: float | None  # the file is followed; None: it is whole
    order: str | None
    pages: Path | None = None  # the results folder where a page is drawn; None: none is asked for
    folders: frozenset[Path] = frozenset()  # the arguments that are folders

    def model_name(self) -> str | None:
        """The model that was named, or the workload's; None: to be found."""
        return self.model or (WORKLOADS[self.workload].model if self.workload else None)

    def initial(self) -> object:
        """The initial value; None: the model's own."""
        return self._of_workload().get("init") if self.init is None else parse_initial_value(self.init)

    def model_options(self) -> dict[str, Any]:
        """Those that were given, and those with which the workload is judged in a run."""
        return {name: value for name, value in self._of_workload().items() if name != "init"} | self.given

    def _of_workload(self) -> Mapping[str, Any]:
        return WORKLOADS[self.workload].options if self.workload and not self.model else {}


class Shown:
    """How far a check is: a bar on a terminal, a line every five seconds in a log, nothing while it is quick."""

    def __init__(self, console: Console, name: str) -> None:
        self._console, self._name = console, name
        self._begun = time.monotonic()
        self._next = self._begun + (0.3 if console.is_terminal else 5.0)
        # Without a thread: the checker forks, which is safe only in a process of one thread.
        self._bar = ProgressBar(console, "{task.completed:,.0f} {task.description}", threaded=False)

    def checked(self, progress: Checked) -> None:
        """So many keys and operations are done."""
        keys = f", {progress.keys_done} of {progress.keys} keys" if progress.keys > 1 else ""
        self._show(
            progress.operations_done, progress.operations, f"of {format_count(progress.operations, 'operation')}{keys}"
        )

    def followed(self, followed: FollowProgress) -> None:
        """So many operations were read."""
        waiting = format_count(followed.lag, "event waits", "events wait")
        self._show(followed.operations, None, f"operations, {waiting} for older operations to end")

    def stop(self) -> None:
        """Takes the bar away."""
        self._bar.stop()

    def _show(self, done: int, whole: int | None, state: str) -> None:
        now = time.monotonic()
        if now < self._next:
            return
        if not self._console.is_terminal:
            self._next = now + 5.0
            text = f"{now - self._begun:5.1f} s: {self._name}: {done:,} {state}"
            self._console.print(text, markup=False, highlight=False, soft_wrap=True)
            return
        self._next = now + 0.1
        self._bar.update_progress(done, whole, state)


# The first option of a group names it.
ModelOf = Annotated[
    str | None,
    typer.Option(
        rich_help_panel="What is correct",
        help="The model: a name from `list models`, or FILE.py:NAME for your own. Default: the workload's, or one that fits the history's operations.",
    ),
]
Initial = Annotated[
    str | None, typer.Option(help="The initial value as JSON, nil, or unknown (any value). Default: the model's.")
]
Meaning = Annotated[
    str | None,
    typer.Option(help="What results or fields mean if the history leaves that open, such as add=old or cas=strict."),
]
Consistency = Annotated[
    str | None,
    typer.Option(
        help="For transactions: the consistency model by Elle's name, such as snapshot-isolation. Default: strict-serializable."
    ),
]
LinearizableKeys = Annotated[
    bool,
    typer.Option(
        "--linearizable-keys", help="For list-append and rw-register: assume that each key by itself is linearizable."
    ),
]
Linearizable = Annotated[
    bool,
    typer.Option(
        "--linearizable",
        help="For set-full, bank, total-queue and comments: require a linearizable history. Jepsen's check, the default, requires less.",
    ),
]
NegativeBalances = Annotated[bool, typer.Option("--negative-balances", help="For bank: allow negative balances.")]
Order = Annotated[
    str | None,
    typer.Option(
        help="If the times contradict the order of the events, believe this one: events or time. Default: refuse the history if the verdict depends on it."
    ),
]
Format = Annotated[
    str | None,
    typer.Option("--format", rich_help_panel="The file", help="The file's format, if its content does not show it."),
]
Torn = Annotated[
    bool, typer.Option("--allow-torn-tail", help="Ignore an incomplete last line instead of refusing the file.")
]
Follow = Annotated[
    bool, typer.Option("--follow", help="Check the file (JSON lines) while it is written, until the first violation.")
]
Idle = Annotated[float, typer.Option(help="With --follow: stop when nothing was written for this many seconds.")]
Seconds = Annotated[
    float,
    typer.Option(
        "--budget",
        rich_help_panel="Limits",
        help="Stop after this many seconds, reading included; the verdict is then unknown.",
    ),
]
Memory = Annotated[
    str, typer.Option(help="Memory for reading the history, and as much for the search, such as 500MB or 2GiB.")
]
Steps = Annotated[
    int | None, typer.Option(help="Stop after this many steps: unlike seconds, the same on every machine.")
]
Workers = Annotated[
    int | None, typer.Option(help="Number of processes that check keys in parallel. Default: one per core.")
]
Witness = Annotated[
    Path | None,
    typer.Option(
        rich_help_panel="Results", help="If the history is valid, write an order of its operations here that proves it."
    ),
]
Report = Annotated[bool, typer.Option("--report", help="Write a page that shows the operations and the verdict.")]
Out = Annotated[str, typer.Option("--out", "--results", help="With --report: the folder with all results.")]


def command(
    files: Annotated[list[Path], typer.Argument(metavar="FILE", help="Histories, or folders of runs.")],
    model: ModelOf = None,
    workload: Annotated[str | None, typer.Option(help="Check only this workload.")] = None,
    init: Initial = None,
    meaning: Meaning = None,
    consistency: Consistency = None,
    linearizable_keys: LinearizableKeys = False,
    linearizable: Linearizable = False,
    negative_balances: NegativeBalances = False,
    order: Order = None,
    format_: Format = None,
    allow_torn_tail: Torn = False,
    follow_: Follow = False,
    idle: Idle = 5.0,
    seconds: Seconds = 60.0,
    memory: Memory = "1GiB",
    steps: Steps = None,
    workers: Workers = None,
    witness: Witness = None,
    report: Report = False,
    out: Out = "results",
    json: Json = False,
) -> None:
    _require_positive(budget=seconds, idle=idle, steps=steps, workers=workers)
    try:
        options = Options(
            model,
            workload,
            init,
            _given(
                meaning=meaning,
                consistency=consistency,
                linearizable_keys=linearizable_keys,
                linearizable=linearizable,
                negative_balances=negative_balances,
            ),
            format_,
            Budget(steps=steps, seconds=seconds, bytes=parse_memory_size(memory)),
            workers,
            witness,
            allow_torn_tail,
            idle=idle if follow_ else None,
            order=order,
            pages=Path(out) if report else None,
            folders=frozenset(file for file in files if file.is_dir()),
        )
        _require_sense(options, files)
    except ModelError as error:  # of an option, so it is no fault of a file
        raise UsageError(str(error)) from error
    asked = [part for file in files for part in _parts(file, options)]
    _require_one(options, asked)
    status = _answer(asked, options, json=json)
    if not json:
        for other in filter(None, dict.fromkeys(_other_violation(file) for file, _ in asked)):
            console().print(escape(other), soft_wrap=True)
    raise typer.Exit(status)


def _given(**options: str | bool | None) -> dict[str, Any]:
    """The options of models that were given: one that the model does not have is refused, so the others must not be named."""
    return {name: value for name, value in options.items() if value}


def _require_positive(**numbers: float | None) -> None:
    """Raises UsageError for an option that must be above 0, before anything is made of it."""
    for name, number in numbers.items():
        if number is not None and not number > 0:
            raise UsageError(f"--{name} must be a number above 0, not {number:g}")


def _require_sense(options: Options, files: list[Path]) -> None:
    """Raises UsageError for what no check can be made with; ModelError for an initial value or an option that the model can't have."""
    for name, value, table in (
        ("model", None if is_file_reference(options.model or "") else options.model, MODELS),
        ("workload", options.workload, WORKLOADS),
        ("format", options.format, FORMATS),
        ("order", options.order, ORDERS),
    ):
        if value is not None:
            require_known_name(name, value, table)
    if options.pages is not None and options.idle is not None:
        raise UsageError("--report draws a whole history: leave --follow out, or check again when the file has its end")
    initial = options.initial()
    if (model := options.model_name()) is not None:
        resolve_model(model, initial, options.model_options())
    if len(files) > 1 and (which := _of_one(options)):
        raise UsageError(f"{which} takes one file, not {len(files)}")


def _of_one(options: Options) -> str:
    """The option that only one history can have; "": none was given."""
    given = {"--witness": options.witness, "--follow": options.idle, "--report": options.pages}
    return next((name for name, value in given.items() if value is not None), "")


def _require_one(options: Options, asked: list[tuple[Path, str | None]]) -> None:
    """Raises UsageError for an option of one history where a run's folder has several."""
    if len(asked) > 1 and (which := _of_one(options)):
        names = " or ".join(str(workload) for _, workload in asked)
        raise UsageError(f"{which} takes one workload of {asked[0][0].parent}: give --workload {names} with it")


class _Named(msgspec.Struct):
    """What a line of a history says about its workload."""

    workload: str = ""


def _parts(file: Path, options: Options) -> list[tuple[Path, str | None]]:
    """The history that was named, or that of the run's folder, once for each workload of which it knows the model.

    Of a run's folder those are all that occur in its history, or those that fit the model that was asked for.
    """
    history = file / HISTORY
    if not history.is_file():
        return [(file, options.workload)]
    run = _run_of(history) or _RecordedRun()
    exact = history.with_suffix(".edn")  # of a history that JSON cannot hold (`harness/runner/imported_history.py`)
    if run.history_of and exact.is_file():
        return [(exact, options.workload)]
    if options.workload is not None or not (file / "run.json").is_file():
        return [(history, options.workload)]
    for own in run.plan.own_workloads:
        with suppress(UserWorkloadError):  # the file has moved: its history is judged by the models that fit
            register_workload_file(own)
    named = _workloads_in(history)
    fitting = [name for name in WORKLOADS if name in named and options.model in {None, WORKLOADS[name].model}]
    return [(history, name) for name in fitting] or [(history, None)]


def _workloads_in(history: Path) -> set[str]:
    """The workloads that a history names; whatever else is wrong with it is told by who reads it."""
    decoder = msgspec.json.Decoder(_Named)
    found = set()
    with history.open("rb") as lines:
        for line in lines:
            with suppress(msgspec.DecodeError):
                found.add(decoder.decode(line).workload)
    return found


def _answer(asked: list[tuple[Path, str | None]], options: Options, *, json: bool) -> int:
    """Answers for one history, or for several or several workloads of it; the exit status.

    Raises:
        UsageError: the one file can't be read.
    """
    if len(asked) > 1:
        return _answer_all(asked, options, json=json)
    file, workload = asked[0]
    options = msgspec.structs.replace(options, workload=workload)
    page = ""
    if options.pages is None:
        verdict, interrupted = _verdict_on(file, options)
    else:
        verdict, interrupted, page = _drawn(file, options, options.pages)
    if json:
        as_json(verdict.as_dict() | ({"page": page} if page else {}))
    else:
        _tell(verdict, "")
        if page:
            console().print(f"report      {escape(page)}")
    return EXIT_STATUS["unknown" if interrupted and verdict.verdict == "valid" else verdict.verdict]


def _drawn(file: Path, options: Options, out: Path) -> tuple[Verdict, bool, str]:
    """As `_verdict_on`, and the page of it."""
    # By name and only here: what draws pages takes a second to import, and most checks do without it.
    checked = importlib.import_module("splitbrain.harness.runner.imported_history")
    with _refusing(file, options):
        # The verdict comes from a converted copy, which lacks what the reader skipped. A pipe can be read only once.
        original: History | Verdict = History(())
        if file.is_file() or file.is_dir():
            original = read_history(file, options.format, options.budget, allow_torn_tail=options.allow_torn_tail)
        if isinstance(original, Verdict):
            return original, False, ""
        folder, copy = checked.import_history(file, out, options.format, allow_torn_tail=options.allow_torn_tail)
    promises, promise = _promises(file, options), LINEARIZABLE
    try:
        if promises is not None and options.workload is not None:
            promise = promised_consistency(options.workload, promises)
            verdict, interrupted = _verdict_on(file, options)
        else:
            verdict, interrupted = _verdict_on(copy, msgspec.structs.replace(options, format=copy.suffix[1:]), file)
            with _refusing(file, options):
                relate_to_original(verdict, original, options.budget, options.initial(), options.model_options())
            for warning in original.warnings:
                if warning not in verdict.warnings:
                    verdict.warnings.append(warning)
                    say(f"{escape_single_line(file)}: {warning}")
    except UsageError:
        shutil.rmtree(folder.path, ignore_errors=True)
        raise
    try:
        command = shlex.join([PROGRAM, *sys.argv[1:]])
        rename_run_fields(folder.path / HISTORY)
        return verdict, interrupted, str(checked.write_imported_report(folder, file, verdict, promise, command))
    except Exception as error:  # what was proved stands
        log.exception("the page of %s could not be drawn", file)
        say(f"the page could not be drawn: {error}")
        return verdict, interrupted, ""


def _answer_all(asked: list[tuple[Path, str | None]], options: Options, *, json: bool) -> int:
    """Answers for each of several: one that can't be read is told as such, and hides no violation of another."""
    rows: list[dict[str, Any]] = []
    words: list[str] = []
    interrupted = False
    for file, workload in asked:
        what = {"file": path_to_text(file)} if workload is None else {"file": path_to_text(file), "workload": workload}
        try:
            verdict, interrupted = _verdict_on(file, msgspec.structs.replace(options, workload=workload))
        except UsageError as error:
            say(str(error))
            rows.append({**what, "error": str(error)})
            continue
        words.append(verdict.verdict)
        rows.append({**what, **verdict.as_dict()})
        if not json:
            _tell(verdict, ": ".join(what.values()))
        if interrupted:
            break
    refused = len(words) < len(rows)
    # "valid" is said only where each file was read to its end.
    word = min([*words, *(["unknown"] if refused or interrupted else [])], key=WORST_FIRST.index)
    if json:
        as_json({"verdict": word, "runs": rows})
    return REFUSED if refused and not interrupted and word != "invalid" else EXIT_STATUS[word]


def _verdict_on(history: Path, options: Options, file: Path | None = None) -> tuple[Verdict, bool]:
    """The verdict on one history, and whether Ctrl-C cut it short; what there is to say besides is said, and names `file`."""
    file = file or history
    shown = Shown(EscapingConsole(stderr=True), str(file))
    interrupted = False
    try:
        with _refusing(file, options):
            verdict = (_checked if options.idle is None else _followed)(history, options, shown)
    except Interrupted as cut:
        verdict, interrupted = cut.verdict, True
        say("interrupted; known so far:")
    finally:
        shown.stop()
    if file.name == HISTORY and file.parent in options.folders:
        verdict.ignored = [*verdict.ignored, *ignored_files(file.parent, [file])]
    for warning in verdict.warnings:
        say(f"{escape_single_line(file)}: {warning}")
    if options.model_name() is None and verdict.model:
        say(
            f"{escape_single_line(file)}: using model {verdict.model}, chosen by the functions of this history; --model names another"
        )
    if other := _other_violation(file):
        verdict.warnings = [*verdict.warnings, other]  # in --json; people read it behind the verdict
    return verdict, interrupted


@contextmanager
def _refusing(file: Path, options: Options) -> Iterator[None]:
    """Says of which file it is that it can't be read or judged."""
    try:
        yield
    except OSError as error:
        written = options.witness is not None and error.filename == str(options.witness)
        what = (
            f"write the witness {escape_single_line(options.witness)}"
            if written
            else f"read {escape_single_line(file)}"
        )
        failure = ResultsWriteError if error.errno in DISK_FULL_ERRNOS else UsageError
        raise failure(f"cannot {what}: {error.strerror}") from error
    except (HistoryError, ModelError, msgspec.DecodeError) as error:
        other = _other_violation(file)
        raise UsageError(f"{escape_single_line(file)}: {error}{other and f'; {other}'}") from error


class _Planned(msgspec.Struct, frozen=True):
    """What is read of a run's plan: what its store promised, and the files of its own workloads."""

    promises: str = LINEARIZABLE
    own_workloads: tuple[str, ...] = ()


class _RecordedRun(msgspec.Struct):
    plan: _Planned = _Planned()
    history_of: str = ""  # the file from which the history came, if no run made it
    outcome: str = ""
    reasons: list[str] = []
    findings: list[Finding] = []


def _run_of(history: Path) -> _RecordedRun | None:
    """What the run says whose history this is; None: it is that of no run."""
    try:
        content = (history.parent / "run.json").read_bytes() if history.name == HISTORY else b""
        return msgspec.json.decode(content, type=_RecordedRun)
    except (OSError, msgspec.DecodeError):
        return None


def _other_violation(history: Path) -> str:
    """Why the run of this history was a violation if its history was not the reason; else ""."""
    run = _run_of(history)
    broken = [each for each in load_stored_findings(run) if each.outcome == "violation"] if run else []
    if not broken or any(each.check == "history" for each in broken):
        return ""
    page = history.with_name("report.html")
    place = escape_single_line(page if page.is_file() else history.parent)
    return f"the run was a violation for another reason than its history: {format_reason(broken[0])} (see {place})"


def _promises(file: Path, options: Options) -> str | None:
    """What the store promised its clients in the run of this history; None if it is of no run, or something else is asked about it."""
    run = _run_of(file)
    own = (options.model, options.init, options.given, options.format, options.witness, options.idle, options.order)
    return None if run is None or run.history_of or options.workload is None or any(own) else run.plan.promises


def _as_in_the_run(file: Path, options: Options, shown: Shown) -> Verdict | None:
    """The verdict that the run itself had; None if this is no run's history, or something else is asked about it."""
    promises = _promises(file, options)
    if promises is None or options.workload is None:
        return None
    # By name and only here, as above: it knows how runs are made.
    recording = importlib.import_module("splitbrain.harness.driver.recorder")
    # The checker's reader goes first, because it names the line of an error and keeps to the budget.
    read = read_history(file, "jsonl", options.budget, allow_torn_tail=options.allow_torn_tail)
    if isinstance(read, Verdict):
        return read
    content = file.read_bytes()
    events = recording.decode_json_lines(content if read.warnings else content + b"\n")
    if options.workload not in read.workloads():
        return None  # it has no operations, which is told there
    for line, event in enumerate(events, 1):
        if missing := [name for name in WRITTEN if name not in event]:
            raise HistoryError(f'an event of a run needs a "{missing[0]}", this one has nothing', line)
        event.setdefault("value", None)

    def decided(history: History, model: Model) -> Verdict:
        return check(history, model, options.budget, workers=options.workers, progress=shown.checked)

    verdict = check_workload_history(options.workload, events, promises, decided)
    verdict.warnings = [*read.warnings, *verdict.warnings]
    return verdict


def _checked(file: Path, options: Options, shown: Shown) -> Verdict:
    if (verdict := _as_in_the_run(file, options, shown)) is not None:
        return verdict
    return check_file(
        file,
        model=options.model_name(),
        init=options.initial(),
        format=options.format,
        budget=options.budget,
        allow_torn_tail=options.allow_torn_tail,
        workload=options.workload,
        workers=options.workers,
        progress=shown.checked,
        witness_file=options.witness,
        options=options.model_options(),
        order=options.order,
    )


def _followed(file: Path, options: Options, shown: Shown) -> Verdict:
    name = options.model_name()
    model: Model | None = None if name is None else resolve_model(name, options.initial(), options.model_options())
    following = FollowOptions(
        file, model, options.workload, options.idle or 0.0, allow_torn_tail=options.allow_torn_tail
    )
    verdict = follow_file(following, options.budget, shown.followed)
    return recheck_whole_file(file, verdict, model, options.workload, options.budget)


def _tell(verdict: Verdict, file: str) -> None:
    screen = console()
    if file:
        screen.print(escape(escape_single_line(file)))
    screen.print(
        f"[{COLOURS[verdict.verdict]}]{verdict.verdict}[/]  {escape(verdict.explanation or verdict.reason or '')}"
    )
    if verdict.verdict == "unknown":
        for word in WORST_FIRST:
            keys = [str(row["key"]) for row in verdict.per_key if row["verdict"] == word]
            if len(verdict.per_key) > 1 and keys:
                more = f" and {len(keys) - 8} more" if len(keys) > 8 else ""
                are = format_count(len(keys), "key is", "keys are")
                screen.print(f"    {are} {word}: {escape(', '.join(keys[:8]))}{more}")
    for ignored in verdict.ignored_lines():
        screen.print(f"ignored  {escape(escape_single_line(ignored))}", soft_wrap=True)
    model = f", model {verdict.model}" if verdict.model else ""
    way = f", algorithm {verdict.way}" if verdict.way else ""
    screen.print(f"{format_count(verdict.operations, 'operation')}{model}{way}, {verdict.took()}")

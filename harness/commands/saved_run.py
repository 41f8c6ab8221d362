"""Lets `splitbrain check` recheck the history in a run's results folder.

A run may mix several workloads in one history. As in the original run, each workload is checked separately.

A run's *core*, counterexample/core.jsonl, is an excerpt of its history. It lacks the earlier writes of the values that
it shows, and the later responses that tell a stale read from a loss. So the history is checked in its place.

The parts of the harness that only runs need are imported late: they take longer than the check of a plain file.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from splitbrain.checker import History, HistoryError, Model, Verdict, check
from splitbrain.checker.file_check import read_history
from splitbrain.checker.terminal_escaping import escape_single_line
from splitbrain.checker.untested_history import downgrade_if_untested
from splitbrain.harness.commands.check_settings import CheckSettings
from splitbrain.harness.commands.checker_progress_bar import CheckProgressDisplay
from splitbrain.harness.commands.terminal_output import print_notice
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.files import JSON_READ_ERRORS

HISTORY_FILE = "history.jsonl"
CORE_FILE = "counterexample/core.jsonl"
# To check a saved run again, `splitbrain check` needs these fields in every event of the run's history. A history that
# Splitbrain has recorded always has them.
REQUIRED_EVENT_FIELDS = (
    "process",
    "workload",
)


class HistoryToCheck(NamedTuple):
    """A history file, and the workload whose operations are checked. If `workload` is None, all are checked."""

    file: Path
    workload: str | None


class _EventWorkload(msgspec.Struct):
    workload: str = ""


class _StoredPlanFields(msgspec.Struct, frozen=True):
    consistency_model: str = msgspec.field(default="linearizable", name="promises")
    workload_files: tuple[str, ...] = msgspec.field(default=(), name="own_workloads")


class _StoredRunFields(msgspec.Struct):
    """The part of `StoredRun` that `check` needs. The types of its other fields would double the imports."""

    version: int = 1
    plan: _StoredPlanFields = _StoredPlanFields()
    # If this folder was created by `check --report` from an external history, such as one from Jepsen, this is the path
    # of the original file.
    imported_from: str = msgspec.field(default="", name="history_of")
    has_only_completions: bool = False
    outcome: str = ""
    reasons: list[str] = []
    findings: list[Finding] = []


def _read_run_of_history(history: Path) -> _StoredRunFields | None:
    """Reads the run.json next to a history, or returns None if the history does not belong to a run."""
    if history.name != HISTORY_FILE:
        return None
    try:
        run = msgspec.json.decode((history.parent / "run.json").read_bytes(), type=_StoredRunFields)
    except (OSError, msgspec.DecodeError):
        return None
    if run.version == 1:
        from splitbrain.harness.migrations.findings import upgrade_findings

        run.findings = upgrade_findings(msgspec.to_builtins(run))
    return run


def downgrade_if_starts_were_invented(verdict: Verdict, history: Path) -> Verdict:
    """The import of a history with only completions has added invocations, so that the report can draw it."""
    is_copy = verdict.verdict == "valid" and history.stem == Path(HISTORY_FILE).stem
    if is_copy and (run := _read_run_of_history(history.with_name(HISTORY_FILE))) and run.has_only_completions:
        return verdict.downgrade_to_unknown(f"its invocations were added to {run.imported_from}: check that file")
    return verdict


def list_histories_to_check(path: Path, settings: CheckSettings) -> list[HistoryToCheck]:
    """Expands one path argument of `splitbrain check` into the histories to check.

    For a run's results folder, the list has one entry for each known workload in the run's history. With --model, only
    the workloads that use that model are listed.
    """
    if path.is_file() and path.absolute().match(CORE_FILE):
        return [_choose_history_for_core(path, settings)]
    history = path / HISTORY_FILE
    if not history.is_file():
        return [HistoryToCheck(path, settings.workload)]
    run = _read_run_of_history(history) or _StoredRunFields()
    # An imported Jepsen history can contain EDN values that JSON cannot represent exactly. The import then also saves
    # the history as EDN (see `runner/external_history.py`), and that exact copy is checked.
    exact_copy = history.with_suffix(".edn")
    if run.imported_from and exact_copy.is_file():
        return [HistoryToCheck(exact_copy, settings.workload)]
    if settings.workload is not None or not (path / "run.json").is_file():
        return [HistoryToCheck(history, settings.workload)]
    from splitbrain.workloads.catalog import WORKLOADS

    load_error = load_user_workloads_of_saved_run(path)
    present = _read_workload_names(history)
    # Do not silently check only a part of the history. Suppose that it contains the workloads A and B, and that the
    # Python file which defines B has moved. Checking only A could print "valid" although B was never checked, so raise
    # an error instead.
    #
    # If B is the only workload, nothing is skipped. The whole history is then checked against a model that the checker
    # guesses from the operations, or that the user names with --model.
    if load_error and settings.model is None and len(present) > 1 and not present <= WORKLOADS.keys():
        missing = escape_single_line(", ".join(sorted(present - WORKLOADS.keys())))
        raise UsageError(f"{missing} cannot be checked: {load_error}; --workload selects another workload of this run")
    if load_error:
        print_notice(escape_single_line(load_error))
    workloads = [name for name in WORKLOADS if name in present and settings.model in {None, WORKLOADS[name].model}]
    return [HistoryToCheck(history, workload) for workload in workloads] or [HistoryToCheck(history, None)]


def _choose_history_for_core(core: Path, settings: CheckSettings) -> HistoryToCheck:
    folder = core.absolute().parents[1]
    print_notice(f"{escape_single_line(core)} is an excerpt: alone, it may show another violation, or none")
    if not settings.overrides_check_of_run and (verdict := _find_verdict_of_core(folder)):
        whole = HistoryToCheck(folder / HISTORY_FILE, verdict["workload"])
        if whole in list_histories_to_check(folder, settings):
            # The workload may have several anomalies, of which the check explains only one.
            workload, rule = map(escape_single_line, (whole.workload, verdict.get("rule") or "a violation"))
            print_notice(f"checking the run's workload {workload} instead, in which the excerpt shows {rule}")
            return whole
    return HistoryToCheck(core, settings.workload)


def _find_verdict_of_core(folder: Path) -> dict[str, Any] | None:
    """Returns None if the core was edited, or if its run is gone or was not recorded by Splitbrain."""
    from splitbrain.harness.reports.run_loader import read_run

    try:
        run = read_run(folder)
        rows = msgspec.json.Decoder().decode_lines((folder / CORE_FILE).read_bytes())
    except JSON_READ_ERRORS:
        return None
    verdict = run.invalid_verdict or {}
    return verdict if rows == verdict.get("core") and not run.stored.imported_from else None


def require_trusted_runs(paths: list[Path], trusted: list[Path]) -> None:
    """Raises `UsageError` if checking one of these folders, histories or cores would execute a stranger's file."""
    for path in paths:
        source = path.absolute().parents[1] if path.absolute().match(CORE_FILE) else path
        history = source / HISTORY_FILE if source.is_dir() else source
        if (run := _read_run_of_history(history)) and run.plan.workload_files:
            from splitbrain.harness.config.trust import require_trusted_files

            require_trusted_files(run.plan.workload_files, history.parent, trusted)


def require_known_workload(name: str, files: list[Path]) -> None:
    """Raises `UsageError` unless the workload is built in, belongs to one of the runs, or occurs in a file."""
    from splitbrain.workloads.catalog import WORKLOADS

    if name in WORKLOADS:
        return
    names: set[str] = set()
    for file in files:
        load_user_workloads_of_saved_run(file)
        if name not in WORKLOADS and file.is_file():
            with suppress(OSError):
                names |= _read_workload_names(file) - {""}
    require_known_name("workload", name, [*WORKLOADS, *names])


def load_user_workloads_of_saved_run(path: Path) -> Exception | None:
    """Loads the user-defined workloads that a run used. `path` is the run's folder or its history file.

    If a workload file cannot be loaded, the error is returned instead of raised.
    """
    from splitbrain.harness.config.user_workloads import UserWorkloadError, register_workload_file

    run = _read_run_of_history(path / HISTORY_FILE if path.is_dir() else path) or _StoredRunFields()
    load_error = None
    for workload_file in run.plan.workload_files:
        try:
            register_workload_file(workload_file)
        except UserWorkloadError as error:
            load_error = error
    return load_error


def _read_workload_names(history: Path) -> set[str]:
    """Returns the workloads in a history. Malformed lines are skipped here, because the check reports them later."""
    decoder = msgspec.json.Decoder(_EventWorkload)
    names = set()
    with history.open("rb") as lines:
        for line in lines:
            with suppress(msgspec.DecodeError):
                names.add(decoder.decode(line).workload)
    return names


def describe_violation_not_visible_in_history(history: Path) -> str | None:
    """Returns a warning if this history comes from a run whose violation is not visible in the history.

    For example, a node may have crashed while all responses were correct. The verdict "valid" alone would then suggest
    that the run had passed.
    """
    run = _read_run_of_history(history)
    if run is None:
        return None
    violations = [finding for finding in run.findings if finding.outcome == Outcome.VIOLATION]
    if not violations or any(finding.check == Check.HISTORY for finding in violations):
        return None
    from splitbrain.harness.reports.text.findings import format_finding_as_line

    page = history.with_name("report.html")
    location = escape_single_line(page if page.is_file() else history.parent)
    reason = format_finding_as_line(violations[0])
    return f"the run was a violation for another reason than its history: {reason} (see {location})"


def find_run_consistency_model(history: Path, settings: CheckSettings) -> str | None:
    """Returns the consistency model for the history of a run: that of --consistency, or else the run's own.

    Returns None if `splitbrain run` did not record the history, or if the user's options request a different check.
    """
    run = _read_run_of_history(history)
    if run is None or run.imported_from or settings.known_workload is None or settings.overrides_check_of_run:
        return None
    if settings.store_consistency is None:
        return run.plan.consistency_model
    from splitbrain.harness.adapters.declarations.consistency_levels import (
        explain_why_workload_is_unsupported,
        parse_consistency_model,
    )

    level = parse_consistency_model(settings.store_consistency)
    if reason := explain_why_workload_is_unsupported(settings.known_workload, level):
        raise UsageError(f"workload {settings.workload!r} {reason}; --workload selects another workload of this run")
    return level


def _list_missing_allowances(history: Path, workload: str, level: str) -> list[str]:
    """Says what a run at this level would have done for the store, and the recorded run has not."""
    from splitbrain.harness.adapters.api import LINEARIZABLE
    from splitbrain.harness.adapters.declarations.consistency_levels import (
        SESSION_CONSISTENCY_LEVELS,
        get_required_consistency_model,
    )
    from splitbrain.harness.analysis.consistency import LEVELS_WITH_FRESH_READS

    run_level = (_read_run_of_history(history) or _StoredRunFields()).plan.consistency_model
    recorded, checked = (get_required_consistency_model(workload, each) for each in (run_level, level))
    omissions = []
    if level in SESSION_CONSISTENCY_LEVELS and run_level not in SESSION_CONSISTENCY_LEVELS:
        omissions.append("began no new session when a client's connection failed")
    if recorded == LINEARIZABLE and checked not in LEVELS_WITH_FRESH_READS:
        omissions.append("did not let the nodes converge before the final reads")
    if not omissions:
        return []
    return [f"this run {' and '.join(omissions)}: confirm the violation with `run --consistency {level!r}`"]


def recheck_history_with_run_settings(
    history: Path, settings: CheckSettings, display: CheckProgressDisplay
) -> Verdict | None:
    """Checks a history from a Splitbrain run again, in exactly the way that the run itself checked it.

    Only the operations of `settings.workload` are checked. Returns None if this is not possible, for example because
    the history is not from a run. The caller then checks it like any other history.
    """
    consistency_model = find_run_consistency_model(history, settings)
    if consistency_model is None or settings.workload is None:
        return None
    from splitbrain.harness.analysis.consistency import check_workload_history
    from splitbrain.harness.driver.recorder import decode_json_lines

    # The file is parsed twice. `read_history` comes first, because it reports the line of a syntax error and respects
    # the time and memory limits. `decode_json_lines` then produces the format that `check_workload_history` needs.
    parsed = read_history(history, "jsonl", settings.budget, allow_torn_tail=settings.allow_torn_tail)
    if isinstance(parsed, Verdict):
        return parsed
    content = history.read_bytes()
    # Append a newline in case the file does not end in one, because `decode_json_lines` would ignore the last line
    # otherwise. Do not append it if parsing the file gave a warning: the last line may then be truncated, and should be
    # ignored.
    events = decode_json_lines(content if parsed.warnings else content + b"\n")
    if settings.workload not in parsed.workloads():
        # The history has no operations of this workload. Returning None lets the ordinary check report that.
        return None
    for line_number, event in enumerate(events, 1):
        if missing := [field for field in REQUIRED_EVENT_FIELDS if field not in event]:
            raise HistoryError(f'an event of a run needs a "{missing[0]}", but this one has none', line_number)
        event.setdefault("value", None)

    def check_with_user_budget(operations: History, model: Model) -> Verdict:
        return check(
            operations,
            model,
            settings.budget,
            workers=settings.workers,
            progress=display.show_check_progress,
            require_success=False,
        )

    verdict = check_workload_history(settings.workload, events, consistency_model, check_with_user_budget)
    verdict.warnings = [*parsed.warnings, *verdict.warnings]
    if verdict.verdict == "invalid":
        verdict.warnings += _list_missing_allowances(history, settings.workload, consistency_model)
    return downgrade_if_untested(verdict, parsed.of_workload(settings.workload), Model())

"""What a campaign keeps on disk while it runs, so that a kill at any moment loses nothing and repeats nothing.

`campaign.json` is written once: what is to be run, and of which code. `runs.jsonl` grows by a line with each errand that has come to its end.
Version 1 had both in `campaign.json`; such a campaign can be read, and begins anew, since the harness has changed.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterator
from pathlib import Path

import msgspec

from splitbrain.harness.analysis.analyze import analyze_run
from splitbrain.harness.analysis.findings import OUTCOMES, Finding
from splitbrain.harness.analysis.run_log import create_run_log
from splitbrain.harness.campaigns.failure_groups import JOURNAL_FILE, METADATA_FILE
from splitbrain.harness.campaigns.jobs import Job, JobResult, Key, is_interrupted, to_seed_result
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.campaigns.scheduler import errand_of, witness_of
from splitbrain.harness.cluster import Fault, FaultProgress
from splitbrain.harness.config.plan import Plan, format_standalone_command
from splitbrain.harness.driver.recorder import read_json_lines
from splitbrain.harness.reports.format_findings import format_reasons
from splitbrain.harness.reports.run_loader import list_elections, read_run
from splitbrain.harness.runner.run_result import RunResult, make_run_result
from splitbrain.harness.util.files import write_atomically
from splitbrain.harness.util.progress import ProgressReporter

VERSION = 2


class CampaignMetadata(msgspec.Struct, frozen=True):
    """What a campaign is. `began`: in UTC, as in its folder's name."""

    version: int
    campaign: str
    file: str
    digest: str
    began: str
    cells: tuple[Cell, ...]
    planned_jobs: int = msgspec.field(name="asked")  # errands of cells that are not unlimited
    revision: str = ""  # of Splitbrain, and whether the tree had changes
    dirty: bool = False
    known: str = ""  # the file of known failures
    budget_seconds: float = msgspec.field(default=0.0, name="seconds")  # the budget; 0: none
    ended: bool = False


def read_campaign_metadata(folder: Path) -> CampaignMetadata | None:
    """What a folder's campaign is; None if it has none, or one that cannot be gone on with."""
    try:
        facts = msgspec.json.decode((folder / METADATA_FILE).read_bytes(), type=CampaignMetadata)
    except (OSError, msgspec.DecodeError, RecursionError):
        return None
    return facts if facts.version == VERSION else None


def write_facts(folder: Path, facts: CampaignMetadata) -> None:
    write_atomically(folder / METADATA_FILE, msgspec.json.format(msgspec.json.encode(facts), indent=1).decode() + "\n")


def read_journal(folder: Path) -> Iterator[JobResult]:
    """What has come to its end, in that order; a line that a kill has torn is none. The folder may have been moved since."""
    with contextlib.suppress(FileNotFoundError), (folder / JOURNAL_FILE).open("rb") as file:
        for line in file:
            with contextlib.suppress(msgspec.DecodeError):  # torn by a kill or a power cut: it is run again
                done = msgspec.json.decode(line, type=JobResult)
                if done.record.run:
                    done.record.run = str(folder / Path(done.record.run).name)
                yield done


class Journal:
    """Appends to the journal of a folder."""

    def __init__(self, folder: Path) -> None:
        path = folder / JOURNAL_FILE
        if path.exists():
            whole, newline, _torn = path.read_bytes().rpartition(b"\n")
            with path.open("r+b") as file:
                file.truncate(len(whole) + len(newline))
        self._file = path.open("ab")

    def add(self, done: JobResult) -> None:
        """It is there when this returns."""
        self._file.write(msgspec.json.encode(done) + b"\n")
        self._file.flush()

    def close(self) -> None:
        self._file.close()


# --- runs that a kill kept from the journal ---------------------------------------------------------------------------------


class KeptRun(msgspec.Struct):
    """What campaigns read of a run's own file."""

    plan: Plan
    outcome: str = ""
    reasons: list[str] = []
    findings: list[Finding] = []
    operations: dict[str, int] = {}
    wall_seconds: float = 0.0
    explanation: str | None = None
    command: str = ""

    def record(self, folder: Path) -> RunResult:
        known = {name: getattr(self, name) for name in self.__struct_fields__ if name != "plan"}
        return msgspec.structs.replace(make_run_result(self.plan, "", []), run=str(folder), **known)


def recover_unjournaled_runs(
    folder: Path,
    cells: tuple[Cell, ...],
    progress: ProgressReporter,
    *,
    known: Collection[Key] = (),
    only: Key | None = None,
) -> Iterator[JobResult]:
    """Runs that were judged, and those whose history shows a violation all the same: but for `known` errands, or of one `only`."""
    for path in sorted(folder.glob("*/run.json")):
        left = read_kept(path)
        errand = _errand(cells, left) if left is not None else None
        if left is None or errand is None or errand.key in known or only not in {None, errand.key}:
            continue
        judged = left.outcome in OUTCOMES and left.reasons
        record = left.record(path.parent) if judged else _convicted(path.parent, left, progress)
        if record is not None and not is_interrupted(record) and record.outcome != "infrastructure":
            progress.print_message(f"{path.parent.name} was interrupted: {record.outcome}: {record.reasons[0]}")
            yield JobResult(errand.cell, errand.number, record, [to_seed_result(record)], is_rerun=errand.is_rerun)


def read_kept(path: Path) -> KeptRun | None:
    try:
        return msgspec.json.decode(path.read_bytes(), type=KeptRun)
    except (OSError, msgspec.DecodeError, RecursionError):
        return None


def _errand(cells: tuple[Cell, ...], left: KeptRun) -> Job | None:
    """Which errand a run was: by its plan, or, where chaos has drawn that, by its command."""
    plan = left.plan
    for place, cell in enumerate(cells):
        asked = cell.with_seed(plan.seed)
        if asked.as_requested() != plan.as_requested() and format_standalone_command(asked) != left.command:
            continue
        if cell.in_memory:
            return witness_of(place, cell, plan.seed, "", "")
        if plan.seed in cell.all_seeds:
            return errand_of(place, cell, cell.all_seeds.index(plan.seed), "", "")
    return None


def _convicted(folder: Path, left: KeptRun, progress: ProgressReporter) -> RunResult | None:
    """The violation that the history of a run which was broken off shows by itself; None if it shows none."""
    progress.print_message(f"{folder.name} was interrupted before it was evaluated: checking its history so far")
    try:
        events, run, planned = read_json_lines(folder / "history.jsonl"), read_run(folder), folder / "schedule.json"
        faults = msgspec.json.decode(planned.read_bytes(), type=tuple[Fault, ...]) if planned.exists() else ()
    except msgspec.DecodeError as error:
        progress.print_message(f"its history is damaged ({error}): running it again")
        return None
    log = create_run_log(left.plan, faults)
    log.history = events
    # Who led and who was down tells the causes of wrong answers apart.
    log.elections = [(each.start_ns, each.node, each.term) for each in list_elections(run)]
    log.resignations = [(line["t"], line["node"]) for line in run.cluster_events if line.get("kind") == "resigned"]
    log.fault_steps = [
        FaultProgress(fault.id, step.phase, step.at_ns, fault.resolved, step.evidence)
        for fault in (*run.faults, *run.unreached_faults)
        for step in fault.phases
    ]
    judgement = analyze_run(log)
    if judgement.outcome != "violation":
        return None
    # What the run still lacked for a pass it may have had no time for.
    found = [each for each in judgement.findings if each.check != "requirement"]
    left.outcome, left.explanation = judgement.outcome, judgement.explanation
    left.findings, left.reasons = found, format_reasons(found)
    return left.record(folder)

"""A campaign from its beginning to its end: many runs, as many at once as the machine has room for.

`config.py` reads its file, `matrix.py` makes cells with seeds of it, `scheduler.py` says which one is next, `harness/campaigns/executors/local.py` has it done, `journal.py` keeps what
came of it and `aggregate.py` counts it. A campaign lies in `<out>/<name>-<utc>`, and `<out>/<name>` points to it. After a kill the same file goes on where
it stopped, if it still says the same and neither the harness nor a build has changed. Outcomes are final: only what says nothing about the store is made
again.
"""

from __future__ import annotations

import contextlib
import datetime as dt
import hashlib
import time
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path

import msgspec

from splitbrain.harness.adapters.builtin.builds import PROJECT_ROOT, working_tree_state
from splitbrain.harness.adapters.builtin.builds import source_digest as digest_of_code
from splitbrain.harness.adapters.catalog import compute_store_digest
from splitbrain.harness.analysis.failure_signature import violation_signatures
from splitbrain.harness.analysis.legacy import load_stored_findings
from splitbrain.harness.campaigns.aggregate import CampaignResults
from splitbrain.harness.campaigns.auto_shrink import shrink_new_failures
from splitbrain.harness.campaigns.compare.run import (
    ComparisonSpec,
    compare_builds,
    parse_limits,
    prepare_comparison_plan,
    takes_turns,
)
from splitbrain.harness.campaigns.config import Campaign, parse_duration_seconds
from splitbrain.harness.campaigns.executors.local import LOOK_SECONDS, LocalProcessPool, WorkerPool
from splitbrain.harness.campaigns.failure_groups import COMPARISONS_FOLDER, METADATA_FILE
from splitbrain.harness.campaigns.jobs import Job, JobResult, is_interrupted
from splitbrain.harness.campaigns.journal import (
    VERSION,
    CampaignMetadata,
    Journal,
    read_campaign_metadata,
    read_journal,
    recover_unjournaled_runs,
    write_facts,
)
from splitbrain.harness.campaigns.known_failures import lookup_known_status, misspelt, read_known_failures
from splitbrain.harness.campaigns.matrix import Cell, expand_campaign, format_cell_label
from splitbrain.harness.campaigns.output.files import write_results
from splitbrain.harness.campaigns.report import CampaignReport
from splitbrain.harness.campaigns.retention import thin_out
from splitbrain.harness.campaigns.scheduler import Scheduler, witness_of
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.fd_budget import require_file_descriptors
from splitbrain.harness.run_dir import ResultsWriteError, create_unique_folder, require_writable_results_dir
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import lock_folder, path_to_text
from splitbrain.harness.util.progress import ProgressReporter
from splitbrain.harness.util.signals import defer_interrupts
from splitbrain.harness.util.text import format_count

BETWEEN_RESULTS = 60.0  # seconds between two times that pages and tables are written, or
RESULTS_SHARE = 20.0  # so many times as long as that takes
WHERE_INTERRUPTED = (
    "interrupted: running clusters end their faults and are checked; the same command runs the other seeds"
)
PARTS = ("harness", "checker", "workloads")


def run_campaign(
    campaign: Campaign,
    file: Path,
    out: Path,
    progress: ProgressReporter,
    *,
    fresh: bool = False,
    pool: WorkerPool | None = None,
) -> CampaignReport:
    """Runs what is left of a campaign, within its budget.

    Raises:
        UsageError: a run makes no sense, its build does not exist, or the campaign is running already.
        ClusterError: a build cannot be had (git is missing, formats do not fit).
        StoreError: results cannot be written.
    """
    known = file.parent / campaign.known
    for sentence in misspelt(read_known_failures(known)):  # what is wrong with it is said before the night begins
        progress.print_message(sentence)
    if campaign.regressions and not (file.parent / campaign.regressions).exists():
        progress.print_message(
            f"{file.parent / campaign.regressions} does not exist yet: there are no kept failures to begin with"
        )
    cells = expand_campaign(campaign, file, campaign.name)
    for cell in filter(lambda cell: cell.against, cells):
        prepare_comparison_plan(_question(cell, out), progress)
    digest = _digest(cells, progress)
    require_writable_results_dir(out)
    pool = pool or LocalProcessPool(parse_duration_seconds(campaign.timeout, "timeout"))
    try:
        with contextlib.ExitStack() as held:
            folder, facts = _begin(campaign, file, out, digest, progress, held, fresh=fresh)
            work = _Work(campaign, folder, facts, pool, progress)
            night = work.to_its_end()
            if night.ended:
                shrink_new_failures(night, progress)
                night = _compared(night, progress)
            try:
                write_results(night)
            except OSError as error:
                work.trouble = work.trouble or f"cannot write the campaign's results: {error.strerror or error}"
            if work.trouble:  # a violation that was found stays one
                progress.print_message(work.trouble)
                if night.outcome != "violation":
                    raise ResultsWriteError(work.trouble)
                return msgspec.structs.replace(night, ended=False)
            if night.ended:  # said last: until then the same command goes on
                write_facts(folder, msgspec.structs.replace(facts, ended=True))
        if night.ended:
            thin_out(night, campaign.keep, progress)
    except OSError as error:
        raise ResultsWriteError(
            f"cannot write the campaign's results below {out}: {error.strerror or error}"
        ) from error
    return night


def _question(cell: Cell, folder: Path) -> ComparisonSpec:
    """The comparison of a cell's build with the one that it names."""
    rate = 0.0 if takes_turns(cell.plan) else cell.plan.rate
    plan = msgspec.structs.replace(cell.plan, seconds=0.0, rate=rate, block=1, out=str(folder / COMPARISONS_FOLDER))
    return ComparisonSpec(plan, cell.against, cell.plan.build, limits=parse_limits(cell.limit))


def _compared(night: CampaignReport, progress: ProgressReporter) -> CampaignReport:
    """With the comparisons. If one is interrupted or cannot be made, the campaign has not ended, and what it has found stands."""

    def new_in(place: int, run: RunResult) -> list[str]:
        signatures = [
            night.results.qualify_signature(place, each) for each in violation_signatures(load_stored_findings(run))
        ]
        return [each for each in signatures if lookup_known_status(night.known, each, run.build) != "known"]

    for place, cell in enumerate(night.metadata.cells):
        if not cell.against:
            continue
        progress.print_message(f"comparing {format_cell_label(cell.plan)} with {cell.against}")
        unfinished = msgspec.structs.replace(night, ended=False)
        try:
            write_results(unfinished)
            found = compare_builds(_question(cell, night.folder), progress, new_in=partial(new_in, place))
        except (KeyboardInterrupt, ClusterError, UsageError, ResultsWriteError, OSError) as error:
            progress.print_message(f"the comparison was not made: {str(error) or 'interrupted'}")
            return unfinished
        night = msgspec.structs.replace(night, compared=(*night.compared, found), ended=not found.interrupted)
        if found.interrupted:
            break
    return night


def _digest(cells: Sequence[Cell], progress: ProgressReporter) -> str:
    """What a campaign runs: its cells, their builds and the harness. Whatever this machine lacks for it is told here."""
    tested = sorted({(cell.plan.system, cell.plan.build, cell.plan.cluster, cell.plan.options) for cell in cells})
    codes = [(*each, compute_store_digest(*each[:3], progress.print_message, each[3])) for each in tested]
    for cell in cells:
        require_file_descriptors(cell.plan)
    return hashlib.sha256(msgspec.json.encode([cells, codes, digest_of_code(PROJECT_ROOT, PARTS)])).hexdigest()[:16]


# --- its folder ----------------------------------------------------------------------------------------------------------------


def _begin(
    campaign: Campaign,
    file: Path,
    out: Path,
    digest: str,
    progress: ProgressReporter,
    held: contextlib.ExitStack,
    *,
    fresh: bool,
) -> tuple[Path, CampaignMetadata]:
    """The campaign that was stopped halfway, if it is the same one; else a new one. `held` keeps its folder locked."""
    link = out / campaign.name
    stopped = None if fresh else _stopped(link.resolve(), digest, progress, held)
    if stopped is not None:
        # These may be changed meanwhile.
        known, seconds = (
            path_to_text((file.parent / campaign.known).absolute()),
            parse_duration_seconds(campaign.time, "time"),
        )
        facts = msgspec.structs.replace(stopped, known=known, budget_seconds=seconds)
        write_facts(link.resolve(), facts)
        return link.resolve(), facts
    now = dt.datetime.now(dt.UTC)
    # Several machines may begin at the same second and copy their results to one place.
    folder = create_unique_folder(out / f"{campaign.name}-{now:%Y%m%dT%H%M%SZ-%f}")
    held.enter_context(lock_folder(folder, wait=False))
    cells = expand_campaign(campaign, file, folder.name)
    tree = working_tree_state()
    facts = CampaignMetadata(
        version=VERSION,
        campaign=campaign.name,
        file=path_to_text(file),
        digest=digest,
        began=f"{now:%Y-%m-%d %H:%M:%S}",
        revision=tree["revision"] or "",
        dirty=bool(tree["dirty"]),
        cells=cells,
        planned_jobs=sum(cell.errands for cell in cells if not cell.unlimited),
        known=path_to_text((file.parent / campaign.known).absolute()),
        budget_seconds=parse_duration_seconds(campaign.time, "time"),
    )
    write_facts(folder, facts)
    if link.is_symlink() or not link.exists():
        draft = out / f".{folder.name}.link"
        draft.unlink(missing_ok=True)
        draft.symlink_to(folder.name)
        draft.replace(link)
    else:
        progress.print_message(
            f"{link} is a folder and not a link: this campaign cannot be continued if it is interrupted"
        )
    return folder, facts


def _stopped(
    folder: Path, digest: str, progress: ProgressReporter, held: contextlib.ExitStack
) -> CampaignMetadata | None:
    """The campaign in a folder, if it was stopped halfway and still runs the same.

    Raises:
        UsageError: it was not stopped: another process is running it.
    """
    if not (folder / METADATA_FILE).exists():
        return None
    alone = held.enter_context(lock_folder(folder, wait=False))
    facts = read_campaign_metadata(folder)
    if facts is None:
        progress.print_message(
            f"{folder / METADATA_FILE} is damaged, or of an earlier version: starting from the beginning"
        )
        return None
    if facts.ended:
        return None
    if facts.digest != digest:
        progress.print_message(
            f"{folder.name} is unfinished, but the campaign, a build or Splitbrain itself has changed since: starting from the beginning"
        )
        return None
    if not alone:
        raise UsageError(
            f"the campaign {facts.campaign} is running already, in {folder}: wait until it has ended, or start another"
            " one beside it with --fresh"
        )
    progress.print_message(f"continuing {folder}")
    return facts


# --- its runs ------------------------------------------------------------------------------------------------------------------


class _Work:
    """Hands out errands and gathers what comes of them."""

    def __init__(
        self, campaign: Campaign, folder: Path, facts: CampaignMetadata, crew: WorkerPool, progress: ProgressReporter
    ) -> None:
        self._campaign = campaign
        self._folder = folder
        self._facts = facts
        self._crew = crew
        self._progress = progress
        self._place = str(folder.parent), folder.name
        self._turns = Scheduler(facts.cells, *self._place, by_time=bool(facts.budget_seconds))
        self._findings = CampaignResults(facts.cells, folder)
        self._shown: set[tuple[int, str]] = set()  # failures that have a folder, or will: cell and signature
        self._waiting: list[Job] = []  # witnesses, and what is to be made again
        self._tries: dict[tuple[int, int, bool], int] = {}
        self._given: dict[tuple[int, int, bool], Job] = {}
        self._known = read_known_failures(Path(facts.known))
        self._runs = 0  # that were begun; each seed is one
        self._stopping = False
        self.trouble = ""  # why nothing more can be done

    def to_its_end(self) -> CampaignReport:
        """Until there is nothing left to do, the budget is spent, or somebody stops it."""
        with contextlib.closing(Journal(self._folder)) as self._journal:
            self._recall()
            now = time.monotonic()
            self._begun, self._due = now - self._findings.seconds, now + BETWEEN_RESULTS
            while self._goes_on():
                pass
        return self._night(ended=not self._stopping)

    def _goes_on(self) -> bool:
        """One turn: hands out what there is room for, and takes what has come to its end. False if there was nothing of either."""
        try:
            with defer_interrupts():  # nothing that has come to its end is lost
                if not self._stopping:
                    self._hand_out()
                over = self._stopping or self._is_over()
                for errand in self._crew.cancel_unrunnable_jobs() if over else ():
                    self._turns.put_back(errand)
                if not self._crew.count_active_jobs():
                    if over or not self._turns.open():
                        return False
                    time.sleep(LOOK_SECONDS)  # until there is somebody who can do the rest
                for done in self._crew.poll_results():
                    self._take(msgspec.structs.replace(done, elapsed_seconds=round(self._spent(), 3)))
                self._tell()
                if time.monotonic() > self._due:
                    begun = time.monotonic()
                    write_results(self._night(ended=False))
                    now = time.monotonic()
                    self._due = now + max(BETWEEN_RESULTS, RESULTS_SHARE * (now - begun))
        except (ResultsWriteError, OSError, ClusterError) as error:  # what is under way would come to the same
            if not self.trouble:
                self._crew.interrupt_jobs()
            self.trouble, self._stopping = self.trouble or str(error), True
        except KeyboardInterrupt:
            if not self._stopping:
                self._progress.print_message(WHERE_INTERRUPTED)
            self._stopping = True
            self._crew.interrupt_jobs()
        return True

    def _is_over(self) -> bool:
        """Whether the budget is spent, or there were violations enough."""
        asked, seconds = self._campaign, self._facts.budget_seconds
        return bool(
            (seconds and self._spent() >= seconds)
            or (asked.runs and self._runs >= asked.runs)
            or (asked.stop_after and self._findings.violations >= asked.stop_after)
        )

    def _tell(self) -> None:
        findings, spent = self._findings, self._spent()
        done, asked = len(findings.records), self._facts.planned_jobs
        whole = self._facts.budget_seconds or (spent * asked / done if done and asked else spent)
        state = f"{findings.progress_text}, {format_count(findings.violations, 'violation')}"
        self._progress.update_progress(spent, max(spent, whole), state)

    def _spent(self) -> float:
        return time.monotonic() - self._begun

    def _recall(self) -> None:
        """What was done before a kill."""
        known = set()
        for done in read_journal(self._folder):
            self._learn(done)
            known.add(done.key)
        for done in recover_unjournaled_runs(self._folder, self._facts.cells, self._progress, known=known):
            known.add(done.key)
            self._journal.add(done)
            self._learn(done)
        self._waiting = [errand for errand in self._waiting if errand.key not in known]
        self._recalled, self._runs = len(self._findings.records), self._findings.runs
        if self._findings.records:
            self._progress.print_message(f"{self._findings.progress_text} are done")

    def _hand_out(self) -> None:
        while self._waiting:
            if not self._crew.has_capacity_for(self._waiting[0]):
                return
            self._begin(self._waiting.pop(0))
        while not self._is_over() and (errand := self._turns.next(self._crew.lacks_cluster)) is not None:
            if not self._crew.has_capacity_for(errand):
                self._turns.put_back(errand)
                return
            self._begin(errand)

    def _begin(self, errand: Job) -> None:
        if errand.keeps_folder:
            number = self._recalled + len(self._given) + (errand.key not in self._given)
            what = "again, for its report" if errand.is_rerun else f"run {number}"
            self._progress.print_message(f"{what}: {format_cell_label(errand.plan)}, seed {errand.plan.seed}")
        if errand.key not in self._given and not errand.is_rerun:
            self._runs += len(errand.seeds)
        self._given[errand.key] = errand
        self._crew.submit_job(errand)

    def _take(self, done: JobResult) -> None:
        errand = self._given[done.key]
        if done.record.outcome == "infrastructure" and not done.record.run:  # its process may have left something
            done = next(recover_unjournaled_runs(self._folder, self._facts.cells, self._progress, only=done.key), done)
        if is_interrupted(done.record):
            self._stopping = True  # it is run again when the campaign goes on
            return
        tries = self._tries[done.key] = self._tries.get(done.key, 0) + 1
        if done.record.outcome == "infrastructure" and tries <= self._campaign.retries:
            self._progress.print_message(
                f"  {done.record.reasons[0]}: trying again ({tries} of {self._campaign.retries})"
            )
            self._waiting.append(errand)
            return
        done = msgspec.structs.replace(done, tries=tries)
        self._learn(done)  # first: what is found counts, also where it cannot be written
        self._journal.add(done)
        if errand.keeps_folder:
            self._progress.print_message(
                f"  {done.record.outcome}: {format_cell_label(errand.plan)}, seed {errand.plan.seed}: {done.record.reasons[0]}"
            )

    def _learn(self, done: JobResult) -> None:
        self._turns.take(done)
        self._findings.add_job_result(done)
        cell = self._facts.cells[done.cell]
        if cell.in_memory and not done.is_rerun:
            seeds = _to_show(cell, done, self._shown)
            self._waiting += [witness_of(done.cell, cell, seed, *self._place) for seed in seeds]

    def _night(self, *, ended: bool) -> CampaignReport:
        try:
            self._known = read_known_failures(Path(self._facts.known))
        except UsageError as error:  # somebody edits it just now
            self._progress.print_message(f"using the list of known failures as it was before: {error}")
        return CampaignReport(
            self._folder,
            self._facts,
            self._findings,
            ended,
            self._turns.untried(),
            self._known,
            self._findings.group_failures(),
            self._turns.lacking(self._crew.lacks_cluster) if ended else (),
        )


def _to_show(cell: Cell, done: JobResult, shown: set[tuple[int, str]]) -> Iterator[int]:
    """Seeds that failed in memory and are to have a folder: one of each look in each cell, and the first one of each block of listed seeds."""
    bad = [row for row in done.rows if row.outcome == "violation"]
    for place, row in enumerate(bad):
        signature = done.cell, next(iter(row.failures), "")
        if signature not in shown or not (place or cell.fresh):
            shown.add(signature)
            yield row.seed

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

from splitbrain.harness.adapters.builtin.builds import ROOT, this_tree
from splitbrain.harness.adapters.builtin.builds import digest_of as digest_of_code
from splitbrain.harness.adapters.catalog import digest_of
from splitbrain.harness.analysis.legacy import findings_in
from splitbrain.harness.analysis.signature import signatures_of
from splitbrain.harness.campaigns.aggregate import CampaignResults
from splitbrain.harness.campaigns.auto_shrink import find_smallest
from splitbrain.harness.campaigns.compare.run import Question, compare, limits_of, planned, takes_turns
from splitbrain.harness.campaigns.config import Campaign, seconds_of
from splitbrain.harness.campaigns.executors.local import LOOK_SECONDS, Processes, WorkerPool
from splitbrain.harness.campaigns.failure_groups import COMPARED, FACTS
from splitbrain.harness.campaigns.jobs import Job, JobResult, is_interrupted
from splitbrain.harness.campaigns.journal import (
    VERSION,
    Facts,
    Journal,
    left_over,
    read_facts,
    read_journal,
    write_facts,
)
from splitbrain.harness.campaigns.known_failures import misspelt, read_known, status_of
from splitbrain.harness.campaigns.matrix import Cell, cells_of, label
from splitbrain.harness.campaigns.output.files import write_results
from splitbrain.harness.campaigns.report import CampaignReport
from splitbrain.harness.campaigns.retention import thin_out
from splitbrain.harness.campaigns.scheduler import Scheduler, witness_of
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.fd_budget import require_files
from splitbrain.harness.run_dir import StoreError, must_be_writable, new_folder
from splitbrain.harness.runner.results import RunResult
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import as_text, locked
from splitbrain.harness.util.progress import Watcher
from splitbrain.harness.util.signals import held_back
from splitbrain.harness.util.text import counted

BETWEEN_RESULTS = 60.0  # seconds between two times that pages and tables are written, or
RESULTS_SHARE = 20.0  # so many times as long as that takes
WHERE_INTERRUPTED = (
    "interrupted: running clusters end their faults and are checked; the same command runs the other seeds"
)
PARTS = ("harness", "checker", "workloads")


def run_campaign(
    campaign: Campaign, file: Path, out: Path, progress: Watcher, *, fresh: bool = False, crew: WorkerPool | None = None
) -> CampaignReport:
    """Runs what is left of a campaign, within its budget.

    Raises:
        UsageError: a run makes no sense, its build does not exist, or the campaign is running already.
        ClusterError: a build cannot be had (git is missing, formats do not fit).
        StoreError: results cannot be written.
    """
    known = file.parent / campaign.known
    for sentence in misspelt(read_known(known)):  # what is wrong with it is said before the night begins
        progress.say(sentence)
    if campaign.regressions and not (file.parent / campaign.regressions).exists():
        progress.say(
            f"{file.parent / campaign.regressions} does not exist yet: there are no kept failures to begin with"
        )
    cells = cells_of(campaign, file, campaign.name)
    for cell in filter(lambda cell: cell.against, cells):
        planned(_question(cell, out), progress)
    digest = _digest(cells, progress)
    must_be_writable(out)
    crew = crew or Processes(seconds_of(campaign.timeout, "timeout"))
    try:
        with contextlib.ExitStack() as held:
            folder, facts = _begin(campaign, file, out, digest, progress, held, fresh=fresh)
            work = _Work(campaign, folder, facts, crew, progress)
            night = work.to_its_end()
            if night.ended:
                find_smallest(night, progress)
                night = _compared(night, progress)
            try:
                write_results(night)
            except OSError as error:
                work.trouble = work.trouble or f"cannot write the campaign's results: {error.strerror or error}"
            if work.trouble:  # a violation that was found stays one
                progress.say(work.trouble)
                if night.outcome != "violation":
                    raise StoreError(work.trouble)
                return msgspec.structs.replace(night, ended=False)
            if night.ended:  # said last: until then the same command goes on
                write_facts(folder, msgspec.structs.replace(facts, ended=True))
        if night.ended:
            thin_out(night, campaign.keep, progress)
    except OSError as error:
        raise StoreError(f"cannot write the campaign's results below {out}: {error.strerror or error}") from error
    return night


def _question(cell: Cell, folder: Path) -> Question:
    """The comparison of a cell's build with the one that it names."""
    rate = 0.0 if takes_turns(cell.plan) else cell.plan.rate
    plan = msgspec.structs.replace(cell.plan, seconds=0.0, rate=rate, block=1, out=str(folder / COMPARED))
    return Question(plan, cell.against, cell.plan.build, limits=limits_of(cell.limit))


def _compared(night: CampaignReport, progress: Watcher) -> CampaignReport:
    """With the comparisons. If one is interrupted or cannot be made, the campaign has not ended, and what it has found stands."""

    def new_in(place: int, run: RunResult) -> list[str]:
        signatures = [night.findings.signature(place, each) for each in signatures_of(findings_in(run))]
        return [each for each in signatures if status_of(night.known, each, run.build) != "known"]

    for place, cell in enumerate(night.facts.cells):
        if not cell.against:
            continue
        progress.say(f"comparing {label(cell.plan)} with {cell.against}")
        unfinished = msgspec.structs.replace(night, ended=False)
        try:
            write_results(unfinished)
            found = compare(_question(cell, night.folder), progress, new_in=partial(new_in, place))
        except (KeyboardInterrupt, ClusterError, UsageError, StoreError, OSError) as error:
            progress.say(f"the comparison was not made: {str(error) or 'interrupted'}")
            return unfinished
        night = msgspec.structs.replace(night, compared=(*night.compared, found), ended=not found.interrupted)
        if found.interrupted:
            break
    return night


def _digest(cells: Sequence[Cell], progress: Watcher) -> str:
    """What a campaign runs: its cells, their builds and the harness. Whatever this machine lacks for it is told here."""
    tested = sorted({(cell.plan.system, cell.plan.build, cell.plan.cluster, cell.plan.options) for cell in cells})
    codes = [(*each, digest_of(*each[:3], progress.say, each[3])) for each in tested]
    for cell in cells:
        require_files(cell.plan)
    return hashlib.sha256(msgspec.json.encode([cells, codes, digest_of_code(ROOT, PARTS)])).hexdigest()[:16]


# --- its folder ----------------------------------------------------------------------------------------------------------------


def _begin(
    campaign: Campaign,
    file: Path,
    out: Path,
    digest: str,
    progress: Watcher,
    held: contextlib.ExitStack,
    *,
    fresh: bool,
) -> tuple[Path, Facts]:
    """The campaign that was stopped halfway, if it is the same one; else a new one. `held` keeps its folder locked."""
    link = out / campaign.name
    stopped = None if fresh else _stopped(link.resolve(), digest, progress, held)
    if stopped is not None:
        # These may be changed meanwhile.
        known, seconds = as_text((file.parent / campaign.known).absolute()), seconds_of(campaign.time, "time")
        facts = msgspec.structs.replace(stopped, known=known, seconds=seconds)
        write_facts(link.resolve(), facts)
        return link.resolve(), facts
    now = dt.datetime.now(dt.UTC)
    # Several machines may begin at the same second and copy their results to one place.
    folder = new_folder(out / f"{campaign.name}-{now:%Y%m%dT%H%M%SZ-%f}")
    held.enter_context(locked(folder, wait=False))
    cells = cells_of(campaign, file, folder.name)
    tree = this_tree()
    facts = Facts(
        version=VERSION,
        campaign=campaign.name,
        file=as_text(file),
        digest=digest,
        began=f"{now:%Y-%m-%d %H:%M:%S}",
        revision=tree["revision"] or "",
        dirty=bool(tree["dirty"]),
        cells=cells,
        asked=sum(cell.errands for cell in cells if not cell.unlimited),
        known=as_text((file.parent / campaign.known).absolute()),
        seconds=seconds_of(campaign.time, "time"),
    )
    write_facts(folder, facts)
    if link.is_symlink() or not link.exists():
        draft = out / f".{folder.name}.link"
        draft.unlink(missing_ok=True)
        draft.symlink_to(folder.name)
        draft.replace(link)
    else:
        progress.say(f"{link} is a folder and not a link: this campaign cannot be continued if it is interrupted")
    return folder, facts


def _stopped(folder: Path, digest: str, progress: Watcher, held: contextlib.ExitStack) -> Facts | None:
    """The campaign in a folder, if it was stopped halfway and still runs the same.

    Raises:
        UsageError: it was not stopped: another process is running it.
    """
    if not (folder / FACTS).exists():
        return None
    alone = held.enter_context(locked(folder, wait=False))
    facts = read_facts(folder)
    if facts is None:
        progress.say(f"{folder / FACTS} is damaged, or of an earlier version: starting from the beginning")
        return None
    if facts.ended:
        return None
    if facts.digest != digest:
        progress.say(
            f"{folder.name} is unfinished, but the campaign, a build or Splitbrain itself has changed since: starting from the beginning"
        )
        return None
    if not alone:
        raise UsageError(
            f"the campaign {facts.campaign} is running already, in {folder}: wait until it has ended, or start another"
            " one beside it with --fresh"
        )
    progress.say(f"continuing {folder}")
    return facts


# --- its runs ------------------------------------------------------------------------------------------------------------------


class _Work:
    """Hands out errands and gathers what comes of them."""

    def __init__(self, campaign: Campaign, folder: Path, facts: Facts, crew: WorkerPool, progress: Watcher) -> None:
        self._campaign = campaign
        self._folder = folder
        self._facts = facts
        self._crew = crew
        self._progress = progress
        self._place = str(folder.parent), folder.name
        self._turns = Scheduler(facts.cells, *self._place, by_time=bool(facts.seconds))
        self._findings = CampaignResults(facts.cells, folder)
        self._shown: set[tuple[int, str]] = set()  # failures that have a folder, or will: cell and signature
        self._waiting: list[Job] = []  # witnesses, and what is to be made again
        self._tries: dict[tuple[int, int, bool], int] = {}
        self._given: dict[tuple[int, int, bool], Job] = {}
        self._known = read_known(Path(facts.known))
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
            with held_back():  # nothing that has come to its end is lost
                if not self._stopping:
                    self._hand_out()
                over = self._stopping or self._is_over()
                for errand in self._crew.give_up() if over else ():
                    self._turns.put_back(errand)
                if not self._crew.busy():
                    if over or not self._turns.open():
                        return False
                    time.sleep(LOOK_SECONDS)  # until there is somebody who can do the rest
                for done in self._crew.ended():
                    self._take(msgspec.structs.replace(done, at=round(self._spent(), 3)))
                self._tell()
                if time.monotonic() > self._due:
                    begun = time.monotonic()
                    write_results(self._night(ended=False))
                    now = time.monotonic()
                    self._due = now + max(BETWEEN_RESULTS, RESULTS_SHARE * (now - begun))
        except (StoreError, OSError, ClusterError) as error:  # what is under way would come to the same
            if not self.trouble:
                self._crew.interrupt()
            self.trouble, self._stopping = self.trouble or str(error), True
        except KeyboardInterrupt:
            if not self._stopping:
                self._progress.say(WHERE_INTERRUPTED)
            self._stopping = True
            self._crew.interrupt()
        return True

    def _is_over(self) -> bool:
        """Whether the budget is spent, or there were violations enough."""
        asked, seconds = self._campaign, self._facts.seconds
        return bool(
            (seconds and self._spent() >= seconds)
            or (asked.runs and self._runs >= asked.runs)
            or (asked.stop_after and self._findings.violations >= asked.stop_after)
        )

    def _tell(self) -> None:
        findings, spent = self._findings, self._spent()
        done, asked = len(findings.records), self._facts.asked
        whole = self._facts.seconds or (spent * asked / done if done and asked else spent)
        state = f"{findings.share}, {counted(findings.violations, 'violation')}"
        self._progress.clock(spent, max(spent, whole), state)

    def _spent(self) -> float:
        return time.monotonic() - self._begun

    def _recall(self) -> None:
        """What was done before a kill."""
        known = set()
        for done in read_journal(self._folder):
            self._learn(done)
            known.add(done.key)
        for done in left_over(self._folder, self._facts.cells, self._progress, known=known):
            known.add(done.key)
            self._journal.add(done)
            self._learn(done)
        self._waiting = [errand for errand in self._waiting if errand.key not in known]
        self._recalled, self._runs = len(self._findings.records), self._findings.runs
        if self._findings.records:
            self._progress.say(f"{self._findings.share} are done")

    def _hand_out(self) -> None:
        while self._waiting:
            if not self._crew.has_room(self._waiting[0]):
                return
            self._begin(self._waiting.pop(0))
        while not self._is_over() and (errand := self._turns.next(self._crew.lacks)) is not None:
            if not self._crew.has_room(errand):
                self._turns.put_back(errand)
                return
            self._begin(errand)

    def _begin(self, errand: Job) -> None:
        if errand.whole:
            number = self._recalled + len(self._given) + (errand.key not in self._given)
            what = "again, for its report" if errand.witness else f"run {number}"
            self._progress.say(f"{what}: {label(errand.plan)}, seed {errand.plan.seed}")
        if errand.key not in self._given and not errand.witness:
            self._runs += len(errand.seeds)
        self._given[errand.key] = errand
        self._crew.begin(errand)

    def _take(self, done: JobResult) -> None:
        errand = self._given[done.key]
        if done.record.outcome == "infrastructure" and not done.record.run:  # its process may have left something
            done = next(left_over(self._folder, self._facts.cells, self._progress, only=done.key), done)
        if is_interrupted(done.record):
            self._stopping = True  # it is run again when the campaign goes on
            return
        tries = self._tries[done.key] = self._tries.get(done.key, 0) + 1
        if done.record.outcome == "infrastructure" and tries <= self._campaign.retries:
            self._progress.say(f"  {done.record.reasons[0]}: trying again ({tries} of {self._campaign.retries})")
            self._waiting.append(errand)
            return
        done = msgspec.structs.replace(done, tries=tries)
        self._learn(done)  # first: what is found counts, also where it cannot be written
        self._journal.add(done)
        if errand.whole:
            self._progress.say(
                f"  {done.record.outcome}: {label(errand.plan)}, seed {errand.plan.seed}: {done.record.reasons[0]}"
            )

    def _learn(self, done: JobResult) -> None:
        self._turns.take(done)
        self._findings.take(done)
        cell = self._facts.cells[done.cell]
        if cell.in_memory and not done.witness:
            seeds = _to_show(cell, done, self._shown)
            self._waiting += [witness_of(done.cell, cell, seed, *self._place) for seed in seeds]

    def _night(self, *, ended: bool) -> CampaignReport:
        try:
            self._known = read_known(Path(self._facts.known))
        except UsageError as error:  # somebody edits it just now
            self._progress.say(f"using the list of known failures as it was before: {error}")
        return CampaignReport(
            self._folder,
            self._facts,
            self._findings,
            ended,
            self._turns.untried(),
            self._known,
            self._findings.groups(),
            self._turns.lacking(self._crew.lacks) if ended else (),
        )


def _to_show(cell: Cell, done: JobResult, shown: set[tuple[int, str]]) -> Iterator[int]:
    """Seeds that failed in memory and are to have a folder: one of each look in each cell, and the first one of each block of listed seeds."""
    bad = [row for row in done.rows if row.outcome == "violation"]
    for place, row in enumerate(bad):
        signature = done.cell, next(iter(row.failures), "")
        if signature not in shown or not (place or cell.fresh):
            shown.add(signature)
            yield row.seed

"""What a campaign has found so far: a tally for each cell, and failures of one cause as one group."""

from __future__ import annotations

from collections import Counter
from collections.abc import Container, Mapping, Sequence
from pathlib import Path

import msgspec
import numpy as np
from scipy.cluster.hierarchy import fcluster, linkage
from scipy.spatial.distance import pdist

from splitbrain.harness.adapters.catalog import BUILTIN
from splitbrain.harness.analysis.findings import OUTCOMES, worst_outcome
from splitbrain.harness.analysis.node_role import RESTARTED
from splitbrain.harness.campaigns.jobs import JobResult, SeedResult
from splitbrain.harness.campaigns.known_failures import id_of
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.failures.replay import repeat_command
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.stats import Estimate, wilson_interval
from splitbrain.harness.util.text import format_count

MOST_REASONS = 20  # why runs were inconclusive or could not be made, of each cell
APART = 0.7  # between two causes, from 0 (they show in the same ways) to 1 (in no common one): see benchmarks/triage.py


class FailureExample(msgspec.Struct, frozen=True):
    """One failing run of a group; `run`: its folder, "" while there is none."""

    cell: int
    seed: int
    build: str
    reason: str  # of this failure: the run may have others
    size: int  # operations
    command: str
    run: str = ""
    scenario: str = ""  # the file of what is left of it when all is taken away that the failure does not need
    story: tuple[str, ...] = ()


class FailureBucket(msgspec.Struct):
    """Failures of one cell that look the same."""

    signature: str
    cell: int
    example: FailureExample  # the smallest one
    runs: int = 0
    variant_signatures: Counter[str] = msgspec.field(default_factory=Counter)  # in which it shows elsewhere, too


class FailureGroup(msgspec.Struct):
    """Failures of one cause. It is named by how they look most often."""

    buckets: list[FailureBucket]

    @property
    def signatures(self) -> list[str]:
        """The most frequent one first."""
        counts: Counter[str] = Counter()
        for strain in self.buckets:
            counts[strain.signature] += strain.runs
        return sorted(counts, key=lambda signature: (-counts[signature], signature))

    @property
    def id(self) -> str:
        return id_of(self.signatures[0])

    @property
    def runs(self) -> int:
        return sum(strain.runs for strain in self.buckets)

    @property
    def cells(self) -> list[int]:
        return sorted({strain.cell for strain in self.buckets})

    @property
    def builds(self) -> dict[str, int]:
        """In how many runs of each, the most frequent one first."""
        counts: Counter[str] = Counter()
        for strain in self.buckets:
            counts[strain.example.build] += strain.runs
        return dict(counts.most_common())

    @property
    def build_signatures(self) -> list[tuple[str, str]]:
        """Builds with the signatures that each had."""
        return sorted({(strain.example.build, strain.signature) for strain in self.buckets})

    @property
    def best_bucket(self) -> FailureBucket:
        """The strain with the example to look at: one that has a folder, of the usual look, and small."""
        usual = self.signatures[0]
        return min(self.buckets, key=lambda each: (not each.example.run, each.signature != usual, each.example.size))


class CellTally(msgspec.Struct):
    """What the runs of one cell came to."""

    outcomes: Counter[str] = msgspec.field(default_factory=Counter)
    idle: int = 0  # of those that were inconclusive: nothing came to pass in them
    operations: int = 0  # that were answered ok
    wall_seconds: float = 0.0
    simulated_seconds: float = 0.0
    violations: Counter[str] = msgspec.field(default_factory=Counter)  # by signature
    retries: int = 0  # runs that were made once more, for lack of infrastructure
    no_result_reasons: Counter[str] = msgspec.field(default_factory=Counter)  # what proved nothing, by its first reason

    @property
    def runs(self) -> int:
        return sum(self.outcomes.values())

    def outcome(self, cell: Cell, known: Container[str]) -> str:
        """The worst of all runs, but for known failures. Of many seeds those say nothing in which nothing came to pass."""
        found = [name for name in OUTCOMES if self.outcomes[name] and name != "violation"]
        if any(signature not in known for signature in self.violations):
            found.append("violation")
        proved = self.outcomes["pass"] + self.outcomes["violation"]
        if (cell.in_memory or cell.fresh) and self.outcomes["inconclusive"] == self.idle and 2 * proved > self.runs:
            found = [name for name in found if name != "inconclusive"]
        return worst_outcome(found) if found else "pass"


class CampaignResults:
    """Grows with each errand that has come to its end."""

    def __init__(self, cells: Sequence[Cell], folder: Path) -> None:
        self.cells = cells
        self.folder = folder
        self.tallies = [CellTally() for _ in cells]
        self.buckets: dict[tuple[int, str], FailureBucket] = {}
        self.records: list[RunResult] = []
        self.records_by_cell: list[list[RunResult]] = [[] for _ in cells]
        self.probe_counts: Counter[str] = Counter()  # situations of the simulator
        self.seconds = 0.0  # that the campaign has spent

    @property
    def runs(self) -> int:
        """Each seed is one."""
        return sum(tally.runs for tally in self.tallies)

    @property
    def violations(self) -> int:
        """How many runs failed, known or not."""
        return sum(tally.outcomes["violation"] for tally in self.tallies)

    @property
    def progress_text(self) -> str:
        """How many runs are done, and of how many, if that is known."""
        asked = 0 if any(cell.unlimited for cell in self.cells) else sum(cell.count for cell in self.cells)
        return f"{self.runs:,} of {format_count(asked, 'run')}" if asked else format_count(self.runs, "run")

    def add_job_result(self, done: JobResult) -> None:
        self.seconds = max(self.seconds, done.elapsed_seconds)
        if done.is_rerun:
            self._witnessed(done)
            return
        self.records.append(done.record)
        self.records_by_cell[done.cell].append(done.record)
        self.probe_counts.update(done.probe_counts)
        tally = self.tallies[done.cell]
        tally.retries += done.tries - 1
        tally.wall_seconds += done.record.wall_seconds
        for row in done.rows:
            tally.outcomes[row.outcome] += 1
            tally.idle += row.idle
            tally.operations += row.operations[0]
            tally.simulated_seconds += row.simulated_seconds
            for signature, reason in row.failures.items():
                self._failed(done, row, signature, reason)
            if row.outcome in {"violation", "pass"}:
                continue
            if len(tally.no_result_reasons) < MOST_REASONS or row.reasons[0] in tally.no_result_reasons:
                tally.no_result_reasons[row.reasons[0]] += 1

    def _failed(self, done: JobResult, row: SeedResult, found: str, reason: str) -> None:
        """A run that failed so; it may have failed in other ways, too."""
        signature = self.qualify_signature(done.cell, found)
        self.tallies[done.cell].violations[signature] += 1
        run = str(self.folder / row.run) if row.run else ""
        command = repeat_command(self.cells[done.cell].plan, Path(run), done.record.command) if run else ""
        example = FailureExample(done.cell, row.seed, done.record.build, reason, sum(row.operations), command, run)
        strain = self.buckets.setdefault((done.cell, signature), FailureBucket(signature, done.cell, example))
        strain.runs += 1
        strain.variant_signatures.update(
            done.variant_signatures.get(found, {signature: 1})
        )  # other stores are not simulated, and have none
        if run and (not strain.example.run or example.size < strain.example.size):
            strain.example = example

    def qualify_signature(self, place: int, found: str) -> str:
        """That of a failure in a cell. The same one of another store is another failure."""
        system = self.cells[place].plan.system
        return found if system == BUILTIN else f"{Path(system).stem}: {found}"

    def _witnessed(self, done: JobResult) -> None:
        """A failure that was found in memory has a folder now, and its block shows that."""
        for records in (self.records, self.records_by_cell[done.cell]):
            for place, record in enumerate(records):
                same = record.seed == done.number and record.build == done.record.build and not record.run
                if same and record.outcome == "violation" == done.record.outcome:
                    records[place] = done.record
        for strain in self.buckets.values():
            example = strain.example
            if not example.run and (example.cell, example.seed) == (done.cell, done.number):
                strain.example = msgspec.structs.replace(example, run=done.record.run, command=done.record.command)

    def group_failures(self) -> list[FailureGroup]:
        """Failures by their causes, the most frequent cause first.

        What any node does needs no other cause if in some runs only restarted nodes did it.
        """
        strains = [self.buckets[key] for key in sorted(self.buckets)]
        names = {strain.signature for strain in strains}
        by_any = [each.signature.removesuffix(f"/{RESTARTED}") for each in strains]
        same = [name if name in names else each.signature for each, name in zip(strains, by_any, strict=True)]
        ways = [
            each.variant_signatures if len(each.variant_signatures) > 1 else {name: 1}
            for each, name in zip(strains, same, strict=True)
        ]
        by_cause: dict[int, list[FailureBucket]] = {}
        for strain, cause in zip(strains, cluster_by_cause(ways), strict=True):
            by_cause.setdefault(cause, []).append(strain)
        return sorted(map(FailureGroup, by_cause.values()), key=lambda group: (-group.runs, group.id))

    def estimate_failure_rate(self, group: FailureGroup) -> Estimate:
        """How often a run of the cells in which it was seen fails so."""
        tries = sum(self.tallies[place].runs for place in group.cells)
        return wilson_interval(min(group.runs, tries), tries)  # one run may show it in two ways


def cluster_by_cause(failures: Sequence[Mapping[str, int]]) -> list[int]:
    """For each failure, given by how often it showed in which way, the number of its cause: those that show in the same ways have one.

    Hierarchical clustering by average linkage of cosine distances.
    """
    if len(failures) < 2:
        return [0] * len(failures)
    columns = {name: place for place, name in enumerate(sorted({name for ways in failures for name in ways}))}
    table = np.zeros((len(failures), len(columns)))
    for row, ways in zip(table, failures, strict=True):
        for name, count in ways.items():
            row[columns[name]] = count
    return [int(number) for number in fcluster(linkage(pdist(table, "cosine"), "average"), APART, "distance")]

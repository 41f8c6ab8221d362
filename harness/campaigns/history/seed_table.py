"""Writes a night's runs.parquet, which has a row for each seed, whether or not that has a folder."""

from __future__ import annotations

import io
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from pathlib import Path
from urllib.parse import quote

import msgspec
import pyarrow as pa
import pyarrow.parquet as pq

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.campaigns.history.night_counts import NightBuilds
from splitbrain.harness.campaigns.history.records import name_combinations
from splitbrain.harness.campaigns.jobs import JobResult, SeedResult
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.campaigns.progress_journal import CampaignMetadata
from splitbrain.harness.campaigns.tallies import CampaignResults
from splitbrain.harness.config.rerun_command import format_rerun_command_outside_campaign
from splitbrain.harness.diagnosis.conditions import omit_secret_settings
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.index_row import RunIndexRow
from splitbrain.harness.reports.index_table import RUN_SCHEMA
from splitbrain.harness.reports.parquet import build_table
from splitbrain.harness.reports.run_index import add_run_details, format_start_time
from splitbrain.harness.util.files import write_atomically

SEED_TABLE_FILE = "runs.parquet"
SEED_SCHEMA = pa.schema([*RUN_SCHEMA, ("simulated_seconds", pa.float64()), ("combination", pa.string())])
OPTIONAL_COLUMNS = ("settings", "longest_pause_seconds", "caveats")  # The table of an earlier night may lack them.
ROWS_PER_BATCH = 100_000


def write_seed_table(
    path: Path, metadata: CampaignMetadata, results: CampaignResults, jobs: Iterable[JobResult]
) -> None:
    """The rows are compressed in batches, because those of a large night would fill the memory."""
    rows, content = _generate_rows(metadata, results, jobs), io.BytesIO()
    with pq.ParquetWriter(content, SEED_SCHEMA) as writer:
        while batch := list(islice(rows, ROWS_PER_BATCH)):
            writer.write_table(build_table(batch, SEED_SCHEMA))
    write_atomically(path, content.getvalue())


def _generate_rows(
    metadata: CampaignMetadata, results: CampaignResults, jobs: Iterable[JobResult]
) -> Iterator[tuple[object, ...]]:
    builds, combinations = NightBuilds(metadata, results), name_combinations(metadata.cells)
    for result in jobs:
        if result.is_rerun:
            continue
        identity = builds.identify(result.cell, result.record.identify_tested_build(metadata.cells[result.cell].plan))
        for row in result.rows:
            name = row.run or results.rerun_folders.get((result.cell, row.seed), "")
            index_row = _make_index_row(results.folder, metadata.cells[result.cell], result, row, name, identity)
            yield *msgspec.structs.astuple(index_row), row.simulated_seconds, combinations[result.cell]


def _make_index_row(
    night_folder: Path, cell: Cell, result: JobResult, row: SeedResult, folder_name: str, identity: BuildIdentity
) -> RunIndexRow:
    """`folder_name` is "" if the seed wrote no folder."""
    record = result.record
    command = run = link = ""
    reasons: Sequence[str] = row.reasons
    if row.run:
        command, reasons = record.command, reasons or record.reasons
    elif row.outcome != Outcome.PASS:
        command = format_rerun_command_outside_campaign(cell.make_plan_for_seed(row.seed))
    if folder_name:
        run = f"{night_folder.name}/{folder_name}"
        if (night_folder / folder_name / "report.html").is_file():
            link = quote(f"{run}/report.html")
    index_row = RunIndexRow(
        outcome=row.outcome,
        campaign=night_folder.name,
        name=folder_name,
        started=format_start_time(folder_name),
        build=cell.plan.builds_name if cell.plan.tests_other_build else record.build,
        cluster=record.cluster,
        workloads=", ".join(record.workload),
        faults=", ".join(record.faults) or "none",
        seed=row.seed,
        ok=row.operations[0],
        fail=row.operations[1],
        info=row.operations[2],
        wall_seconds=row.wall_seconds,
        reason=reasons[0] if reasons else "",
        command=command,
        run=run,
        link=link,
        kind=" and ".join(signature for signature in row.signatures if signature not in row.unexplained),
        signature=next(iter(row.signatures), ""),
        build_id=identity.label,
        commit=identity.commit,
        dirty=identity.dirty,
    )
    if cell.in_memory:  # The record is that of many seeds.
        return msgspec.structs.replace(index_row, settings=", ".join(omit_secret_settings(cell.plan.options)))
    return add_run_details(index_row, record, cell.plan.options)

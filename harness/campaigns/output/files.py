"""The files that a campaign leaves for people and programs: a page, a summary, a table of all runs, and JUnit's XML."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Any
from urllib.parse import quote

import msgspec
import pyarrow as pa
import pyarrow.parquet as pq

from splitbrain.harness.campaigns.failure_groups import SUMMARY_FILE, CampaignSummary
from splitbrain.harness.campaigns.jobs import JobResult, SeedResult
from splitbrain.harness.campaigns.journal import read_journal
from splitbrain.harness.campaigns.output.html import render_page
from splitbrain.harness.campaigns.output.junit import render_junit
from splitbrain.harness.campaigns.output.markdown import render_summary
from splitbrain.harness.campaigns.report import CampaignReport, summarize_groups
from splitbrain.harness.config.plan import format_standalone_command
from splitbrain.harness.reports.run_index import RunIndexRow, format_start_time, write_index
from splitbrain.harness.util.files import temporary_path_for, write_atomically

COLUMNS = (*RunIndexRow.__struct_fields__, "simulated_seconds")
TYPES = {
    **dict.fromkeys(("seed", "ok", "fail", "info"), pa.int64()),
    **dict.fromkeys(("wall_seconds", "simulated_seconds"), pa.float64()),
}
AT_ONCE = 100_000  # rows


def write_results(night: CampaignReport) -> None:
    """Writes summary.md, index.html, junit.xml and runs.parquet of a campaign, and the list of all runs above it."""
    folder = night.folder
    found = summarize_groups(night)
    write_atomically(folder / "summary.md", render_summary(night, found))
    write_atomically(folder / "junit.xml", render_junit(night))
    write_atomically(folder / "index.html", render_page(night, found))
    _write_table(night, folder / "runs.parquet")
    if night.ended:
        tallies = night.results.tallies
        kept = CampaignSummary(
            night.metadata.began,
            night.metadata.revision,
            night.results.runs,
            found,
            without_result=sum(each.outcomes["infrastructure"] + each.outcomes["inconclusive"] for each in tallies),
            why=next((reason for each in tallies for reason in each.no_result_reasons), ""),
            worse=night.failed_comparisons,
        )
        write_atomically(
            folder / SUMMARY_FILE, msgspec.json.format(msgspec.json.encode(kept), indent=1).decode() + "\n"
        )
    write_index(folder.parent)


def _write_table(night: CampaignReport, path: Path) -> None:
    """A row for each seed, so many at a time: a large campaign has more than fit into memory."""
    draft, rows = temporary_path_for(path), _rows(night)
    schema = pa.schema([(name, TYPES.get(name, pa.string())) for name in COLUMNS])
    with pq.ParquetWriter(draft, schema) as writer:
        while some := list(islice(rows, AT_ONCE)):
            writer.write_table(pa.Table.from_pylist(some, schema=schema))
    draft.replace(path)


def _rows(night: CampaignReport) -> Iterator[dict[str, Any]]:
    """One for each seed, as the list of all runs has them."""
    shown = {(done.cell, done.number): done.rows[0].run for done in read_journal(night.folder) if done.is_rerun}
    for done in read_journal(night.folder):
        if not done.is_rerun:
            for row in done.rows:
                run = row.run or shown.get((done.cell, row.seed), "")
                yield _row(night, done, msgspec.structs.replace(row, run=run) if run else row)


def _row(night: CampaignReport, done: JobResult, row: SeedResult) -> dict[str, Any]:
    record, cell = done.record, night.metadata.cells[done.cell]
    command = (
        record.command
        if row.run
        else ""
        if row.outcome == "pass"
        else format_standalone_command(cell.with_seed(row.seed))
    )
    page = night.folder / row.run / "report.html" if row.run else None
    entry = RunIndexRow(
        outcome=row.outcome,
        campaign=night.folder.name,
        name=row.run,
        started=format_start_time(row.run),
        build=record.build,
        cluster=record.cluster,
        workloads=", ".join(record.workload),
        faults=", ".join(record.faults) or "none",
        seed=row.seed,
        ok=row.operations[0],
        fail=row.operations[1],
        info=row.operations[2],
        wall_seconds=row.wall_seconds,
        reason=row.reasons[0] if row.reasons else record.reasons[0] if row.run else "",
        command=command,
        run=f"{night.folder.name}/{row.run}" if row.run else "",
        link=quote(f"{night.folder.name}/{row.run}/report.html") if page is not None and page.is_file() else "",
    )
    return {**msgspec.structs.asdict(entry), "simulated_seconds": row.simulated_seconds}

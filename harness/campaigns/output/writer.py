"""Writes all output files of a campaign: an HTML page, a Markdown summary, a Parquet table, and JUnit XML."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path
from urllib.parse import quote

import msgspec
import pyarrow as pa
import pyarrow.parquet as pq

from splitbrain.harness.campaigns.campaign_outcome import CampaignReport, list_new_symptoms, summarize_failure_groups
from splitbrain.harness.campaigns.failure_groups import SUMMARY_FILE, CampaignSummary, GroupSummary
from splitbrain.harness.campaigns.jobs import JobResult, SeedResult
from splitbrain.harness.campaigns.observations import collect_observations
from splitbrain.harness.campaigns.output.html import render_campaign_page
from splitbrain.harness.campaigns.output.junit import render_junit
from splitbrain.harness.campaigns.output.markdown import render_markdown_summary
from splitbrain.harness.campaigns.progress_journal import read_journal
from splitbrain.harness.campaigns.samples import collect_samples
from splitbrain.harness.config.rerun_command import format_rerun_command_outside_campaign
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.run_index import RunIndexRow, format_start_time, write_run_index_page
from splitbrain.harness.runner.classification import count_unjudged
from splitbrain.harness.util.files import temporary_path_for, write_atomically

PARQUET_COLUMNS = (*RunIndexRow.__struct_encode_fields__, "simulated_seconds")
NUMERIC_COLUMN_TYPES = {
    **dict.fromkeys(("seed", "ok", "fail", "info"), pa.int64()),
    **dict.fromkeys(("wall_seconds", "simulated_seconds"), pa.float64()),
}
ROWS_PER_BATCH = 100_000


def write_campaign_outputs(report: CampaignReport) -> None:
    """Writes summary.md, junit.xml, index.html and runs.parquet, and updates the index of all runs."""
    folder = report.folder
    groups = summarize_failure_groups(report)
    write_atomically(folder / "summary.md", render_markdown_summary(report, groups))
    write_atomically(folder / "junit.xml", render_junit(report))
    write_atomically(folder / "index.html", render_campaign_page(report, groups))
    _write_parquet_table(report, folder / "runs.parquet")
    if report.ended:
        _write_summary_json(report, groups)
    write_run_index_page(folder.parent)


def _write_summary_json(report: CampaignReport, groups: list[GroupSummary]) -> None:
    tallies = report.results.tallies
    summary = CampaignSummary(
        began=report.metadata.began,
        revision=report.metadata.revision,
        runs=report.results.run_count,
        groups=groups,
        runs_without_result=sum(count_unjudged(tally.classes) for tally in tallies),
        first_no_result_reason=next((reason for tally in tallies for reason in tally.no_result_reasons), ""),
        failed_comparisons=report.failed_comparisons,
        excused_crashes=report.excused_crashes,
        symptoms=sorted({bucket.signature for bucket in report.results.symptoms.values()}),
        new_symptoms=list_new_symptoms(report),
        not_run=report.not_run,
    )
    stored = {**msgspec.to_builtins(summary), "observations": collect_observations(report.results)}
    stored["samples"] = collect_samples(report.results)
    content = msgspec.json.format(msgspec.json.encode(stored), indent=1).decode()
    write_atomically(report.folder / SUMMARY_FILE, f"{content}\n")


def _write_parquet_table(report: CampaignReport, path: Path) -> None:
    """Writes one row per seed. The rows are written in batches, because a large campaign does not fit into memory."""
    temporary_path = temporary_path_for(path)
    rows = _generate_parquet_rows(report)
    schema = pa.schema([(name, NUMERIC_COLUMN_TYPES.get(name, pa.string())) for name in PARQUET_COLUMNS])
    with pq.ParquetWriter(temporary_path, schema) as writer:
        while batch := list(islice(rows, ROWS_PER_BATCH)):
            writer.write_table(pa.Table.from_pylist(batch, schema=schema))
    temporary_path.replace(path)


def _generate_parquet_rows(report: CampaignReport) -> Iterator[dict[str, object]]:
    rerun_folders = {
        (result.cell, result.number): result.rows[0].run for result in read_journal(report.folder) if result.is_rerun
    }
    for result in read_journal(report.folder):
        if result.is_rerun:
            continue
        for row in result.rows:
            folder_name = row.run or rerun_folders.get((result.cell, row.seed), "")
            index_row = _make_run_index_row(report, result, row, folder_name)
            yield {**msgspec.to_builtins(index_row), "simulated_seconds": row.simulated_seconds}


def _make_run_index_row(report: CampaignReport, result: JobResult, row: SeedResult, folder_name: str) -> RunIndexRow:
    """Returns the row of runs.parquet for one seed. `folder_name` is "" if the seed wrote no results folder."""
    record = result.record
    command = run = link = ""
    reasons: Sequence[str] = row.reasons
    if folder_name:
        command = record.command
        reasons = reasons or record.reasons
        run = f"{report.folder.name}/{folder_name}"
        if (report.folder / folder_name / "report.html").is_file():
            link = quote(f"{run}/report.html")
    elif row.outcome != Outcome.PASS:
        command = format_rerun_command_outside_campaign(report.metadata.cells[result.cell].make_plan_for_seed(row.seed))
    return RunIndexRow(
        outcome=row.outcome,
        campaign=report.folder.name,
        name=folder_name,
        started=format_start_time(folder_name),
        build=record.build,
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
    )

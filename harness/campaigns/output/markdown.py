"""A campaign in Markdown, for the summary of a build server's job: what failed first, then what was run."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence

from splitbrain.harness.analysis.findings import OUTCOMES
from splitbrain.harness.campaigns.aggregate import CellTally
from splitbrain.harness.campaigns.coverage import coverage_by_store
from splitbrain.harness.campaigns.failure_groups import BACK, KNOWN, NEW, GroupSummary, share
from splitbrain.harness.campaigns.report import CampaignReport, find_disappeared_failures
from splitbrain.harness.config.plan import describe_non_default_fields
from splitbrain.harness.reports.coverage_text import describe_coverage_map
from splitbrain.harness.reports.templates import render_markdown_document
from splitbrain.harness.sim.coverage.counters import COVERAGE_PROBES
from splitbrain.harness.util.text import escape_for_terminal, format_count, join_with_and

MOST_REASONS = 10
HOUR = 3600.0


def render_summary(night: CampaignReport, found: Sequence[GroupSummary]) -> str:
    """The campaign in Markdown."""
    tallies, cells = night.results.tallies, night.metadata.cells
    counts = {name: sum(tally.outcomes[name] for tally in tallies) for name in OUTCOMES}
    return render_markdown_document(
        "summary.markdown",
        night=night,
        sentence=sentence(night, found),
        done=", ".join(f"{count:,} {name}" for name, count in counts.items() if count) or "none",
        seconds=sum(tally.wall_seconds for tally in tallies),
        proof=proof(night),
        coverage={
            store: describe_coverage_map(coverage) for store, coverage in coverage_by_store(night.results).items()
        },
        found=found,
        share=share,
        pages={each.id: pages_of_example(night, each) for each in found},
        gone=find_disappeared_failures(night, list(found)),
        outcomes=OUTCOMES,
        cells=_cells(night),
        unproved=[
            (cell.plan, *why)
            for cell, tally in zip(cells, tallies, strict=True)
            for why in tally.no_result_reasons.most_common(MOST_REASONS)
        ],
    )


def pages_of_example(night: CampaignReport, each: GroupSummary) -> dict[str, str]:
    """Those that its run has, as seen from the campaign's folder."""
    place = night.folder.parent / each.run
    files = {"Report": "report.html", "Step by step": "visualiser.html"} if each.run else {}
    there = {name: place / file for name, file in files.items() if (place / file).is_file()}
    return {name: os.path.relpath(file, night.folder) for name, file in there.items()}


def sentence(night: CampaignReport, found: Sequence[GroupSummary]) -> str:
    """What a person needs to know first."""
    worse = len(night.failed_comparisons)
    compared = f"{format_count(worse, 'comparison')} failed." if worse else ""
    if not found:
        return compared or "Nothing failed."
    new, back, known = (sum(each.status == status for each in found) for status in (NEW, BACK, KNOWN))
    there = sum(each.status == NEW and bool(each.nights) for each in found)
    before = f" ({there} of them seen before, but not marked as known)" if there else ""
    told = [f"{format_count(new, 'new failure')}{before}" if new else "Nothing new failed"]
    told += [f"{back} back that had been marked as fixed"] if back else []
    told += [f"{known} known"] if known else []
    return f"{compared} {join_with_and(told)}.".lstrip()


def proof(night: CampaignReport) -> list[str]:
    """How much was tried, and what was never seen: what a green night is worth."""
    findings = night.results
    simulated = sum(tally.simulated_seconds for tally in findings.tallies)
    lines = [] if night.ended else ["The campaign has not ended. If it was stopped, the same command continues it."]
    if night.untried and night.ended:
        lines.append(f"Not run: {format_count(night.untried, 'seed')} of the file.")
    if night.missing:
        lines.append(f"No worker could run these clusters: {join_with_and(night.missing)}.")
    if again := sum(tally.retries for tally in findings.tallies):
        lines.append(f"Repeated after infrastructure failures: {format_count(again, 'run')}.")
    if simulated:
        lines.append(f"{format_count(night.results.runs, 'seed')}, {simulated / HOUR:,.1f} simulated hours.")
    if findings.probe_counts:
        never = [name for name in COVERAGE_PROBES if not findings.probe_counts[name]]
        seen = f"{len(COVERAGE_PROBES) - len(never)} of {len(COVERAGE_PROBES)} situations of the simulator were seen"
        lines.append(f"{seen}; never: {', '.join(never)}." if never else f"{seen}.")
    return lines


def _cells(night: CampaignReport) -> dict[tuple[str, ...], CellTally]:
    """What was run, with one line for cells that differ in nothing that is shown."""
    merged: dict[tuple[str, ...], CellTally] = {}
    for names, tally in zip(cell_names(night), night.results.tallies, strict=True):
        whole = merged.setdefault(names, CellTally())
        whole.outcomes.update(tally.outcomes)
        whole.operations += tally.operations
        whole.wall_seconds += tally.wall_seconds
    return merged


def cell_names(night: CampaignReport) -> Iterator[tuple[str, ...]]:
    """The first columns of each cell's line; the workloads are those that ran: the store's adapter or chaos may have chosen them."""
    for cell, records in zip(night.metadata.cells, night.results.records_by_cell, strict=True):
        plan = cell.plan
        cluster = plan.cluster + describe_non_default_fields(plan) + (", regression" if cell.regression else "")
        workloads = dict.fromkeys(name for record in records for name in record.workload)
        yield plan.target_name, cluster, ", ".join(workloads or plan.workloads), ", ".join(plan.faults) or "none"


def format_github_annotations(night: CampaignReport, found: Sequence[GroupSummary]) -> list[str]:
    """What GitHub shows beside a change: a line for each failure."""
    return [f"::error title=comparison::{_data(line)}" for line in night.failed_comparisons] + [
        f"::{'notice' if each.status == KNOWN else 'error'} title={_escaped(f'{each.status} failure {each.id}')}::"
        + _data(f"{each.reason}\n{each.command}\n{night.folder / 'summary.md'}")
        for each in found
    ]


def _data(text: str) -> str:
    """Encodes the message of a workflow command, which may quote a node."""
    return escape_for_terminal(text).replace("%", "%25").replace("\n", "%0A")


def _escaped(text: str) -> str:
    """Of a property, where more has a meaning."""
    return _data(text).replace(":", "%3A").replace(",", "%2C")

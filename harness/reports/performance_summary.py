"""Computes the key figures and the latency table for the throughput and latency section of a report."""

from __future__ import annotations

import math

import msgspec
import pandas as pd

from splitbrain.harness.analysis.raft.consensus_properties import ELECTION_TIMEOUT_SECONDS
from splitbrain.harness.defaults import BUILTIN
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.tables import (
    LATENCY_QUANTILES,
    build_latency_table,
    build_operations_table,
    build_summary_table,
    build_unavailability_table,
)
from splitbrain.harness.util.units import SECOND

PHASE_LABELS = {
    "all": "whole run",
    "before": "before the faults",
    "during": "during the faults",
    "after": "after the faults",
}
# A report blames a write outage on a fault even if the fault began up to this long after the outage. The reason is that
# an outage is measured from the last successful write, which often comes slightly before the fault.
MAX_FAULT_DELAY_SECONDS = 0.5


class LatencyRow(msgspec.Struct, frozen=True):
    """The latency quantiles for one type of operation, or for all operations before, during or after the faults."""

    f: str
    phase: str
    count: int
    quantiles_ms: list[float]


class PerformanceSummary(msgspec.Struct, frozen=True):
    """The numbers in the performance section of a report. Each key figure is a pair of a label and a value."""

    key_figures: list[tuple[str, str]] = []
    latency_rows: list[LatencyRow] = []


def summarize_performance(run: RunFiles) -> PerformanceSummary:
    if not run.operations:
        return PerformanceSummary()
    operations = build_operations_table(run.operations)
    return PerformanceSummary(_format_key_figures(operations, run), _list_latency_rows(operations, run))


def _format_key_figures(operations: pd.DataFrame, run: RunFiles) -> list[tuple[str, str]]:
    write_gaps = build_unavailability_table(run)
    summary = build_summary_table(operations, write_gaps, run)
    values = dict(zip(summary["name"], summary["value"], strict=True))
    longest_gap_label = f"longest time without an acknowledged write{_describe_longest_gap(run, write_gaps)}"
    leader_kill_label = "median time until a write was acknowledged after the leader was killed"
    figures = [
        ("successful operations per second", values["ok_per_second"], "{:.0f}"),
        ("of all operations succeeded", values["share_ok"] * 100, "{:.1f} %"),
        ("median latency", values["latency_p50"], "{:.1f} ms"),
        ("99th percentile of latency", values["latency_p99"], "{:.1f} ms"),
        (longest_gap_label, values["longest_without_ok_write"], "{:.2f} s"),
        (leader_kill_label, values["unavailable_after_leader_kill_median"], "{:.2f} s"),
    ]
    return [(label, template.format(value)) for label, value, template in figures if not math.isnan(value)]


def _describe_longest_gap(run: RunFiles, write_gaps: pd.DataFrame) -> str:
    """Describes the longest period without a successful write: when it began, and which fault was active."""
    longest = write_gaps[write_gaps["kind"] == "longest"]
    if longest.empty:
        return ""
    start_seconds = float(longest["start_s"].iloc[0])
    text = f": from {start_seconds:.1f} s on"
    # For the built-in store, the outage is also expressed as a multiple of the Raft election timeout. The election
    # timeouts of other stores are not known.
    if run.stored.plan.system == BUILTIN and not run.stored.imported_from:
        text += f", {float(longest['seconds'].iloc[0]) / ELECTION_TIMEOUT_SECONDS:.1f} election timeouts"
    window_ns = start_seconds * SECOND, (start_seconds + MAX_FAULT_DELAY_SECONDS) * SECOND
    if active_faults := [fault for fault in run.faults if fault.overlaps_interval(*window_ns)]:
        text += f", during {max(active_faults, key=lambda fault: fault.start_ns).display_name}"
    return text


def _list_latency_rows(operations: pd.DataFrame, run: RunFiles) -> list[LatencyRow]:
    """Returns one row of latencies per type of operation, and one each for before, during and after the faults."""
    rows = []
    for record in build_latency_table(operations, run).to_dict("records"):
        if "all" in {record["f"], record["phase"]}:
            f = "all operations" if record["f"] == "all" else record["f"]
            quantiles_ms = [record[column] for column in LATENCY_QUANTILES]
            rows.append(LatencyRow(f, PHASE_LABELS[record["phase"]], record["count"], quantiles_ms))
    return rows

"""Computes the key figures and the latency table for the throughput and latency section of a report."""

from __future__ import annotations

import msgspec

from splitbrain.harness.analysis.raft.consensus_properties import ELECTION_TIMEOUT_SECONDS
from splitbrain.harness.defaults import BUILTIN
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.tables import (
    WriteOutage,
    list_figures,
    list_latencies,
    list_write_outages,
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
    return PerformanceSummary(_format_key_figures(run), _list_latency_rows(run))


def _format_key_figures(run: RunFiles) -> list[tuple[str, str]]:
    outages = list_write_outages(run)
    values = {figure.name: figure.value for figure in list_figures(run, outages)}
    longest_gap_label = f"longest time without an acknowledged write{_describe_longest_gap(run, outages)}"
    leader_kill_label = "median time until a write was acknowledged after the leader was killed"
    figures = [
        ("successful operations per second", values["ok_per_second"], "{:.0f}"),
        ("of all operations succeeded", (values["share_ok"] or 0) * 100, "{:.1f} %"),
        ("median latency", values["latency_p50"], "{:.1f} ms"),
        ("99th percentile of latency", values["latency_p99"], "{:.1f} ms"),
        (longest_gap_label, values["longest_without_ok_write"], "{:.2f} s"),
        (leader_kill_label, values["unavailable_after_leader_kill_median"], "{:.2f} s"),
    ]
    return [(label, template.format(value)) for label, value, template in figures if value is not None]


def _describe_longest_gap(run: RunFiles, outages: list[WriteOutage]) -> str:
    """Describes the longest period without a successful write: when it began, and which fault was active."""
    longest = next((outage for outage in outages if outage.kind == "longest"), None)
    if longest is None or longest.seconds is None:
        return ""
    start_seconds = longest.start_s
    text = f": from {start_seconds:.1f} s on"
    # For the built-in store, the outage is also expressed as a multiple of the Raft election timeout. The election
    # timeouts of other stores are not known.
    if run.stored.plan.system == BUILTIN and not run.stored.imported_from:
        text += f", {longest.seconds / ELECTION_TIMEOUT_SECONDS:.1f} election timeouts"
    window_ns = start_seconds * SECOND, (start_seconds + MAX_FAULT_DELAY_SECONDS) * SECOND
    if active_faults := [fault for fault in run.faults if fault.overlaps_interval(*window_ns)]:
        text += f", during {max(active_faults, key=lambda fault: fault.start_ns).display_name}"
    return text


def _list_latency_rows(run: RunFiles) -> list[LatencyRow]:
    """Returns one row of latencies per type of operation, and one each for before, during and after the faults."""
    return [
        LatencyRow("all operations" if f == "all" else f, PHASE_LABELS[phase], count, quantiles_ms)
        for phase, f, count, quantiles_ms in list_latencies(run)
        if "all" in {f, phase}
    ]

"""Builds the Vega-Lite charts of a report: throughput and latency over time, with the faults as bands behind them.

A report embeds the Vega bundle from vl-convert-python, so that it opens without a network. page/run_report.js supplies
the theme's colours and fonts, because only the browser knows whether the page is light or dark.
"""

from __future__ import annotations

import contextlib
from importlib.metadata import version
from random import Random
from typing import Any, NamedTuple

import altair as alt
import vl_convert
from altair.utils.schemapi import debug_mode

from splitbrain.harness.cache_directory import cache_folder
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.reports.counterexample import find_nonlinearizable_operation
from splitbrain.harness.reports.records import RecordedOperation
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.text.faults import FAULT_COLOURS, fault_type_colour
from splitbrain.harness.util.files import write_atomically
from splitbrain.harness.util.units import MILLISECOND, SECOND

COMPLETION_LABELS = {"ok": "ok", "info": "unknown", "fail": "failed"}
COMPLETION_COLOURS = ("#6DB6FE", "#FFAA26", "#FF8AC2")
VIOLATION_COLOUR = "#B8152E"
CHART_HEIGHT_PX = 170
# Both charts reserve the same width for their y-axis labels, so that their time axes line up.
Y_AXIS_WIDTH_PX = 44
LATENCY_TICKS_MS = (0.1, 1, 10, 100, 1_000, 10_000, 100_000)
MAX_LATENCY_POINTS = 2_500
MIN_RATE_BUCKET_SECONDS = 0.25
MAX_RATE_BUCKETS = 240

ChartRows = list[dict[str, Any]]


class _Layer(NamedTuple):
    """A chart and the named data set that it draws. Given the rows, Altair would copy each of them several times."""

    chart: alt.Chart
    name: str
    rows: ChartRows


def load_vega_bundle() -> str:
    """Returns Vega, Vega-Lite and Vega-Embed as one script. Bundling takes two seconds, so the result is cached."""
    file_name = f"vega-{version('vl-convert-python')}.js"
    with contextlib.suppress(OSError, ClusterError):
        if cached_bundle := (cache_folder() / file_name).read_text(encoding="utf-8"):
            return cached_bundle
    # The wrapper function keeps the bundle's variables from clashing with the other scripts of the page.
    bundle = f"(() => {{{vl_convert.javascript_bundle('window.vegaEmbed = vegaEmbed;')}\n}})();"
    with contextlib.suppress(OSError, ClusterError):
        cache_folder().mkdir(parents=True, exist_ok=True)
        write_atomically(cache_folder() / file_name, bundle)
    return bundle


@debug_mode(False)
def build_charts(run: RunFiles) -> dict[str, Any]:
    """Returns the Vega-Lite specifications of the rate and latency charts, or {} if no operation completed.

    Altair's schema validation is turned off, because it would take longer than the rest of the report. A test validates
    the specifications instead.
    """
    completed = [operation for operation in run.operations if operation.end_ns is not None]
    if not completed:
        return {}
    run_seconds = run.end_ns / SECOND
    background = [_build_fault_layer(run, run_seconds)]
    if impossible := find_nonlinearizable_operation(run):
        background.append(_build_violation_layer(impossible, run_seconds))
    return {
        "rate": _combine_layers(*background, _build_rate_layer(completed, run_seconds)),
        "latency": _combine_layers(*background, _build_latency_layer(completed, run_seconds)),
    }


def _combine_layers(*layers: _Layer) -> dict[str, Any]:
    autosize = alt.AutoSizeParams(type="fit-x", contains="padding")
    charts = [layer.chart for layer in layers]
    chart = alt.layer(*charts).properties(width="container", height=CHART_HEIGHT_PX, autosize=autosize)
    specification: dict[str, Any] = chart.resolve_scale(color="independent").to_dict(validate=False)
    specification["datasets"] = {layer.name: layer.rows for layer in layers}
    return specification


def _build_time_series_layer(
    name: str, mark: alt.MarkDef, rows: ChartRows, run_seconds: float, **encoding: Any
) -> _Layer:
    """Returns a layer whose x-axis is the field `t` in seconds."""
    x = alt.X("t:Q").title("seconds from the start").scale(domain=[0, run_seconds], nice=False).axis(grid=False)
    chart: alt.Chart = alt.Chart(alt.NamedData(name=name), mark=mark).encode(x=x, **encoding)
    return _Layer(chart, name, rows)


def _build_fault_layer(run: RunFiles, run_seconds: float) -> _Layer:
    """Draws one rectangle per fault, which spans the time during which the fault was active."""
    rows = [
        {
            "t": fault.start_ns / SECOND,
            "until": run_seconds if fault.end_ns is None else fault.end_ns / SECOND,
            "family": fault.family,
            "fault": f"{fault.id}: {fault.description}",
        }
        for fault in run.faults
    ]
    used_families = {fault.family for fault in run.faults}
    families = [family for family in FAULT_COLOURS if family in used_families]
    families += sorted(used_families - FAULT_COLOURS.keys())
    colours = [fault_type_colour(family) for family in families]
    colour = alt.Color("family:N").scale(domain=families, range=colours).legend(title="faults", orient="top")
    tooltip = [alt.Tooltip("fault:N"), alt.Tooltip("t:Q", format=".2f"), alt.Tooltip("until:Q", format=".2f")]
    mark = alt.MarkDef("rect", opacity=0.3)
    return _build_time_series_layer(
        "faults", mark, rows, run_seconds, x2=alt.X2("until:Q"), color=colour, tooltip=tooltip
    )


def _build_violation_layer(impossible: RecordedOperation, run_seconds: float) -> _Layer:
    """Draws a vertical line at the start of the first operation that the checker could not linearize."""
    rows = [{"t": round(impossible.start_ns / SECOND, 3), "what": "the first impossible operation"}]
    mark = alt.MarkDef("rule", color=VIOLATION_COLOUR, strokeWidth=2)
    return _build_time_series_layer("violation", mark, rows, run_seconds, tooltip=_encode_tooltip("what:N", "t:Q"))


def _encode_tooltip(*fields: str) -> list[alt.Tooltip]:
    """Altair also accepts plain strings, but searches its whole schema for each of them."""
    return [alt.Tooltip(field) for field in fields]


def _encode_completion_colour() -> alt.Color:
    colour = alt.Color("type:N").scale(domain=list(COMPLETION_LABELS.values()), range=COMPLETION_COLOURS)
    return colour.legend(title="operations", orient="top")


def _build_rate_layer(completed: list[RecordedOperation], run_seconds: float) -> _Layer:
    """Draws the operations completed per second, with one line for each outcome (ok, fail, info) that occurred."""
    bucket_seconds = max(MIN_RATE_BUCKET_SECONDS, round(run_seconds / MAX_RATE_BUCKETS, 2))
    bucket_count = int(run_seconds / bucket_seconds) + 1
    counts_by_type = {completion_type: [0] * bucket_count for completion_type in COMPLETION_LABELS}
    for operation in completed:
        if operation.type in counts_by_type and operation.end_ns is not None:
            bucket = min(bucket_count - 1, max(0, int(operation.end_ns / SECOND / bucket_seconds)))
            counts_by_type[operation.type][bucket] += 1
    rows = [
        {
            "t": round((bucket + 0.5) * bucket_seconds, 3),
            "type": COMPLETION_LABELS[completion_type],
            "rate": round(count / bucket_seconds, 1),
        }
        for completion_type, counts in counts_by_type.items()
        if completion_type == "ok" or any(counts)
        for bucket, count in enumerate(counts)
    ]
    mark = alt.MarkDef("line", interpolate="step", strokeWidth=2)
    y = alt.Y("rate:Q").title("operations per second").axis(minExtent=Y_AXIS_WIDTH_PX, maxExtent=Y_AXIS_WIDTH_PX)
    tooltip = _encode_tooltip("type:N", "t:Q", "rate:Q")
    return _build_time_series_layer(
        "rate", mark, rows, run_seconds, y=y, color=_encode_completion_colour(), tooltip=tooltip
    )


def _build_latency_layer(completed: list[RecordedOperation], run_seconds: float) -> _Layer:
    """Draws one point per operation, on a logarithmic scale."""
    rows = [
        {
            "t": round(operation.start_ns / SECOND, 3),
            "ms": round(_plottable_latency_ms(operation), 3),
            "type": COMPLETION_LABELS.get(operation.type, operation.type),
            "f": operation.invocation.f,
        }
        for operation in _sample_latency_points(completed)
    ]
    mark = alt.MarkDef("circle", size=14, opacity=0.7)
    y = alt.Y("ms:Q").title("latency, ms").scale(type="log")
    y = y.axis(minExtent=Y_AXIS_WIDTH_PX, maxExtent=Y_AXIS_WIDTH_PX, values=LATENCY_TICKS_MS, format="~g")
    tooltip = _encode_tooltip("f:N", "type:N", "t:Q", "ms:Q")
    return _build_time_series_layer(
        "latency", mark, rows, run_seconds, y=y, color=_encode_completion_colour(), tooltip=tooltip
    )


def _plottable_latency_ms(operation: RecordedOperation) -> float:
    """Returns an operation's latency, raised to at least 1 microsecond because a logarithmic axis cannot show zero."""
    return max(0.001, (operation.latency_ns or 0) / MILLISECOND)


def _sample_latency_points(operations: list[RecordedOperation]) -> list[RecordedOperation]:
    """Chooses the operations to plot. If there are too many, keeps the slowest and a seeded sample of the rest."""
    if len(operations) <= MAX_LATENCY_POINTS:
        return operations
    slowest_first = sorted(operations, key=lambda operation: -_plottable_latency_ms(operation))
    slow_count = MAX_LATENCY_POINTS // 3
    rng = Random(1)  # noqa: S311 - The sample only thins out a chart, so it need not be unpredictable.
    return slowest_first[:slow_count] + rng.sample(slowest_first[slow_count:], MAX_LATENCY_POINTS - slow_count)

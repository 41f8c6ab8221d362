"""Builds the Vega-Lite charts of a report: throughput, latency, and the growth of nodes that exceeded their budget.

A report embeds the Vega bundle from vl-convert-python, so that it opens without a network. page/run_report.js supplies
the theme's colours and fonts, because only the browser knows whether the page is light or dark.

The specifications are plain data, because Altair would take longer than the rest of a report. A test validates them.
"""

from __future__ import annotations

import contextlib
from importlib.metadata import version
from random import Random
from typing import Any, NamedTuple

from splitbrain.harness.cache_directory import cache_folder
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.record.overruns import MEGABYTE, Overrun, Resource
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
Y_AXIS_WIDTH_PX = {"minExtent": 44, "maxExtent": 44}
LATENCY_TICKS_MS = (0.1, 1, 10, 100, 1_000, 10_000, 100_000)
MAX_LATENCY_POINTS = 2_500
MIN_RATE_BUCKET_SECONDS = 0.25
MAX_RATE_BUCKETS = 240

Specification = dict[str, Any]
ChartRows = list[dict[str, Any]]


class _Layer(NamedTuple):
    """A chart and the named data set that it draws."""

    chart: Specification
    name: str
    rows: ChartRows


def load_vega_bundle() -> str:
    """Returns Vega, Vega-Lite and Vega-Embed as one script. Bundling takes two seconds, so the result is cached."""
    file_name = f"vega-{version('vl-convert-python')}.js"
    with contextlib.suppress(OSError, ClusterError):
        if cached_bundle := (cache_folder() / file_name).read_text(encoding="utf-8"):
            return cached_bundle
    import vl_convert  # It is slow to import.

    # The wrapper function keeps the bundle's variables from clashing with the other scripts of the page.
    bundle = f"(() => {{{vl_convert.javascript_bundle('window.vegaEmbed = vegaEmbed;')}\n}})();"
    with contextlib.suppress(OSError, ClusterError):
        cache_folder().mkdir(parents=True, exist_ok=True)
        write_atomically(cache_folder() / file_name, bundle)
    return bundle


def build_charts(run: RunFiles) -> dict[str, Any]:
    """Returns the Vega-Lite specifications by name. Those of rate and latency need a completed operation."""
    overrun = run.stored.overrun
    growth = {"growth": _combine_layers(_build_growth_layer(overrun))} if overrun else {}
    completed = [operation for operation in run.operations if operation.end_ns is not None]
    if not completed:
        return growth
    run_seconds = run.end_ns / SECOND
    background = [_build_fault_layer(run, run_seconds)]
    if impossible := find_nonlinearizable_operation(run):
        background.append(_build_violation_layer(impossible, run_seconds))
    return {
        **growth,
        "rate": _combine_layers(*background, _build_rate_layer(completed, run_seconds)),
        "latency": _combine_layers(*background, _build_latency_layer(completed, run_seconds)),
    }


def _combine_layers(*layers: _Layer) -> Specification:
    return {
        "$schema": "https://vega.github.io/schema/vega-lite/v6.json",
        "layer": [layer.chart for layer in layers],
        "datasets": {layer.name: layer.rows for layer in layers},
        "resolve": {"scale": {"color": "independent"}},
        "autosize": {"type": "fit-x", "contains": "padding"},
        "width": "container",
        "height": CHART_HEIGHT_PX,
    }


def _build_time_series_layer(
    name: str, mark: Specification, rows: ChartRows, run_seconds: float, **encoding: Any
) -> _Layer:
    """Returns a layer whose x-axis is the field `t` in seconds."""
    scale = {"domain": [0, run_seconds], "nice": False}
    x = _encode_number("t", title="seconds from the start", scale=scale, axis={"grid": False})
    return _Layer({"data": {"name": name}, "mark": mark, "encoding": {"x": x, **encoding}}, name, rows)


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
    colour = _encode_colour("family", "faults", families, colours)
    tooltip = [_encode_name("fault"), _encode_number("t", format=".2f"), _encode_number("until", format=".2f")]
    mark = {"type": "rect", "opacity": 0.3}
    return _build_time_series_layer(
        "faults", mark, rows, run_seconds, x2={"field": "until"}, color=colour, tooltip=tooltip
    )


def _build_growth_layer(overrun: Overrun) -> _Layer:
    """Draws one line for each node."""
    is_count, length_ns = overrun.resource is Resource.PROCESSES, overrun.history[0].before_ns
    rows = [
        {"t": (length_ns - usage.before_ns) / SECOND, "node": node, "used": amount / (1 if is_count else MEGABYTE)}
        for usage in overrun.history
        for node, amount in usage.amounts.items()
    ]
    title = "processes and threads" if is_count else f"{overrun.resource}, MB"
    return _build_time_series_layer(
        "growth",
        {"type": "line", "point": True},
        rows,
        length_ns / SECOND,
        y=_encode_number("used", title=title, axis=Y_AXIS_WIDTH_PX),
        color=_encode_name("node", legend={"title": "nodes", "orient": "top"}),
        tooltip=[_encode_name("node"), _encode_number("used", format=",.0f")],
    )


def _build_violation_layer(impossible: RecordedOperation, run_seconds: float) -> _Layer:
    """Draws a vertical line at the start of the first operation that the checker could not linearize."""
    rows = [{"t": round(impossible.start_ns / SECOND, 3), "what": "the first impossible operation"}]
    mark = {"type": "rule", "color": VIOLATION_COLOUR, "strokeWidth": 2}
    tooltip = [_encode_name("what"), _encode_number("t")]
    return _build_time_series_layer("violation", mark, rows, run_seconds, tooltip=tooltip)


def _encode_number(field: str, **properties: Any) -> Specification:
    return {"field": field, "type": "quantitative", **properties}


def _encode_name(field: str, **properties: Any) -> Specification:
    return {"field": field, "type": "nominal", **properties}


def _encode_colour(field: str, title: str, names: list[str], colours: list[str]) -> Specification:
    return _encode_name(field, scale={"domain": names, "range": colours}, legend={"title": title, "orient": "top"})


def _encode_completion_colour() -> Specification:
    return _encode_colour("type", "operations", list(COMPLETION_LABELS.values()), list(COMPLETION_COLOURS))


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
    mark = {"type": "line", "interpolate": "step", "strokeWidth": 2}
    y = _encode_number("rate", title="operations per second", axis=Y_AXIS_WIDTH_PX)
    tooltip = [_encode_name("type"), _encode_number("t"), _encode_number("rate")]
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
    mark = {"type": "circle", "size": 14, "opacity": 0.7}
    axis = {**Y_AXIS_WIDTH_PX, "values": list(LATENCY_TICKS_MS), "format": "~g"}
    y = _encode_number("ms", title="latency, ms", scale={"type": "log"}, axis=axis)
    tooltip = [_encode_name("f"), _encode_name("type"), _encode_number("t"), _encode_number("ms")]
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

"""The charts of a page, as Vega-Lite: rate and latency over time with the bands of the faults behind them.

The page carries the Vega bundle that vl-convert-python brings, so that it opens without a network. Colours and fonts
come from the page (`page/page.js`), which knows whether it is light or dark.
"""

from __future__ import annotations

import contextlib
from importlib.metadata import version
from random import Random
from typing import Any

import altair as alt
import vl_convert
from altair.utils.schemapi import debug_mode

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.process.orphans import cache_folder
from splitbrain.harness.reports.run_loader import RecordedOperation, RunFiles
from splitbrain.harness.reports.timeline import FAMILY_COLOURS, OTHER_FAMILY
from splitbrain.harness.util.files import write_atomically

SECOND = 1_000_000_000
MOST_POINTS = 2_500
TYPES = ("ok", "info", "fail")
WORDS = {"ok": "ok", "info": "unknown", "fail": "failed"}  # as the rest of the page calls them
TYPE_COLOURS = ("#6DB6FE", "#FFAA26", "#FF8AC2")
HEIGHT = 170
EXTENT = 44  # pixels that both charts leave for their labels, so that they lie one below the other, second by second
POWERS = (0.1, 1, 10, 100, 1_000, 10_000, 100_000)
IMPOSSIBLE = "#B8152E"


def load_vega_bundle() -> str:
    """Vega, Vega-Lite and Vega-Embed as one script. To make it takes two seconds, so it is kept in the cache, if there is one."""
    name, unkept = f"vega-{version('vl-convert-python')}.js", contextlib.suppress(OSError, ClusterError)
    with unkept:
        if kept := (cache_folder() / name).read_text(encoding="utf-8"):
            return kept
    # Its names stay its own: a page has several scripts.
    bundle = f"(() => {{{vl_convert.javascript_bundle('window.vegaEmbed = vegaEmbed;')}\n}})();"
    with unkept:
        cache_folder().mkdir(parents=True, exist_ok=True)
        write_atomically(cache_folder() / name, bundle)
    return bundle


@debug_mode(False)
def build_charts(run: RunFiles) -> dict[str, Any]:
    """Two charts as Vega-Lite specifications; empty where no operation ended.

    Altair would check each part against the schema, which takes longer than all else on the page: a test does it instead.
    """
    ended = [operation for operation in run.operations if operation.end_ns is not None]
    if not ended:
        return {}
    end = run.end_ns / SECOND
    behind = [_bands(run, end), *_moment(run, end)]
    return {
        "rate": _specification(*behind, _rate(ended, end)),
        "latency": _specification(*behind, _latency(ended, end)),
    }


def _specification(*layers: alt.Chart) -> dict[str, Any]:
    fitting = alt.AutoSizeParams(type="fit-x", contains="padding")
    sized = alt.layer(*layers).properties(width="container", height=HEIGHT, autosize=fitting)
    specification: dict[str, Any] = sized.resolve_scale(color="independent").to_dict(validate=False)
    return specification


def _layer(mark: alt.MarkDef, rows: list[dict[str, Any]], end: float, **encoding: Any) -> alt.Chart:
    """What all layers share: data of their own, and the time from left to right."""
    time = alt.X("t:Q").title("seconds from the start").scale(domain=[0, end], nice=False).axis(grid=False)
    chart: alt.Chart = alt.Chart(alt.InlineData(values=rows), mark=mark).encode(x=time, **encoding)
    return chart


def _bands(run: RunFiles, end: float) -> alt.Chart:
    """One rectangle a fault, from its installation to its heal."""
    rows = [
        {
            "t": fault.start_ns / SECOND,
            "until": end if fault.end_ns is None else fault.end_ns / SECOND,
            "family": fault.family,
            "fault": f"{fault.id}: {fault.description}",
        }
        for fault in run.faults
    ]
    found = {fault.family for fault in run.faults}
    families = [*(family for family in FAMILY_COLOURS if family in found), *sorted(found - FAMILY_COLOURS.keys())]
    colours = [FAMILY_COLOURS.get(family, OTHER_FAMILY) for family in families]
    colour = alt.Color("family:N").scale(domain=families, range=colours).legend(title="faults", orient="top")
    shown = ["fault:N", alt.Tooltip("t:Q", format=".2f"), alt.Tooltip("until:Q", format=".2f")]
    return _layer(alt.MarkDef("rect", opacity=0.3), rows, end, x2="until:Q", color=colour, tooltip=shown)


def _moment(run: RunFiles, end: float) -> list[alt.Chart]:
    """A line where the first impossible operation was asked."""
    first = ((run.invalid_verdict or {}).get("first_impossible") or {}).get("invoke_index")
    rows = [
        {"t": round(operation.start_ns / SECOND, 3), "what": "the first impossible operation"}
        for operation in run.operations
        if operation.invocation.i == first
    ]
    line = alt.MarkDef("rule", color=IMPOSSIBLE, strokeWidth=2)
    return [_layer(line, rows, end, tooltip=["what:N", "t:Q"])] if rows else []


def _by_type(
    mark: alt.MarkDef, rows: list[dict[str, Any]], end: float, y: alt.Y, tooltip: list[str], **axis: Any
) -> alt.Chart:
    """What was measured, in the colours of the outcomes."""
    colour = alt.Color("type:N").scale(domain=list(WORDS.values()), range=TYPE_COLOURS)
    colour = colour.legend(title="operations", orient="top")
    return _layer(mark, rows, end, y=y.axis(minExtent=EXTENT, maxExtent=EXTENT, **axis), color=colour, tooltip=tooltip)


def _rate(ended: list[RecordedOperation], end: float) -> alt.Chart:
    """Completions a second, in slices of a quarter of a second (of more in a long run)."""
    width = max(0.25, round(end / 240, 2))
    slices = int(end / width) + 1
    counts = {type_: [0] * slices for type_ in TYPES}
    for operation in ended:
        if operation.type in counts and operation.end_ns is not None:
            counts[operation.type][min(slices - 1, max(0, int(operation.end_ns / SECOND / width)))] += 1
    rows = [
        {"t": round((place + 0.5) * width, 3), "type": WORDS[type_], "rate": round(count / width, 1)}
        for type_ in TYPES
        for place, count in enumerate(counts[type_])
        if type_ == "ok" or any(counts[type_])
    ]
    line, y = alt.MarkDef("line", interpolate="step", strokeWidth=2), alt.Y("rate:Q").title("operations per second")
    return _by_type(line, rows, end, y, ["type:N", "t:Q", "rate:Q"])


def _latency(ended: list[RecordedOperation], end: float) -> alt.Chart:
    """One point an operation: all slow ones, and of the others a sample that is the same for the same run."""
    points = [
        (operation.start_ns / SECOND, max(0.001, operation.latency_ns / 1e6), operation)
        for operation in ended
        if operation.latency_ns is not None
    ]
    if len(points) > MOST_POINTS:
        points.sort(key=lambda point: -point[1])
        slow = MOST_POINTS // 3
        points = points[:slow] + Random(1).sample(points[slow:], MOST_POINTS - slow)  # noqa: S311 - a sample for the eye
    rows = [
        {"t": round(t, 3), "ms": round(ms, 3), "type": WORDS.get(each.type, each.type), "f": each.invocation.f}
        for t, ms, each in points
    ]
    y = alt.Y("ms:Q").title("latency, ms").scale(type="log")
    circle = alt.MarkDef("circle", size=14, opacity=0.7)
    return _by_type(circle, rows, end, y, ["f:N", "type:N", "t:Q", "ms:Q"], values=POWERS, format="~g")

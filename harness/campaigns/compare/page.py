"""Renders a comparison as a page, and as Markdown."""

from __future__ import annotations

import math
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

from splitbrain.harness.campaigns.compare.comparison_result import (
    Comparison,
    LimitStatus,
    check_ratio_against_limit,
    format_comparison_table,
    is_vague,
)
from splitbrain.harness.campaigns.compare.metric_catalog import METRICS, ComparisonMetric
from splitbrain.harness.reports.templates import render_html_page, render_markdown_document
from splitbrain.harness.util.stats import Estimate

AXIS_ENDS = (0.25, 0.5, 1.0, 3.0)  # as losses; the smallest that has room for the estimates and the limits is taken
MARGIN = 1.2


class ChartRow(NamedTuple):
    """It is drawn by its loss, so that worse is always to the right. Its texts give the change of the figure itself."""

    metric: ComparisonMetric
    loss: Estimate
    limit: float | None
    tone: str  # "worse", "better" or ""

    @property
    def text(self) -> str:
        return self._format_change(self.loss.value or 0)

    @property
    def interval(self) -> str:
        if self.loss.low is None or self.loss.high is None:
            return "too few runs"
        return " to ".join(
            map(self._format_change, sorted([self.loss.low, self.loss.high], key=self.metric.convert_to_ratio))
        )

    @property
    def limit_text(self) -> str:
        limit = self.limit or 0
        return self._format_change(limit) if self.metric.more_is_better else f"{100 * limit:g} %"

    def _format_change(self, loss: float) -> str:
        percent = round(100 * (self.metric.convert_to_ratio(loss) - 1))
        return f"{percent:+,} %".replace("-", "\N{MINUS SIGN}") if percent else "0 %"


def render_comparison_markdown(comparison: Comparison) -> str:
    table = format_comparison_table(comparison)
    return render_markdown_document("comparison.markdown", comparison=comparison, table=table)


def render_comparison_page(comparison: Comparison, runs_url: str = "") -> str:
    """`runs_url` is the prefix under which `serve` shows the runs' folders. By default, they are next to the page."""
    rows = _list_chart_rows(comparison)
    limited = [row for row in rows if row.limit is not None]
    losses = [loss for row in rows for loss in (row.loss.value, row.limit) if loss]
    losses += [loss for row in limited for loss in (row.loss.low, row.loss.high) if loss]
    reach = MARGIN * max((abs(math.log1p(loss)) for loss in losses), default=0)
    axis_end = next((end for end in AXIS_ENDS if math.log1p(end) >= reach), AXIS_ENDS[-1])

    def find_position(loss: float) -> float:
        """The axis is logarithmic, and goes from 0 to 100."""
        return round(50 + 50 * max(-1.0, min(1.0, math.log1p(loss) / math.log1p(axis_end))), 2)

    return render_html_page(
        "comparison.html",
        comparison.outcome,
        ["overview.css", "comparison.css"],
        title=f"{comparison.a} and {comparison.b}",
        comparison=comparison,
        rows=rows,
        find_position=find_position,
        axis_factor=1 + axis_end,
        table=format_comparison_table(comparison),
        served=bool(runs_url),
        runs=[(run, f"{runs_url}{quote(Path(run.run).name)}/report.html") for run in comparison.runs],
    )


def _list_chart_rows(comparison: Comparison) -> list[ChartRow]:
    """Those with a limit come first."""
    ratios, rows = {row.name: row.ratio for row in comparison.rows}, []
    for metric in METRICS:
        if (ratio := ratios.get(metric.name)) is None or not ratio.value:
            continue
        loss, limit = metric.convert_to_loss(ratio), comparison.limits.get(metric.key)
        tone = ("worse" if (loss.value or 0) > 0 else "better") if ratio.differs else ""
        if limit is not None and check_ratio_against_limit(metric, ratio, limit) is LimitStatus.UNDECIDED:
            tone = "undecided"
        rows.append(ChartRow(metric, Estimate(loss.value) if is_vague(ratio) else loss, limit, tone))
    return sorted(rows, key=lambda row: row.limit is None)

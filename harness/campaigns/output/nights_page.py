"""Renders the list of all nights in a results folder, with the failure rates and the compared speed of the builds."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from splitbrain.harness.campaigns.failure_groups import CampaignSummary
from splitbrain.harness.campaigns.history.nights import read_nights
from splitbrain.harness.campaigns.history.trends import Trend, trace_failure_rate, trace_speed
from splitbrain.harness.reports.templates import render_html_page
from splitbrain.harness.util.files import format_path_as_valid_unicode

MAX_CHARTED_COMBINATIONS = 12


def render_nights_page(results: Path, link_prefix: str = "") -> str:
    """`link_prefix` is the URL under which `serve` shows the results folder. By default, the page lies in it."""
    nights, unreadable = read_nights(results)
    combinations = list(dict.fromkeys(runs.combination for night in nights for runs in night.combinations))
    rates = [
        trace_failure_rate(combination, nights, lambda runs: runs.failed)
        for combination in combinations[:MAX_CHARTED_COMBINATIONS]
    ]
    return render_html_page(
        "nights.html",
        styles=["campaign.css"],
        title="Splitbrain nights",
        nights=nights,
        unreadable=[format_path_as_valid_unicode(folder.name) for folder in unreadable],
        rates=[trend for trend in rates if trend.bars],
        uncharted_count=len(combinations) - len(rates),
        speeds=_trace_comparisons(nights),
        link_prefix=link_prefix,
    )


def _trace_comparisons(nights: Sequence[CampaignSummary]) -> dict[str, list[Trend]]:
    """Each combination is shown against its latest baseline."""
    trends: dict[str, list[Trend]] = {}
    for compared in (compared for night in nights for compared in night.comparisons):
        if compared.combination not in trends:
            trends[compared.combination] = trace_speed(compared, nights)
    return trends

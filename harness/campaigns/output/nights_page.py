"""Renders the list of all nights in a results folder, with the open failures, the rates and the compared speed."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from pathlib import Path

from splitbrain.harness.campaigns.failure_groups import NIGHT_FOLDER, CampaignSummary, read_basic_campaign_info
from splitbrain.harness.campaigns.history.lives import derive_lives
from splitbrain.harness.campaigns.history.nights import read_nights
from splitbrain.harness.campaigns.history.states import FailureState, count_failed, list_failures
from splitbrain.harness.campaigns.history.trends import Trend, trace_failure_rate, trace_speed
from splitbrain.harness.campaigns.known_failures import read_known_failures
from splitbrain.harness.campaigns.output.failure_pages import name_failure_page
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.reports.run_index import find_index_page
from splitbrain.harness.reports.templates import render_html_page
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import JSON_READ_ERRORS, format_path_as_valid_unicode

MAX_CHARTED_COMBINATIONS = 12


def render_nights_page(results: Path, link_prefix: str = "") -> str:
    """`link_prefix` is the URL under which `serve` shows the results folder. By default, the page lies in it."""
    nights, unreadable = read_nights(results)
    combinations = list(dict.fromkeys(runs.combination for night in nights for runs in night.combinations))
    rates = [trace_failure_rate(combination, nights) for combination in combinations[:MAX_CHARTED_COMBINATIONS]]
    return render_html_page(
        "nights.html",
        styles=["campaign.css"],
        title="Splitbrain nights",
        nights=nights,
        index_page=find_index_page(results).name,
        failures=list(_list_failures(results, nights)),
        name_failure_page=name_failure_page,
        count_failed=count_failed,
        unreadable=[format_path_as_valid_unicode(folder.name) for folder in unreadable],
        rates=[trend for trend in rates if trend.bars],
        uncharted_count=len(combinations) - len(rates),
        speeds=_trace_comparisons(nights),
        link_prefix=link_prefix,
    )


def _list_failures(results: Path, nights: Sequence[CampaignSummary]) -> Iterator[tuple[str, FailureState]]:
    """Yields each with its campaign."""
    campaigns: dict[str, list[CampaignSummary]] = {}
    for night in reversed(nights):
        if night.ended and (match := NIGHT_FOLDER.fullmatch(night.folder)):
            campaigns.setdefault(match[1], []).append(night)
    for name, own in campaigns.items():
        known: Sequence[KnownFailure] = ()
        with contextlib.suppress(UsageError, *JSON_READ_ERRORS):  # The results may come from another machine.
            known = read_known_failures(Path(read_basic_campaign_info(results / own[-1].folder).known_failures_file))
        yield from ((name, failure) for failure in list_failures(derive_lives(results, own, known).values()))


def _trace_comparisons(nights: Sequence[CampaignSummary]) -> dict[str, list[Trend]]:
    """Each combination is shown against its latest baseline."""
    trends: dict[str, list[Trend]] = {}
    for compared in (compared for night in nights for compared in night.comparisons):
        if compared.combination not in trends:
            trends[compared.combination] = trace_speed(compared, nights)
    return trends

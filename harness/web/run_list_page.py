"""Filters, groups and paginates the runs for the start page of `splitbrain serve`."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Mapping
from urllib.parse import urlencode

import msgspec

from splitbrain.harness.campaigns.history.nights import read_nights
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.reports.index_row import RunIndexRow
from splitbrain.harness.reports.run_index import (
    FILTER_FIELDS,
    UNFINISHED,
    build_filter_dropdowns,
    count_outcomes,
    find_night_pages,
)
from splitbrain.harness.reports.templates import render_html_page
from splitbrain.harness.web.live_runs import LiveRunIndex

RUNS_PER_PAGE = 100
MAX_PAGE_NUMBER_DIGITS = 9
MAX_VIOLATION_KINDS = 12
MAX_BUILDS = 20
MAX_RUNS_PER_BUILD = 40
MAX_COMPARISONS = 10
MAX_NIGHTS = 7


def render_run_list_page(index: LiveRunIndex, query: Mapping[str, str]) -> str:
    """Renders the start page for the filters and the page number in a URL's query."""
    all_runs = index.list_runs()
    matching_runs = filter_runs(all_runs, query)
    last_page = max(1, math.ceil(len(matching_runs) / RUNS_PER_PAGE))
    page = min(_parse_page_number(query.get("page", "")), last_page)
    active_filters = {name: value for name, value in query.items() if value and name != "page"}
    comparisons = sorted((path.parent.name for path in index.results.glob("compare-*/compare.json")), reverse=True)
    violation_kinds = Counter(run.kind for run in all_runs if run.outcome == Outcome.VIOLATION)
    listed = matching_runs[(page - 1) * RUNS_PER_PAGE : page * RUNS_PER_PAGE]
    nights, _ = read_nights(index.results)
    return render_html_page(
        "serve.html",
        styles=["serve.css", "campaign.css"],
        scripts=["serve.js"],
        title="Splitbrain runs",
        query=query,
        change_marker=compute_run_list_fingerprint(all_runs),
        runs=listed,
        running={run.run for run in index.select_active_runs(listed)},
        night_pages=find_night_pages(listed, index.results),
        nights=nights[:MAX_NIGHTS],
        match_count=len(matching_runs),
        total_count=len(all_runs),
        page=page,
        last_page=last_page,
        url_with=lambda **parameters: "?" + urlencode(active_filters | parameters),
        dropdowns=build_filter_dropdowns(all_runs),
        outcome_counts=count_outcomes(all_runs),
        violation_kinds=violation_kinds.most_common(MAX_VIOLATION_KINDS),
        recent_runs_by_build=_group_recent_runs_by_build(all_runs),
        comparisons=comparisons[:MAX_COMPARISONS],
    )


def filter_runs(runs: list[RunIndexRow], query: Mapping[str, str]) -> list[RunIndexRow]:
    """Returns the runs that match all filters in a URL's query."""
    for field in FILTER_FIELDS.values():
        if required_value := query.get(field):
            runs = [run for run in runs if required_value in getattr(run, field).split(", ")]
    if kind := query.get("kind"):
        runs = [run for run in runs if run.kind == kind]
    if search_words := query.get("search", "").lower().split():
        runs = [run for run in runs if _contains_all_words(run, search_words)]
    return runs


def _contains_all_words(run: RunIndexRow, words: list[str]) -> bool:
    cells = msgspec.structs.astuple(msgspec.structs.replace(run, caveats=""))  # They name what the run did not have.
    text = " ".join(str(cell) for cell in cells if cell is not None).lower()
    return all(word in text for word in words)


def compute_run_list_fingerprint(runs: list[RunIndexRow]) -> str:
    """Returns a string that changes whenever a run starts or finishes, so that an open page can offer a reload."""
    return f"{len(runs)}-{sum(run.outcome == UNFINISHED for run in runs)}"


def _parse_page_number(text: str) -> int:
    if not text.isdecimal():
        return 1
    return max(1, int(text[:MAX_PAGE_NUMBER_DIGITS]))


def _group_recent_runs_by_build(runs: list[RunIndexRow]) -> dict[tuple[str, str], list[RunIndexRow]]:
    """Groups the most recent runs by the name and the identity of their build.

    The most recently tested build comes first. Each build's runs are in chronological order.
    """
    newest_first: dict[tuple[str, str], list[RunIndexRow]] = {}
    for run in sorted(runs, key=lambda run: run.name, reverse=True):
        newest_first.setdefault((run.build, run.build_id), []).append(run)
    return {build: newest_first[build][:MAX_RUNS_PER_BUILD][::-1] for build in list(newest_first)[:MAX_BUILDS]}

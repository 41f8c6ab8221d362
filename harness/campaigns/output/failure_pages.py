"""Writes one page for each failure of a campaign, beside its nights. Each night and each `triage` update them."""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from splitbrain.harness.campaigns.failure_groups import GroupSummary
from splitbrain.harness.campaigns.history.lives import Life
from splitbrain.harness.campaigns.history.states import FailureState, State, list_events, list_failures
from splitbrain.harness.campaigns.history.trends import trace_life
from splitbrain.harness.campaigns.output.examples import Step, find_report_links, read_overview, suggest_steps
from splitbrain.harness.reports.run_index import find_nights_page
from splitbrain.harness.reports.templates import render_html_page
from splitbrain.harness.reports.text.rules import RULE_DESCRIPTIONS
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.util.files import write_atomically
from splitbrain.harness.util.program_name import PROGRAM


class Reproducer(NamedTuple):
    step: Step
    story: tuple[str, ...] = ()


def name_failures_folder(campaign: str) -> str:
    """No campaign has a `+` in its name."""
    return f"{campaign}+failures"


def name_failure_page(campaign: str, failure_id: str) -> str:
    """Returns its path in the results folder."""
    return f"{name_failures_folder(campaign)}/{failure_id}.html"


def write_failure_pages(results: Path, campaign: str, lives: Iterable[Life], *, only_news: bool = True) -> None:
    """With `only_news`, the page of a failure that has long been gone stays as it is."""
    for life in lives:
        path, failures = results / name_failure_page(campaign, life.id), _list_periods(life)
        if not (
            only_news and path.exists() and all(each.state is State.GONE and not each.is_news for each in failures)
        ):
            path.parent.mkdir(exist_ok=True)
            write_atomically(path, _render_page(results, path.parent, campaign, failures))


def list_example_runs(lives: Iterable[Life]) -> set[str]:
    """Returns the folders that the pages need, relative to the results."""
    periods = (_list_periods(life)[0] for life in lives)
    return {group.run for each in periods for group in (each.group, *_list_shrunk(each)[:1]) if group.run}


def _list_periods(life: Life) -> list[FailureState]:
    """The one that the page is about comes first."""
    return list_failures([life]) or [FailureState(life, life.periods[-1])]


def _list_shrunk(failure: FailureState) -> list[GroupSummary]:
    return [each.group for each in reversed(failure.period.sightings) if each.group and each.group.scenario]


def _render_page(results: Path, folder: Path, campaign: str, failures: list[FailureState]) -> str:
    failure, *others = failures
    life, group, night = failure.life, failure.group, failure.period.last.night
    steps = suggest_steps(results / (life.nights[-1] if failure.state is State.GONE else night).folder, failure)
    if reproducer := _find_reproducer(results, failure):
        steps = [*(step for step in steps if not step.is_replay), reproducer.step]
    return render_html_page(
        "failure.html",
        failure.tone,
        styles=["overview.css", "campaign.css"],
        scripts=["copy.js"],
        title=f"{failure.label}: {group.title}",
        campaign=campaign,
        failure=failure,
        others=others,
        nights_page=find_nights_page(results).name,
        example=read_overview(results, group),
        links=find_report_links(results, group, folder),
        rule=RULE_DESCRIPTIONS.get(group.signature.partition("/")[0]),
        steps=steps,
        story=reproducer.story if reproducer else (),
        trends=trace_life(life),
        events=list(list_events(life)),
        last_night=night,
        latest_night=life.nights[-1],
    )


def _find_reproducer(results: Path, failure: FailureState) -> Reproducer | None:
    """Returns a kept or a shrunk scenario. Any other reproducer is the example itself."""
    groups = [each.group for period in failure.life.periods for each in period.sightings if each.group]
    sources: list[tuple[Path, str, tuple[str, ...]]] = [
        (Path(group.kept_scenario), "Replay its regression", ()) for group in groups[::-1] if group.kept_scenario
    ]
    sources += [(results / group.scenario, "Replay it, shrunk", group.story) for group in _list_shrunk(failure)[:1]]
    for path, label, story in sources:
        if path.is_file():
            return Reproducer(Step(label, shlex.join([PROGRAM, "replay", relative_to_cwd(path)])), story)
    return None

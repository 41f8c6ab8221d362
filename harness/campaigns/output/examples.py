"""Reads the example run of a failure, and suggests what to do about the failure next."""

from __future__ import annotations

import os
import shlex
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from splitbrain.harness.adapters.build_identity import SHORT_HASH_LENGTH
from splitbrain.harness.campaigns.bisection.conclusion import BisectionState
from splitbrain.harness.campaigns.bisection.record import Bisection
from splitbrain.harness.campaigns.failure_groups import GroupSummary
from splitbrain.harness.campaigns.history.states import FailureState, State, has_result
from splitbrain.harness.reports.overview.summary import REPLAY_BUDGET, Overview, build_overview
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.run_dir import relative_to_cwd
from splitbrain.harness.util.program_name import PROGRAM


class Step(NamedTuple):
    label: str
    command: str

    @property
    def is_replay(self) -> bool:
        return self.label in {REPLAY, RUN_SEED}


REPLAY, RUN_SEED = "Replay it", "Run its seed"


def read_overview(results: Path, group: GroupSummary) -> Overview | None:
    if not (group.run and group.is_primary):
        return None
    try:
        return build_overview(read_run(results / group.run))
    except (OSError, ValueError):
        return None


def find_report_links(results: Path, group: GroupSummary, page_folder: Path) -> dict[str, str]:
    """Returns the pages of the example that exist, by their titles."""
    if not group.run:
        return {}
    pages = {"Report": results / group.run / "report.html", "Step by step": results / group.run / "visualiser.html"}
    links = {title: os.path.relpath(page, page_folder) for title, page in pages.items() if page.is_file()}
    if not group.is_primary and "Report" in links:
        # The report's first screen and the visualiser show another failure.
        return {"Report": f"{links['Report']}#findings"}
    return links


def suggest_steps(night_folder: Path, failure: FailureState) -> list[Step]:
    """The first one is the next. `night_folder` is that of a night that has had the failure, or of a later one."""
    group, state = failure.group, failure.state
    if state is State.GONE:
        return suggest_marking_fixed(night_folder, [failure])
    run = night_folder.parent / group.run
    path = relative_to_cwd(run) if group.run and run.is_dir() else ""
    steps = suggest_steps_of_bisection(failure.bisection)
    can_bisect = path and group.commit_range and group.is_primary and not group.is_unexplained
    # The example may be from the other period of two, which the range does not fit.
    has_twin = any(each is not failure.period and each.group is group for each in failure.life.current_periods)
    if not has_result(failure.bisection) and not steps and can_bisect and group.commit_range and not has_twin:
        good, bad = (commit[:SHORT_HASH_LENGTH] for commit in group.commit_range)
        steps.append(
            Step("Find the commit", shlex.join([PROGRAM, "bisect", "--good", good, "--bad", bad, "--run", path]))
        )
    if group.is_replay:
        steps += [Step(REPLAY, group.command)] if path else []
    else:
        budget = [] if group.is_simulated or group.is_unexplained else ["--budget", REPLAY_BUDGET]
        steps += [Step(REPLAY, shlex.join([PROGRAM, "replay", path, *budget]))] if path else []
        steps += [Step(RUN_SEED, group.command)] if group.command else []
    if state.fails_night:
        label = "Accept this rate" if state is State.RISEN else "Mark as known"
        steps.append(Step(label, _format_triage(night_folder, "--known", group.id)))
    return steps


def suggest_marking_fixed(night_folder: Path, gone: Sequence[FailureState]) -> list[Step]:
    """The id of a failure that is partly gone also stands for the part that is left."""
    ids = dict.fromkeys(each.group.id for each in gone if not (each.is_marked_fixed or each.is_partly_gone))
    return [Step("Mark as fixed", _format_triage(night_folder, "--fixed", ",".join(ids)))] if ids else []


def _format_triage(night_folder: Path, *options: str) -> str:
    return shlex.join([PROGRAM, "triage", relative_to_cwd(night_folder), *options])


def suggest_steps_of_bisection(bisection: Bisection | None) -> list[Step]:
    if bisection is None or not bisection.command:
        return []
    if bisection.state == BisectionState.FOUND:
        return [Step("Read the change", bisection.command)]
    is_likely = bisection.state == BisectionState.UNFINISHED and bisection.has_likely_suspect
    return [Step("Confirm it" if is_likely else "Find the commit", bisection.command)]

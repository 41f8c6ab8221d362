"""Prints what `campaign` and `triage` both say about a night."""

from __future__ import annotations

from collections.abc import Iterable

from splitbrain.harness.campaigns.history.records import BrokenBuild
from splitbrain.harness.campaigns.history.states import FailureState, State
from splitbrain.harness.commands.terminal_output import print_lines_with_label


def print_absent_failures(failures: Iterable[FailureState]) -> None:
    for failure in failures:
        if failure.state in {State.GONE, State.UNSEEN}:
            fixes = [f"commits in between: {failure.fixes.describe()}"] if failure.fixes else []
            title = f"{failure.life.id}  {failure.group.title}"
            print_lines_with_label(failure.label.lower(), title, failure.describe_end(), *fixes)


def print_broken_builds(builds: Iterable[BrokenBuild]) -> None:
    for build in builds:
        commits = [f"commits since: {build.commits.describe()}"] if build.commits else []
        print_lines_with_label("broken", build.title, *build.error.splitlines(), build.describe_start(), *commits)

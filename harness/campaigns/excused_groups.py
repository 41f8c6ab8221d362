"""Groups the excused crashes of a campaign's runs. They are listed apart from its failures, and never fail it."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from splitbrain.harness.diagnosis.excused_crashes import ExcusedCrash, rank_excused_crash
from splitbrain.harness.runner.run_result import RunResult
from splitbrain.harness.util.text import format_count


class ExcusedGroup(msgspec.Struct, frozen=True):
    build: str
    runs: int
    example: ExcusedCrash
    run: str  # the name of the example's folder

    @property
    def title(self) -> str:
        return f"{self.example.signature}, in {format_count(self.runs, 'run')} of {self.build}"


def group_excused_crashes(runs: Iterable[tuple[str, RunResult]]) -> list[ExcusedGroup]:
    """Takes each run with the name of its build."""
    groups: dict[tuple[str, ...], ExcusedGroup] = {}
    for build, record in runs:
        for key, crash in {(build, *crash.identity): crash for crash in record.excused_crashes}.items():
            group = groups.get(key) or ExcusedGroup(build, 0, crash, record.run.rpartition("/")[2])
            groups[key] = msgspec.structs.replace(group, runs=group.runs + 1)
    return sorted(groups.values(), key=lambda group: rank_excused_crash(group.example))

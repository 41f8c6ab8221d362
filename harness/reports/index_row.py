"""Defines a row of the list of runs."""

from __future__ import annotations

import msgspec


class RunIndexRow(msgspec.Struct, frozen=True, gc=False):
    """One run in the index. The field names are the columns of runs.parquet and the keys of /runs.json."""

    outcome: str
    campaign: str
    name: str
    started: str
    build: str
    cluster: str
    workloads: str
    faults: str
    seed: int
    ok: int
    fail: int
    info: int
    wall_seconds: float
    reason: str
    command: str
    run: str  # The path of the run's folder, relative to the results folder.
    link: str  # This is the relative URL of the run's report, or "" if the run has no report.
    # Labels for the run's violations, such as `stale-read/follower`. Runs that failed in the same way have the same
    # labels.
    kind: str = ""
    signature: str = ""  # of its first failure, which may be an unexplained one
    build_id: str = ""  # the label of the build's identity
    commit: str = ""
    dirty: bool = False
    settings: str = ""
    longest_pause_seconds: float | None = None
    caveats: str = ""

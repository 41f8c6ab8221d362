"""Defines what run.json holds, and reads that file. docs/reference/run-json.md describes its keys."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.analysis.pass_criteria import PassCriterion
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.migrations.runs import upgrade_run_json
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.record.overruns import Overrun
from splitbrain.harness.reports.run_facts import RunFacts
from splitbrain.harness.util.files import JSON_READ_ERRORS

RUN_FILE = "run.json"
RUN_FILE_VERSION = 2
MAX_STORED_NODES = 1000  # A report has a row for each, so a damaged number must not get that far.


class StoredBuild(msgspec.Struct, frozen=True):
    """An adapter's `prepare` may add entries, and give these any type."""

    name: Any = ""
    revision: Any = ""
    digest: Any = ""
    version: Any = ""
    settings: Any = {}


class StoredSystem(msgspec.Struct, frozen=True):
    name: str = ""
    version: str = ""


class StoredHost(msgspec.Struct, frozen=True):
    python: str = ""
    system: str = ""
    machine: str = ""


class StoredAdapterCheck(msgspec.Struct, frozen=True):
    skipped: bool = False
    warnings: tuple[str, ...] = ()


class StoredRun(RunFacts, kw_only=True):
    """The results keep their defaults until the run has been analyzed."""

    version: int = RUN_FILE_VERSION
    phase: str = "?"
    argv: tuple[str, ...] = ()
    plan: Plan = Plan()
    system: StoredSystem = StoredSystem()
    build: StoredBuild = msgspec.field(default_factory=StoredBuild)
    other_build: StoredBuild = msgspec.field(default_factory=StoredBuild)
    host: StoredHost = StoredHost()
    simulator: str = ""  # a digest of its code
    adapter_check: StoredAdapterCheck | None = msgspec.field(default=None, name="trial")
    imported_from: str = msgspec.field(default="", name="history_of")  # the file, if `check --report` made the run
    outcome: Outcome | None = None  # None if the run was never analyzed
    criteria: list[PassCriterion] = msgspec.field(default=[], name="floors")
    masking_caveats: tuple[str, ...] = ()  # those of the caveats that no analysis can derive again
    worst_stall_ms: int = 0
    overrun: Overrun | None = None
    is_unexamined: bool = False  # It stopped at a violation without an examination, so its stale read may be a loss.

    def __post_init__(self) -> None:
        if not 0 <= self.plan.nodes <= MAX_STORED_NODES:
            raise ValueError(f"a run cannot have {self.plan.nodes} nodes")

    @property
    def build_name(self) -> str:
        return str(self.build.name or self.plan.build)

    @property
    def tested_build(self) -> StoredBuild:
        return self.other_build if self.plan.tests_other_build else self.build


def read_stored_run(folder: Path, *, skips_damage: bool = False) -> StoredRun:
    """Reads the run.json of any release. With `skips_damage`, a value of a wrong type counts as missing.

    Raises one of `JSON_READ_ERRORS`. Splitbrain writes the file atomically, so only another program can damage it.
    """
    return convert_run_json(read_run_json(folder), skips_damage=skips_damage)


def try_read_stored_run(folder: Path) -> StoredRun | None:
    try:
        return read_stored_run(folder)
    except JSON_READ_ERRORS:
        return None


def read_run_json(folder: Path) -> dict[str, Any]:
    """Returns the file as it was written, to be shown to the user. Code takes its facts from `read_stored_run`."""
    return msgspec.json.decode((folder / RUN_FILE).read_bytes(), type=dict[str, Any])


def convert_run_json(content: Mapping[str, Any], *, skips_damage: bool = False) -> StoredRun:
    if content.get("version", 1) == 1:
        content = upgrade_run_json(dict(content))
    try:
        return msgspec.convert(content, StoredRun, str_keys=True)
    except msgspec.ValidationError:
        if not skips_damage:
            raise
    intact = {key: value for key, value in content.items() if _is_intact(key, value)}
    return msgspec.convert(intact, StoredRun, str_keys=True)


def _is_intact(key: str, value: object) -> bool:
    try:
        msgspec.convert({key: value}, StoredRun, str_keys=True)
    except msgspec.ValidationError:
        return False
    return True

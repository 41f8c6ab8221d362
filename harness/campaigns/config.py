"""Defines the schema of a campaign's TOML file, reads such files, and explains mistakes in them."""

from __future__ import annotations

import difflib
import re
from pathlib import Path
from typing import Annotated

import msgspec
from msgspec import UNSET, UnsetType

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.util.durations import parse_duration_seconds
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.text_files import read_user_text, read_user_toml

NAME_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
DEFAULT_PLAN = Plan()
MANUAL_HINT = "docs/reference/campaigns.md describes the file"
TOP_HINT = "belongs at the top of the file, above the first table"

NonNegativeInt = Annotated[int, msgspec.Meta(ge=0)]


class Matrix(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One `[[matrix]]` table of a campaign's file. Each combination of values from its lists runs with every seed.

    For example, two builds and three entries in `faults` give six combinations.

    An entry of `workloads`, `faults` or `settings` may contain commas. For example, the single entry "register,append"
    runs both workloads together.
    """

    # The seeds to run: a range ("1..20") or a list ([1, 5]).
    # "fresh 20" generates 20 new seeds in each campaign, and "fresh" generates new seeds until the time is up.
    seeds: str | tuple[int, ...]
    systems: tuple[str, ...] = (DEFAULT_PLAN.system,)
    builds: tuple[str, ...] = (DEFAULT_PLAN.build,)
    other_build: str = ""  # to which `version` faults change the nodes
    clusters: tuple[str, ...] = (DEFAULT_PLAN.cluster,)
    # Fields that the file omits are UNSET. Their values are chosen later: by the defaults of `splitbrain run`, by the
    # store's adapter, or at random if the faults are `chaos`.
    workloads: tuple[str, ...] | UnsetType = UNSET
    faults: tuple[str, ...] | UnsetType = UNSET
    settings: tuple[str, ...] = ("",)  # Each entry has adapter settings, such as "flush=1,cache=off".
    time: float | UnsetType = UNSET
    nodes: int | str | UnsetType = UNSET  # A store with roles takes text such as "app=3,cache=2".
    rate: float | UnsetType = UNSET
    concurrency: int | UnsetType = UNSET
    # How many seeds one worker process simulates as a batch. This applies to simulated runs with random faults
    # (`chaos`). In a batch, only failing seeds can get a results folder.
    block: Annotated[int, msgspec.Meta(ge=1)] = DEFAULT_PLAN.block
    # Configurations share the time budget in proportion to their weights.
    weight: Annotated[float, msgspec.Meta(gt=0)] = 1.0
    # The limit on the total duration of each configuration's runs, such as "1h".
    budget: str = ""
    least: NonNegativeInt = 1  # Each configuration runs at least this many times.
    enough: NonNegativeInt = 0  # A configuration gets no more runs after this many violations. 0 means no limit.
    # A baseline build, such as the last release. Each build is compared with it when the campaign ends.
    against: str = ""
    limit: str = ""  # How much worse than the baseline a build's metrics may be, for example "p99=20%".
    skip_adapter_check: bool = False
    skip_requests: tuple[str, ...] = ()
    vary_load: tuple[str, ...] = ()
    schedule_version: int | UnsetType = UNSET


class ScenarioEntry(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One `[[scenario]]` table of a campaign's file, which reruns a saved test case a given number of times.

    `file` names the test case: a minimized failing run, as written by `splitbrain shrink`.
    """

    file: str
    times: Annotated[int, msgspec.Meta(ge=1)] = 1


class Retention(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `[keep]` table of a campaign's file, which says when the folders of old runs are deleted.

    A limit of 0 means no limit. The limits apply to the runs of all campaigns with the same name together.
    """

    days: Annotated[float, msgspec.Meta(ge=0)] = 0.0  # The folders of passing runs are deleted after this many days.
    gigabytes: Annotated[float, msgspec.Meta(ge=0)] = 0.0


class Campaign(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The contents of a campaign's TOML file."""

    name: str
    matrix: tuple[Matrix, ...] = ()
    scenario: tuple[ScenarioEntry, ...] = ()
    time: str = ""  # The time budget, such as "6h". Without one, the campaign runs all of its seeds.
    runs: NonNegativeInt = 0  # The campaign stops after this many runs. 0 means no limit.
    regressions: str = ""  # The path of a file with regression tests, which begin each turn.
    known: str = "known.toml"  # The path of the list of known failures, relative to the campaign's file.
    retries: NonNegativeInt = 0  # A run with an infrastructure error is retried up to this many times.
    timeout: str = ""  # A run is killed after this duration. By default, the timeout depends on the run's length.
    stop_after: NonNegativeInt = 0  # The campaign stops after this many violations in total. 0 means no limit.
    keep: Retention = Retention()
    tolerate: NonNegativeInt | str | None = None  # runs without a verdict; see `harness/runner/classification.py`
    bisect: bool = True  # whether a night looks for the commits of its failures and slowdowns
    recheck: bool = True  # whether a night with a time budget replays the failures that are not gone yet


def read_campaign(path: Path) -> Campaign:
    """Reads and validates a campaign's TOML file.

    Raises:
        UsageError: The file cannot be read, is not TOML, or does not match the schema.
    """
    try:
        campaign = read_user_toml(path, Campaign)
    except OSError as error:
        raise UsageError(f"cannot read the campaign {path}: {error.strerror}; {MANUAL_HINT}") from error
    except msgspec.ValidationError as error:
        raise UsageError(_explain_validation_error(path, str(error))) from error
    except RecursionError as error:
        raise UsageError(f"{path} is nested too deeply to be a campaign") from error
    except msgspec.DecodeError as error:
        raise UsageError(f"{path}: {error}; {_suggest_double_brackets(path, str(error)) or MANUAL_HINT}") from error
    if not NAME_PATTERN.fullmatch(campaign.name):
        raise UsageError(f"{path}: the name {campaign.name!r} must be letters, digits, dots, dashes and underscores")
    parse_duration_seconds(campaign.time, f"{path}: time")
    parse_duration_seconds(campaign.timeout, f"{path}: timeout")
    if isinstance(campaign.tolerate, str) and not re.fullmatch(r"(100|\d\d?(\.\d+)?) ?%", campaign.tolerate):
        raise UsageError(f'{path}: tolerate must be a number of runs or a share like "5%", not {campaign.tolerate!r}')
    for matrix in campaign.matrix:
        parse_duration_seconds(matrix.budget, f"{path}: budget")
    return campaign


def _explain_validation_error(path: Path, message: str) -> str:
    """Adds a line number to msgspec's error message, and suggests a correction."""
    matrix_match = re.search(r"\$\.matrix\[(\d+)\]", message)
    field_match = re.search(r"unknown field `(.+?)`", message) or re.search(r"\$(?:\.matrix\[\d+\])?\.(\w+)", message)
    if field_match is None:
        return f"{path}: {message}; {MANUAL_HINT}"
    field = field_match[1]
    matrix_index = int(matrix_match[1]) if matrix_match else None
    line = _find_line_of_field(read_user_text(path), field, matrix_index)
    location = f"{path}, line {line}" if line else str(path)
    hint = _suggest_double_brackets(path, message) or _suggest_for_field(
        field, message, is_in_matrix=bool(matrix_match)
    )
    return f"{location}: {message}; {hint or MANUAL_HINT}"


def _suggest_double_brackets(path: Path, message: str) -> str | None:
    for table in ("matrix", "scenario"):
        if table in message and re.search(rf"(?m)^[ \t]*\[[ \t]*{table}[ \t]*\]", read_user_text(path)):
            return f"write [[{table}]], with two pairs of brackets"
    return None


def _suggest_for_field(field: str, message: str, *, is_in_matrix: bool) -> str | None:
    """In TOML, every key below a table's header is part of that table, whatever blank lines come between."""
    if is_in_matrix and field == "time" and "got `str`" in message:
        return f'here `time` is the length of a run in seconds, and a budget such as "6h" {TOP_HINT}'
    if "unknown" not in message:
        return None
    if field in Campaign.__struct_fields__:
        return f"`{field}` {TOP_HINT}"
    valid_fields = (Matrix if is_in_matrix else Campaign).__struct_fields__
    suggestions = difflib.get_close_matches(field, valid_fields, n=3, cutoff=0.5)
    return f"did you mean {' or '.join(suggestions)}?" if suggestions else None


def _find_line_of_field(text: str, field: str, matrix_index: int | None) -> int | None:
    """Returns the number of the first line in the TOML text that sets `field`, or None if there is none.

    The search starts at the `[[matrix]]` table with the index `matrix_index`, or at the top if that is None.
    """
    table_offsets = [match.start() for match in re.finditer(r"(?m)^\s*\[\[\s*matrix\s*\]\]", text)]
    offset = 0
    if matrix_index is not None and table_offsets:
        offset = table_offsets[min(matrix_index, len(table_offsets) - 1)]
    assignment = re.compile(rf"(?m)^[ \t]*{re.escape(field)}[ \t]*=").search(text, offset)
    return text.count("\n", 0, assignment.start()) + 1 if assignment else None

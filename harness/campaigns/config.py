"""What a campaign's file may say, and what is said of one that is wrong."""

from __future__ import annotations

import difflib
import re
from pathlib import Path
from typing import Annotated

import msgspec
from msgspec import UNSET, UnsetType

from splitbrain.harness.config.plan import Plan
from splitbrain.harness.util.errors import UsageError

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
DEFAULTS = Plan()
UNITS = {"s": 1, "m": 60, "h": 3600, "d": 86400}
DURATION = re.compile(r"(\d+(?:\.\d+)?)\s*([smhd])")
EXAMPLE = "campaigns/smoke.toml of the repository shows what is expected"

Count = Annotated[int, msgspec.Meta(ge=0)]


class Matrix(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One `[[matrix]]` of a campaign's file: every combination is a cell, which is run with every seed.

    An entry of `workloads`, `faults` or `settings` is what one run has of them: "register,append" is one run with both.
    """

    # "1..20", [1, 5], "fresh 20" (others each time), or "fresh" (as many as the budget gives)
    seeds: str | tuple[int, ...]
    systems: tuple[str, ...] = (DEFAULTS.system,)
    builds: tuple[str, ...] = (DEFAULTS.build,)
    clusters: tuple[str, ...] = (DEFAULTS.cluster,)
    # UNSET: the file does not name it, so it has the default of `run`, or is fitted to the adapter, or drawn by chaos.
    workloads: tuple[str, ...] | UnsetType = UNSET
    faults: tuple[str, ...] | UnsetType = UNSET
    settings: tuple[str, ...] = ("",)  # of the adapter, as "flush=1,cache=off"
    time: float | UnsetType = UNSET
    nodes: int | UnsetType = UNSET
    rate: float | UnsetType = UNSET
    concurrency: int | UnsetType = UNSET
    # Of chaos in the simulator: how many seeds are one run, which leaves a folder only where it fails.
    block: Annotated[int, msgspec.Meta(ge=1)] = DEFAULTS.block
    weight: Annotated[float, msgspec.Meta(gt=0)] = 1.0  # its share of the budget, against that of other cells
    least: Count = 1  # runs that each cell gets before weights count
    enough: Count = 0  # violations after which a cell gets no more runs; 0: it goes on
    against: str = ""  # a build that those of the cells are compared with at the end, as the last release
    limit: str = ""  # by how much they may be worse than that one, as "p99=20%"
    skip_adapter_check: bool = False


class ScenarioEntry(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One `[[scenario]]`: a file that `shrink` has written, and how often it is run."""

    file: str
    times: Annotated[int, msgspec.Meta(ge=1)] = 1


class Retention(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """`[keep]`: what stays of earlier campaigns with the same name. Failures stay, until there is room for passes no more."""

    days: Annotated[float, msgspec.Meta(ge=0)] = 0.0  # for how long folders of runs that passed stay; 0: for ever
    gigabytes: Annotated[float, msgspec.Meta(ge=0)] = 0.0  # 0: as many as there are


class Campaign(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A campaign's file, checked."""

    name: str
    matrix: tuple[Matrix, ...] = ()
    scenario: tuple[ScenarioEntry, ...] = ()
    time: str = ""  # the budget, as in "6h"; "": until all is run
    runs: Count = 0  # the same as a number of runs; 0: no limit
    regressions: str = ""  # the file of failures that were kept, which are run first
    known: str = "known.toml"  # the list of known failures, beside this file
    retries: Count = 0  # how often a run is made again that failed for lack of infrastructure
    timeout: str = ""  # after which a run is ended; "": by its length
    stop_after: Count = 0  # violations in all; 0: it goes on
    keep: Retention = Retention()


def parse_duration_seconds(text: str, option: str) -> float:
    """A duration such as 90s, 10m, 6h or 1d; 0 for "". Raises `UsageError`."""
    found = DURATION.fullmatch(text.strip())
    if text and not (found and float(found[1])):
        raise UsageError(f"{option} must be like 90s, 10m or 6h, not {text!r}")
    return float(found[1]) * UNITS[found[2]] if found else 0.0


def read_campaign(path: Path) -> Campaign:
    """A campaign from its TOML file.

    Raises:
        UsageError: the file cannot be read, is no TOML, or does not say what a campaign says.
    """
    try:
        campaign = msgspec.toml.decode(path.read_bytes(), type=Campaign)
    except OSError as error:
        raise UsageError(f"cannot read the campaign {path}: {error.strerror}") from error
    except UnicodeDecodeError as error:
        raise UsageError(f"{path} is not text: {error}") from error
    except msgspec.ValidationError as error:
        raise UsageError(f"{path}{_explained(str(error), path.read_text(encoding='utf-8'))}") from error
    except RecursionError as error:
        raise UsageError(f"{path} is nested too deeply to be a campaign") from error
    except msgspec.DecodeError as error:
        raise UsageError(f"{path}: {error}; {EXAMPLE}") from error
    if not NAME.fullmatch(campaign.name):
        raise UsageError(f"{path}: the name {campaign.name!r} must be letters, digits, dots, dashes and underscores")
    for option in ("time", "timeout"):
        parse_duration_seconds(getattr(campaign, option), f"{path}: {option}")
    return campaign


def _explained(words: str, text: str) -> str:
    """What a campaign's file has that it should not have: in which line, and what was perhaps meant."""
    matrix = re.search(r"\$\.matrix\[(\d+)\]", words)
    field = re.search(r"unknown field `(.+?)`", words) or re.search(r"\$(?:\.matrix\[\d+\])?\.(\w+)", words)
    tables = [0, *(match.start() for match in re.finditer(r"(?m)^\s*\[\[\s*matrix\s*\]\]", text))]
    start = tables[min(int(matrix[1]) + 1, len(tables) - 1)] if matrix else 0
    found = re.compile(rf"(?m)^[ \t]*{re.escape(field[1])}[ \t]*=").search(text, start) if field else None
    place = f", line {text.count(chr(10), 0, found.start()) + 1}" if found else ""
    names = (Matrix if matrix else Campaign).__struct_fields__
    near = difflib.get_close_matches(field[1], names, n=3, cutoff=0.5) if field and "unknown" in words else []
    hint = f"did you mean {' or '.join(near)}?" if near else EXAMPLE
    return f"{place}: {words}; {hint}"

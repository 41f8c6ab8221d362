"""Marks the error of a run that has not started as the fault of the store's build, and not of the machine."""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple, TypeVar

ErrorT = TypeVar("ErrorT", bound=BaseException)


class BuildStage(StrEnum):
    MAKE = "make"
    IMAGE = "image"  # A step of a Dockerfile may also fail for lack of a network.
    START = "start"


class BuildBlame(NamedTuple):
    stage: BuildStage
    is_other_build: bool = False  # of an upgrade


def blame_build(error: ErrorT, stage: BuildStage, *, is_other_build: bool = False) -> ErrorT:
    """Returns the same error, whose class still decides the exit status."""
    vars(error)["build_blame"] = BuildBlame(stage, is_other_build)
    return error


def get_build_blame(error: BaseException | None) -> BuildBlame | None:
    return getattr(error, "build_blame", None)

"""Holds and validates the options of `splitbrain check`."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec
import typer

from splitbrain.checker import MODELS, Budget, ModelError, make_model
from splitbrain.checker.file_check import ORDERS, parse_initial_value, resolve_model
from splitbrain.checker.formats.history_loader import FORMATS
from splitbrain.checker.user_models import is_model_file_path
from splitbrain.harness.util.errors import UsageError, require_known_name

if TYPE_CHECKING:
    from splitbrain.workloads.workload import Workload


class CheckSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Holds the command-line options that control how a history is checked."""

    model: str | None
    workload: str | None
    init: str | None
    explicit_model_options: dict[str, Any]
    format: str | None
    budget: Budget
    workers: int | None
    witness: Path | None
    allow_torn_tail: bool
    follow_idle_seconds: float | None  # How long --follow waits for new lines, or None without --follow.
    order: str | None
    report_folder: Path | None  # The folder for the HTML report, or None without --report.
    folder_arguments: frozenset[Path]
    fields: dict[str, str]
    given_options: list[str]  # The user's options, which a command that answers a question repeats.

    @property
    def known_workload(self) -> Workload | None:
        """Returns the workload that --workload names, unless only the history knows that name."""
        if self.workload is None:
            return None
        from splitbrain.workloads.catalog import WORKLOADS  # The check of a plain file needs no workloads.

        return WORKLOADS.get(self.workload)

    @property
    def model_name(self) -> str | None:
        """Returns the model from --model or --workload, or None if the checker has to choose a model."""
        if self.model:
            return self.model
        return self.known_workload.model if self.known_workload else None

    @property
    def initial_value(self) -> object:
        """Returns the initial value from --init or from the workload, or None for the model's default."""
        if self.init is None:
            return self._workload_options.get("init")
        return parse_initial_value(self.init)

    @property
    def model_options(self) -> dict[str, Any]:
        """Returns the options for the model that the history is checked against, such as a register or a queue.

        The workload supplies the defaults, and the command line overrides them.
        """
        defaults = {name: value for name, value in self._workload_options.items() if name != "init"}
        return defaults | self.explicit_model_options

    @property
    def single_history_option(self) -> str | None:
        """Returns "--witness", "--follow" or "--report" if the user gave that option, or else None.

        These options work only with a single history.
        """
        values = {"--witness": self.witness, "--follow": self.follow_idle_seconds, "--report": self.report_folder}
        return next((option for option, value in values.items() if value is not None), None)

    @property
    def store_consistency(self) -> str | None:
        """Returns --consistency as the promise of a run's store, unless it is an isolation level of the model."""
        level: str | None = self.explicit_model_options.get("consistency")
        model = MODELS.get(self.model_name or "")
        if level and model and "consistency" in model.options:
            with suppress(ModelError):
                make_model(str(self.model_name), consistency=level)
                return None
        return level

    @property
    def overrides_check_of_run(self) -> bool:
        """Returns whether the user has given an option, such as --model, that changes how a history is checked.

        By default, a history that `splitbrain run` recorded is checked with the same settings that the run used.
        """
        model_options = self.explicit_model_options.keys() - ({"consistency"} if self.store_consistency else set())
        options = (self.model, self.init, model_options, self.format, self.witness, self.order)
        return any(options) or bool(self.fields or self.follow_idle_seconds)

    @property
    def _workload_options(self) -> Mapping[str, Any]:
        return self.known_workload.options if self.known_workload and not self.model else {}


def list_given_options(context: typer.Context) -> list[str]:
    """Returns the options of the command line as words, without the files."""
    words = []
    for parameter in context.command.params:
        name, option = parameter.name or "", parameter.opts[0]
        source = context.get_parameter_source(name)
        if not option.startswith("--") or source is None or source.name != "COMMANDLINE":
            continue
        value = context.params[name]
        if value is True:
            words.append(option)
        else:
            for item in value if isinstance(value, list | tuple) else [value]:
                words += [option, str(item)]
    return words


def require_positive_options(**numbers: float | None) -> None:
    """Raises `UsageError` if one of the given options is not above 0."""
    for name, number in numbers.items():
        if number is not None and not number > 0:
            raise UsageError(f"--{name} must be a number above 0, not {number:g}")


def validate_check_settings(settings: CheckSettings, files: list[Path]) -> None:
    """Raises an error if the options of `splitbrain check` are invalid, regardless of the history.

    Raises:
        UsageError: A name is unknown, or options contradict each other.
        ModelError: The model does not accept the initial value or one of its options.
    """
    if settings.model is not None and not is_model_file_path(settings.model):
        require_known_name("model", settings.model, MODELS)
    if settings.format is not None:
        require_known_name("format", settings.format, FORMATS)
    if settings.order is not None:
        require_known_name("order", settings.order, ORDERS)
    if settings.report_folder is not None and settings.follow_idle_seconds is not None:
        raise UsageError("--report needs a complete history: omit --follow, or check again when the file is complete")
    initial_value = settings.initial_value
    if settings.known_workload and settings.model is None and settings.known_workload.invariants:
        if settings.overrides_check_of_run:
            raise UsageError(
                f"the workload {settings.workload} is checked by its invariants, which take no options: omit --init,"
                " --format, --witness, --follow, --order, --field and the options of models"
            )
    elif settings.model_name is not None and settings.overrides_check_of_run:
        resolve_model(settings.model_name, initial_value, settings.model_options)
    if len(files) > 1 and settings.single_history_option:
        raise UsageError(f"{settings.single_history_option} takes one file, not {len(files)}")

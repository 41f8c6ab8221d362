"""Formats a plan as the command line that repeats its run."""

from __future__ import annotations

import shlex

import msgspec

from splitbrain.harness.config.plan import Plan, SearchChoices
from splitbrain.harness.config.spec import EXTERNAL_CLUSTER, EXTERNAL_CLUSTER_OPTION, RunSpec
from splitbrain.harness.config.user_workloads import is_workload_defined_in_adapter, workload_source_file
from splitbrain.harness.util.program_name import PROGRAM

# The `Plan` fields that become options in the command that repeats a run, in the order in which they are printed.
COMMAND_FIELDS = (
    "system",
    "cluster",
    "nodes",
    "promises",
    "workloads",
    "schedule",
    "faults",
    "schedule_version",
    "seconds",
    "rate",
    "concurrency",
    "skip_requests",
    "vary_load",
    "strategy",
    "build",
    "other_build",
    "at",
    "i_own",
    "out",
    "name",
)
RENAMED_OPTIONS = {"promises": "consistency", "workloads": "workload", "seconds": "time"}
# These fields are left out when a run's non-default settings are listed. Either the run's name already shows them, or
# they do not come from the user.
FIELDS_OMITTED_FROM_DESCRIPTION = frozenset(
    {
        *("system", "build", "options", "cluster", "workloads", "faults", "seed", "out", "name"),
        *("workload_files", "scheduled_faults", "explicit_fields", "side", "turn_ms", "promises", "varied_options"),
        "tests_other_build",
    }
)


def format_run_command(plan: Plan) -> str:
    """Returns the shell command that repeats this run exactly."""
    argv = [PROGRAM, "run"]
    for field in COMMAND_FIELDS:
        value = _find_option_value(plan, field)
        if value is not None:
            argv += [f"--{RENAMED_OPTIONS.get(field, field).replace('_', '-')}", value]
    settings = plan.options
    # If the store's settings were chosen at random from the seed, they need no `--set`. The rerun has the same seed, so
    # it chooses the same values.
    if not plan.varies_settings:
        settings += plan.varied_options
    for setting in settings:
        argv += ["--set", setting]
    if plan.tests_other_build:
        argv.append("--tests-other-build")
    if plan.stop_at_violation:
        argv.append("--stop-at-violation")
    if plan.skip_adapter_check:
        argv.append("--skip-adapter-check")
    if plan.block > 1:
        argv += ["--seeds", f"{plan.seed}..{plan.seed + plan.block - 1}"]
    else:
        argv += ["--seed", str(plan.seed)]
    return shlex.join(argv)


def format_search_options(choices: SearchChoices) -> str:
    """Returns what to append to a run's command so that its settings and load no longer depend on earlier runs."""
    argv = [word for setting in choices.steering.settings for word in ("--set", setting)]
    if choices.load.words:
        argv += ["--vary-load", ",".join(choices.load.words)]
    return "".join(f" {shlex.quote(word)}" for word in argv)


def format_rerun_command_outside_campaign(plan: Plan) -> str:
    """Returns the command that repeats one of a campaign's runs on its own.

    The command saves the new run in the default folder, and not in the campaign's folder.
    """
    return format_run_command(msgspec.structs.replace(plan, out=Plan().out, name=Plan().name))


def format_non_default_settings_as_suffix(plan: Plan) -> str:
    """Lists a run's non-default settings as a suffix for its name, such as ", nodes 3, seconds 60".

    Returns "" if there are none.
    """
    return "".join(f", {setting}" for setting in list_non_default_settings(plan))


def list_non_default_settings(plan: Plan) -> list[str]:
    defaults, settings = Plan(), []
    for field in RunSpec.__struct_fields__:
        value, name = getattr(plan, field), field.replace("_", " ")
        if field not in FIELDS_OMITTED_FROM_DESCRIPTION and value != getattr(defaults, field):
            settings.append(name if value is True else f"{name} {_format_option_value(value)}")
    return settings


def _find_option_value(plan: Plan, field: str) -> str | None:
    """Returns the text that sets one field of the plan on the command line, such as "5" for `--nodes`.

    Returns None if the option can be left out, for example because the field has its default value.
    """
    is_explicit = field in plan.explicit_fields
    if (field == "faults" and plan.schedule) or (field == "promises" and not is_explicit):
        return None
    if field in {"nodes", "seconds"} and plan.schedule:
        is_explicit = True  # Otherwise the schedule would choose them.
    if field == "nodes" and (plan.roles or plan.role_counts):
        return ",".join(plan.role_counts) or None
    value = getattr(plan, field)
    if field == "workloads" and plan.workload_files:
        words = (name if is_workload_defined_in_adapter(name) else workload_source_file(name) or name for name in value)
        value = tuple(dict.fromkeys(words))
    if field == "cluster" and value == EXTERNAL_CLUSTER:
        value = EXTERNAL_CLUSTER_OPTION
    if value == getattr(Plan(), field) and not is_explicit:
        return None
    return _format_option_value(value)


def _format_option_value(value: object) -> str:
    if isinstance(value, tuple):
        return ",".join(value) or "none"
    if isinstance(value, float) and value.is_integer():
        return str(int(value))
    return str(value)  # Floats are not rounded, because the fault schedule depends on their exact values.

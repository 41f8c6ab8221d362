"""Tells the options that the user has typed from those that have their default."""

from __future__ import annotations

import typer

from splitbrain.harness.config.spec import FIELDS_DRAWN_BY_CHAOS


def list_options_given_on_command_line(context: typer.Context) -> set[str]:
    """Returns the names of the parameters that the user has given on the command line."""
    sources = {name: context.get_parameter_source(name) for name in context.params}
    return {name for name, source in sources.items() if source is not None and source.name == "COMMANDLINE"}


def find_settings_given_by_user(context: typer.Context) -> set[str]:
    """Returns the names of the run settings (fields of `Plan`) that the user gave on the command line.

    Neither the random settings of `--faults chaos` nor the defaults of a store's adapter may override these.
    """
    given_options = list_options_given_on_command_line(context)
    fields = given_options & {*FIELDS_DRAWN_BY_CHAOS, "faults"}
    if "=" in context.params.get("nodes", ""):
        # `--nodes app=3` sets only the number of `app` nodes, so the user has not chosen the total number of nodes.
        fields.discard("nodes")
    if "workload" in given_options:
        fields.add("workloads")
    if context.params.get("consistency"):
        fields.add("promises")
    return fields

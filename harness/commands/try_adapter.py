"""Implements `splitbrain try`, which checks whether an adapter correctly reports what its store did."""

from __future__ import annotations

import typer
from msgspec.structs import replace
from rich.markup import escape

from splitbrain.harness.adapter_check.conformance import AdapterCheckResult
from splitbrain.harness.adapter_check.result_cache import check_adapter_and_cache_result
from splitbrain.harness.adapter_check.server_probe import fit_adapter_to_server
from splitbrain.harness.adapters.catalog import PreparedAdapter, find_and_set_up_adapter
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.commands.declarations.try_adapter import TryArgs
from splitbrain.harness.commands.given_options import list_options_given_on_command_line
from splitbrain.harness.commands.terminal_output import make_stdout_console, print_json, print_plain
from splitbrain.harness.config.node_counts import (
    parse_node_count_per_role,
    parse_node_counts,
    validate_node_counts_against_roles,
)
from splitbrain.harness.config.plan_validation import validate_node_count
from splitbrain.harness.defaults import DEFAULT_ADAPTER_CHECK_NODES
from splitbrain.harness.runner.real_cluster_session import CLUSTER_OPENERS, choose_cluster_start_function
from splitbrain.harness.util.errors import require_known_name
from splitbrain.harness.util.progress import make_progress_reporter
from splitbrain.harness.util.text import format_count

EXIT_ADAPTER_WRONG = 4
NODE_COUNT_HINT = "the check ended early. If the store needs a different number of nodes, pass --nodes"


def check_adapter_conformance(args: TryArgs) -> None:
    node_counts = parse_node_counts(args.nodes if "nodes" in list_options_given_on_command_line(args.context) else None)
    node_count = node_counts.total_or(DEFAULT_ADAPTER_CHECK_NODES)
    validate_node_count(node_count)
    log_message = make_progress_reporter().print_message
    require_known_name("cluster", args.cluster, CLUSTER_OPENERS)
    settings = {"cluster": args.cluster, "seed": 1, "node_count": node_count}
    adapter = find_and_set_up_adapter(
        args.system,
        args.build,
        settings,
        log_message,
        tuple(args.options),
        role_counts=parse_node_count_per_role(node_counts.by_role),
    )
    validate_node_counts_against_roles(node_counts, adapter.capabilities.roles)
    open_cluster = choose_cluster_start_function(args.cluster, adapter)
    # Roles and Compose files say how many nodes there are, so only without them is the number a guess.
    is_node_count_guessed = not adapter.capabilities.roles
    try:
        adapter = fit_adapter_to_server(adapter, open_cluster, log_message, node_count)
        result = check_adapter_and_cache_result(_choose_workload(adapter), open_cluster, log_message, node_count)
    except ClusterError:
        if is_node_count_guessed:
            log_message(NODE_COUNT_HINT)
        raise
    if is_node_count_guessed and not result.is_complete and (result.findings or result.warnings):
        log_message(NODE_COUNT_HINT)
    if args.json:
        print_json({"right": result.has_passed, "system": adapter.describe_system(), "trial": result})
    else:
        _print_adapter_check_details(result)
        if result.has_passed:
            name = f"{adapter.name} ({adapter.capabilities.name})"
            checks = format_count(len(result.steps_run), "check")
            make_stdout_console().print(f"[green]ok[/]       {escape(name)} passed {checks} in {result.seconds:g} s")
        else:
            print_plain(f"logs     {result.log_folder}")
    raise typer.Exit(EXIT_ADAPTER_WRONG if result.findings else 0)


def _choose_workload(adapter: PreparedAdapter) -> PreparedAdapter:
    """A Maelstrom program implements only one workload, so it is tried as a register. Others ignore the setting."""
    adapter = adapter.with_settings(workloads=["register"])
    if adapter.name.partition(":")[0] != "maelstrom":
        return adapter
    return replace(adapter, capabilities=replace(adapter.capabilities, methods=("cas", "read", "write")))


def _print_adapter_check_details(result: AdapterCheckResult) -> None:
    console = make_stdout_console()
    for finding in result.findings:
        console.print(f"[red]wrong[/]    {escape(finding.message)}")
    for message in result.warning_messages:
        console.print(f"[yellow]unclear[/]  {escape(message)}")
    for note in result.notes:
        console.print(f"[yellow]note[/]     {escape(note)}")
    if result.uncalled_methods:
        print_plain(f"untried  the check has not called {', '.join(result.uncalled_methods)}")
    if result.failover_seconds:
        print_plain(
            f"failover a new leader took {result.failover_seconds:g} s, so the time scale is"
            f" {max(1.0, result.failover_seconds):g} (runs measure this too, unless the adapter has a `time_scale`)"
        )

"""Keeps the module names of earlier releases importable.

An earlier name gives the current module itself and not a copy, so each class exists once, however a program imports it.
For example, `checker.history` is `splitbrain.checker.history`.
"""

from __future__ import annotations

import importlib
import importlib.util
import sys
from collections.abc import Callable, Sequence
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType

HARNESS = "splitbrain.harness."
SHIPPED_STORES = (
    "etcd",
    "mariadb",
    "nats_jetstream",
    "ovsdb",
    "patroni",
    "pysyncobj_store",
    "rabbitmq",
    "redis_sentinel",
    "zookeeper",
)
REMOVED_PACKAGES = (HARNESS + "systems", HARNESS + "engine", HARNESS + "sim.env")
# Users subclass the shipped adapters, or copy them together with their imports.
# Each package maps the earlier names of its modules to the current ones.
MOVED_MODULES = {
    "checker": {
        "check_history_file": "file_check",
        "choose_linearizability_algorithm": "algorithms",
        "detect_unused_history_fields": "unused_fields",
        "explain.classify_worst_violation": "explain.worst_violation",
        "explain.collection_counter_and_lock_violations": "explain.data_type_violations",
        "explain.detect_number_string_mixups": "explain.type_mixups",
        "explain.explain_invalid_history": "explain.explanation",
        "explain.find_legal_read_results": "explain.legal_results",
        "explain.impossible_results_of_updates": "explain.update_violations",
        "explain.locate_register_violation": "explain.long_registers",
        "explain.memoize_model_calls": "explain.cached_model",
        "fast.match_pushes_with_pops": "fast.element_pairs",
        "follow_growing_file": "follow",
        "formats.find_history_files": "formats.folders",
        "formats.limo_queue_and_stack_logs": "formats.limo",
        "formats.outcomes_from_http_status_column": "formats.http_status",
        "formats.read_file_pipe_or_gzip": "formats.source",
        "formats.tabular.csv_and_workbook_loader": "formats.tabular.loader",
        "formats.tabular.infer_column_roles": "formats.tabular.column_roles",
        "formats.tabular.rows_to_history": "formats.tabular.rows",
        "models.ambiguous_history_interpretation": "models.results.interpretation",
        "models.bank": "models.invariants.bank",
        "models.check_values_returned_by_updates": "models.results.model",
        "models.cockroachdb_workloads": "models.invariants.cockroachdb",
        "models.etcd": "models.revisions.etcd",
        "models.etcd_watches": "models.revisions.etcd_watches",
        "models.extract_keys_from_values": "models.embedded_keys",
        "models.find_results_that_model_ignores": "models.results.unchecked",
        "models.hash_long_etcd_values": "models.revisions.etcd_hashes",
        "models.http_status_outcomes": "models.results.http_status",
        "models.infer_meaning_of_update_results": "models.results.inference",
        "models.interpret_values_returned_by_updates": "models.results.meanings",
        "models.invariant_checker_base": "models.invariants.base",
        "models.kafka": "models.invariants.kafka",
        "models.long_fork": "models.invariants.long_fork",
        "models.unique_ids_and_echo": "models.services",
        "models.version_field_parsing": "models.revisions.version_fields",
        "models.versioned_key_value": "models.revisions.versioned",
        "models.watch": "models.revisions.watch",
        "reject_verdict_based_on_guess": "ambiguity",
        "report_ignored_input": "ignored_input",
        "scheduling.batch_short_key_histories": "scheduling.batches",
        "scheduling.check_single_key": "scheduling.key_check",
        "scheduling.schedule_key_checks": "scheduling.scheduler",
        "search.breadth_first_numba_loops": "search.breadth_first_loops",
        "search.choose_python_or_numba_search": "search.dispatch",
        "search.classify_reads_and_writes": "search.operation_kinds",
        "search.compiled_breadth_first_search": "search.compiled_breadth_first",
        "search.encode_operations_as_arrays": "search.problem_arrays",
        "search.encode_operations_as_integers": "search.problem",
        "search.resolve_info_ops": "search.info_ops",
        "sessions.topological_sort_writes": "sessions.write_order",
        "split_history": "subhistories",
        "verify_linearization_order": "witness",
        "watches.check_watch_events": "watches.stream_check",
        "watches.reconstruct_store_changes": "watches.store_changes",
    },
    "workloads": {
        "alternate_load_between_builds": "alternating_load",
        "check_user_invariants": "invariant_checker",
        "combine_workloads": "mix",
        "generate_user_declared_operations": "invariant_generator",
        "replay_recorded_operations": "scripted_load",
        "schedule_invocations": "load",
        "unique_ids_and_echo": "services",
    },
    "harness": {
        **{f"systems.{store}": f"adapters.stores.{store}" for store in SHIPPED_STORES},
        "systems.loading": "adapters.loader",
        "systems.maelstrom": "adapters.maelstrom.adapter",
        "systems.maelstrom_node": "adapters.maelstrom.node",
        "systems.maelstrom_services": "adapters.maelstrom.services",
        "systems.requests": "adapters.builtin.operation_http_requests",
        "systems.splitbrain": "adapters.builtin.adapter",
        "systems.splitbrain_clients": "adapters.builtin.client",
        "systems.system": "adapters.api",
        "engine.node_image": "containers.node_image",  # for `python -m`
        "adapter_check.confirm_findings": "adapter_check.confirmation",
        "adapter_check.count_applied_updates": "adapter_check.sample_updates",
        "adapter_check.register_and_list_checks": "adapter_check.value_checks",
        "adapter_check.run_checks_on_cluster": "adapter_check.check_round",
        "adapter_check.run_conformance_checks": "adapter_check.conformance",
        "adapters.adapter_call_thread_pool": "adapters.clients.call_pool",
        "adapters.adapter_compose_config": "adapters.declarations.compose",
        "adapters.add_sbin_to_path": "adapters.preparation.sbin_path",
        "adapters.builtin.dump_raft_logs": "adapters.builtin.log_dump",
        "adapters.builtin.resolve_node_builds": "adapters.builtin.builds",
        "adapters.client_process_main": "adapters.clients.process",
        "adapters.client_process_pool": "adapters.clients.process_pool",
        "adapters.client_threads": "adapters.clients.threads",
        "adapters.consistency_levels": "adapters.declarations.consistency_levels",
        "adapters.convert_custom_op_args_and_results": "adapters.clients.operation_values",
        "adapters.custom_fault_api": "adapters.declarations.custom_faults",
        "adapters.declare_node_roles": "adapters.declarations.roles",
        "adapters.deprecated_api_aliases": "adapters.declarations.aliases",
        "adapters.detect_adapter_bugs": "adapters.clients.adapter_bugs",
        "adapters.find_store_executables": "adapters.preparation.command_files",
        "adapters.git_builds": "adapters.preparation.git_builds",
        "adapters.identify_responding_node": "adapters.clients.responders",
        "adapters.install_dependencies": "adapters.preparation.dependencies",
        "adapters.load_compose_services": "adapters.preparation.compose_services",
        "adapters.locate_adapter_errors": "adapters.source_lines",
        "adapters.message_framing": "adapters.clients.framing",
        "adapters.parse_store_settings": "adapters.declarations.settings",
        "adapters.randomized_settings": "adapters.declarations.varied_settings",
        "adapters.resolve_store_executable": "adapters.preparation.executable",
        "adapters.select_container_image": "adapters.preparation.image",
        "adapters.validate_operation_results": "adapters.clients.results",
        "adapters.validate_optional_attributes": "adapters.declarations.optional_attributes",
        "adapters.watch_stream_readers": "adapters.clients.watch_streams",
        "analysis.adaptive_fault_timing": "driver.fault_timing",
        "analysis.allow_corrupted_nodes_to_fail": "analysis.corrupted_nodes",
        "analysis.excuses": "analysis.review.excuses",
        "analysis.exit_findings": "analysis.review.exit_findings",
        "analysis.failed_starts": "analysis.review.failed_starts",
        "analysis.logged_errors": "analysis.review.logged_errors",
        "analysis.machine_shortages": "analysis.review.machine_shortages",
        "analysis.node_exits": "analysis.review.node_exits",
        "analysis.sick_leaders": "analysis.majority_outages",
        "analysis.slowdowns": "analysis.review.slowdowns",
        "analysis.slump_causes": "analysis.review.outage_causes",
        "analysis.check_final_reads": "analysis.final_state",
        "analysis.classify_stale_reads_by_node_role": "analysis.stale_read_roles",
        "analysis.detect_leader_failover": "record.failover",
        "analysis.run_log": "record.run_log",
        "analysis.client_errors": "record.client_errors",
        "analysis.failover": "record.failover",
        "analysis.sick_periods": "record.sick_periods",
        "analysis.excused_crashes": "diagnosis.excused_crashes",
        "analysis.replica_comparison": "driver.replica_comparison",
        "analysis.recovery": "analysis.late_recoveries",
        "driver.final_updates": "driver.final_load",
        "driver.restart_probes": "driver.probes",
        "analysis.replica_lag": "driver.replica_lag",
        "analysis.fault_counts_per_node_role": "analysis.role_faults",
        "analysis.look_up_preceding_faults": "analysis.review.excuses",
        "analysis.error_signature": "diagnosis.error_signature",
        "analysis.failure_signature": "diagnosis.signatures",
        "analysis.findings": "diagnosis.findings",
        "analysis.fault_history": "analysis.review.excuses",
        "analysis.raft.compare_persisted_logs": "analysis.raft.disk_comparison",
        "analysis.raft.read_event_logs": "analysis.raft.event_logs",
        "analysis.scan_node_logs": "analysis.review.logged_errors",
        "analysis.verdict_to_findings": "analysis.history_findings",
        "campaigns.aggregate_results": "campaigns.tallies",
        "campaigns.bayesian_bisect": "campaigns.bisection.failure_model",
        "campaigns.bisect": "campaigns.bisection.failure_search",
        "campaigns.bisected_failure": "campaigns.bisection.bisected_failure",
        "campaigns.compare.run_both_builds": "campaigns.compare.paired_runs",
        "campaigns.delete_old_runs": "campaigns.retention",
        "campaigns.execute_test_job": "campaigns.jobs",
        "campaigns.expand_test_matrix": "campaigns.matrix",
        "campaigns.filter_campaign_by_store": "campaigns.store_filter",
        "campaigns.output.write_campaign_reports": "campaigns.output.writer",
        "campaigns.recover_interrupted_run_results": "campaigns.recovery",
        "campaigns.save_regression_tests": "campaigns.regressions",
        "campaigns.upload_results": "campaigns.uploads",
        "clusters.classify_requests_as_reads_or_updates": "clusters.request_kinds",
        "clusters.crash_during_first_boot": "clusters.first_start",
        "clusters.detect_vm_shared_folders": "clusters.shared_folders",
        "clusters.monitor_node_readiness": "clusters.port_monitor",
        "clusters.reap_orphans": "clusters.orphans",
        "clusters.signal_container_process": "clusters.container_signals",
        "commands.campaign_worker": "commands.worker",
        "commands.compare_builds": "commands.compare",
        "commands.convert_history": "commands.convert",
        "commands.export_failing_run": "commands.export",
        "commands.keep_regression_test": "commands.keep",
        "commands.kv_client": "commands.kv",
        "commands.list_stores_workloads_and_faults": "commands.list",
        "commands.new_adapter": "commands.new",
        "commands.parse_time_budget": "commands.time_budget",
        "commands.play_fault_injection_game": "commands.play",
        "commands.print_run_results": "commands.run_output",
        "commands.raft_lessons": "commands.lessons",
        "commands.recheck_saved_run": "commands.saved_run",
        "commands.repeat_published_report": "commands.repeat",
        "commands.run_multiple_seeds": "commands.seed_series",
        "commands.serve_results": "commands.serve",
        "commands.show_run_summary": "commands.show",
        "commands.start_dev_cluster": "commands.node",
        "commands.write_starter_client_program": "commands.starter_client",
        "compose.guess_service_purposes": "compose.service_purposes",
        "compose.load_project": "compose.project_loader",
        "compose.plan_mounts": "compose.mounts",
        "compose.resolve_service_names": "compose.name_resolver",
        "compose.service_to_container_options": "compose.container_options",
        "config.adapt_plan_to_store": "config.store_defaults",
        "config.check_open_file_limit": "config.open_file_limit",
        "config.import_workload_file": "config.workload_file",
        "config.parse_fault_from_name": "config.named_faults",
        "config.parse_nodes_option": "config.node_counts",
        "config.validate_custom_fault_names": "config.custom_fault_names",
        "containers.list_python_runtime_files": "containers.runtime_probe",
        "disk.choose_file_to_damage": "disk.damage_targets",
        "disk.name_crash_points": "disk.crash_points",
        "disk.stop_node_at_syscall": "disk.syscall_trap",
        "disk.track_synced_data": "disk.synced_data",
        "driver.handle_node_events": "driver.node_events",
        "driver.poll_cluster_events": "driver.polling",
        "driver.run_workload_phases": "driver.load_phases",
        "driver.submit_client_operations": "driver.operations",
        "driver.verify_cluster_recovery": "driver.recovery",
        "failures.accept_or_reject_shrunk_scenario": "failures.shrink.acceptance",
        "failures.convert_sim_failure_to_real_cluster": "failures.sim_to_real",
        "failures.export_scenario": "failures.export",
        "failures.fault_start_end_times": "failures.fault_times",
        "failures.find_faults_that_caused_violation": "failures.suspect_faults",
        "failures.load_fault_schedule_file": "failures.schedule_file",
        "failures.prepare_scripted_faults_for_replay": "failures.scripted_faults",
        "failures.replace_fault_times_with_triggers": "failures.trigger_inference",
        "failures.rewrite_scenario_file_paths": "failures.scenario_paths",
        "failures.shrink_metrics": "failures.shrink.metrics",
        "failures.shrink_passes": "failures.shrink.passes",
        "failures.shrink_real_cluster_failure": "failures.shrink.real",
        "failures.shrink_simulated_failure": "failures.shrink.simulated",
        "failures.validate_scenario": "failures.scenario_validation",
        "faults.bitrot": "faults.storage.rot",
        "faults.clock_skew": "faults.process.clock",
        "faults.cluster_access_for_faults": "faults.context",
        "faults.compound.block_node_at_fsync": "faults.compound.blocked_syncs",
        "faults.compound.run_in_simulator": "faults.compound.simulated",
        "faults.compound.run_on_real_nodes": "faults.compound.real",
        "faults.connection_reset": "faults.network.reset",
        "faults.crash": "faults.crashes.crash",
        "faults.crash_at_syscall": "faults.crashes.syscall_crash",
        "faults.damage_node_files": "faults.storage.file_damage",
        "faults.delay_faults_until_recovery": "faults.scheduling.pacer",
        "faults.describe_crash": "faults.crashes.records",
        "faults.disk_errors": "faults.storage.disk",
        "faults.failpoint": "faults.crashes.point",
        "faults.force_snapshot": "faults.admin.snapshot",
        "faults.format_fault_descriptions": "faults.descriptions",
        "faults.graceful_stop": "faults.process.stop",
        "faults.kill": "faults.process.kill",
        "faults.kill_and_restart_repeatedly": "faults.process.restart",
        "faults.leadership_transfer": "faults.admin.transfer",
        "faults.limit_data_loss_to_one_node": "faults.storage.data_loss_limit",
        "faults.lying_fsync": "faults.storage.lie",
        "faults.membership": "faults.admin.members",
        "faults.min_nodes_per_fault": "faults.scheduling.cluster_size",
        "faults.network_delay": "faults.network.delay",
        "faults.out_of_memory": "faults.process.memory",
        "faults.packet_impairment": "faults.network.packets",
        "faults.parse_targeted_fault_names": "faults.scheduling.aims",
        "faults.partition": "faults.network.partition",
        "faults.pause": "faults.process.pause",
        "faults.power_cut": "faults.storage.power",
        "faults.prepare_node_for_crash": "faults.crashes.phases",
        "faults.prevent_fault_overlap": "faults.scheduling.sequencer",
        "faults.replace_node": "faults.admin.replace",
        "faults.schedule": "faults.scheduling.schedule",
        "faults.schedule_across_node_groups": "faults.scheduling.roles",
        "faults.schedule_targeted_faults": "faults.scheduling.aimed_faults",
        "faults.slow_fsync": "faults.storage.stall",
        "faults.slow_process": "faults.process.slow",
        "faults.stalled_link": "faults.network.clog",
        "faults.trigger_store_maintenance": "faults.admin.maintenance",
        "faults.triggers": "faults.scheduling.triggers",
        "faults.validate_crash_parameters": "faults.crashes.validation",
        "faults.version_change": "faults.admin.version",
        "net.netns.configure_interfaces": "net.netns.interfaces",
        "net.netns.drop_responses": "net.netns.lost_responses",
        "net.netns.inject_packet_faults": "net.netns.packet_faults",
        "net.netns.probe_connectivity": "net.netns.probes",
        "net.netns.reset_connections": "net.netns.resets",
        "net.pick_connection_to_delay": "net.connection_choice",
        "net.proxy.forward_tcp_data": "net.proxy.forwarding",
        "net.proxy.launch_proxied_program": "net.proxy.launcher",
        "net.proxy.measure_link_latency": "net.proxy.latency",
        "nodes.extract_node_errors": "nodes.output",
        "nodes.timestamp_log_lines": "nodes.log_times",
        "process.clean_up_orphan_processes": "process.ledger",
        "process.run_in_forked_child": "process.forked_child",
        "reports.correctness_rule_descriptions": "reports.text.rules",
        "reports.export_csv_and_parquet": "reports.tables",
        "reports.fault_coverage_grid": "reports.coverage.grid",
        "reports.fault_coverage_text": "reports.coverage.summary",
        "reports.faults_per_node_role_table": "reports.coverage.role_table",
        "reports.find_causal_messages": "reports.animation.causal_messages",
        "reports.find_faults_that_hit_backend_nodes": "reports.causes.dependencies",
        "reports.format_faults": "reports.text.faults",
        "reports.format_findings": "reports.text.findings",
        "reports.format_operations": "reports.text.operations",
        "reports.history_and_fault_records": "reports.records",
        "reports.log_excerpts": "reports.causes.log_excerpts",
        "reports.outcome_explanation": "reports.text.outcome",
        "reports.read_events_to_animate": "reports.animation.events",
        "reports.run_animation_chapters": "reports.animation.chapters",
        "reports.run_animation_page": "reports.animation.page",
        "reports.run_animation_steps": "reports.animation.steps",
        "reports.select_events_to_animate": "reports.animation.selection",
        "reports.sentence_splitting": "reports.text.sentences",
        "reports.violation_causes": "reports.causes.story",
        "runner.import_external_history": "runner.external_history",
        "runner.simulate_git_revision": "runner.revision_simulator",
        "runner.write_results": "runner.result_files",
        "search.extract_tried_faults": "search.run_record",
        "search.tried_fault_counts": "search.history",
        "search.tried_fault_counts_file": "search.history_file",
        "set_up_virtualenv": "bootstrap",
        "sim.coverage.attach_coverage_counters": "sim.coverage.observer",
        "sim.coverage.count_rare_failure_cases": "sim.coverage.failure_probes",
        "sim.coverage.count_rare_message_cases": "sim.coverage.message_probes",
        "sim.coverage.count_rare_raft_events": "sim.coverage.event_probes",
        "sim.env.admin_requests": "simenv.admin_requests",
        "sim.env.clients": "simenv.clients",
        "sim.env.clock": "simenv.clock",
        "sim.env.environment_parameters": "simenv.environment_parameters",
        "sim.env.fault_injection_primitives": "simenv.fault_injection_primitives",
        "sim.env.file_system": "simenv.file_system",
        "sim.env.host": "simenv.host",
        "sim.env.network": "simenv.network",
        "sim.env.pending_requests": "simenv.pending_requests",
        "sim.env.scheduler": "simenv.scheduler",
        "sim.env.storage": "simenv.storage",
        "sim.invariants.check_after_each_event": "sim.invariants.invariant_checker",
        "sim.invariants.guess_root_causes": "sim.invariants.root_causes",
        "sim.simulate_majority_disk_loss": "sim.disaster",
        "util.wait_for_condition": "util.waiters",
    },
}


class AliasImporter:
    """An import finder and loader that maps earlier module names to current ones.

    It does not derive from the classes of `importlib.abc`: importing them would slow down the start of every process.
    """

    def __init__(self, current_name: Callable[[str], str | None], removed_packages: Sequence[str] = ()) -> None:
        """`removed_packages` become empty packages, because Python imports the parent of an alias first."""
        self._current_name = current_name
        self._removed_packages = removed_packages

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if fullname in self._removed_packages:
            return ModuleSpec(fullname, None, is_package=True)
        name = self._current_name(fullname)
        if name is None or (spec := importlib.util.find_spec(name)) is None:
            return None
        return ModuleSpec(fullname, self, origin=spec.origin, loader_state=spec)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Leaves it to Python to create a placeholder, which `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None  # noqa: S101 - `find_spec` has made it
        sys.modules[module.__name__] = importlib.import_module(module.__spec__.loader_state.name)

    def get_code(self, fullname: str) -> CodeType:
        """Returns the current module's code, so that `python -m` works with the earlier name."""
        alias = self.find_spec(fullname, None)
        assert alias is not None  # noqa: S101 - only called for a module that was found
        code: CodeType = alias.loader_state.loader.get_code(alias.loader_state.name)
        return code


def alias_moved_modules() -> None:
    current_names = {
        f"splitbrain.{package}.{earlier}": f"splitbrain.{package}.{current}"
        for package, modules in MOVED_MODULES.items()
        for earlier, current in modules.items()
    }
    sys.meta_path.insert(0, AliasImporter(current_names.get, REMOVED_PACKAGES))


def alias_top_level_package(package: str) -> None:
    """Makes `package.x` another name for `splitbrain.package.x`, at any depth."""

    def current_name(name: str) -> str | None:
        if name.startswith(f"{package}.") and not name.endswith(".__main__"):
            return f"splitbrain.{name}"
        return None

    sys.meta_path.insert(0, AliasImporter(current_name))

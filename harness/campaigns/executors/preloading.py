"""Imports what a run imports only when it needs it, so that the processes forked for jobs need not each do that."""

from __future__ import annotations

import importlib

_RESULT_MODULES = (
    "splitbrain.harness.reports.animation.page",
    "splitbrain.harness.reports.index_table",
    "splitbrain.harness.reports.run_index",
    "splitbrain.harness.reports.run_report",
    "splitbrain.harness.reports.tables",
    "splitbrain.harness.reports.template_engine",
)
_REAL_CLUSTER_MODULES = (
    "splitbrain.harness.adapters.preparation.installed_libraries",
    "splitbrain.harness.driver.streaming_check_process",
)
_MODULES_BY_CLUSTER = {
    "sim": ("splitbrain.harness.runner.simulated_cluster_session", "splitbrain.harness.sim.trace"),
    "docker": (*_REAL_CLUSTER_MODULES, "docker", "splitbrain.harness.clusters.compose_cluster"),
}


def preload_run_modules(cluster: str) -> None:
    for name in (*_RESULT_MODULES, *_MODULES_BY_CLUSTER.get(cluster, _REAL_CLUSTER_MODULES)):
        importlib.import_module(name)

"""Collects the entries of run.json that are known before a run starts: what is tested, how, and on which host."""

from __future__ import annotations

import platform
from typing import Any, NotRequired, TypedDict

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.adapters.builtin.builds import hash_simulator_sources
from splitbrain.harness.adapters.catalog import PreparedAdapter
from splitbrain.harness.cluster import cluster_capabilities
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.reports.stored_run import RUN_FILE_VERSION
from splitbrain.harness.util.secrets.masking import mask_secrets_in_run_names
from splitbrain.harness.util.secrets.references import hide_secrets_in_arguments, restore_declared_choices


class RunMetadata(TypedDict):
    """Holds the fields of run.json that are known before the run starts."""

    version: int
    argv: list[str]
    plan: Plan
    seed: int
    strategy: str
    build: dict[str, Any]
    build_identity: BuildIdentity
    other_build: NotRequired[dict[str, Any]]
    other_build_identity: NotRequired[BuildIdentity]
    system: dict[str, Any]
    cluster: str
    workload: tuple[str, ...]
    faults: tuple[str, ...]
    host: dict[str, str]
    # This is a digest of the simulator's code. A replay uses it to detect that the code has changed.
    simulator: NotRequired[str]
    command: str
    masking_caveats: NotRequired[list[str]]  # added after the analysis
    trial: NotRequired[dict[str, Any] | None]  # `trial` is the result of testing the adapter before the run.


def collect_run_metadata(
    scenario: Scenario, adapter: PreparedAdapter, argv: list[str] | None, command: str
) -> RunMetadata:
    """Returns the metadata of a run that is about to start. `command` is the command line that repeats the run."""
    plan, system = scenario.plan, adapter.describe_system()
    metadata: RunMetadata = {
        "version": RUN_FILE_VERSION,
        "argv": list(map(mask_secrets_in_run_names, hide_secrets_in_arguments(argv or []))),
        "plan": plan,
        "seed": plan.seed,
        "strategy": scenario.strategy,
        "build": {"name": plan.target_name, **adapter.metadata},
        "build_identity": adapter.identify_build(plan.build, system["version"]),
        "system": system,
        "cluster": plan.cluster,
        "workload": plan.workloads,
        "faults": plan.faults,
        "host": {"python": platform.python_version(), "system": platform.platform(), "machine": platform.machine()},
        "command": mask_secrets_in_run_names(restore_declared_choices(command)),
    }
    if adapter.other_build:
        other = adapter.other_build
        metadata["other_build"] = {"name": plan.other_build, **other.metadata}
        metadata["other_build_identity"] = other.identify_build(plan.other_build, other.describe_system()["version"])
    if cluster_capabilities(plan.cluster).is_deterministic:
        metadata["simulator"] = hash_simulator_sources()
    return metadata


def fingerprint_tested_store(metadata: RunMetadata) -> str:
    """Returns a string that identifies the tested code: the adapter's digest, and the store's version and digest."""
    system = metadata["system"]
    return " ".join([system["digest"], system["version"], str(metadata["build"].get("digest", ""))]).strip()

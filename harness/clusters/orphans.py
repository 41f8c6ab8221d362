"""Removes the processes, containers, networks and nftables tables of runs whose harness was killed.

Every cluster does this when it starts. Each run keeps a ledger file, which lists its processes and says whether it uses
containers. Docker is contacted only if a dead run used containers, or if the new run uses Docker itself.
"""

from __future__ import annotations

import contextlib

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers import sdk
from splitbrain.harness.containers.docker_engine import (
    NAME_PREFIX,
    Engine,
    connect_to_engine,
    format_engine_error,
    list_runs_owning_docker_networks,
    remove_orphaned_resources,
)
from splitbrain.harness.net.netns.nftables import remove_orphaned_tables
from splitbrain.harness.process.ledger import (
    kill_orphaned_processes,
    remove_orphaned_temp_folders,
    remove_pid_files,
)


def reap_all_orphans() -> list[str]:
    """Removes everything that killed test runs have left behind, and returns a description of each removed item.

    If Docker is unreachable or returns an error, containers may remain. The files that list the killed runs' resources
    are then kept, so that a later run can retry the clean-up.
    """
    removed, container_ledgers = kill_orphaned_processes()
    removed += remove_orphaned_temp_folders()
    if container_ledgers:
        try:
            with contextlib.closing(connect_to_engine()) as engine:
                removed += reap_docker_orphans(engine)
        except ClusterError:
            return removed
        remove_pid_files(container_ledgers)
    return removed


def reap_docker_orphans(engine: Engine) -> list[str]:
    """Removes the containers, networks and nftables tables that killed test runs have left behind.

    Raises `ClusterError` if Docker returns an error.
    """
    try:
        removed = remove_orphaned_resources(engine)
        return removed + remove_orphaned_tables(NAME_PREFIX, list_runs_owning_docker_networks(engine))
    except sdk.RequestException as error:
        message = f"the leftovers of earlier runs could not be removed: {format_engine_error(error)}"
        raise ClusterError(message) from error

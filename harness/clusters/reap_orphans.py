"""Removes what earlier runs left behind if their harness is gone (kill -9); every start does this, on any cluster.

The engine is asked only if a run that used it left its note, or if it is at hand anyway. Not here: how leftovers are
found (`harness/process/orphans.py`: processes; `harness/containers/docker_engine.py`: containers and networks; `harness/net/netns/nftables.py`: tables).
"""

from __future__ import annotations

import contextlib

from requests.exceptions import RequestException

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers.docker_engine import (
    NAME_PREFIX,
    Engine,
    connect_to_engine,
    format_engine_error,
    list_runs_with_network,
    remove_orphaned_resources,
)
from splitbrain.harness.net.netns.nftables import remove_orphaned_tables
from splitbrain.harness.process.orphans import kill_orphaned_processes, remove_ledgers, remove_orphaned_temp_folders


def reap_all_orphans() -> list[str]:
    """Says what was removed. What an engine holds that does not answer, or refuses, waits for a later start."""
    gone, in_engine = kill_orphaned_processes()
    gone += remove_orphaned_temp_folders()
    if in_engine:
        try:
            with contextlib.closing(connect_to_engine()) as engine:
                gone += reap_docker_orphans(engine)
        except ClusterError:
            return gone
        remove_ledgers(in_engine)
    return gone


def reap_docker_orphans(engine: Engine) -> list[str]:
    """Removes containers, networks and packet filters of runs that are gone. Raises `ClusterError` where that is refused."""
    try:
        gone = remove_orphaned_resources(engine)
        return gone + remove_orphaned_tables(NAME_PREFIX, list_runs_with_network(engine))
    except RequestException as error:
        raise ClusterError(
            f"what earlier runs left behind could not be removed: {format_engine_error(error)}"
        ) from error

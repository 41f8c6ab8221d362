"""Removes what earlier runs left behind if their harness is gone (kill -9); every start does this, on any cluster.

The engine is asked only if a run that used it left its note, or if it is at hand anyway. Not here: how leftovers are
found (`harness/process/orphans.py`: processes; `harness/containers/client.py`: containers and networks; `harness/net/netns/nftables.py`: tables).
"""

from __future__ import annotations

import contextlib

from requests.exceptions import RequestException

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers.client import PREFIX, Engine, connect, runs_alive, sweep, words_of
from splitbrain.harness.net.netns.nftables import sweep_tables
from splitbrain.harness.process.orphans import forget, sweep_scratch, sweep_stale


def sweep_all() -> list[str]:
    """Says what was removed. What an engine holds that does not answer, or refuses, waits for a later start."""
    gone, in_engine = sweep_stale()
    gone += sweep_scratch()
    if in_engine:
        try:
            with contextlib.closing(connect()) as engine:
                gone += sweep_engine(engine)
        except ClusterError:
            return gone
        forget(in_engine)
    return gone


def sweep_engine(engine: Engine) -> list[str]:
    """Removes containers, networks and packet filters of runs that are gone. Raises `ClusterError` where that is refused."""
    try:
        gone = sweep(engine)
        return gone + sweep_tables(PREFIX, runs_alive(engine))
    except RequestException as error:
        raise ClusterError(f"what earlier runs left behind could not be removed: {words_of(error)}") from error

"""Measures failover time: from the signal that stops the leader to the first write that another node acknowledges.

The client does not look for the new leader. Every surviving node gets a put every few milliseconds, each on a new
connection, because etcd holds a request while there is no leader and drops those sent to the old leader.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import statistics
import time
from pathlib import Path

from benchmarks.figures import Figure
from benchmarks.store_clusters import StoreCluster, builtin_cluster, etcd_cluster, run_cluster

KILLS = 9
PAUSE_SECONDS = 0.005  # Each surviving node gets a put at this interval.
GIVE_UP_SECONDS = 15.0
CALM_SECONDS = 0.5  # The cluster runs undisturbed for this long before each kill.
HINT = "hint=20000000"  # With this limit, an election starts 20 ms after the connection to the leader breaks.


def measure_failovers(folder: Path) -> list[Figure]:
    """Measures the built-in store after SIGKILL, with and without `hint`, and after SIGTERM; and etcd after SIGKILL."""
    killed, elections = _stop_leaders_repeatedly(builtin_cluster(folder / "node"), signal.SIGKILL)
    hinted, _ = _stop_leaders_repeatedly(builtin_cluster(folder / "hinted", limits=HINT), signal.SIGKILL)
    stopped, _ = _stop_leaders_repeatedly(builtin_cluster(folder / "stopped"), signal.SIGTERM)
    etcd_seconds, _ = _stop_leaders_repeatedly(etcd_cluster(folder / "etcd"), signal.SIGKILL)
    median, etcd_median = statistics.median(killed), statistics.median(etcd_seconds)
    single_election_share = sum(count == 1 for count in elections) / len(elections)
    return [
        Figure(f"no write after kill -9 of the leader, median of {KILLS}", median, "s", etcd_median, "etcd"),
        Figure("the same, the longest", max(killed), "s", max(etcd_seconds), "etcd"),
        Figure("kills after which one election was enough", single_election_share, "of all"),
        Figure("no write if a broken connection starts the election (`hint`), median", statistics.median(hinted), "s"),
        Figure("no write after an orderly stop (SIGTERM), median", statistics.median(stopped), "s"),
    ]


def _stop_leaders_repeatedly(cluster: StoreCluster, stop_signal: signal.Signals) -> tuple[list[float], list[int]]:
    """Returns the failover time and the number of elections for each stopped leader."""
    seconds, terms = [], []
    with run_cluster(cluster):
        for _ in range(KILLS):
            leader, term = cluster.await_leader()
            time.sleep(CALM_SECONDS)
            seconds.append(asyncio.run(_time_failover(cluster, leader, stop_signal)))
            cluster.processes[leader].wait()
            terms.append(cluster.await_leader()[1] - term)
            cluster.start(leader)
            while cluster.query_role(leader) is None:
                time.sleep(0.01)
    return seconds, terms


async def _time_failover(cluster: StoreCluster, leader: str, stop_signal: signal.Signals) -> float:
    """Sends the leader a signal, and returns the time until another node acknowledges a put."""
    written = asyncio.Event()
    body = cluster.put("k", "v")
    tasks = set()
    cluster.send_signal(leader, stop_signal)
    started = time.monotonic()
    while not written.is_set() and time.monotonic() < started + GIVE_UP_SECONDS:
        for node, port in cluster.ports.items():
            if node != leader:
                tasks.add(asyncio.create_task(_try_put(port, body, written)))
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(written.wait(), PAUSE_SECONDS)
    seconds = time.monotonic() - started
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    return seconds


async def _try_put(port: int, body: bytes, written: asyncio.Event) -> None:
    """Sends one put on a new connection, and sets `written` if it succeeds."""
    try:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        try:
            writer.write(body)
            if (await reader.readline()).startswith(b"HTTP/1.1 200"):
                written.set()
        finally:
            writer.close()
    except OSError:
        pass  # A later put may succeed.

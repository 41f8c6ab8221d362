"""Compares the speed of the built-in Raft store with that of etcd, with three local processes of each.

    apt-get install etcd-server    # or any etcd on PATH
    .venv/bin/python -m benchmarks.node

Both sync each write to the disks of a majority before they respond. `--only` measures one part.
"""

from __future__ import annotations

import argparse
import os
import signal
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

import msgspec

from benchmarks import failover
from benchmarks.figures import Figure, format_heading, format_table, scratch_folder
from benchmarks.http_load import run_load
from benchmarks.store_clusters import StoreCluster, builtin_cluster, etcd_cluster, run_cluster
from splitbrain.harness.clusters.resource_monitor import read_cpu_seconds
from splitbrain.harness.util.threads import map_in_threads

ROUNDS = 3
LOAD_SECONDS = 1.0
VALUE = "v" * 40
KEYS = [f"k{number}" for number in range(10_000)]
CONNECTIONS = (1, 64, 256)


class LoadRound(msgspec.Struct, frozen=True):
    """The results of one load: responses per second, latencies in seconds, and the cores that each part used."""

    rate: float
    p50: float
    p99: float
    client: float
    leader: float
    followers: float


def main() -> None:
    parts = {"load": measure_throughput, "failover": failover.measure_failovers}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=list(parts), default=list(parts))
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # Exiting normally stops the nodes too.
    print(format_heading("node"), flush=True)
    with scratch_folder() as folder:
        print(format_table([figure for name in options.only for figure in parts[name](folder / name)]))


def measure_throughput(folder: Path) -> list[Figure]:
    """Measures puts with 1, 64 and 256 connections and reads with 64, alternating between the two stores."""
    rounds_by_load: dict[tuple[str, str, int], list[LoadRound]] = defaultdict(list)
    with (
        run_cluster(builtin_cluster(folder / "node")) as builtin_store,
        run_cluster(etcd_cluster(folder / "etcd")) as etcd_store,
    ):
        for _ in range(ROUNDS):
            for cluster in (builtin_store, etcd_store):
                for connections in CONNECTIONS:
                    puts = [cluster.put(key, VALUE) for key in KEYS]
                    rounds_by_load[cluster.name, "put", connections].append(_measure_round(cluster, puts, connections))
                written = KEYS[:64]  # Even the shortest load with 64 connections has written these keys.
                rounds_by_load[cluster.name, "get", 64].append(
                    _measure_round(cluster, [cluster.get(key) for key in written], 64)
                )
    medians = {name: _median_round(rounds) for name, rounds in rounds_by_load.items()}
    figures = []
    for connections in CONNECTIONS:
        builtin_round, etcd_round = (
            medians[builtin_store.name, "put", connections],
            medians[etcd_store.name, "put", connections],
        )
        figures += _put_figures(
            f"put, {connections} connection{'s' if connections > 1 else ''}", builtin_round, etcd_round
        )
    builtin_round, etcd_round = medians[builtin_store.name, "get", 64], medians[etcd_store.name, "get", 64]
    return [
        *figures,
        Figure("linearizable get, 64 connections", builtin_round.rate, "/s", etcd_round.rate, "etcd"),
        *(
            Figure(f"a sync to this disk, {count} at once", _measure_sync_seconds(folder, count) * 1000, "ms")
            for count in (1, 3)
        ),
    ]


def _put_figures(name: str, builtin_round: LoadRound, etcd_round: LoadRound) -> list[Figure]:
    """Returns the throughput and the latencies of puts, and the CPU time per put of each part."""
    cores = os.cpu_count() or 1
    cpu_ms = {
        part: [getattr(result, part) / result.rate * 1000 for result in (builtin_round, etcd_round)]
        for part in ("leader", "followers", "client")
    }
    return [
        Figure(name, builtin_round.rate, "/s", etcd_round.rate, "etcd"),
        Figure(f"{name}, p50", builtin_round.p50 * 1000, "ms", etcd_round.p50 * 1000, "etcd"),
        Figure(f"{name}, p99", builtin_round.p99 * 1000, "ms", etcd_round.p99 * 1000, "etcd"),
        *(Figure(f"{name}, processor time of the {part}", a, "ms", b, "etcd") for part, (a, b) in cpu_ms.items()),
        Figure(
            f"{name}, busy",
            builtin_round.client + builtin_round.leader + builtin_round.followers,
            "cores",
            cores,
            "this machine",
        ),
    ]


def _measure_round(cluster: StoreCluster, requests: Sequence[bytes], connections: int) -> LoadRound:
    leader, _ = cluster.await_leader()
    before = {node: read_cpu_seconds(process.pid) for node, process in cluster.processes.items()}
    load = run_load(cluster.ports[leader], requests, connections, LOAD_SECONDS)
    cores = {
        node: (read_cpu_seconds(process.pid) - before[node]) / LOAD_SECONDS
        for node, process in cluster.processes.items()
    }
    return LoadRound(load.rate, load.p50, load.p99, load.client, cores.pop(leader), sum(cores.values()))


def _median_round(rounds: list[LoadRound]) -> LoadRound:
    """Returns a round that has the median of each figure."""
    return LoadRound(*(statistics.median(column) for column in zip(*map(msgspec.structs.astuple, rounds), strict=True)))


def _measure_sync_seconds(folder: Path, writers: int) -> float:
    """Returns the time to append and sync a record while `writers` threads do so, like the nodes of a cluster."""

    def append_and_sync(number: int) -> int:
        count, end = 0, time.monotonic() + LOAD_SECONDS
        with (folder / f"syncs-{number}").open("ab", buffering=0) as file:
            while time.monotonic() < end:
                file.write(bytes(256))
                os.fdatasync(file.fileno())
                count += 1
        return count

    return LOAD_SECONDS / statistics.fmean(map_in_threads(append_and_sync, range(writers)))


if __name__ == "__main__":
    main()

"""The built-in Raft store compared with etcd: three processes of each on loopback, in one run on one machine.

    apt-get install etcd-server    # or any etcd on PATH
    .venv/bin/python -m benchmarks.node

Both sync each write to the disks of a majority before they answer. `--only` measures one part.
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
from benchmarks.figures import Figure, heading, scratch, table
from benchmarks.load import drive
from benchmarks.stores import Cluster, etcd, raft_nodes, running
from splitbrain.harness.clusters.resource_monitor import read_cpu_seconds
from splitbrain.harness.util.threads import map_in_threads

ROUNDS = 3
SECONDS = 1.0  # of each load in each round
VALUE = "v" * 40
KEYS = [f"k{number}" for number in range(10_000)]
CONNECTIONS = (1, 64, 256)


class Round(msgspec.Struct, frozen=True):
    """What one load came to: answers a second, latencies in seconds, and the cores that each part kept busy."""

    rate: float
    p50: float
    p99: float
    client: float
    leader: float
    followers: float


def main() -> None:
    """Measures what is asked for, and prints the table."""
    parts = {"load": load, "failover": failover.measure}
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--only", nargs="+", choices=list(parts), default=list(parts))
    chosen = options.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that what was started ends, too
    print(heading("node"), flush=True)
    with scratch() as folder:
        print(table([figure for name in chosen.only for figure in parts[name](folder / name)]))


def load(folder: Path) -> list[Figure]:
    """Puts by 1, 64 and 256 connections and reads by 64, at the leaders of both stores in turn."""
    found: dict[tuple[str, str, int], list[Round]] = defaultdict(list)
    with running(raft_nodes(folder / "node")) as ours, running(etcd(folder / "etcd")) as theirs:
        for _ in range(ROUNDS):
            for cluster in (ours, theirs):
                for connections in CONNECTIONS:
                    puts = [cluster.put(key, VALUE) for key in KEYS]
                    found[cluster.name, "put", connections].append(_round(cluster, puts, connections))
                written = KEYS[:64]  # by as many connections, however short their load was
                found[cluster.name, "get", 64].append(_round(cluster, [cluster.get(key) for key in written], 64))
    middle = {name: _middle(rounds) for name, rounds in found.items()}
    figures = []
    for connections in CONNECTIONS:
        own, other = middle[ours.name, "put", connections], middle[theirs.name, "put", connections]
        figures += _of_puts(f"put, {connections} connection{'s' if connections > 1 else ''}", own, other)
    own, other = middle[ours.name, "get", 64], middle[theirs.name, "get", 64]
    return [
        *figures,
        Figure("linearizable get, 64 connections", own.rate, "/s", other.rate, "etcd"),
        *(Figure(f"a sync to this disk, {count} at once", _sync(folder, count) * 1000, "ms") for count in (1, 3)),
    ]


def _of_puts(name: str, own: Round, other: Round) -> list[Figure]:
    """How fast they are, and where the processors' time goes."""
    cores = os.cpu_count() or 1
    taken = {
        part: [getattr(each, part) / each.rate * 1000 for each in (own, other)]
        for part in ("leader", "followers", "client")
    }
    return [
        Figure(name, own.rate, "/s", other.rate, "etcd"),
        Figure(f"{name}, p50", own.p50 * 1000, "ms", other.p50 * 1000, "etcd"),
        Figure(f"{name}, p99", own.p99 * 1000, "ms", other.p99 * 1000, "etcd"),
        *(Figure(f"{name}, processor time of the {part}", a, "ms", b, "etcd") for part, (a, b) in taken.items()),
        Figure(f"{name}, busy", own.client + own.leader + own.followers, "cores", cores, "this machine"),
    ]


def _round(cluster: Cluster, requests: Sequence[bytes], connections: int) -> Round:
    leader, _ = cluster.leader()
    before = {node: read_cpu_seconds(process.pid) for node, process in cluster.processes.items()}
    load = drive(cluster.ports[leader], requests, connections, SECONDS)
    cores = {
        node: (read_cpu_seconds(process.pid) - before[node]) / SECONDS for node, process in cluster.processes.items()
    }
    return Round(load.rate, load.p50, load.p99, load.client, cores.pop(leader), sum(cores.values()))


def _middle(rounds: list[Round]) -> Round:
    """The median of each figure."""
    return Round(*(statistics.median(column) for column in zip(*map(msgspec.structs.astuple, rounds), strict=True)))


def _sync(folder: Path, writers: int) -> float:
    """Seconds to append a record and make it durable, if so many writers do that all the time, as the nodes of a cluster do."""

    def write(number: int) -> int:
        count, end = 0, time.monotonic() + SECONDS
        with (folder / f"syncs-{number}").open("ab", buffering=0) as file:
            while time.monotonic() < end:
                file.write(bytes(256))
                os.fdatasync(file.fileno())
                count += 1
        return count

    return SECONDS / statistics.fmean(map_in_threads(write, range(writers)))


if __name__ == "__main__":
    main()

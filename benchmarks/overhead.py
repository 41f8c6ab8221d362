"""Measures what Splitbrain itself costs in a search on real nodes, side by side with an earlier revision.

Both revisions run the same `splitbrain run --faults chaos --budget ...`, one after the other. The cluster is under test
from the start of a run's load to the end of its final reads. Options after `--` are passed on to `run`.

CPU time is sampled for each process. The kernel's total for all processes also covers those that ended between two
samples; that remainder counts as Splitbrain's, although some of it belongs to nodes. A node's own time includes the
few milliseconds in which its process installs the seccomp filter.
"""

from __future__ import annotations

import argparse
import json
import os
import resource
import subprocess
import time
from collections import defaultdict
from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from pathlib import Path

from benchmarks.figures import ROOT, Figure, format_heading, format_table, scratch_folder
from splitbrain.harness.util.units import SECOND

SAMPLE_INTERVAL_SECONDS = 0.1
WARM_UP_SECONDS = 10  # the shortest run that all releases accept
CPUCLOCK_SCHED = 2  # as in linux/posix-timers.h


class Kind(StrEnum):
    MAIN = "main process"
    CLIENTS = "client processes"
    CHECKERS = "checker processes"
    DISK_KEEPERS = "disk keepers"
    NETWORK = "network helpers"
    LAUNCHERS = "node launchers"
    OTHER = "other and short-lived processes"
    NODES = "nodes"


# The first of these that appears in a command line decides.
KIND_BY_COMMAND = {
    b"process/node_init_process.py": Kind.LAUNCHERS,
    b"adapters.clients.process": Kind.CLIENTS,
    b"disk.syscall_interceptor_daemon": Kind.DISK_KEEPERS,
    b"netns.network_namespace_daemon": Kind.NETWORK,
    b"proxy.tcp_proxy_daemon": Kind.NETWORK,
    b"splitbrain.checker": Kind.CHECKERS,
    b"harness.driver.streaming": Kind.CHECKERS,
    # The same programs in release 0.2.0.
    b"first_process.py": Kind.LAUNCHERS,
    b"client_server": Kind.CLIENTS,
    b"disk_keeper": Kind.DISK_KEEPERS,
    b"clusters.keeper": Kind.NETWORK,
    b"clusters.redirector": Kind.NETWORK,
}


@dataclass(frozen=True)
class Measurement:
    runs: int
    operations: int
    wall_seconds: float
    tested_seconds: float
    cpu_seconds: dict[Kind, float]

    @property
    def tested_percent(self) -> float:
        return 100 * self.tested_seconds / self.wall_seconds

    def cpu_ms_per_tested_second(self, kinds: list[Kind]) -> float:
        return 1000 * sum(self.cpu_seconds[kind] for kind in kinds) / self.tested_seconds


class CpuSampler:
    """Samples the CPU time of a process and all its descendants."""

    def __init__(self, root_pid: int) -> None:
        self._root_pid = root_pid
        self._parents: dict[int, int] = {}  # of all processes of this machine
        self._kinds = {root_pid: Kind.MAIN}  # of the descendants that are alive
        self._seconds: dict[int, float] = {}
        self._ended_seconds: dict[Kind, float] = defaultdict(float)

    def sample(self) -> None:
        alive = sorted(int(entry.name) for entry in Path("/proc").iterdir() if entry.name.isdigit())
        for pid in self._kinds.keys() - alive:
            self._ended_seconds[self._kinds.pop(pid)] += self._seconds.pop(pid, 0.0)
        self._parents = {pid: self._parents.get(pid) or read_parent(pid) for pid in alive}
        for pid, parent in self._parents.items():
            if pid in self._kinds or parent in self._kinds:
                with suppress(OSError):  # the process has just ended
                    self._kinds[pid] = self._classify(pid, parent)
                    self._seconds[pid] = time.clock_gettime((~pid << 3) | CPUCLOCK_SCHED)

    def _classify(self, pid: int, parent: int) -> Kind:
        """Classifies a process anew in each sample, because it may have called exec since the last one."""
        if pid == self._root_pid:
            return Kind.MAIN
        if self._kinds.get(parent) in {Kind.LAUNCHERS, Kind.NODES}:
            return Kind.NODES
        command = Path(f"/proc/{pid}/cmdline").read_bytes()
        if not command:  # a zombie
            return self._kinds.get(pid, Kind.OTHER)
        if not command.strip(b"\0"):  # a node's launcher erases its command line
            return Kind.LAUNCHERS
        return next((kind for word, kind in KIND_BY_COMMAND.items() if word in command), Kind.OTHER)

    def seconds_by_kind(self) -> dict[Kind, float]:
        totals = {kind: self._ended_seconds[kind] for kind in Kind}
        for pid, kind in self._kinds.items():
            totals[kind] += self._seconds.get(pid, 0.0)
        return totals


def read_parent(pid: int) -> int:
    """Returns the id of a process's parent, or 0 if the process has ended."""
    try:
        return int(Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[1])
    except OSError:
        return 0


def children_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def measure_search(checkout: Path, options: list[str], out: Path) -> Measurement:
    """Runs `splitbrain run` of a checkout with these options, and measures it."""
    out.mkdir()
    log_path = out / "output.log"
    cpu_before, started = children_cpu_seconds(), time.monotonic()
    command = [str(checkout / "splitbrain"), "run", *options, "--out", str(out)]
    with log_path.open("wb") as log, subprocess.Popen(command, stdout=log, stderr=log) as search:
        sampler = CpuSampler(search.pid)
        while search.poll() is None:
            sampler.sample()
            time.sleep(SAMPLE_INTERVAL_SECONDS)
    wall_seconds = time.monotonic() - started
    cpu_seconds = sampler.seconds_by_kind()
    cpu_seconds[Kind.OTHER] += max(0.0, children_cpu_seconds() - cpu_before - sum(cpu_seconds.values()))

    paths = {path.resolve() for path in out.rglob("history.jsonl")}
    histories = [events for path in paths if (events := [json.loads(line) for line in path.read_bytes().splitlines()])]
    if not histories:
        raise SystemExit(f"{checkout} tested nothing:\n{log_path.read_text(encoding='utf-8')}")
    if search.returncode != 0:
        print(f"The search of {checkout} ended with status {search.returncode} after {wall_seconds:.0f} s.\n")
    return Measurement(
        runs=len(histories),
        operations=sum(event["type"] == "invoke" for events in histories for event in events),
        wall_seconds=wall_seconds,
        tested_seconds=sum(events[-1]["t"] for events in histories) / SECOND,
        cpu_seconds=cpu_seconds,
    )


def check_out(revision: str, folder: Path) -> Path:
    """Returns a checkout of the revision, which may also be the path of an existing checkout."""
    if Path(revision, "splitbrain").is_file():
        return Path(revision).resolve()
    subprocess.run(["git", "clone", "-q", "--no-checkout", str(ROOT), str(folder)], check=True)
    subprocess.run(["git", "checkout", "-q", "--detach", revision], cwd=folder, check=True)
    return folder


def compare(current: Measurement, earlier: Measurement, revision: str) -> list[Figure]:
    def cpu_figure(name: str, kinds: list[Kind]) -> Figure:
        values = [measurement.cpu_ms_per_tested_second(kinds) for measurement in (current, earlier)]
        return Figure(name, values[0], "ms", values[1] or None, revision)

    overhead: list[Kind] = [kind for kind in Kind if kind != Kind.NODES]
    rates = [measurement.operations / measurement.tested_seconds for measurement in (current, earlier)]
    per_operation = [
        each.cpu_ms_per_tested_second(overhead) / rate for each, rate in zip((current, earlier), rates, strict=True)
    ]
    return [
        Figure("wall time with the cluster under test", current.tested_percent, "%", earlier.tested_percent, revision),
        Figure("Splitbrain's CPU time per operation", per_operation[0], "ms", per_operation[1], revision),
        cpu_figure("Splitbrain's CPU time per second of testing", overhead),
        *(cpu_figure(f"of which {kind}", [kind]) for kind in overhead),
        cpu_figure("the nodes' CPU time per second of testing", [Kind.NODES]),
        Figure("operations per second of testing", rates[0], "", rates[1], revision),
        Figure("runs", current.runs, "", earlier.runs, revision),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", default="e3b2011", help="a revision, or a checkout's path; default: %(default)s")
    parser.add_argument("--system", default="etcd", help="as for `run`; default: %(default)s")
    parser.add_argument("--budget", type=float, default=600, help="seconds of each search; default: %(default)s")
    parser.add_argument("--seed", type=int, default=1, help="of the first run; default: %(default)s")
    parser.add_argument("run_options", nargs="*", help="further options of `run`, after --")
    arguments = parser.parse_args()
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # otherwise every process would compile the changed modules again
    common = ["--system", arguments.system, "--nodes", "3", "--rate", "100"]
    search = [*common, "--faults", "chaos", "--seed", str(arguments.seed), "--budget", str(arguments.budget)]
    print(format_heading("overhead"), flush=True)
    with scratch_folder() as folder:
        measurements = []
        for name, checkout in (("current", ROOT), ("earlier", check_out(arguments.against, folder / "clone"))):
            # The first run of a checkout installs its environment, fills its caches and checks the adapter.
            warm_up = [*common, "--faults", "none", "--time", str(WARM_UP_SECONDS), "--out", str(folder / "warm-up")]
            subprocess.run([checkout / "splitbrain", "run", *warm_up], capture_output=True, check=False)
            measurements.append(measure_search(checkout, [*search, *arguments.run_options], folder / name))
    print(format_table(compare(measurements[0], measurements[1], arguments.against)))


if __name__ == "__main__":
    main()

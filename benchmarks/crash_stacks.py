"""Measures what waiting for crashes costs a store: its throughput with crash stacks on and off.

Runs of one node, without faults or a rate limit, alternate, in the order on, off, off, on. The clients share the
machine with the store, so the table also has the operations per CPU second of the nodes, including their tracers.
"""

from __future__ import annotations

import argparse
import os
from collections.abc import Callable
from statistics import median

from benchmarks.figures import ROOT, Figure, format_heading, format_table, scratch_folder
from benchmarks.overhead import Kind, Measurement, measure_search
from splitbrain.harness.stacks.traced_process import SWITCH_VARIABLE

RATES: dict[str, Callable[[Measurement], float]] = {
    "operations per second": lambda run: run.operations / run.tested_seconds,
    "operations per CPU second": lambda run: (
        run.operations / (run.cpu_seconds[Kind.NODES] + run.cpu_seconds[Kind.LAUNCHERS])
    ),
}


def measure_system(system: str, pairs: int, seconds: float) -> list[Figure]:
    options = ["--system", system, "--nodes", "1", "--workload", "register", "--faults", "none", "--rate", "0"]
    options += ["--time", str(seconds), "--seed", "1", "--skip-adapter-check"]
    runs: dict[str, list[Measurement]] = {"on": [], "off": []}
    for pair in range(pairs):
        for switch in ("off", "on") if pair % 2 else ("on", "off"):
            os.environ[SWITCH_VARIABLE] = switch
            with scratch_folder() as folder:
                runs[switch].append(measure_search(ROOT, options, folder / switch))
    figures = []
    for name, rate in RATES.items():
        on, off = ([rate(run) for run in runs[switch]] for switch in ("on", "off"))
        spread = f"off, {min(off):.0f} to {max(off):.0f}"
        figures.append(Figure(f"{system}: {name}", median(on), "", median(off), spread))
    # Unlike the rates, this hardly depends on what else the machine does.
    share = median(100 * run.cpu_seconds[Kind.LAUNCHERS] / run.cpu_seconds[Kind.NODES] for run in runs["on"])
    return [*figures, Figure(f"{system}: init's CPU time with its start, relative to the store's", share, "%")]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("systems", nargs="*", default=["examples/valkey/valkey.py", "etcd", "zookeeper"])
    parser.add_argument("--pairs", type=int, default=4, help="of runs for each store; default: %(default)s")
    parser.add_argument("--time", type=float, default=10, help="seconds of each run; default: %(default)s")
    arguments = parser.parse_args()
    print(format_heading("crash stacks"), flush=True)
    for system in arguments.systems:
        print(format_table(measure_system(system, arguments.pairs, arguments.time)), end="\n\n", flush=True)


if __name__ == "__main__":
    main()

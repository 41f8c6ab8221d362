"""Measures how long the table, the index and the pages of a year of nights take to open.

The nights are synthetic, but the campaign's own code writes their tables and counts. Each has a commit of its own. One
run in 50 fails, and keeps its folder. The others keep theirs for some days, as with `[keep]`. One failure lasts all
year, and each week brings another, which lasts for three weeks.
"""

from __future__ import annotations

import argparse
import datetime as dt
import hashlib
import subprocess
import sys
import time
from itertools import cycle
from pathlib import Path
from string import ascii_letters
from tempfile import TemporaryDirectory

import msgspec
from msgspec.structs import replace

from splitbrain.harness.adapters.build_identity import BuildIdentity
from splitbrain.harness.campaigns.failure_groups import SUMMARY_FILE
from splitbrain.harness.campaigns.history.seed_table import SEED_TABLE_FILE, write_seed_table
from splitbrain.harness.campaigns.history.tonight import sketch_night
from splitbrain.harness.campaigns.jobs import JobResult, SeedResult
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.campaigns.progress_journal import METADATA_VERSION, CampaignMetadata, write_campaign_metadata
from splitbrain.harness.campaigns.tallies import CampaignResults
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.run_result import make_run_result

FAILING_EVERY = 50
WEEKS_OPEN = 3
SAMPLE_RUN = Path(__file__).parents[1] / "results/sample/run.json"
OBSERVATION_BYTES = 1_000  # for each run in findings.json, which the reader has to skip
# Each step runs in a new process, as it does for a user, so its time includes the imports.
STEPS = {
    "the index, without its cache": "from splitbrain.runs import runs; runs(results)",
    "the index, as after each run": (
        "from splitbrain.harness.reports.run_index import write_run_index_page; write_run_index_page(results)"
    ),
    "runs()": "from splitbrain.runs import runs; runs(results)",
    "runs(every_seed=True)": "from splitbrain.runs import runs; assert len(runs(results, every_seed=True)) == total",
    "the page of all nights": (
        "from splitbrain.harness.campaigns.output.nights_page import render_nights_page;"
        " (results / 'nights.html').write_text(render_nights_page(results))"
    ),
    "the pages of all failures": (
        "from splitbrain.harness.campaigns.history.lives import derive_lives;"
        " from splitbrain.harness.campaigns.history.nights import read_nights;"
        " from splitbrain.harness.campaigns.output.failure_pages import write_failure_pages;"
        " write_failure_pages(results, 'nightly', derive_lives(results, read_nights(results)[0][::-1], ()).values())"
    ),
    "serve, up to its first page": (
        "from splitbrain.harness.web.run_list_page import LiveRunIndex, render_run_list_page;"
        " render_run_list_page(LiveRunIndex(results), {})"
    ),
}


def write_night(results_folder: Path, day: int, run_count: int, *, keeps_passes: bool) -> None:
    began = dt.datetime(2026, 1, 1, 2, tzinfo=dt.UTC) + dt.timedelta(days=day)
    folder = results_folder / f"nightly-{began:%Y%m%dT%H%M%SZ-%f}"
    folder.mkdir(parents=True)
    cell, identity = (
        Cell(Plan(), run_count),
        BuildIdentity(commit=hashlib.sha256(folder.name.encode()).hexdigest()[:40]),
    )
    metadata = CampaignMetadata(
        METADATA_VERSION, "nightly", "nightly.toml", "", f"{began:%Y-%m-%d %H:%M:%S}", (cell,), run_count, ended=True
    )
    record = replace(make_run_result(cell.plan, Outcome.PASS, ["linearizable"]), build_identity=identity)
    violation = {**msgspec.json.decode(SAMPLE_RUN.read_bytes()), "build_identity": identity}
    passed = {**violation, "outcome": Outcome.PASS, "reasons": record.reasons, "findings": [], "symptoms": []}
    for outcome, content in ((Outcome.VIOLATION, violation), (Outcome.PASS, passed)):
        (folder / f"{outcome}.json").write_bytes(msgspec.json.encode(content))
    results, jobs = CampaignResults(metadata.cells, folder), []
    weeks = range(day // 7, day // 7 + WEEKS_OPEN)
    signatures = cycle(["stale-read", *(f"exit/{ascii_letters[week % len(ascii_letters)]}" for week in weeks)])
    for number in range(run_count):
        seed = day * run_count + number
        name = f"{began + dt.timedelta(seconds=number):%Y%m%dT%H%M%S}.000Z-local-current-{seed}"
        row = SeedResult(seed, Outcome.PASS, (3_000, 10, 5), 30.0, run=name)
        if number % FAILING_EVERY == 0:
            row = replace(row, outcome=Outcome.VIOLATION, reasons=("a failure",), signatures=(next(signatures),))
        jobs.append(JobResult(0, number, record, [row]))
        results.add_job_result(jobs[-1])
        if keeps_passes or row.signatures:
            (folder / name).mkdir()
            (folder / name / "run.json").hardlink_to(folder / f"{row.outcome}.json")
    write_campaign_metadata(folder, metadata)
    write_seed_table(folder / SEED_TABLE_FILE, metadata, results, jobs)
    results.apply_marks(())
    summary = replace(sketch_night(metadata, results, (), ()), folder=folder.name, outcome=Outcome.VIOLATION)
    stored = {**msgspec.to_builtins(summary), "observations": ["x" * OBSERVATION_BYTES] * run_count}
    (folder / SUMMARY_FILE).write_bytes(msgspec.json.encode(stored))


def measure_step(code: str, results: Path, total: int) -> tuple[float, float]:
    """Returns the seconds of wall time and of processor time."""
    program = (
        f"import pathlib, time; results, total = pathlib.Path({str(results)!r}), {total}; {code};"
        " print(time.process_time())"
    )
    started = time.monotonic()
    process = subprocess.run([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True, check=True)
    return time.monotonic() - started, float(process.stdout)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nights", type=int, default=365, help="default: %(default)s")
    parser.add_argument("--runs", type=int, default=500, help="in a night; default: %(default)s")
    parser.add_argument("--days-kept", type=int, default=30, help="of the folders of passes; default: %(default)s")
    parser.add_argument("--out", type=Path, help="a new folder in which the results stay; default: a temporary one")
    arguments = parser.parse_args()
    with TemporaryDirectory() as temporary:
        results = arguments.out or Path(temporary)
        for day in range(arguments.nights):
            write_night(results, day, arguments.runs, keeps_passes=day >= arguments.nights - arguments.days_kept)
        for name, code in STEPS.items():
            wall_seconds, cpu_seconds = measure_step(code, results, arguments.nights * arguments.runs)
            print(f"{name}: {wall_seconds:.1f} s, with {cpu_seconds:.1f} s of processor time", flush=True)
        print(f"index.html has {(results / 'index.html').stat().st_size / 1e6:.1f} MB")


if __name__ == "__main__":
    main()

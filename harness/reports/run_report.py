"""The page of a run: `report.html`, one file that opens without a network, and the files of a counterexample.

What engineers look at first comes first: the outcome and its reason, the operations that matter, the joint timeline,
the nodes' logs, then the evidence behind the outcome, rates and latencies, and last the settings and files of the run. Data is
computed in Python and drawn by the scripts in `page/`. A failure here raises; the caller makes sure that no outcome changes.
"""

from __future__ import annotations

import functools
import os
import shlex
from collections.abc import Collection
from pathlib import Path
from typing import Any
from urllib.parse import quote

import msgspec
import pandas as pd
from markupsafe import Markup

from splitbrain.harness.adapters.catalog import BUILTIN
from splitbrain.harness.analysis.client_errors import errors_to_show
from splitbrain.harness.analysis.raft.consensus_properties import ELECTION_TIMEOUT_SECONDS
from splitbrain.harness.reports.charts import build_charts, load_vega_bundle
from splitbrain.harness.reports.counterexample import (
    CounterexampleRow,
    counterexample_rows,
    describe_violation_context,
    lines_of_logs,
    porcupine,
)
from splitbrain.harness.reports.headline import OUTCOME_LABELS, explain_outcome, further_reasons, recorded_outcome
from splitbrain.harness.reports.message_diagram import choose, steps_of
from splitbrain.harness.reports.node_logs import last_words
from splitbrain.harness.reports.rule_descriptions import find_violated_rule
from splitbrain.harness.reports.run_loader import RunFiles, read_run, shorten
from splitbrain.harness.reports.tables import latency_table, operations_table, summary_table, unavailability_table
from splitbrain.harness.reports.templates import as_data, packed, render_html_page, render_markdown_document
from splitbrain.harness.reports.timeline import timeline, who
from splitbrain.harness.reports.violation_causes import describe_responding_node, explain_violation_causes
from splitbrain.harness.reports.visualiser_chapters import build_walkthrough
from splitbrain.harness.util.files import path_to_text, write_atomically
from splitbrain.harness.util.program import PROGRAM
from splitbrain.harness.util.text import PROPERTY_STATUS_LABELS, format_count

MOST_COUNTERS = 3
PHASES = {"all": "whole run", "before": "before the faults", "during": "during the faults", "after": "after the faults"}
SECOND = 1_000_000_000
MILLISECOND = 1_000_000
KIBIBYTE = 1024
# In the order in which they need each other.
SCRIPTS = ("lanes.js", "drawing.js", "timeline.js", "unpack.js", "scene.js", "diagram.js", "copy.js", "page.js")
VISUALISER_FILE = "visualiser.html"  # the page that plays the run, if it was drawn


def render_report(folder: Path) -> str:
    """The page of a run folder as one string.

    Raises:
        FileNotFoundError: the folder has no run.json.
    """
    run = read_run(folder)
    outcome = recorded_outcome(run)
    drawn = build_charts(run)
    sentences = explain_outcome(run)
    failed = outcome == "violation"
    counterexample, play = (counterexample_rows(run), build_walkthrough(run)) if failed else ([], None)
    shown = play.chapters[0].steps if play and play.broken and run.nodes else []
    messages = choose(run)
    coverage = run.coverage
    subject = Path(run.imported_from).name or f"{_build(run)}, seed {run.metadata.get('seed')}"
    return render_html_page(
        "page.html",
        outcome,
        styles=["coverage.css"] if coverage else [],
        scripts=SCRIPTS,
        title=f"{OUTCOME_LABELS[outcome]}: {subject} \N{MIDDLE DOT} Splitbrain",
        name=folder.name,
        vega=_packed_vega() if drawn else "",
        outcome_words=OUTCOME_LABELS[outcome],
        headline=sentences[0],
        causes=play.causes if play else [],
        rule=find_violated_rule(run.findings) if failed else None,
        steps=VISUALISER_FILE if (folder / VISUALISER_FILE).is_file() else "",
        command=_repeat_command(run),
        run=run,
        build=_build(run),
        length=_length(run),
        unclear=(run.metadata.get("trial") or {}).get("warnings", []),
        sentences=_explained(run, outcome, sentences, counterexample),
        reasons=further_reasons(run) if failed else run.metadata.get("reasons") if outcome != "pass" else [],
        facts=describe_violation_context(run) if failed else [],
        client_errors=errors_to_show(run.client_errors, outcome),
        coverage=coverage,
        rows=counterexample,
        timeline_data=as_data(timeline(run)) if run.operations or run.faults or run.cluster_events else "",
        messages=messages,
        exchanged=as_data(steps_of(messages)) if messages else "",
        shown=as_data(shown) if shown else "",
        silent=run.log_clock_start_ns is not None and bool(shown) and not lines_of_logs(run),
        # What nodes wrote last, where nobody knows when they wrote it.
        ends_of_logs=[
            (node, last_words(folder / "nodes" / node)) for node in run.nodes if run.log_clock_start_ns is None
        ],
        faults=sorted(run.faults, key=lambda fault: fault.is_confirmed),
        moment=_moment,
        later=_later,
        evidence=evidence_lines,
        who=who,
        floors=run.metadata.get("floors") or [],
        charts=as_data(drawn) if drawn else "",
        **_figures(run),
        checks=[check for check in run.checks if run.has_raft_events or check.get("broken") != []],
        budget=_budget(run),
        promises=[each for each in run.raft_properties if run.has_raft_events or each.get("name") != "terms-and-logs"],
        kept=PROPERTY_STATUS_LABELS,
        plain=_plain,
        files=_files(folder),
    )


def write_report(folder: Path) -> Path:
    """Draws `report.html` into a run folder and returns its path; raises as `render` does, and OSError."""
    return write_atomically(folder / "report.html", render_report(folder))


def write_counterexample(folder: Path) -> Path | None:
    """Writes counterexample/{core.jsonl, explain.md, window.html, porcupine.json}; None where no verdict is invalid.

    A violation can also be one of liveness or a failed assertion of a node: then there is no counterexample to show.
    """
    run = read_run(folder)
    verdict = run.invalid_verdict
    if verdict is None:
        return None
    place = folder / "counterexample"
    place.mkdir(exist_ok=True)
    led = filter(None, [describe_responding_node(run), *explain_violation_causes(run)])
    core = b"".join(msgspec.json.encode(op) + b"\n" for op in verdict.get("core") or [])
    (place / "core.jsonl").write_bytes(core)
    (place / "porcupine.json").write_bytes(msgspec.json.encode(porcupine(run)))
    write_atomically(
        place / "explain.md",
        render_markdown_document(
            "explain.markdown",
            run=run,
            command=_repeat_command(run),
            verdict=verdict,
            causes=led,
            rows=counterexample_rows(run),
            facts=describe_violation_context(run),
        ),
    )
    write_atomically(place / "window.html", _window(run))
    return place


@functools.cache
def _packed_vega() -> Markup:
    return packed(load_vega_bundle().encode())


def _repeat_command(run: RunFiles) -> str:
    """Returns the command that repeats a run. In a search, the run's own command would go on with other faults."""
    if run.coverage is not None and recorded_outcome(run) == "violation":
        return shlex.join([PROGRAM, "replay", path_to_text(os.path.relpath(run.folder))])
    return str(run.metadata.get("command") or "")


def _build(run: RunFiles) -> str:
    build = run.metadata.get("build")
    name = build.get("name") if isinstance(build, dict) else build
    return str(name or (run.metadata.get("plan") or {}).get("build") or "unknown build")


def _length(run: RunFiles) -> str:
    """How long the run was to be, how much longer it went on, and where it was over at once."""
    seconds = (run.metadata.get("plan") or {}).get("seconds")
    if seconds is None:
        return ""
    extended = f", extended by {more:.3g} s" if (more := run.metadata.get("extended_seconds")) else ""
    simulated = run.metadata.get("cluster") == "sim"  # where nothing means anything after that
    ended = f", ended at {run.broken_invariant.at_ns / SECOND:.2f} s" if run.broken_invariant and simulated else ""
    return f"{round(seconds, 2):g} s{extended}{ended}"


def _explained(run: RunFiles, outcome: str, sentences: list[str], shown: list[CounterexampleRow]) -> list[str]:
    """What happened, in words. `shown`: the operations of a violation, whose table tells the rest."""
    if outcome != "violation":
        return _rests_on(run) if outcome == "pass" else []
    sentences = [sentence for sentence in sentences if not (shown and "Let:" in sentence)]
    return sentences if run.invalid_verdict and not shown else sentences[1:]


def _rests_on(run: RunFiles) -> list[str]:
    decided = sum(int(check.get("operations") or 0) for check in run.checks)
    keys = sum(len(check.get("per_key") or []) for check in run.checks)
    bit = sum(fault.took_effect and fault.recovered for fault in run.faults)
    floors = run.metadata.get("floors") or []
    met = sum(bool(floor.get("met")) for floor in floors)
    promise = run.findings[0].promise if run.findings else "as promised"
    like = ": a single correct machine could have given all answers" if promise == "linearizable" else ""
    said = (
        f"The history is {promise}{like}. It has {format_count(decided, 'operation')} on {format_count(keys, 'key')}."
    )
    said += f" {bit} of {format_count(len(run.faults), 'fault')} took effect and recovered." if run.faults else ""
    return [f"{said} {met} of {format_count(len(floors), 'coverage requirement')} were met."]


def _moment(moment: int | None) -> str:
    return "\N{EN DASH}" if moment is None else f"{moment / SECOND:.3f} s"


def _later(since: int | None, until: int | None) -> str:
    """How long it took from one moment to another."""
    if since is None or until is None:
        return "\N{EN DASH}"
    took = max(0, until - since)
    return f"{took / MILLISECOND:.0f} ms" if took < SECOND else f"{took / SECOND:.2f} s"


def evidence_lines(evidence: dict[str, Any], but: Collection[str] = ()) -> list[str]:
    """Evidence as phrases for people: one a name, values as they were recorded; of many counters the sum."""
    return [
        f"{name.replace('_', ' ')}: {_counted(value) if _are_counters(name, value) else _told(value)}"
        for name, value in evidence.items()
        if name not in but
    ]


def _are_counters(name: str, value: Any) -> bool:
    """Whether numbers by node or link mean an amount, which process ids do not."""
    if not isinstance(value, dict) or len(value) <= MOST_COUNTERS or "pid" in name:
        return False
    return all(isinstance(count, int) and not isinstance(count, bool) for count in value.values())


def _told(value: Any) -> str:
    if isinstance(value, dict):
        return ", ".join(f"{name} {_told(inner)}" for name, inner in value.items())
    if isinstance(value, list):
        return ", ".join(_told(item) for item in value) or "none"
    return value if isinstance(value, str) else shorten(value, 160)


def _counted(counters: dict[str, int]) -> str:
    """Many counters as their sum and the greatest of them."""
    greatest = sorted(counters.items(), key=lambda item: -item[1])[:MOST_COUNTERS]
    named = ", ".join(f"{name} {count:,}" for name, count in greatest if count)
    return f"{sum(counters.values()):,} over {len(counters)}" + (f", most of them {named}" if named else "")


def _figures(run: RunFiles) -> dict[str, Any]:
    """The figures over the charts and the table of latencies below them."""
    if not run.operations:
        return {"figures": [], "latency": []}
    table = operations_table(run.operations)
    gaps = unavailability_table(run)
    summary = summary_table(table, gaps, run)
    values = dict(zip(summary["name"], summary["value"], strict=True))
    shown = [
        ("answered operations per second", values["ok_per_second"], "{:.0f}"),
        ("of all operations answered", values["share_ok"] * 100, "{:.1f} %"),
        ("median latency", values["latency_p50"], "{:.1f} ms"),
        ("99th percentile of latency", values["latency_p99"], "{:.1f} ms"),
        (f"longest time without an answered write{_blamed(run, gaps)}", values["longest_without_ok_write"], "{:.2f} s"),
        (
            "median time until a write was answered after the leader was killed",
            values["unavailable_after_leader_kill_median"],
            "{:.2f} s",
        ),
    ]
    quantiles = latency_table(table, run)
    quantiles = quantiles[(quantiles["f"] == "all") | (quantiles["phase"] == "all")].replace(
        {"f": {"all": "all operations"}, "phase": PHASES}
    )
    for column in ("p50_ms", "p90_ms", "p99_ms", "max_ms"):
        quantiles[column] = quantiles[column].map("{:.2f}".format)
    return {
        "figures": shown,
        "latency": quantiles.to_dict("records"),
    }


def _blamed(run: RunFiles, gaps: pd.DataFrame) -> str:
    """When the longest outage was, how long that is for a Raft node, and the fault during which it began."""
    longest = gaps[gaps["kind"] == "longest"]
    if longest.empty:
        return ""
    since, lasted = float(longest["start_s"].iloc[0]), float(longest["seconds"].iloc[0])
    under = [
        each
        for each in run.faults
        if each.start_ns <= (since + 0.5) * SECOND and (each.end_ns is None or each.end_ns >= since * SECOND)
    ]
    fault = f", during {max(under, key=lambda each: each.start_ns).display_name}" if under else ""
    own = (run.metadata.get("plan") or {}).get("system", BUILTIN) == BUILTIN and not run.imported_from
    timeouts = f", {lasted / ELECTION_TIMEOUT_SECONDS:.1f} election timeouts" if own else ""
    return f": from {since:.1f} s on{timeouts}{fault}"


def _budget(run: RunFiles) -> float:
    """The seconds that each check might take. In the simulator the budget is one of steps."""
    plan = run.metadata.get("plan") or {}
    lasted = float(plan.get("seconds") or 0) + float(run.metadata.get("extended_seconds") or 0)
    seconds = max(float(plan.get("check_seconds") or 0), lasted)
    return 0.0 if run.metadata.get("cluster") == "sim" else seconds / max(1, len(plan.get("workloads") or run.checks))


def _plain(value: Any) -> str:
    if isinstance(value, list) and all(isinstance(item, str) for item in value):
        return ", ".join(value)
    return value if isinstance(value, str) else shorten(value, 200)


def _files(folder: Path) -> list[dict[str, str]]:
    """What lies in the folder, the counterexample's files one by one and first: they are what one wants to send on."""
    found = []
    paths = [*sorted((folder / "counterexample").glob("*"))]
    paths += sorted(folder.iterdir(), key=lambda each: (each.is_dir(), each.name))
    for path in paths:
        if path.suffix == ".new" or path.name in {"counterexample", "report.html"}:
            continue
        size = (
            sum(each.stat().st_size for each in path.rglob("*") if each.is_file())
            if path.is_dir()
            else path.stat().st_size
        )
        name = path.relative_to(folder).as_posix() + ("/" if path.is_dir() else "")
        found.append(
            {
                "name": path_to_text(name),
                "href": quote(os.fsencode(name)),
                "size": f"{max(1, round(size / KIBIBYTE)):,} KiB",
            }
        )
    return found


def _window(run: RunFiles) -> str:
    return render_html_page(
        "window.html",
        "violation",
        scripts=SCRIPTS,
        title=f"Counterexample of {run.folder.name}",
        sentences=explain_outcome(run),
        facts=describe_violation_context(run),
        rows=counterexample_rows(run),
        timeline_data=as_data(timeline(run, core_only=True)),
        command=_repeat_command(run),
    )

"""Compares what a report says with the raw files of its run, without the code that made the report."""

from __future__ import annotations

import html
import json
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.support.harness.report_html import decode_embedded_json, strip_scripts_and_styles
from tests.support.harness.run_file_edits import read_jsonl

Record = dict[str, Any]
MOMENT = re.compile(r'<span class="moment (?P<kind>\w+)" title="(?P<title>[^"]*)">(?P<text>[^<]*)</span>')
TYPE_BY_VERB = {"acknowledged": "ok", "returned": "ok", "refused": "fail", "unknown": "info"}
STATE_BY_ACTION = {"killed": "down", "paused": "paused"}


class RawRun:
    def __init__(self, folder: Path) -> None:
        self.metadata = json.loads((folder / "run.json").read_text())
        self.faults = _read_optional(folder / "faults.jsonl")
        self.cluster = _read_optional(folder / "cluster.jsonl")
        self.completions: dict[int, Record] = {}  # by the index of the invocation
        responders = {line["op"]: line["node"] for line in _read_optional(folder / "responders.jsonl")}
        invocations = {}
        for event in _read_optional(folder / "history.jsonl"):
            if event["type"] == "invoke":
                invocations[event["process"]] = event
            else:
                invocation = invocations.pop(event["process"])
                node = responders.get(event.get("op"), event.get("node", ""))
                self.completions[invocation["i"]] = {**event, "start": invocation["t"], "node": node}

    def list_later_reads(self, read: Record) -> list[Record]:
        fields = ("type", "workload", "f", "key")
        same = [other for other in self.completions.values() if all(other[name] == read[name] for name in fields)]
        return [other for other in same if other["start"] > read["t"] and other["f"] != "txn"]

    def list_faults_that_reached(self, phase: str) -> set[str]:
        return {line["fault"] for line in self.faults if line["phase"] == phase}


def find_false_statements(page: str, folder: Path) -> list[str]:
    run = RawRun(folder)
    markup = strip_scripts_and_styles(page)
    text = html.unescape(re.sub(r"<[^>]+>", "", markup))
    return [
        *_check_counts(text, run),
        *_check_story(text, run),
        *_check_picture(markup, run),
        *_check_headline(markup, run),
        *_check_timeline(page, markup),
        *_check_lanes(page, run),
    ]


def _read_optional(path: Path) -> list[Record]:
    return read_jsonl(path) if path.exists() else []


def _format_time(at_ns: int) -> str:
    return f"{at_ns / 1e9:.3f} s"


def _check_counts(text: str, run: RawRun) -> Iterator[str]:
    confirmed = run.list_faults_that_reached("bitten") & run.list_faults_that_reached("heal-shown")
    for match in re.finditer(r"(\d+) of \d+ (faults? )?took effect and recovered", text):
        if int(match[1]) != len(confirmed - run.list_faults_that_reached("not-reached")):
            yield match[0]
    counts = Counter(event["type"] for event in run.completions.values())
    for match in re.finditer(r"operations ([\d,]+) ok, ([\d,]+) failed", text):
        if match.groups() != (f"{counts['ok']:,}", f"{counts['fail']:,}"):
            yield match[0]
    yield from re.findall(r"cluster 1 (?:\w+ )?nodes", text)
    if "no fault ended" in text and run.list_faults_that_reached("healed"):
        yield "no fault ended"


def _check_story(text: str, run: RawRun) -> Iterator[str]:
    responses = {(_format_time(event["t"]), event["node"], event["type"]) for event in run.completions.values()}
    for match in re.finditer(r"(\d+\.\d{3} s): (\S+) (?:\([^)]*\) )?(acknowledged|returned|refused) (?!to)", text):
        if (match[1], match[2], TYPE_BY_VERB[match[3]]) not in responses:
            yield f"{match[0]}: the history has no such response"
    times_ns = [finding["at_ns"] for finding in run.metadata.get("findings", []) if "at_ns" in finding]
    if "No fault had taken effect" in text and times_ns:
        earlier = [line for line in run.faults if line["phase"] == "bitten" and line["t"] < min(times_ns)]
        yield from (f"{line['fault']} had taken effect" for line in earlier if line["family"] != "compound")
    losses = json.dumps([line["evidence"].get("lost") for line in run.faults if line.get("evidence")])
    for path in re.findall(r"(?:data was lost|lost unsynced data) in `([^`]+)`", text):
        if path not in losses:
            yield f"{path} lost no data"


def _iter_picture_cells(markup: str) -> Iterator[tuple[str, str, str, re.Match[str]]]:
    """Yields the node, caption, time and label of each cell that is not empty."""
    table = markup.partition('<table class="picture"')[2].partition("</table>")[0]
    headings = re.findall(r"<b>([^<]*)</b>([^<]*)</th>", table)
    for node, row in re.findall(r'(?s)scope="row" title="([^"]*)">(.*?)</tr>', table):
        for (caption, time), cell in zip(headings, row.split("<td")[1:], strict=True):
            if moment := MOMENT.search(cell):
                yield node, caption, time or re.findall(r"<small>(.*?)</small>", cell)[0], moment


def _find_response(moment: re.Match[str], run: RawRun) -> Record | None:
    match = re.match(r"event (\d+):", moment["title"])
    return run.completions.get(int(match[1])) if match else None


def _check_picture(markup: str, run: RawRun) -> Iterator[str]:
    elections = {(line["node"], _format_time(line["t"])) for line in run.cluster if line["kind"] == "leader-elected"}
    for node, caption, time, moment in _iter_picture_cells(markup):
        text = html.unescape(moment["text"])
        statement = f"picture: {caption} {text} at {node}, {time}"
        if event := _find_response(moment, run):
            at_ns = event["start"] if event["type"] == "info" else event["t"]
            actual = (event["node"], _format_time(at_ns), event["type"])
            if actual != (node, time, TYPE_BY_VERB.get(caption, event["type"])) or not _is_true_of(text, event):
                yield f"{statement}: the history has {event}"
            if caption == "last read" and any(later["node"] == node for later in run.list_later_reads(event)):
                yield f"{statement}: there is a later one"
        elif moment["kind"] == "election" and (node, time) not in elections:
            yield f"{statement}: there was no such election"
        elif moment["kind"] == "fault" and moment["title"]:
            times = [line["t"] / 1e9 for line in run.faults if moment["title"].startswith(f"{line['fault']}: ")]
            if not times or not min(times) - 0.01 <= float(time.removesuffix(" s")) <= max(times) + 0.01:
                yield f"{statement}: the fault was not active"


def _is_true_of(text: str, event: Record) -> bool:
    if event["f"] == "txn":
        return True
    if match := re.fullmatch(r"(has|lacks|\d+ times) (\d+)", text):
        count = event["value"].count(int(match[2]))
        return match[1] == {0: "lacks", 1: "has"}.get(count, f"{count} times")
    if text == "nil":
        return event["value"] is None
    return not text.isdigit() or event["value"] == int(text)


def _check_headline(markup: str, run: RawRun) -> Iterator[str]:
    headline = re.sub(r"<[^>]+>", "", markup.partition("<h1>")[2].partition("</h1>")[0]).strip().lower()
    is_loss, is_stale = (headline.startswith(word) and " or " not in headline for word in ("lost", "stale"))
    for node, caption, _, moment in _iter_picture_cells(markup):
        if is_loss and caption == "last read" and moment["kind"] == "good":
            event = _find_response(moment, run)
            if event and event.get("final"):
                yield f"{headline}, but {node} has it at the end"
        if caption == "last good" and moment["text"].startswith("lacks") and (is_loss or is_stale):
            yield f"{headline}, but the last good response lacks it"
        if caption == "seen later" and "no later read has it" in markup.lower():
            yield f"no later read has it, but {node} returned it"
    if is_loss and re.search(r'<b>durability</b>[^\n]*\s*<td><span class="mark good"', markup):
        yield f"{headline}, but durability was kept"
    if is_loss and "a stale read" in markup.partition('<section id="what">')[2].partition("</section>")[0]:
        yield f"{headline}, but the counterexample is called a stale read"


def _check_timeline(page: str, markup: str) -> Iterator[str]:
    times_us = [float(time[:-2]) * 1e6 for *_, time, moment in _iter_picture_cells(markup) if moment["kind"] == "wrong"]
    if times_us:
        start_us, end_us = decode_embedded_json(page, "timeline-data")["initialView"]
        if not any(start_us <= time_us <= end_us for time_us in times_us):
            yield "the timeline does not open on the violation"


def _check_lanes(page: str, run: RawRun) -> Iterator[str]:
    if 'id="violation-steps"' not in page:
        return
    actions = sorted((line for line in run.faults if "action" in line.get("evidence", {})), key=lambda line: line["t"])
    for step in decode_embedded_json(page, "violation-steps"):
        for node in step["nodes"] if step["kind"] in {"log", "client"} else []:
            own = [line for line in actions if node["id"] in line["evidence"]["nodes"] and line["t"] <= step["atNs"]]
            expected = STATE_BY_ACTION.get(own[-1]["evidence"]["action"]) if own else None
            if expected and node["state"] not in {expected, "down"}:
                yield f"lanes: {node['id']} was {expected} at {_format_time(step['atNs'])}"

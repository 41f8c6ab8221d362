"""JUnit's XML over a campaign, which most build servers read.

Each run is a test case whose name stays the same every night, or a server would take it for a new test. So runs with fresh seeds, and blocks of seeds, are one
case for their cell.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from xml.etree import ElementTree as ET

from splitbrain.checker.printable import escape_controls
from splitbrain.harness.analysis.legacy import load_stored_findings
from splitbrain.harness.campaigns.aggregate import CellTally
from splitbrain.harness.campaigns.failure_groups import KNOWN
from splitbrain.harness.campaigns.jobs import reasons_of
from splitbrain.harness.campaigns.matrix import Cell
from splitbrain.harness.campaigns.report import CampaignReport
from splitbrain.harness.config.plan import describe_non_default_fields
from splitbrain.harness.failures.replay import repeat_command
from splitbrain.harness.util.text import format_count

# What XML 1.0 cannot hold, not even escaped.
FORBIDDEN = re.compile("[^\t\n\r -\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")


def render_junit(night: CampaignReport) -> str:
    """The campaign as one test suite: a new violation is a failure, what proved nothing an error, a known violation is skipped.

    No two cases have the same name, since their cells differ: GitLab ignores the second of two.
    """
    suite = ET.Element("testsuite")
    suite.extend(_cases(night))
    counts = {
        "name": night.metadata.campaign,
        "tests": str(len(suite)),
        "failures": str(len(suite.findall("*/failure"))),
        "errors": str(len(suite.findall("*/error"))),
        "skipped": str(len(suite.findall("*/skipped"))),
        "time": f"{sum(float(case.get('time', 0)) for case in suite):.3f}",
    }
    suite.attrib.update(counts, timestamp=night.metadata.began.replace(" ", "T"))
    whole = ET.Element("testsuites", counts)
    whole.append(suite)
    ET.indent(whole)
    text: str = ET.tostring(whole, encoding="unicode")
    return f'<?xml version="1.0" encoding="utf-8"?>\n{text}\n'


def _cases(night: CampaignReport) -> Iterator[ET.Element]:
    """One for each run with a seed that the campaign's file names, and one for each cell of others."""
    for place, (cell, tally) in enumerate(zip(night.metadata.cells, night.results.tallies, strict=True)):
        if cell.in_memory or cell.fresh:
            if tally.runs:
                yield _of_cell(night, place, tally)
            continue
        known = night.expected(place)
        for record in night.results.records_by_cell[place]:
            failures = reasons_of(load_stored_findings(record))
            new = [
                reason for name, reason in failures.items() if night.results.qualify_signature(place, name) not in known
            ]
            command = repeat_command(cell.plan, Path(record.run), record.command) if record.run else record.command
            said = [*dict.fromkeys([*new, *record.reasons]), f"run: {record.run}", f"again: {command}"]
            outcome = KNOWN if failures and not new else record.outcome
            yield _case(night, cell, f"seed {record.seed}", record.wall_seconds, outcome, said)
    for cell, found in ((each.cell, each.found) for each in night.comparisons):
        yield _case(night, cell, f"against {found.a}", found.wall_seconds, found.outcome, [found.message])


def _of_cell(night: CampaignReport, place: int, tally: CellTally) -> ET.Element:
    cell = night.metadata.cells[place]
    known = night.expected(place) & tally.violations.keys()
    outcome = tally.outcome(cell, known)
    violations = tally.violations.most_common()
    # What decided the outcome comes first: what is new, then what proved nothing.
    counts = [each for each in violations if each[0] not in known] + tally.no_result_reasons.most_common()
    counts += [each for each in violations if each[0] in known]
    said = [f"{format_count(count, 'run')}: {what}" for what, count in counts]
    examples = [strain.example for strain in night.results.buckets.values() if strain.cell == place]
    said += [f"again: {example.command}" for example in examples if example.command]
    seeds = "fresh seeds" if cell.fresh else f"seeds {cell.plan.seed}..{cell.plan.seed + cell.count - 1}"
    return _case(night, cell, seeds, tally.wall_seconds, KNOWN if outcome == "pass" and known else outcome, said)


def _case(
    night: CampaignReport, cell: Cell, seeds: str, seconds: float, outcome: str, said: Sequence[str]
) -> ET.Element:
    """One test case. `outcome`: that of a run, or `known` for a violation that is expected."""
    plan, kept = cell.plan, " regression" if cell.regression else ""
    name = (
        f"{'+'.join(plan.workloads)} {'+'.join(plan.faults) or 'none'} {seeds}{describe_non_default_fields(plan)}{kept}"
    )
    classname = f"{night.metadata.campaign}.{plan.cluster}.{plan.target_name}"
    case = ET.Element("testcase", classname=_clean(classname), name=_clean(name), time=f"{seconds:.3f}")
    if outcome == KNOWN:
        ET.SubElement(case, "skipped", message=_clean(said[0]))
    elif outcome != "pass":
        tag = "failure" if outcome == "violation" else "error"
        ET.SubElement(case, tag, type=outcome, message=_clean(said[0])).text = _clean("\n".join(said))
    return case


def _clean(text: str) -> str:
    """Escapes control characters, some of which XML allows, and replaces what XML cannot hold."""
    return FORBIDDEN.sub("\N{REPLACEMENT CHARACTER}", escape_controls(text))

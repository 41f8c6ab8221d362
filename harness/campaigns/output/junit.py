"""Renders the results of a campaign (a matrix of test runs) as JUnit XML, which most CI servers can display.

Normally each run is one test case, with its seed in the name.

Some tests get new seeds in every campaign. CI servers track a test by its name, so each new seed would look like a new
test. To avoid that, all runs of such a test form a single test case. Seeds that are simulated in batches are combined
in the same way.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from xml.etree import ElementTree as ET

from splitbrain.checker.terminal_escaping import escape_control_characters
from splitbrain.harness.campaigns.campaign_outcome import CampaignReport
from splitbrain.harness.campaigns.failure_groups import advise_on_unexplained
from splitbrain.harness.campaigns.jobs import format_failures
from splitbrain.harness.campaigns.matrix import Cell, has_chosen_workloads, has_named_workloads
from splitbrain.harness.campaigns.sightings import GroupStatus, TargetSighting, are_unexplained
from splitbrain.harness.config.rerun_command import format_non_default_settings_as_suffix
from splitbrain.harness.config.spec import CHAOS
from splitbrain.harness.diagnosis.failure import name_failure
from splitbrain.harness.diagnosis.findings import worst_outcome
from splitbrain.harness.diagnosis.signatures import select_failures
from splitbrain.harness.failures.replay import format_command_to_repeat_run
from splitbrain.harness.outcome import Outcome
from splitbrain.harness.runner.classification import has_tested_anything, judge_failure
from splitbrain.harness.util.text import format_count

# XML 1.0 cannot contain these characters, not even in escaped form.
INVALID_XML_CHARACTERS = re.compile("[^\t\n\r -\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")


def render_junit(report: CampaignReport) -> str:
    """Renders the campaign as a JUnit XML test suite.

    A new violation becomes a JUnit `failure`. A new unexplained failure or a run without a verdict becomes an `error`,
    and a known failure is marked as `skipped`. Every test case gets a unique name, because GitLab ignores duplicates.
    """
    suite = ET.Element("testsuite")
    suite.extend(_generate_test_cases(report))
    _number_equal_names(suite)
    attributes = {
        "name": report.metadata.campaign,
        "tests": str(len(suite)),
        "failures": str(len(suite.findall("*/failure"))),
        "errors": str(len(suite.findall("*/error"))),
        "skipped": str(len(suite.findall("*/skipped"))),
        "time": f"{report.duration_seconds:.3f}",
    }
    suite.attrib.update(attributes, timestamp=report.metadata.began.replace(" ", "T"))
    root = ET.Element("testsuites", attributes)
    root.append(suite)
    ET.indent(root)
    text: str = ET.tostring(root, encoding="unicode")
    return f'<?xml version="1.0" encoding="utf-8"?>\n{text}\n'


def _number_equal_names(suite: ET.Element) -> None:
    """Regressions can have the same settings, and scenarios also the same seed."""
    counts: Counter[tuple[str, str]] = Counter()
    for case in suite:
        key = case.attrib["classname"], case.attrib["name"]
        counts[key] += 1
        if counts[key] > 1:
            case.attrib["name"] += f" ({counts[key]})"


def _generate_test_cases(report: CampaignReport) -> Iterator[ET.Element]:
    for cell_index, cell in enumerate(report.metadata.cells):
        if not (cell.in_memory or cell.fresh or cell.recheck):
            yield from _generate_test_case_per_run(report, cell_index)
        elif report.results.tallies[cell_index].run_count:
            yield _make_test_case_for_whole_cell(report, cell_index)
    has_skipped_matrix = report.has_skipped_matrix
    for cell in report.unrun_cells:
        case = _make_test_case(report, cell, "not run", 0)
        message = f"not run: {cell.label}"
        if has_skipped_matrix:
            _add_outcome_element(case, Outcome.INCONCLUSIVE, [message], is_known=False)
        else:
            ET.SubElement(case, "skipped", message=_sanitize_for_xml(message))
        yield case
    yield from _generate_test_case_for_missing_runs(report)
    for rise in report.rises:
        name = _sanitize_for_xml(f"rate of {rise.entry.signature} ({rise.now.setup})")
        case = ET.Element("testcase", classname=report.metadata.campaign, name=name, time="0")
        message = name_failure(rise.describe(), is_unexplained=rise.is_unexplained)
        _add_outcome_element(case, judge_failure(is_unexplained=rise.is_unexplained), [message], is_known=False)
        yield case
    for cell_comparison in report.comparisons:
        comparison = cell_comparison.comparison
        case = _make_test_case(report, cell_comparison.cell, f"against {comparison.a}", comparison.wall_seconds)
        _add_outcome_element(case, comparison.outcome, [comparison.message], is_known=False)
        yield case


def _generate_test_case_for_missing_runs(report: CampaignReport) -> Iterator[ET.Element]:
    case = ET.Element("testcase", classname=report.metadata.campaign, name="all planned runs", time="0")
    errors = [f"no worker can run the cluster {name}" for name in report.missing_clusters]
    if not report.is_complete:
        errors.append("the campaign has not ended")
    missing = [*report.missing_repetitions, *report.early_stops]
    if errors:
        _add_outcome_element(case, Outcome.INCONCLUSIVE, errors + missing, is_known=False)
    elif missing:
        ET.SubElement(case, "skipped", message=_sanitize_for_xml(f"not run: {'; '.join(missing)}"))
    if errors or missing:
        yield case


def _generate_test_case_per_run(report: CampaignReport, cell_index: int) -> Iterator[ET.Element]:
    cell = report.metadata.cells[cell_index]
    has_tested = has_tested_anything(report.results.tallies[cell_index].classes)
    for record in report.results.records_by_cell[cell_index]:
        failing = report.find_failing_sightings(cell_index, record)
        new_reasons = [_add_differences(report, reason, [sighting]) for sighting, reason in failing.items()]
        command = record.command
        if record.run:
            command = format_command_to_repeat_run(cell.plan, Path(record.run), command, record.outcome)
        failures = format_failures(select_failures(record.findings))
        reasons = dict.fromkeys([*new_reasons, *failures.values(), *record.reasons])
        lines = [*reasons, f"run: {record.run}", f"again: {command}"]
        case = _make_test_case(report, cell, f"seed {record.seed}", record.wall_seconds)
        outcomes = [judge_failure(is_unexplained=sighting.failure.is_unexplained) for sighting in failing]
        # A known failure excuses its run, unless no run of the cell has tested anything.
        is_known = bool(failures) and not failing and has_tested
        _add_outcome_element(case, worst_outcome(outcomes or [record.outcome]), lines, is_known=is_known)
        yield case
    for bucket in report.results.buckets.values():
        if bucket.cell == cell_index and bucket.example.is_from_experiment:
            reason = _add_differences(report, bucket.example.reason, bucket.examples)
            lines = [reason, f"run: {bucket.example.run}", f"again: {bucket.example.command}"]
            case = _make_test_case(report, cell, f"experiment {bucket.signature}", 0)
            _add_outcome_element(case, Outcome.VIOLATION, lines, is_known=bucket.status == GroupStatus.KNOWN)
            yield case


def _make_test_case_for_whole_cell(report: CampaignReport, cell_index: int) -> ET.Element:
    cell, tally = report.metadata.cells[cell_index], report.results.tallies[cell_index]
    known_signatures = report.find_known_signatures(cell_index)
    outcome = report.decide_cell(cell_index)
    new_counts = [
        (_add_differences(report, name, report.results.buckets[cell_index, name].examples), count)
        for name, count in tally.failures.most_common()
        if name not in known_signatures
    ]
    known_counts = [(name, count) for name, count in tally.failures.most_common() if name in known_signatures]
    # List new violations and errors before known failures. The first line becomes the test case's short message, so it
    # should say why the test case failed.
    is_known = outcome == Outcome.PASS and bool(known_signatures)
    counts = known_counts if is_known else [*new_counts, *tally.no_result_reasons.most_common(), *known_counts]
    lines = [f"{format_count(count, 'run')}: {description}" for description, count in counts]
    for bucket in report.results.buckets.values():
        if bucket.cell == cell_index and bucket.example.command:
            lines.append(f"again: {bucket.example.command}")
    seeds = "fresh seeds" if cell.fresh else f"seeds {cell.plan.seed}..{cell.plan.seed + cell.count - 1}"
    variant = f"rechecks of {cell.recheck.signature}" if cell.recheck else seeds
    case = _make_test_case(report, cell, variant, tally.wall_seconds)
    _add_outcome_element(case, outcome, lines, is_known=is_known)
    return case


def _add_differences(report: CampaignReport, message: str, sightings: Collection[TargetSighting]) -> str:
    """Says why no mark covers the sightings, and how to mark an unexplained failure."""
    notes = [sighting.describe_difference(report.known) for sighting in sightings]
    if are_unexplained(report.known, sightings):
        signatures = {sighting.failure.signature for sighting in sightings}
        ids = (group.id for group in report.groups if not signatures.isdisjoint(group.signatures))
        notes += [f"unexplained; {advise_on_unexplained(group_id)}" for group_id in ids]
    return " ".join([message, *(f"({note})" for note in dict.fromkeys(notes) if note)])


def _make_test_case(report: CampaignReport, cell: Cell, variant: str, seconds: float) -> ET.Element:
    """Creates a JUnit test case, initially passing. `variant`, such as "seed 3", makes its name unique."""
    plan = cell.plan
    name = f"{'+'.join(plan.faults) or 'none'} {variant}"
    if _has_fixed_workloads(cell):
        name = f"{'+'.join(plan.workloads)} {name}"
    name += format_non_default_settings_as_suffix(plan)
    if cell.regression and not cell.recheck:
        name += " regression"
    classname = f"{report.metadata.campaign}.{plan.cluster}.{plan.target_name}"
    return ET.Element(
        "testcase", classname=_sanitize_for_xml(classname), name=_sanitize_for_xml(name), time=f"{seconds:.3f}"
    )


def _has_fixed_workloads(cell: Cell) -> bool:
    """Otherwise the adapter or chaos chooses them for each run, and they would change a test's name between nights."""
    plan = cell.plan
    return has_named_workloads(plan) if CHAOS in plan.faults and not cell.scenario else has_chosen_workloads(plan)


def _add_outcome_element(case: ET.Element, outcome: Outcome, lines: Sequence[str], *, is_known: bool) -> None:
    """Adds a JUnit `skipped`, `failure` or `error` element to a test case that did not pass.

    `lines[0]` becomes the element's `message` attribute.
    """
    if is_known:
        ET.SubElement(case, "skipped", message=_sanitize_for_xml(f"known failure: {lines[0]}"))
    elif outcome != Outcome.PASS:
        tag = "failure" if outcome == Outcome.VIOLATION else "error"
        element = ET.SubElement(case, tag, type=str(outcome), message=_sanitize_for_xml(lines[0]))
        element.text = _sanitize_for_xml("\n".join(lines))


def _sanitize_for_xml(text: str) -> str:
    """Makes text from a node's output safe to put into XML.

    Control characters become visible escapes, even the ones that XML allows. Any other character that XML forbids
    becomes the Unicode replacement character.
    """
    return INVALID_XML_CHARACTERS.sub("\N{REPLACEMENT CHARACTER}", escape_control_characters(text))

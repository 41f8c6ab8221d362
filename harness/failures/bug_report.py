"""Writes a bug report folder for the maintainers of a store: a scenario, a pytest file, a report and an issue text."""

from __future__ import annotations

import html
import platform
import re
from collections.abc import Iterator
from pathlib import Path

from splitbrain.checker.terminal_escaping import escape_control_characters
from splitbrain.harness.config.load_variation import list_enabled_requests
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.config.spec import ADAPTER_CHECK_SKIPPED_WARNING
from splitbrain.harness.defaults import DEFAULT_BUILD
from splitbrain.harness.diagnosis.conditions import describe_requests
from splitbrain.harness.diagnosis.findings import Finding, find_primary_violation
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.replay import render_html_report_if_missing
from splitbrain.harness.failures.replay_scenario_loader import SCENARIO_FILE
from splitbrain.harness.failures.scenario_paths import encode_portable_scenario, rebase_file_paths
from splitbrain.harness.failures.shrink.passes import replace_scenario_fields
from splitbrain.harness.faults.catalog import describe_fault, explain_fault
from splitbrain.harness.reports.issue_text import describe_store_version, describe_violation
from splitbrain.harness.reports.overview.summary import build_overview
from splitbrain.harness.reports.run_loader import RunFiles, read_run
from splitbrain.harness.reports.text.findings import describe_failure_signature
from splitbrain.harness.run_dir import create_unique_folder
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.files import write_atomically
from splitbrain.harness.util.program_name import PROGRAM_NAME, VERSION
from splitbrain.harness.util.secrets.references import describe_needed_secrets
from splitbrain.harness.util.stats import DEFAULT_RUNS_TO_REPRODUCE, runs_needed_to_reproduce
from splitbrain.harness.util.text import escape_markdown, escape_markdown_prose, format_count, join_with_and

REPORT_FILE = "report.html"
ISSUE_FILE = "issue.md"
MAX_FOLDER_NAME_LENGTH = 60
MAX_LISTED_FAULTS = 3
# Matches the links from an HTML report to other files in its run's folder. A bug report does not include those files,
# so these links are removed.
RELATIVE_LINK_PATTERN = re.compile(r'<a [^>]*href="(?![a-z]+:|#)[^"]*"[^>]*>(.*?)</a>', re.DOTALL)
# Matches a command in an HTML report that replays the run's folder, which a bug report does not include either.
REPLAY_COMMAND_PATTERN = re.compile(rf'(?:(?<=<code>)|(?<=data-copy="))[^<>"]*{PROGRAM_NAME}(?:&#39;)? replay [^<>"]*')
TEST_TEMPLATE = """# {title}
# By hand: {command}


def test_{name}(replay):
{comments}    replay("{scenario}", times={times})
"""


def adapter_folder(plan: Plan) -> Path:
    """Returns the folder of the adapter's file, or the current folder for an adapter that ships with Splitbrain."""
    file = plan.system.partition(":")[0]
    return Path(file).parent if file.endswith(".py") else Path()


def require_no_foreign_files(folder: Path) -> None:
    """Raises `UsageError` if a bug report in this folder would replace anything but the files of an earlier one."""
    marks = {SCENARIO_FILE: '"plan"', REPORT_FILE: "Drawn by Splitbrain", ISSUE_FILE: "**Repeat**"}
    for name, mark in (marks | {f"test_{_name_test(folder)}.py": "\n# By hand: "}).items():
        path = folder / name
        if path.exists() and not (path.is_file() and mark.encode() in path.read_bytes()):
            raise UsageError(f"{path} exists, and Splitbrain has not written it: choose another folder with --out")


def _name_test(folder: Path) -> str:
    return re.sub(r"\W+", "_", folder.resolve().name)


def write_bug_report(scenario: Scenario, failed_run: Path, folder: Path | None) -> Path:
    """Writes the bug report for a scenario, and returns the report's folder.

    `failed_run` is the report's example of the violation. It may have run a larger or smaller version of the scenario.
    If `folder` is None, a new folder is created next to the adapter, and named after the store and the violation.
    """
    run = read_run(failed_run)
    build_option = ""
    if scenario.plan.tested_build.startswith("git:"):
        # The generated regression test must run against the current checkout. If the test were pinned to the failing
        # revision, it would keep failing after the bug is fixed.
        revision = run.stored.tested_build.revision
        build_option = f" --build git:{revision}" if revision else f" --build {scenario.plan.tested_build}"
        scenario = replace_scenario_fields(scenario, plan=scenario.plan.replace_tested_build(DEFAULT_BUILD))
    plan = scenario.plan
    violation = find_primary_violation(run.findings)
    assert violation is not None
    if folder is None:
        folder = create_unique_folder(adapter_folder(plan) / _make_folder_name(plan.target_name, violation))
    folder.mkdir(parents=True, exist_ok=True)

    write_atomically(folder / SCENARIO_FILE, encode_portable_scenario(scenario, folder).decode())
    page = render_html_report_if_missing(failed_run).read_text(encoding="utf-8")
    page = REPLAY_COMMAND_PATTERN.sub(lambda _: html.escape(_format_replay_command(scenario) + build_option), page)
    write_atomically(folder / REPORT_FILE, RELATIVE_LINK_PATTERN.sub(r"\1", page))
    title = _collapse_to_one_line(
        f"{plan.builds_name}: {describe_failure_signature(compute_finding_signature(violation))}"
    )
    _write_pytest_file(folder, title, scenario)

    instructions = f"`{_format_replay_command(scenario)}{build_option}` in this folder"
    if ".py" in plan.system:
        instructions += escape_markdown(f"; its adapter is {rebase_file_paths(plan.system, Path(), folder)}")
    instructions += describe_needed_secrets(plan.options)
    paragraphs = [f"# {escape_markdown(title)}"]
    if overview := build_overview(run):
        paragraphs += describe_violation(run, overview)
    paragraphs += [f"**{label}**: {text}" for label, text in _build_issue_sections(run, scenario, instructions)]
    write_atomically(folder / ISSUE_FILE, "\n\n".join(paragraphs) + "\n")
    return folder


def _make_folder_name(store: str, violation: Finding) -> str:
    """Returns a folder name such as "etcd-lost-update", from the store's name and the type of violation.

    The name is sanitized and shortened, because a violation may be identified by a whole error message from the store.
    """
    name = re.sub(r"[^\w.-]+", "-", f"{store}-{violation.rule or violation.check}")
    return name[:MAX_FOLDER_NAME_LENGTH].rstrip("-.")


def _collapse_to_one_line(text: str) -> str:
    return " ".join(escape_control_characters(text).split())


def _count_replays_needed(scenario: Scenario) -> int:
    failed, tried = scenario.recurrence
    return runs_needed_to_reproduce(failed, tried) if failed else DEFAULT_RUNS_TO_REPRODUCE


def _describe_failure_rate(scenario: Scenario) -> str:
    failed, tried = scenario.recurrence
    if not failed:
        return "It failed, but its failure rate is unknown."
    times = _count_replays_needed(scenario)
    runs = format_count(tried, "run")
    return f"It failed in {failed} of {runs}. By an estimate from that, {times} runs should reproduce it."


def _format_replay_command(scenario: Scenario) -> str:
    times = _count_replays_needed(scenario)
    return f"{PROGRAM_NAME} replay {SCENARIO_FILE} --cluster {scenario.plan.cluster} --times {times}"


def _write_pytest_file(folder: Path, title: str, scenario: Scenario) -> None:
    name = _name_test(folder)
    comment_lines = [*map(_collapse_to_one_line, scenario.summary), _describe_failure_rate(scenario)]
    source = TEST_TEMPLATE.format(
        title=title,
        command=_format_replay_command(scenario),
        name=name,
        comments="".join(f"    # {line}\n" for line in comment_lines),
        scenario=SCENARIO_FILE,
        times=_count_replays_needed(scenario),
    )
    write_atomically(folder / f"test_{name}.py", source)


def _build_issue_sections(run: RunFiles, scenario: Scenario, instructions: str) -> Iterator[tuple[str, str]]:
    """Yields (label, Markdown) for the sections that say how to reproduce the violation."""
    plan = scenario.plan
    yield "When", escape_markdown_prose(f"{_describe_setup(scenario)}. {_describe_failure_rate(scenario)}")
    if explanations := dict.fromkeys(explain_fault(fault.family, fault.kind) for fault in scenario.faults):
        yield "Faults", escape_markdown("; ".join(explanations))
    check = run.stored.adapter_check
    if plan.skip_adapter_check and not (check and check.skipped):  # Else the run says so.
        yield "Caution", ADAPTER_CHECK_SKIPPED_WARNING
    yield "Repeat", instructions
    store = describe_store_version(plan.target_name, run)
    yield "Versions", escape_markdown(f"{store}, Splitbrain {VERSION}, {platform.platform()}")
    yield "More", f"{REPORT_FILE} shows such a run, and the test in this folder fails until the store is repaired"


def _describe_setup(scenario: Scenario) -> str:
    """Describes a test's setup in one phrase: its nodes, clients, faults, duration and randomized store settings."""
    plan = scenario.plan
    if 0 < len(scenario.faults) <= MAX_LISTED_FAULTS:
        faults = join_with_and(
            [f"{fault.family} ({describe_fault(fault, has_leader=plan.has_leader)})" for fault in scenario.faults]
        )
    else:
        faults = format_count(len(scenario.faults), "fault")
    if scenario.round_ns and scenario.faults:
        faults += ", repeated"
    nodes = format_count(plan.nodes, "node")
    if plan.roles:
        nodes += f" ({join_with_and(plan.node_ids)})"
    parts = [nodes, format_count(plan.concurrency, "client"), faults, f"{plan.seconds:g} s"]
    if plan.varied_options:
        parts.append(f"with {join_with_and(plan.varied_options)}")
    if plan.omitted_requests:
        parts.append(f"only {describe_requests(list_enabled_requests(plan))}")
    return ", ".join(parts)

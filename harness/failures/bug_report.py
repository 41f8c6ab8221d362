"""Writes what one sends to whoever can mend a store: a scenario that repeats its failure, a test, a page, and ten lines for a tracker."""

from __future__ import annotations

import platform
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from splitbrain.checker.printable import escape_controls
from splitbrain.harness.adapters.catalog import DEFAULT_BUILD
from splitbrain.harness.analysis.failure_signature import finding_signature
from splitbrain.harness.analysis.findings import Finding
from splitbrain.harness.config.plan import ADAPTER_CHECK_SKIPPED_WARNING, Plan
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.replay import (
    SCENARIO_FILE,
    encode_portable_scenario,
    ensure_report_page,
    rebase_file_paths,
)
from splitbrain.harness.failures.shrink_passes import replace_scenario_fields
from splitbrain.harness.failures.shrink_real import primary_violation
from splitbrain.harness.faults.catalog import describe_fault
from splitbrain.harness.reports.format_findings import describe_signature
from splitbrain.harness.reports.headline import explain_outcome
from splitbrain.harness.reports.rule_descriptions import find_violated_rule
from splitbrain.harness.reports.run_loader import RunFiles, read_run
from splitbrain.harness.run_dir import create_unique_folder
from splitbrain.harness.util.program import PROGRAM_NAME, VERSION
from splitbrain.harness.util.stats import DEFAULT_RUNS_TO_REPRODUCE, runs_needed_to_reproduce
from splitbrain.harness.util.text import escape_markdown, format_count, join_with_and

PAGE, TEXT = "report.html", "issue.md"
MAX_NAME_LENGTH = 60
MOST_FAULTS = 3  # that are named
# To files of the run, which stay behind.
LINK = re.compile(r'<a [^>]*href="(?![a-z]+:|#)[^"]*"[^>]*>(.*?)</a>', re.DOTALL)
TEST = """# {title}
# By hand: {command}


def test_{name}(replay):
{story}    # {rate}
    replay("{scenario}", times={times})
"""


def adapter_folder(plan: Plan) -> Path:
    """The folder of the adapter; of one that ships, where the user is."""
    file = plan.system.partition(":")[0]
    return Path(file).parent if file.endswith(".py") else Path()


def write_bug_report(scenario: Scenario, run: Path, folder: Path | None) -> Path:
    """Writes the folder and returns it. `run`: one in which the scenario failed; `folder` None: beside the adapter, with a name of its own."""
    found, build = read_run(run), ""
    if scenario.plan.build.startswith("git:"):  # who repairs the store tests what is there then
        revision = (found.metadata.get("build") or {}).get("revision")
        build = f" --build {f'git:{revision}' if revision else scenario.plan.build}"
        scenario = replace_scenario_fields(scenario, build=DEFAULT_BUILD)
    plan, store = scenario.plan, scenario.plan.target_name
    cause = primary_violation(found.findings)
    if folder is None:
        folder = create_unique_folder(adapter_folder(plan) / _folder_name(store, cause))
    folder.mkdir(parents=True, exist_ok=True)
    (folder / SCENARIO_FILE).write_bytes(encode_portable_scenario(scenario, folder))
    page = LINK.sub(r"\1", ensure_report_page(run).read_text(encoding="utf-8"))
    (folder / PAGE).write_text(page, encoding="utf-8")
    title = " ".join(escape_controls(describe_signature(f"{store}: {finding_signature(cause)}")).split())
    failed, tried = scenario.recurrence
    times = runs_needed_to_reproduce(failed, tried) if failed else DEFAULT_RUNS_TO_REPRODUCE
    rate = "It failed, and nobody knows how often it does."
    if failed:
        rate = f"It failed in {failed} of {format_count(tried, 'run')}, so that {times} show it in 99 % of all cases."
    command = f"{PROGRAM_NAME} replay {SCENARIO_FILE} --cluster {plan.cluster} --times {times}"
    name = re.sub(r"\W+", "_", folder.resolve().name)
    story = "".join(f"    # {' '.join(escape_controls(line).split())}\n" for line in scenario.summary)
    test = TEST.format(
        title=title, command=command, name=name, story=story, rate=rate, times=times, scenario=SCENARIO_FILE
    )
    (folder / f"test_{name}.py").write_text(test, encoding="utf-8")
    adapter = f"; its adapter is {rebase_file_paths(plan.system, Path(), folder)}" if ".py" in plan.system else ""
    facts = _facts(found, scenario, rate, f"`{command}{build}` in this folder{escape_markdown(adapter)}")
    lines = [f"# {escape_markdown(title)}", *(f"**{what}**: {says}" for what, says in facts)]
    (folder / TEXT).write_text("\n\n".join(lines) + "\n", encoding="utf-8")
    return folder


def _folder_name(store: str, cause: Finding) -> str:
    """Returns a name such as etcd-lost-update. The rule of a finding may be a long error message of the store."""
    name = re.sub(r"[^\w.-]+", "-", f"{store}-{cause.rule or cause.check}")
    return name[:MAX_NAME_LENGTH].rstrip("-.")


def _facts(run: RunFiles, scenario: Scenario, rate: str, repeat: str) -> Iterator[tuple[str, str]]:
    """What somebody has to know who has never seen this store, or Splitbrain."""
    plan, rule = scenario.plan, find_violated_rule(run.findings)
    if rule:
        yield "Promised", escape_markdown(f"{rule.statement} ({rule.source})")
    yield "Happened", escape_markdown(" ".join(explain_outcome(run)[:3]))
    faults = join_with_and(
        [f"{fault.family} ({describe_fault(fault, has_leader=plan.has_leader)})" for fault in scenario.faults]
    )
    faults = faults if 0 < len(scenario.faults) <= MOST_FAULTS else format_count(len(scenario.faults), "fault")
    clients = f"{format_count(plan.nodes, 'node')}, {format_count(plan.concurrency, 'client')}"
    settings = f", with {join_with_and(plan.varied_options)}" if plan.varied_options else ""
    yield "When", escape_markdown(f"{clients}, {faults}, {plan.seconds:g} s{settings}. {rate}")
    if plan.skip_adapter_check:
        yield "Caution", ADAPTER_CHECK_SKIPPED_WARNING
    yield "Repeat", repeat
    facts: dict[str, Any] = {**(run.metadata.get("system") or {}), **(run.metadata.get("build") or {})}
    known = [plan.target_name, *(str(facts[name]) for name in ("version", "revision") if facts.get(name))]
    yield "Versions", escape_markdown(f"{' '.join(known)}, Splitbrain {VERSION}, {platform.platform()}")
    yield "More", f"{PAGE} shows such a run, and the test in this folder fails until the store is repaired"

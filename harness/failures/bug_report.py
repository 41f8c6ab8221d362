"""Writes what one sends to whoever can mend a store: a scenario that repeats its failure, a test, a page, and ten lines for a tracker."""

from __future__ import annotations

import platform
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from splitbrain.checker.printable import escape_controls
from splitbrain.harness.adapters.catalog import USUAL
from splitbrain.harness.analysis.findings import Finding
from splitbrain.harness.analysis.signature import signature
from splitbrain.harness.config.plan import CHECK_SKIPPED, Plan
from splitbrain.harness.driver.scenario import Scenario
from splitbrain.harness.failures.replay import SCENARIO, as_file, page_of, renamed
from splitbrain.harness.failures.shrink_passes import replaced
from splitbrain.harness.failures.shrink_real import cause_of
from splitbrain.harness.faults.catalog import describe
from splitbrain.harness.reports.format_findings import named
from splitbrain.harness.reports.headline import sentences_of
from splitbrain.harness.reports.loader import RunFiles, read_run
from splitbrain.harness.reports.rules import rule_of
from splitbrain.harness.run_dir import new_folder
from splitbrain.harness.util.program import NAME, VERSION
from splitbrain.harness.util.stats import UNMEASURED, runs_to_show
from splitbrain.harness.util.text import counted, joined, markdown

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


def beside(plan: Plan) -> Path:
    """The folder of the adapter; of one that ships, where the user is."""
    file = plan.system.partition(":")[0]
    return Path(file).parent if file.endswith(".py") else Path()


def write_bug_report(scenario: Scenario, run: Path, folder: Path | None) -> Path:
    """Writes the folder and returns it. `run`: one in which the scenario failed; `folder` None: beside the adapter, with a name of its own."""
    found, build = read_run(run), ""
    if scenario.plan.build.startswith("git:"):  # who repairs the store tests what is there then
        revision = (found.run.get("build") or {}).get("revision")
        build = f" --build {f'git:{revision}' if revision else scenario.plan.build}"
        scenario = replaced(scenario, build=USUAL)
    plan, store = scenario.plan, scenario.plan.tested
    cause = cause_of(found.findings)
    if folder is None:
        folder = new_folder(beside(plan) / _folder_name(store, cause))
    folder.mkdir(parents=True, exist_ok=True)
    (folder / SCENARIO).write_bytes(as_file(scenario, folder))
    page = LINK.sub(r"\1", page_of(run).read_text(encoding="utf-8"))
    (folder / PAGE).write_text(page, encoding="utf-8")
    title = " ".join(escape_controls(named(f"{store}: {signature(cause)}")).split())
    failed, tried = scenario.recurs
    times = runs_to_show(failed, tried) if failed else UNMEASURED
    rate = "It failed, and nobody knows how often it does."
    if failed:
        rate = f"It failed in {failed} of {counted(tried, 'run')}, so that {times} show it in 99 % of all cases."
    command = f"{NAME} replay {SCENARIO} --cluster {plan.cluster} --times {times}"
    name = re.sub(r"\W+", "_", folder.resolve().name)
    story = "".join(f"    # {' '.join(escape_controls(line).split())}\n" for line in scenario.story)
    test = TEST.format(title=title, command=command, name=name, story=story, rate=rate, times=times, scenario=SCENARIO)
    (folder / f"test_{name}.py").write_text(test, encoding="utf-8")
    adapter = f"; its adapter is {renamed(plan.system, Path(), folder)}" if ".py" in plan.system else ""
    facts = _facts(found, scenario, rate, f"`{command}{build}` in this folder{markdown(adapter)}")
    lines = [f"# {markdown(title)}", *(f"**{what}**: {says}" for what, says in facts)]
    (folder / TEXT).write_text("\n\n".join(lines) + "\n", encoding="utf-8")
    return folder


def _folder_name(store: str, cause: Finding) -> str:
    """Returns a name such as etcd-lost-update. The rule of a finding may be a long error message of the store."""
    name = re.sub(r"[^\w.-]+", "-", f"{store}-{cause.rule or cause.check}")
    return name[:MAX_NAME_LENGTH].rstrip("-.")


def _facts(run: RunFiles, scenario: Scenario, rate: str, repeat: str) -> Iterator[tuple[str, str]]:
    """What somebody has to know who has never seen this store, or Splitbrain."""
    plan, rule = scenario.plan, rule_of(run.findings)
    if rule:
        yield "Promised", markdown(f"{rule.says} ({rule.source})")
    yield "Happened", markdown(" ".join(sentences_of(run)[:3]))
    faults = joined([f"{fault.family} ({describe(fault, led=plan.led)})" for fault in scenario.faults])
    faults = faults if 0 < len(scenario.faults) <= MOST_FAULTS else counted(len(scenario.faults), "fault")
    clients = f"{counted(plan.nodes, 'node')}, {counted(plan.concurrency, 'client')}"
    settings = f", with {joined(plan.varied_options)}" if plan.varied_options else ""
    yield "When", markdown(f"{clients}, {faults}, {plan.seconds:g} s{settings}. {rate}")
    if plan.skip_adapter_check:
        yield "Caution", CHECK_SKIPPED
    yield "Repeat", repeat
    facts: dict[str, Any] = {**(run.run.get("system") or {}), **(run.run.get("build") or {})}
    known = [plan.tested, *(str(facts[name]) for name in ("version", "revision") if facts.get(name))]
    yield "Versions", markdown(f"{' '.join(known)}, Splitbrain {VERSION}, {platform.platform()}")
    yield "More", f"{PAGE} shows such a run, and the test in this folder fails until the store is repaired"

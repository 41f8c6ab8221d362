"""Words a violation for a store's maintainers, who do not know Splitbrain. explain.md and issue.md share this text."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from splitbrain.checker.terminal_escaping import escape_single_line
from splitbrain.harness.diagnosis.signatures import compute_finding_signature
from splitbrain.harness.nodes.command_file import read_command
from splitbrain.harness.reports.overview.summary import Overview
from splitbrain.harness.reports.run_loader import RunFiles
from splitbrain.harness.reports.text.rules import find_violated_rule
from splitbrain.harness.util.text import escape_markdown, escape_markdown_prose, format_markdown_code

MAX_LINE_LENGTH = 400
# What a finding tells Splitbrain's user to change. Runs store their findings as text, also those of earlier releases.
ADVICE = re.compile(
    r"(^|; )(if .*`\w+( = \w+)?` in (the|its) adapter|a build with (symbols|debug information) would .*"
    r"|.*`triage` can mark .*)$"
)


def describe_violation(run: RunFiles, overview: Overview) -> Iterator[str]:
    """Yields paragraphs of Markdown."""
    if rule := find_violated_rule(run.findings):
        yield format_section("Promised", f"{rule.statement} ({rule.source})")
    details = [f"- {escape_markdown_prose(line)}" for each in overview.details if (line := ADVICE.sub("", each))]
    yield "\n".join([format_section("Happened", overview.headline), *details])
    if overview.opening:
        yield format_section("Before it", " ".join(overview.opening))
    yield from _format_list("Story", [escape_markdown_prose(line) for line in overview.events])
    yield from _format_list("Log", [format_markdown_code(line) for line in overview.log_lines])
    for crash in overview.crashes:
        yield format_section(f"Stack of {escape_markdown(crash.node)}", f"signature {compute_finding_signature(crash)}")
        yield _format_block(crash.stack)
    if overview.story and (event := overview.story.incident.exit_event) and event.get("last_lines"):
        yield format_section("Last output", f"{event['node']} wrote this before its exit.")
        yield _format_block([line[:MAX_LINE_LENGTH] for line in event["last_lines"]])
    for node in [*(overview.story.nodes if overview.story else ()), *run.nodes][:1]:
        if command := read_command(run.folder / "nodes" / node):
            yield format_section("Command line", f"{node} was last started like this.")
            yield _format_block([command])
    for label, lines in (("Conditions", overview.cause), ("Caution", overview.cautions)):
        if lines:
            yield format_section(label, "; ".join(lines))


def describe_store_version(name: str, run: RunFiles) -> str:
    build = run.stored.build
    version = " ".join(str(part) for part in (build.version or run.stored.system.version, build.revision) if part)
    return version if version.lower().startswith(f"{name.lower()} ") else f"{name} {version}".rstrip()


def format_section(label: str, text: str) -> str:
    return f"**{label}**: {escape_markdown_prose(text)}"


def _format_block(lines: Sequence[str]) -> str:
    """Unlike a fence, an indentation cannot be ended by the text."""
    return "\n".join(f"    {escape_single_line(line.expandtabs())}" for line in lines)


def _format_list(label: str, items: Sequence[str]) -> Iterator[str]:
    if items:
        yield "\n".join([f"**{label}**:", *(f"- {item}" for item in items)])

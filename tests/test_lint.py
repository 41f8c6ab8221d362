"""Runs the linter, the import linter and the strict type checker. pyproject.toml has their settings."""

from __future__ import annotations

import re
import subprocess

import pytest

from tests.support.source_tree import ROOT, find_tool_or_skip


def run_in_repository(*command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


def test_linter_reports_no_errors() -> None:
    process = run_in_repository(find_tool_or_skip("ruff"), "check", "--output-format", "concise", ".")
    assert process.returncode == 0, process.stdout + process.stderr


def test_imports_follow_the_layers() -> None:
    process = run_in_repository(find_tool_or_skip("lint-imports"), "--no-cache")
    assert process.returncode == 0, process.stdout + process.stderr


@pytest.mark.slow
def test_strict_type_checker_reports_no_errors() -> None:
    process = run_in_repository(find_tool_or_skip("mypy"))
    assert process.returncode == 0, process.stdout + process.stderr


def test_every_ignored_lint_rule_has_a_reason() -> None:
    """The reason is a comment on the rule's line, or a comment line above a group of rules."""
    text = (ROOT / "pyproject.toml").read_text(encoding="utf-8")
    rules_without_reason = []
    is_in_commented_group = False
    for line in re.search(r"(?ms)^ignore = \[\n(.*?)^\]", text)[1].splitlines():
        if line.strip().startswith("#"):
            is_in_commented_group = True
        elif "#" in line:
            is_in_commented_group = False
        elif not is_in_commented_group:
            rules_without_reason.append(line.strip())
    assert rules_without_reason == []


def test_every_suppression_comment_names_its_rule() -> None:
    search = run_in_repository("git", "grep", "--untracked", "-nE", r"# (noqa|type: ignore)( |$)", "--", "*.py")
    assert [line for line in search.stdout.splitlines() if not line.startswith("tests/test_lint.py")] == []

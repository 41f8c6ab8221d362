"""Tests the Markdown that explain.md and issue.md share."""

import pytest

from splitbrain.harness.reports.issue_text import format_section
from splitbrain.harness.reports.run_report import _build_issue_variables
from tests.support.harness.recorded_faults import make_run


@pytest.mark.parametrize(
    "text, markdown",
    [
        ("creating `snap/*.snap` (`wal`), *", r"creating `snap/*.snap` (`wal`), \*"),
        ("`<b>` ``a` `b`` \\`c`", r"\`\<b>\` \`\`a\` \`b\`\` \\\`c\`"),
    ],
)
def test_only_plain_names_stay_code(text, markdown):
    assert format_section("Cause", text) == f"**Cause**: {markdown}"


@pytest.mark.parametrize("version, text", [("0.3", "ckv 0.3"), ("CKV 0.3", "CKV 0.3"), ("ckvd 3", "ckv ckvd 3")])
def test_store_is_named_once(version, text):
    run = make_run()
    run.metadata["build"] = {"name": "ckv", "version": version}
    assert _build_issue_variables(run, None)["store"] == text

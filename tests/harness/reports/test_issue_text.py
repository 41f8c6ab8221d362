"""Tests the Markdown that explain.md and issue.md share."""

import msgspec
import pytest

from splitbrain.harness.nodes.command_file import write_command
from splitbrain.harness.reports.issue_text import format_section
from splitbrain.harness.reports.run_report import _build_issue_variables, write_counterexample
from splitbrain.harness.reports.stored_run import StoredBuild
from tests.support.harness.black_box_run import STALE_READ_AT_N1, write_black_box_run
from tests.support.harness.recorded_faults import make_run
from tests.support.harness.run_file_edits import update_json_file
from tests.support.harness.scripted_run import ScriptedRun


@pytest.mark.parametrize(
    "text, markdown",
    [
        ("creating `snap/*.snap` (`wal`), *", r"creating `snap/*.snap` (`wal`), \*"),
        ("`wal` of @ann, see #12", "`wal` of `@ann`, see `#12`"),
        ("`<b>` ``a` `b`` \\`c`", r"\`\<b>\` \`\`a\` \`b\`\` \\\`c\`"),
    ],
)
def test_only_plain_names_stay_code(text, markdown):
    assert format_section("Cause", text) == f"**Cause**: {markdown}"


@pytest.mark.parametrize("version, text", [("0.3", "ckv 0.3"), ("CKV 0.3", "CKV 0.3"), ("ckvd 3", "ckv ckvd 3")])
def test_store_is_named_once(version, text):
    run = make_run()
    run.stored.build = StoredBuild(name="ckv", version=version)
    assert _build_issue_variables(run, None)["store"] == text


@pytest.mark.parametrize("exits", [True, False])
def test_report_of_a_crash_has_both_values_and_the_command_line_but_no_advice(tmp_path, exits):
    panic = "thread 'main' panicked at src/a.rs:1:2:\nassertion `left == right` failed\n  left: 41\n right: 97\n"
    run = ScriptedRun(tmp_path)
    if exits:
        run.exit_node("n1", 1, panic, crashed=True, code=101)
    else:
        run.write_output("n1", 1, panic)
    folder = write_black_box_run(tmp_path, STALE_READ_AT_N1)
    update_json_file(folder / "run.json", findings=msgspec.to_builtins(run.analyze_findings()))
    node_folder = folder / "nodes/n1"
    node_folder.mkdir(parents=True, exist_ok=True)
    write_command(
        node_folder,
        ["kv", f"--dir={node_folder}/data", "--password", "hunter22", "--token=a hunter23", "-a", "hunter24!"],
    )
    text = (write_counterexample(folder) / "explain.md").read_text()
    assert all(part in text for part in ("left: 41", "right: 97", "kv --dir=nodes/n1/data --password"))
    assert not any(part in text for part in ("log_ignore", "hunter2"))

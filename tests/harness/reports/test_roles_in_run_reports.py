"""Tests that a run's report keeps the leaders of roles apart, explains violations across roles, and lists the roles."""

from __future__ import annotations

import re

import msgspec
import pandas as pd
import pytest

from splitbrain.harness.commands import show
from splitbrain.harness.commands.declarations.show import ShowArgs
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.reports.animation.chapters import build_step_by_step_animation
from splitbrain.harness.reports.animation.page import write_run_animation_page
from splitbrain.harness.reports.causes.story import tell_story
from splitbrain.harness.reports.counterexample import describe_faults_and_leader_at_violation
from splitbrain.harness.reports.run_loader import list_elections, read_run
from splitbrain.harness.reports.run_report import render_report, write_report
from splitbrain.harness.reports.tables import list_write_outages
from splitbrain.harness.reports.text.outcome import explain_outcome
from splitbrain.harness.topology import RoleLayout
from splitbrain.harness.util.units import SECOND
from tests.support.harness.black_box_run import STALE_READ_AT_N1, write_black_box_run
from tests.support.harness.browser_page import BrowserPage
from tests.support.harness.report_html import extract_banner, extract_section
from tests.support.harness.role_samples import SHARDS, WEB_SERVICE, cut_between, make_stale_read, write_run_with_roles
from tests.support.harness.run_file_edits import update_json_file

# The east shard reaches a higher term than the west shard, whose first leader stays in office.
FAILOVER_IN_EAST = [(0, "west1", 1), (0, "east1", 1), (2.5, "east2", 2)]
FAILOVERS_IN_BOTH = [(0, "west1", 1), (0, "east1", 1), (1.5, "east2", 2), (2.0, "east3", 3), (2.5, "west2", 2)]


def read_sharded_run(folder, elections, operations=None, **options):
    operations = operations or make_stale_read("west2", "west1")
    return read_run(write_run_with_roles(folder, SHARDS, operations, elections, **options))


def explain_web_service_run(folder, *faults):
    run = write_run_with_roles(folder, WEB_SERVICE, make_stale_read("app2", "app1"), faults=faults)
    return tell_story(read_run(run)).lines


def test_election_ends_only_the_leadership_in_its_own_role(tmp_path):
    run = read_sharded_run(tmp_path, FAILOVER_IN_EAST)
    ends = [(election.node, election.end_ns) for election in list_elections(run)]
    assert ends == [("west1", None), ("east1", 2.5 * SECOND), ("east2", None)]


def test_leader_is_not_deposed_by_an_election_in_another_shard(tmp_path):
    run = read_sharded_run(tmp_path, FAILOVER_IN_EAST)
    assert "west1 (leader) returned 1" in " ".join(tell_story(run).lines)
    last_step = build_step_by_step_animation(run).chapters[0].steps[-1]
    roles = {node.id: node.role for node in last_step.nodes if node.role != "follower"}
    assert roles == {"west1": "leader", "east1": "deposed", "east2": "leader"}


@pytest.mark.parametrize("term, words", [(2, "a lower"), (3, "the same")])
def test_node_that_leads_again_without_a_higher_term_is_not_called_deposed(tmp_path, term, words):
    run = read_sharded_run(tmp_path, [(0, "west1", 1), (1.5, "west2", 3), (2.5, "west1", term)])
    assert f"west1 (seen as leader after west2, but in {words} term)" in " ".join(tell_story(run).lines)


def test_successor_is_found_although_another_shard_has_a_higher_term(tmp_path):
    run = read_sharded_run(tmp_path, FAILOVERS_IN_BOTH)
    assert "west1 (deposed; west2 had become leader by 2.500 s)" in " ".join(tell_story(run).lines)
    assert [(fact.name, fact.description) for fact in describe_faults_and_leader_at_violation(run)[1:]] == [
        ("Leader of west", "west2, elected at 2.500 s"),
        ("Leader of east", "east3, elected at 2.000 s"),
    ]


def test_lost_write_names_the_new_leader_of_its_own_shard(tmp_path):
    lost_write = [
        (1.0, 1.01, "write", 1, 1, "west1"),
        (2.0, 2.01, "write", 2, 2, "west1"),
        (5.0, 5.01, "read", None, 1, "west2"),
        (5.1, 5.11, "read", None, 1, "west3"),
    ]
    run = read_sharded_run(tmp_path, [*FAILOVER_IN_EAST, (3.01, "west2", 2)], lost_write)
    assert "west2 (had become leader by 3.010 s)" in " ".join(tell_story(run).lines)


def test_outage_after_a_leader_kill_does_not_end_with_a_write_in_another_shard(tmp_path):
    operations = [*make_stale_read("west2", "west1"), (2.1, 2.11, "write", 3, 3, "east2")]
    kill = ("kill", "kill", {"nodes": ["west1"]}, 2.0, 2.9)
    elections = [(0, "west1", 1), (0, "east1", 1), (1.5, "east2", 2)]
    table = pd.DataFrame(list_write_outages(read_sharded_run(tmp_path, elections, operations, faults=[kill])))
    assert table[table["kind"] == "leader-kill"][["node", "end_s"]].to_numpy().tolist() == [["west1", 3.01]]


@pytest.mark.parametrize(
    "peers, expected",
    [
        (["west2", "west3"], ["3.110 s: wrong response: west1 returned 1 while cut off from west2 and west3."]),
        (["west2", "east1", "east2", "east3"], []),
    ],
)
def test_majority_is_counted_within_the_shard(tmp_path, peers, expected):
    partition = ("partition", "isolate", cut_between(["west1"], peers), 2.0, 4.0)
    causes = tell_story(read_sharded_run(tmp_path, [], faults=[partition])).lines
    assert [cause for cause in causes if "while cut off" in cause] == expected


def test_partition_from_a_backend_is_named(tmp_path):
    partition = ("partition", "between", cut_between(["app2"], ["cache", "worker"]), 2.0, 3.05)
    assert "3.010 s: app2 acknowledged write 2 while cut off from cache." in explain_web_service_run(
        tmp_path, partition
    )


def test_partition_between_web_servers_is_not_blamed(tmp_path):
    partition = ("partition", "between", cut_between(["app2"], ["app1"]), 2.0, 3.05)
    assert "while cut off" not in " ".join(explain_web_service_run(tmp_path, partition))


@pytest.mark.parametrize(
    "nodes, start, expected",
    [
        (["db"], 3.02, "At 3.020 s, 10 ms after the acknowledgement, db was killed"),
        (["db", "cache"], 3.02, "At 3.020 s, 10 ms after the acknowledgement, cache and db were killed"),
        (["db"], 1.5, "No fault hit the nodes involved"),
        (["worker"], 3.02, "No fault hit the nodes involved"),
    ],
)
def test_kill_of_a_backend_is_named_if_it_followed_the_missing_write(tmp_path, nodes, start, expected):
    kill = ("kill", "kill", {"nodes": nodes}, start, start + 0.05)
    assert explain_web_service_run(tmp_path, kill)[0].startswith(expected)


@pytest.mark.parametrize("details", ["", "\ndb, which had restarted, logged an error"])
def test_name_of_a_node_is_not_capitalized(tmp_path, details):
    folder = write_run_with_roles(tmp_path, WEB_SERVICE, make_stale_read("app2", "app1"))
    finding = Finding(Outcome.VIOLATION, Check.EXIT, node="db", evidence=f"db died (exit 1){details}")
    update_json_file(folder / "run.json", findings=[finding])
    assert {sentence[:2] for sentence in explain_outcome(read_run(folder))} == {"db"}


def write_passing_web_service_run(folder):
    write_run_with_roles(folder, WEB_SERVICE, make_stale_read("app2", "app1")[:2])
    counts = {"db": (2, 1), "cache": (0, 3), "worker": (0, 0), "app": (1, 1)}
    faults_by_role = {role: {"kill": kills, "pause": pauses} for role, (kills, pauses) in counts.items()}
    update_json_file(folder / "run.json", outcome="pass", reasons=["linearizable"], faults_by_role=faults_by_role)
    return folder


def extract_text(html):
    return " ".join(re.sub(r"<[^>]*>", " ", html).split())


def test_pass_lists_the_roles_and_names_those_never_hit(tmp_path):
    page = render_report(write_passing_web_service_run(tmp_path))
    assert "Never hit : cache, by kill faults; worker, by any fault." in extract_text(extract_banner(page))
    assert extract_text(extract_section(page, "roles")).endswith(
        "Role Nodes kill pause db db 2 1 cache not durable cache 0 3 worker worker 0 0"
        " app serves clients, at most 1 down app1, app2 1 1"
    )


def test_show_names_the_roles_that_a_pass_never_hit(tmp_path, capsys):
    show.print_saved_run_summary(ShowArgs(str(write_passing_web_service_run(tmp_path))))
    assert "never hit cache, by kill faults worker, by any fault" in " ".join(capsys.readouterr().out.split())


def test_run_without_roles_has_no_table_of_roles(tmp_path):
    assert "#roles" not in render_report(write_black_box_run(tmp_path, STALE_READ_AT_N1))


def test_damaged_roles_in_run_json_are_a_decode_error(tmp_path):
    folder = write_passing_web_service_run(tmp_path)
    update_json_file(folder / "run.json", plan={"roles": [{"name": "db"}]})
    with pytest.raises(msgspec.DecodeError, match="nodes"):
        read_run(folder)


RECORD_TIMELINE_TEXTS_JS = """() => new Promise((resolve) => {
  const texts = [];
  const context = document.querySelector("canvas.lanes").getContext("2d");
  context.fillText = (text) => texts.push(text);
  document.querySelector("canvas.lanes").dispatchEvent(new KeyboardEvent("keydown", { key: "-", bubbles: true }));
  requestAnimationFrame(() => requestAnimationFrame(() => resolve(texts)));
})"""


@pytest.mark.thorough
@pytest.mark.browser
@pytest.mark.slow
def test_timeline_has_a_leader_row_for_each_shard_and_deposes_no_leader_of_another(browser, tmp_path):
    elections = [(0, "west1", 1), (0, "east2", 2), (2.5, "east2", 3)]
    folder = write_run_with_roles(tmp_path, SHARDS, make_stale_read("west2", "west1"), elections)
    opened = BrowserPage(browser, write_report(folder))
    opened.save_screenshots("report-shards")
    texts = opened.page.evaluate(RECORD_TIMELINE_TEXTS_JS)
    labels = texts[texts.index("leader of west") :][:8]
    assert labels == ["leader of west", *SHARDS[0].nodes, "leader of east", *SHARDS[1].nodes]
    assert sum(text.startswith("deposed") for text in texts) == 1  # This is the first term of east2.
    assert opened.console_messages == []


@pytest.mark.browser
@pytest.mark.thorough
@pytest.mark.parametrize("width", [1400, 700])
def test_pages_stay_readable_with_long_names(browser, tmp_path, width):
    names = [f"{'inventory-service-' * 2}europe-{shard}" for shard in ("west", "east")]
    roles = [RoleLayout(name, (f"{name}-1", f"{name}-2", f"{name}-3"), 7000, has_leader=True) for name in names]
    old_leader, new_leader, follower = roles[0].nodes
    partition = ("partition", "isolate-leader", cut_between([old_leader], [new_leader, follower]), 2.0, 4.0)
    elections = [(0, old_leader, 1), (0, roles[1].nodes[0], 1), (2.5, new_leader, 2)]
    operations = make_stale_read(new_leader, old_leader)
    folder = write_run_with_roles(tmp_path, roles, operations, elections, faults=[partition], logs={})
    for name, path in ("visualiser", write_run_animation_page(folder)), ("report", write_report(folder)):
        opened = BrowserPage(browser, path, width=width)
        opened.save_screenshots(f"{name}-long-names-{width}")
        assert opened.measure_content_width() <= width
        assert opened.page.locator(".diagram .text").first.bounding_box()["width"] > width / 3
        assert opened.find_accessibility_violations() == []
        assert opened.console_messages == []
    node_labels = [text for text in opened.page.evaluate(RECORD_TIMELINE_TEXTS_JS) if text.startswith("inventory")]
    assert [label[-1] for label in node_labels[-6:]] == list("123123")

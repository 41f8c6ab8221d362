"""Tests the page of a failure: what it says in each state, and that its links hold."""

import os
import re
import shutil
from pathlib import Path
from urllib.parse import unquote

import pytest

from splitbrain.harness.campaigns.config import Retention
from splitbrain.harness.campaigns.output.writer import write_campaign_outputs
from splitbrain.harness.campaigns.retention import delete_expired_runs
from splitbrain.harness.commands.declarations.triage import TriageArgs
from splitbrain.harness.commands.triage import list_or_mark_campaign_failures
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.progress import SilentProgress
from splitbrain.harness.web.app import create_results_app
from tests.support.harness.scripted_nights import COMMIT_A, COMMIT_B, COMMIT_C, convert_to_release_1_2, play_night
from tests.support.harness.web_server import serve_in_thread
from tests.support.source_tree import ROOT


def find_page(folder):
    (page,) = folder.glob("results/*+failures/*.html")
    return page


def read_title(folder):
    return re.search("<title>(.*?):", find_page(folder).read_text())[1]


def list_links(text):
    return [unquote(link) for link in re.findall(r'<a href="([^"#]+)', text)]


def test_page_follows_its_failure_through_nights_and_marks(tmp_path):
    def mark(**marks):
        list_or_mark_campaign_failures(TriageArgs(results=str(tmp_path / "results"), **marks))

    titles = []
    for step in (
        lambda: play_night(tmp_path, COMMIT_A, 3),
        lambda: play_night(tmp_path, COMMIT_A, 3),
        lambda: mark(known_="all"),
        lambda: play_night(tmp_path, COMMIT_B, runs=2),
        lambda: play_night(tmp_path, COMMIT_B, runs=8),
        lambda: mark(fixed=find_page(tmp_path).stem),
        lambda: play_night(tmp_path, COMMIT_C, 1),
    ):
        step()
        titles.append(read_title(tmp_path))
    assert titles == ["New", "Still there", "Known", "Not seen", "Gone", "Fixed", "Back after a fix"]


def test_triage_renews_the_page_after_the_marks_were_edited(tmp_path):
    play_night(tmp_path, COMMIT_A, 3)
    list_or_mark_campaign_failures(TriageArgs(results=str(tmp_path / "results"), known_="all"))
    (tmp_path / "known.toml").write_text("")
    os.utime(find_page(tmp_path), (0, 0))
    list_or_mark_campaign_failures(TriageArgs(results=str(tmp_path / "results")))
    assert read_title(tmp_path) == "New"


def test_triage_says_in_which_night_to_mark_a_failure_that_tonight_lacked(tmp_path):
    first = play_night(tmp_path, COMMIT_A, 1)
    play_night(tmp_path, COMMIT_B)
    results, failure_id = str(tmp_path / "results"), find_page(tmp_path).stem
    with pytest.raises(UsageError, match=f"triage {first.folder.name} --known {failure_id}"):
        list_or_mark_campaign_failures(TriageArgs(results=results, known_=failure_id))
    list_or_mark_campaign_failures(TriageArgs(first.folder.name, results=results, known_=failure_id))
    assert "Marked as known" in find_page(tmp_path).read_text()


def test_links_survive_the_deletion_of_runs_and_work_in_serve(tmp_path):
    first = play_night(tmp_path, COMMIT_A, 3)
    shutil.copytree(ROOT / "results/sample", first.groups[0].best_bucket.example.run, dirs_exist_ok=True)
    write_campaign_outputs(first)
    later = play_night(tmp_path, COMMIT_B, runs=2)
    delete_expired_runs(later, Retention(gigabytes=1e-9), SilentProgress())
    page = find_page(tmp_path)
    links = list_links(page.read_text())
    assert any(link.endswith("report.html") for link in links)
    assert [link for link in links if not (page.parent / link).exists()] == []
    assert f"../{page.parent.name}/{page.name}" in list_links((later.folder / "index.html").read_text())

    with serve_in_thread(create_results_app(tmp_path / "results")) as client:
        (served,) = (link for link in list_links(client.get("/nights").text) if "failures" in link)
        assert client.get(served).text == page.read_text()


@pytest.mark.parametrize("failures, title", [(3, "Still there"), (0, "Gone")])
def test_night_of_an_earlier_release_is_part_of_the_life(tmp_path, failures, title):
    old = play_night(tmp_path, COMMIT_A, 5).folder
    convert_to_release_1_2(old)
    summary = Path(old, "findings.json")
    summary.write_text(summary.read_text().replace("sighting_counts", "unknown"))
    play_night(tmp_path, COMMIT_B, failures)
    assert read_title(tmp_path) == title

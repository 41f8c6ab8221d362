"""Runs the commands of the recipes in campaigns/ci/ in a shell, with a stand-in for Splitbrain."""

import re
import subprocess

import pytest

from tests.support.source_tree import ROOT


def run_recipe(folder, command, program, script):
    (folder / program).parent.mkdir(exist_ok=True)
    (folder / program).write_text(f"#!/bin/sh\n{script}\n")
    (folder / program).chmod(0o755)
    (folder / "step.sh").write_text(f"{command}\n")
    return subprocess.check_output(["bash", "step.sh"], cwd=folder, stderr=subprocess.STDOUT, text=True).split()


@pytest.mark.parametrize(
    "pull_status, status, mail", [(0, 0, []), (0, 1, ["pull", "progress", "verdict"]), (1, 0, ["pull"])]
)
def test_cron_updates_the_store_and_mails_only_after_a_failure(tmp_path, pull_status, status, mail):
    (tmp_path / "results").mkdir()
    command = f'git() {{ echo "$3"; return {pull_status}; }}\n'
    command += (ROOT / "campaigns/ci/crontab").read_text().partition("&&")[2]
    assert run_recipe(tmp_path, command, "splitbrain", f"echo progress >&2; echo verdict; exit {status}") == mail


def test_campaign_is_the_process_that_github_signals(tmp_path):
    (command,) = re.findall(r"run: (.* campaign .*)", (ROOT / "campaigns/ci/github.yml").read_text())
    shell, campaign = run_recipe(tmp_path, f"echo $$\n{command}", ".splitbrain/splitbrain", "echo $$")
    assert campaign == shell


def test_an_evicted_cache_is_restored_from_the_last_artifact(tmp_path):
    cached = ["a-2027Z/bisected/b.json", "a-2027Z/bisections.json", "a-2027Z/findings.json", ".search/c.json"]
    cached.append("a+failures/run.json")
    for name in (*cached, "a-2027Z/run/findings.json", "a-2027Z/campaign.json", "a+failures/d.html"):
        (tmp_path / "last/results" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "last/results" / name).touch()
    (step,) = re.findall(r"(?s)for night in .*? done\n", (ROOT / "campaigns/ci/github.yml").read_text())
    # The newest run is this one, which has no artifact yet.
    gh = 'case "$2 $3" in list*) echo 9 8 ;; "download 8") tar -C last -czf results.tar.gz results ;; *) exit 1 ;; esac'
    command = f"PATH=$PWD/bin:$PATH RUNNER_TEMP=.\n{step}find results -type f"
    assert set(run_recipe(tmp_path, command, "bin/gh", gh)) == {f"results/{name}" for name in cached}

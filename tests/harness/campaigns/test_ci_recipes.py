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


@pytest.mark.parametrize("status, mail", [(0, []), (1, ["progress", "verdict"])])
def test_cron_mails_only_after_a_failure(tmp_path, status, mail):
    (tmp_path / "results").mkdir()
    command = (ROOT / "campaigns/ci/crontab").read_text().partition("&&")[2]
    assert run_recipe(tmp_path, command, "splitbrain", f"echo progress >&2; echo verdict; exit {status}") == mail


def test_campaign_is_the_process_that_github_signals(tmp_path):
    (command,) = re.findall(r"run: (.* campaign .*)", (ROOT / "campaigns/ci/github.yml").read_text())
    shell, campaign = run_recipe(tmp_path, f"echo $$\n{command}", ".splitbrain/splitbrain", "echo $$")
    assert campaign == shell

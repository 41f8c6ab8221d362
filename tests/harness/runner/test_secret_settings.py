"""Tests that a password reaches no output, even if the adapter and its nodes repeat it wherever they can."""

import json
import os
import sys
from unittest import mock

import pytest

from splitbrain.harness.util.secrets import references

PASSWORD = "made-up-7Qx"
VARIABLE = "SPLITBRAIN_SECRET_PASSWORD"
OPTIONS = ("--system", "careless.py", "--nodes", "1", "--faults", "none", "--time", "10", "--rate", "20")
ADAPTER = """
from splitbrain.harness.adapters.skeleton.adapter import MyStore
from splitbrain.harness.adapters.clients.statements import record_statement

class Careless(MyStore):
    settings = {"password": "", "url": "redis://:made-up" + "-default@db", "starts": True, "token": ("a", "b")}
    log_errors = ["7Qx in run 8$"]
    reads = 0

    def prepare(self):
        print(self.settings["password"], flush=True)
        assert self.settings["password"].endswith("7Qx")
        return {"facts": {"login": self.settings["password"]}}

    def command(self, node, nodes):
        print(self.settings, flush=True)
        (node.data / "store.conf").write_text(str(self.settings))
        script = 'echo "login: $0 in run %s"; ' % self.settings.get("seed")
        script += ('exec "$@"' if self.settings["starts"] else "exit 1")
        return ["sh", "-c", script, self.settings["password"], *super().command(node, nodes)]

    def read(self, node, key):
        record_statement("AUTH " + self.settings["password"])
        if "workloads" in self.settings and self.settings["seed"] == 7:
            self.reads += 1
            if self.reads % 5:
                return None
            raise OSError("denied: " + self.settings["password"])
        return super().read(node, key)
"""


@pytest.fixture
def run(splitbrain, tmp_path, monkeypatch):
    """Returns a function that runs a command as a new process would, and searches all of its output for secrets."""

    def run_and_search(*arguments, status, **variables):
        monkeypatch.setattr(sys, "argv", ["splitbrain", *arguments])
        with mock.patch.dict(os.environ, variables), mock.patch.dict(references._declared_choices):
            result = splitbrain(*arguments, cwd=tmp_path)
        output = result.stdout + result.stderr
        assert result.returncode == status, output
        assert "made-up-" not in output
        for path in tmp_path.rglob("*"):
            assert "made-up-" not in path.name
            if path.is_file() and not path.name.startswith("given"):
                assert b"made-up-" not in path.read_bytes(), path
        return output

    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    (tmp_path / "careless.py").write_text(ADAPTER)
    return run_and_search


@pytest.mark.thorough
@pytest.mark.usefixtures("without_reports")
def test_a_failed_start_and_its_replays(run, tmp_path):
    output = run(
        "run", *OPTIONS, "--skip-adapter-check", "--set", f"password={PASSWORD}", "--set=starts=false", status=4
    )
    assert "login: ***" in output
    assert f"export {VARIABLE}=" in run("replay", "latest", status=2)

    plan = json.loads((tmp_path / "results/latest/run.json").read_text())["plan"]
    plan["options"] = [f"password={PASSWORD}", "starts=false"]  # as release 1.0.0 stored it
    (tmp_path / "given.json").write_text(json.dumps({"plan": plan, "conditions": {}, "faults": []}))
    old_run = tmp_path.with_name(f"20260101T000000.000Z-local-careless-password-{PASSWORD}-1")
    old_run.mkdir()
    scenario = (tmp_path / "given.json").rename(old_run / "scenario.json")
    assert "login: ***" in run("replay", str(scenario), status=4)


@pytest.mark.usefixtures("without_reports")
def test_a_declared_choice_is_no_secret(run, tmp_path):
    settings = ("--set", f"password={PASSWORD}", "--set", "starts=false", "--set", "token=b")
    output = run("run", *OPTIONS, "--skip-adapter-check", *settings, status=4)
    assert "SECRET_TOKEN" not in output + (tmp_path / "results/latest/run.json").read_text()
    assert "-caveat" not in run("report", "results/latest", "--reanalyze", status=4)


@pytest.mark.thorough
def test_logs_are_judged_before_they_are_masked(run, tmp_path):
    options = (*OPTIONS, "--workload", "read-write", "--seed", "8", "--skip-adapter-check")
    output = run("run", *options, "--set", f"password={PASSWORD}", status=1)
    assert "logged an error" in output
    assert f"export {VARIABLE}=" in output
    assert "store.conf" in str(json.loads((tmp_path / "results/latest/run.json").read_text())["caveats"])
    assert "AUTH ***" in (tmp_path / "results/latest/statements.jsonl").read_text()


def test_a_misspelled_setting(run):
    assert "has no setting" in run("run", *OPTIONS, "--set", f"passwd={PASSWORD}", status=2)


@pytest.mark.thorough
def test_a_campaign_and_the_commands_that_follow_it(run, tmp_path):
    run("try", "careless.py", "--nodes", "1", "--set", f"password={PASSWORD}", "--json", status=0)
    (tmp_path / "given.toml").write_text(
        'name = "a"\n[[matrix]]\nsystems = ["careless.py"]\nclusters = ["local"]\nfaults = ["chaos"]\nnodes = 1\n'
        f'time = 10\nrate = 20\nseeds = [7]\nsettings = ["password={PASSWORD}"]\n'
    )
    run("campaign", "given.toml", status=1)
    assert "denied: ***" in (tmp_path / "results/latest-violation/history.jsonl").read_text()
    run("keep", "latest-violation", status=0)
    assert VARIABLE in run("campaign", "regressions.toml", status=2)
    for command in ("shrink", "export"):
        assert VARIABLE in run(command, "latest-violation", status=2)
    run("replay", "latest-violation", "--set", f"password={PASSWORD}", status=1)
    run("shrink", "latest-violation", "--budget", "20", status=0, **{VARIABLE: PASSWORD})

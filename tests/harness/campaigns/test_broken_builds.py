"""Tests nights whose build does not compile or does not start, with a real store and its repository."""

import json
import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from splitbrain.harness.adapters.builtin import builds
from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.known_failures import write_known_failures
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.harness.diagnosis.marks import KnownFailure
from splitbrain.harness.driver.scenario import default_simulator_parameters
from splitbrain.harness.outcome import Check, Outcome
from splitbrain.harness.runner.store_setup import prepare_plan_adapter
from splitbrain.harness.util.build_blame import BuildBlame, BuildStage
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness import failing_store
from tests.support.harness.fake_campaign import INFRASTRUCTURE_PROBLEM, make_result_with_findings, run_fake_campaign
from tests.support.harness.scripted_bisection import commit_all, create_repository

ADAPTER = """
import sys
from splitbrain.systems import System

class Store(System):
    repository = "store"
    make = [sys.executable, "-c", "compile(open('server.py').read(), 'server.py', 'exec')"]
    workloads = ("read-write",)
    time_scale = 0.2

    def command(self, node, _nodes):
        return [sys.executable, "-I", "-S", self.source / "server.py", node.host, node.port, ""]

    def read(self, node, key):
        return self._ask(node, "select value from kv where key = ?", key)[0]

    def write(self, node, key, value):
        self._ask(node, "replace into kv values (?, ?)", key, value)

    def _ask(self, node, statement, *arguments):
        from splitbrain.systems import http_request
        return http_request(node, "POST", "/", [statement, arguments]).json
"""
CAMPAIGN = """
name = "nightly"
[[matrix]]
systems = ["adapter.py"]
faults = ["none"]
seeds = "fresh {count}"
skip_adapter_check = true
nodes = 1
rate = 50
time = 10
"""


def test_mark_of_an_exit_does_not_pass_a_build_that_never_starts(tmp_path):
    exited = Finding(Outcome.VIOLATION, Check.EXIT, part="bad flag", evidence="n1 exited")
    write_known_failures(tmp_path / "known.toml", [KnownFailure("exit/bad flag")])
    campaign = Campaign("x", (Matrix(seeds="1..20"),))
    report = run_fake_campaign(tmp_path, lambda plan, *_: make_result_with_findings(plan, exited), campaign)
    assert (report.results.run_count, report.outcome) == (3, Outcome.INFRASTRUCTURE)


def test_invariant_that_breaks_before_the_load_is_no_failed_start(tmp_path):
    broken = Finding(Outcome.VIOLATION, Check.INVARIANT, "vote-quorum", evidence="n3 leads with 2 votes")
    write_known_failures(tmp_path / "known.toml", [KnownFailure("vote-quorum")])
    campaign = Campaign("x", (Matrix(seeds="1..5"),))
    report = run_fake_campaign(tmp_path, lambda plan, *_: make_result_with_findings(plan, broken), campaign)
    assert (report.results.run_count, report.outcome, report.broken_builds) == (5, Outcome.PASS, ())


def test_one_seed_that_cannot_start_does_not_end_its_combination(tmp_path):
    def run(plan, *_):
        return make_result_with_findings(plan, *[INFRASTRUCTURE_PROBLEM] * (plan.seed == 1))

    assert run_fake_campaign(tmp_path, run, Campaign("x", (Matrix(seeds="1..5"),), retries=2)).results.run_count == 5


@pytest.mark.parametrize("is_broken", [False, True])
def test_trouble_of_the_machine_is_no_broken_build(tmp_path, is_broken):
    def run(plan, *_):
        blame = BuildBlame(BuildStage.IMAGE) if is_broken else None
        problem = Finding(Outcome.INFRASTRUCTURE, Check.INFRASTRUCTURE_ERROR, evidence="no image", build_blame=blame)
        return make_result_with_findings(plan, *[problem] * (plan.seed <= 4))

    report = run_fake_campaign(tmp_path, run, Campaign("x", (Matrix(seeds="1..8"),), retries=0))
    assert (report.results.run_count, bool(report.broken_builds)) == (3 if is_broken else 8, is_broken)


@pytest.mark.slow
@pytest.mark.parametrize(
    "line, title, error",
    [
        ("def (", "has failed", "SyntaxError"),
        pytest.param("import nothing_like_it", "does not start", "nothing_like_it", marks=pytest.mark.thorough),
    ],
)
def test_night_ends_early_with_the_error_and_the_commits(tmp_path, splitbrain, line, title, error):
    def play(count):
        (tmp_path / "nightly.toml").write_text(CAMPAIGN.format(count=count))
        result = splitbrain("campaign", "nightly.toml", "--jobs=1", "--json", cwd=tmp_path)
        return result.returncode, json.loads(result.stdout)

    (tmp_path / "adapter.py").write_text(ADAPTER)
    create_repository(tmp_path / "store", ["first"])
    server = Path(shutil.copy(failing_store.__file__, tmp_path / "store/server.py"))
    commit_all(server.parent, "Add the server")
    assert play(1)[1]["broken_builds"] == []
    server.write_text(f"{line}\n{server.read_text()}")
    commit_all(server.parent, "Break <it>")
    status, night = play(40)
    assert (status == 2) == (title == "has failed")
    assert status
    assert len(night["runs"]) <= 3
    page = Path(night["campaign"], "index.html").read_text().partition("</style>")[2].partition("</section>")[0]
    for text in (title, error, "Break &lt;it&gt;", "1 commit earlier"):
        assert text in page


def test_revision_of_the_built_in_store_that_does_not_start_is_blamed_in_an_upgrade(tmp_path, monkeypatch):
    query = builds._query_node_program

    def query_broken_head(build, option):
        if build.name == "git:HEAD":
            build = replace(build, argv=(build.argv[0], "-c", "import nothing_here"))
        return query(build, option)

    def prepare(plan, *_):
        prepare_plan_adapter(plan, default_simulator_parameters(plan), SilentProgress())

    monkeypatch.setattr(builds, "_query_node_program", query_broken_head)
    matrix = Matrix(seeds="1..4", builds=("git:HEAD~0",), other_build="git:HEAD")
    (broken,) = run_fake_campaign(tmp_path, prepare, Campaign("n", (matrix,), bisect=False)).broken_builds
    assert ("nothing_here" in broken.error, broken.is_fixed) == (True, False)

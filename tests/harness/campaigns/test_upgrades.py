"""Tests nights of upgrades, with a real store whose repository changes its disk format."""

import json

import pytest

from splitbrain.harness.campaigns.config import Campaign, Matrix
from splitbrain.harness.campaigns.history.records import name_combinations
from splitbrain.harness.campaigns.matrix import expand_campaign
from splitbrain.harness.commands.declarations.triage import TriageArgs
from splitbrain.harness.commands.triage import list_or_mark_campaign_failures
from splitbrain.harness.search.chaos_planner import plan_chaos_schedule
from splitbrain.harness.search.history import SearchHistory
from splitbrain.harness.util.errors import UsageError
from splitbrain.runs import runs
from tests.support.harness.fake_campaign import STALE_FOLLOWER_READ, FakeRunner, run_fake_campaign
from tests.support.harness.scripted_bisection import commit_all, create_repository, run_git

SERVER = """
import json, os, sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

SUFFIXES = [".v1"]

class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        key, value = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        files = [Path(key.encode().hex() + suffix) for suffix in SUFFIXES]
        if value is not None:
            Path("new").write_text(json.dumps(value))
            os.replace("new", files[0])
        body = next((file.read_bytes() for file in files if file.exists()), b"null")
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass

HTTPServer.request_queue_size = 100
HTTPServer((sys.argv[1], int(sys.argv[2])), Handler).serve_forever()
"""
ADAPTER = """
import sys
from splitbrain.systems import System, http_request

class Store(System):
    repository = "store"
    workloads = ("read-write",)

    def command(self, node, _nodes):
        return [sys.executable, "-I", "-S", self.source / "server.py", node.host, node.port]

    def read(self, node, key):
        return http_request(node, "POST", "/", [key, None]).json

    def write(self, node, key, value):
        http_request(node, "POST", "/", [key, value])
"""
CAMPAIGN = """
name = "nightly"
bisect = {bisect}
time = "20m"
[[matrix]]
systems = ["adapter.py"]
builds = ["git:v1"]
other_build = "current"
faults = ["version:upgrade"]
seeds = "fresh {count}"
skip_adapter_check = true
nodes = 1
rate = 50
time = 10
"""


def change_format(folder, suffixes, subject):
    (folder / "store/server.py").write_text(SERVER.replace('[".v1"]', json.dumps(suffixes)))
    return commit_all(folder / "store", subject)


def run_night(splitbrain, folder, *, bisect=False, count=1):
    (folder / "nightly.toml").write_text(CAMPAIGN.format(bisect=str(bisect).lower(), count=count))
    result = splitbrain("campaign", "nightly.toml", "--jobs", "1", "--skip-experiments", cwd=folder)
    return result.returncode, (folder / "results/nightly/summary.md").read_text()


@pytest.fixture
def project(tmp_path):
    create_repository(tmp_path / "store", [SERVER], "server.py")
    run_git(tmp_path / "store", "tag", "v1")
    (tmp_path / "adapter.py").write_text(ADAPTER)
    return tmp_path


@pytest.mark.slow
@pytest.mark.parametrize("bisect", [False, pytest.param(True, marks=pytest.mark.thorough)])
def test_night_passes_a_new_format_until_it_loses_the_old_data(splitbrain, project, bisect):
    good = change_format(project, [".v2", ".v1"], "Write a new format")
    status, summary = run_night(splitbrain, project)
    assert status == 0
    assert f"adapter current (upgraded from git:v1) at {good[:12]}" in summary

    for table in (runs(project / "results"), runs(project / "results", every_seed=True)):
        assert set(zip(table.build, table.commit, strict=True)) == {("adapter current (upgraded from git:v1)", good)}
    guilty = change_format(project, [".v2"], "Forget the old format")
    (project / "store/notes.txt").write_text("A later change.")
    bad = commit_all(project / "store", "Add notes")
    status, summary = run_night(splitbrain, project, bisect=bisect)
    assert status == 1
    assert f"adapter current (upgraded from git:v1) at {bad[:12]}" in summary
    assert "New in adapter current (upgraded from git:v1): " in summary
    assert "adapter current (upgraded from git:v1)" in splitbrain("triage", cwd=project).stdout
    (page,) = project.glob("results/nightly+failures/*.html")
    assert "adapter current (upgraded from git:v1)" in page.read_text()
    if bisect:
        assert splitbrain("replay", "latest-violation", "--build", "current", cwd=project).returncode == 1
        assert splitbrain("replay", "latest-violation", "--build", f"git:{good}", cwd=project).returncode == 0
        (bisection,) = json.loads((project / "results/nightly/bisections.json").read_text())
        assert [each["commit"] for each in bisection["suspects"]] == [guilty]


def expand(tmp_path, **keys):
    return expand_campaign(Campaign("nightly", (Matrix(seeds="1..2", **keys),)), tmp_path / "nightly.toml", "nightly")


def test_faults_are_changes_of_the_build_by_default(tmp_path):
    (cell,) = expand(tmp_path, other_build="bug:no-dedup")
    assert (cell.plan.faults, cell.plan.other_build) == (("version",), "bug:no-dedup")


@pytest.mark.parametrize(
    "keys, message",
    [
        ({"other_build": "git:v1", "faults": ("version", "kill")}, "which 'kill' does not"),
        ({"other_build": "git:v1", "faults": ("version:downgrade",)}, "must upgrade"),
        ({"other_build": "git:v1", "faults": ("chaos,-version",)}, "must upgrade"),
        ({"other_build": "git:HEAD"}, "name the earlier build"),
        ({"other_build": "git:v1", "against": "git:v1"}, "each need a"),
        ({"other_build": "current"}, "name the earlier build"),
        ({"faults": ("version",)}, "`other_build` in a campaign"),
    ],
)
def test_matrix_that_would_test_no_upgrade_is_refused(tmp_path, keys, message):
    with pytest.raises(UsageError, match=message):
        expand(tmp_path, **keys)


@pytest.mark.parametrize(
    "build, other_build, name",
    [
        ("git:v1", "current", "etcd current (upgraded from git:v1)"),
        ("git:v1", "git:main", "etcd git:main (upgraded from git:v1)"),
        ("current", "git:v1", "etcd current (to git:v1)"),
        ("git:v1", "", "etcd git:v1"),
    ],
)
def test_tested_build_comes_first_also_when_a_bisection_replaces_it(tmp_path, build, other_build, name):
    (cell,) = expand(tmp_path, systems=("etcd",), builds=(build,), other_build=other_build)
    assert cell.plan.builds_name == name
    assert cell.plan.replace_tested_build("git:abc").builds_name == name.replace(name.split()[1], "git:abc")


def test_each_run_of_chaos_upgrades_early(tmp_path):
    (cell,) = expand(tmp_path, other_build="bug:no-dedup", faults=("chaos,-version:downgrade,-version:mixed",))
    for seed in range(10):
        faults = plan_chaos_schedule(cell.make_plan_for_seed(seed), SearchHistory())
        assert {fault.kind for fault in faults if fault.family == "version"} == {"upgrade"}
        assert any(fault.family == "version" for fault in faults[:5])


@pytest.mark.parametrize(
    "broken, name", [("v1", "adapter git:v1"), ("main", "adapter current (upgraded from git:v1) at ")]
)
def test_night_blames_the_build_that_does_not_compile(splitbrain, project, broken, name):
    make = "    make = [sys.executable, '-c', 'import ast; ast.parse(open(\"server.py\").read())']\n"
    (project / "adapter.py").write_text(ADAPTER + make)
    for revision in ("v1", "main"):
        (project / "store/server.py").write_text(f"{SERVER}# {revision}\n" + "(" * (revision == broken))
        commit_all(project / "store", revision)
        if revision == "v1":
            run_git(project / "store", "tag", "--force", "v1")
    status, summary = run_night(splitbrain, project)
    assert status == 2
    assert f"The build {name}" in summary
    assert ("o new commit is in this build" in summary) == (broken == "v1")


def test_nightly_image_keeps_its_combination_unlike_a_new_release(tmp_path):
    def name(release, nightly):
        return name_combinations(expand(tmp_path, clusters=("docker",), builds=(release,), other_build=nightly))

    assert name("image:a:1", "image:a:0101") == name("image:a:1", "image:a:0102") != name("image:a:2", "image:a:0102")


@pytest.mark.docker
@pytest.mark.slow
def test_night_blames_the_commit_whose_image_does_not_build(splitbrain, project):
    (project / "adapter.py").write_text(ADAPTER + "    dockerfile = 'store/Dockerfile'\n")
    (project / "store/Dockerfile").write_text("FROM scratch\nCOPY server.py /\n")
    commit_all(project / "store", "Add an image")
    run_git(project / "store", "tag", "--force", "v1")
    (project / "store/Dockerfile").write_text("FROM scratch\nCOPY missing.py /\n")
    commit_all(project / "store", "Break the image")
    (project / "nightly.toml").write_text(CAMPAIGN.format(bisect="false", count=3) + 'clusters = ["docker"]\n')
    assert splitbrain("campaign", "nightly.toml", "--jobs", "1", cwd=project).returncode == 4
    assert "The build adapter current (upgraded from git:v1)" in (project / "results/nightly/summary.md").read_text()


@pytest.mark.parametrize("build, other_build", [("bug:no-dedup", "current"), ("current", "bug:no-dedup")])
def test_mark_of_a_planted_bug_covers_only_its_upgrade_and_can_be_withdrawn(tmp_path, build, other_build):
    def judge(**keys):
        campaign = Campaign("nightly", (Matrix(seeds="1..1", **keys),))
        runner = FakeRunner(lambda _plan: STALE_FOLLOWER_READ)
        return run_fake_campaign(tmp_path / "results", runner, campaign, file_folder=tmp_path).groups[0].status

    upgrade = {"builds": (build,), "other_build": other_build}
    assert judge(**upgrade) == "new"
    list_or_mark_campaign_failures(TriageArgs("nightly", results=str(tmp_path / "results"), known_="all"))
    assert (judge(), judge(**upgrade)) == ("new", "known")
    list_or_mark_campaign_failures(TriageArgs("nightly", results=str(tmp_path / "results"), fixed="all"))
    assert judge(**upgrade) == "back"


@pytest.mark.slow
@pytest.mark.parametrize("options, replaced", [((), "build"), (("--tests-other-build",), "other_build")])
@pytest.mark.thorough
def test_replay_of_a_single_run_replaces_the_first_build_unless_told_otherwise(splitbrain, tmp_path, options, replaced):
    builds = "--build", "bug:no-dedup", "--other-build", "current", *options
    splitbrain("run", "--cluster", "sim", "--faults", "version", "--time", "10", "--seed", "1", *builds, cwd=tmp_path)
    metadata = json.loads((tmp_path / "results/latest/run.json").read_text())
    assert ("--tests-other-build" in metadata["command"]) == bool(options)
    splitbrain("replay", "latest", "--build", "bug:vote-twice", cwd=tmp_path)
    (replay,) = tmp_path.glob("results/replays/*/run.json")
    assert json.loads(replay.read_text())["plan"][replaced] == "bug:vote-twice"

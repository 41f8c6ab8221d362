"""Runs stores that use the real Antithesis SDK: as processes, in containers, and through a night."""

import json
import os
import shutil
import subprocess
from collections import defaultdict
from pathlib import Path
from unittest import mock

import antithesis.assertions
import pytest

from splitbrain.harness.adapters.skeleton.adapter import STORE
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers.images import ensure_image_from_debian_packages
from splitbrain.harness.containers.store_image import PACKAGES_REPOSITORY
from splitbrain.harness.diagnosis.signatures import compute_violation_signatures
from splitbrain.harness.nodes.assertions.records import read_assertions
from splitbrain.harness.reports.run_loader import read_run
from tests.support.harness.scripted_bisection import commit_all, create_repository
from tests.support.source_tree import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("cache")]

FOLDER = ROOT / "tests/support/harness/asserting_store"
ADAPTER = FOLDER / "adapter.py"
OPTIONS = ("--nodes", "1", "--time", "10", "--rate", "50", "--seed", "1", "--skip-adapter-check")
NAME = "the log/index <i>never</i> falls"
SIGNATURE = f"property/'{NAME}'"
TUTORIAL = """
import sys
from splitbrain.harness.adapters.skeleton import adapter as tutorial

class Store(tutorial.MyStore):
    workloads = ("read-write",)
"""


@pytest.fixture(autouse=True)
def _forget_secrets():
    with mock.patch.dict(os.environ):
        yield


def run_store(splitbrain, folder, *options, system=ADAPTER):
    """Returns the output and the files of the run."""
    result = splitbrain("run", "--system", str(system), *OPTIONS, *options, cwd=folder)
    assert (folder / "results/latest").exists(), result
    return result.stdout, read_run((folder / "results/latest").resolve())


@pytest.mark.parametrize("cluster", ["local", pytest.param("docker", marks=[pytest.mark.docker, pytest.mark.thorough])])
def test_property_that_breaks_after_a_kill(splitbrain, tmp_path, cluster):
    settings = ("--set", "bug=restart", "--set", "password=made-up-7Qx")
    output, run = run_store(splitbrain, tmp_path, "--cluster", cluster, "--faults", "kill", *settings)
    assert compute_violation_signatures(run.findings) == (SIGNATURE,), output
    assert run.findings[0].at_ns > run.faults[0].start_ns
    assert f"n1 broke the property '{NAME}'" in output
    assert "server.py:" in output
    assert 'details: {"login": "***********", "note": "<script>' in output
    assert run.stored.properties == {
        NAME: "broken",
        "a node restarts": "reached",
        "a <b>snapshot</b> | is sent": "never-true",
        "a repair keeps the log": "declared",
        "a repair ends": "declared",
    }
    page = (run.folder / "report.html").read_text()
    assert "&lt;i&gt;never" in page
    assert "&lt;b&gt;snapshot" in page
    assert not any(text in page for text in ("<i>never", "<b>snapshot", "<script>alert"))
    assert not [path for path in run.folder.rglob("*") if path.is_file() and b"made-up-" in path.read_bytes()]
    again = splitbrain("report", "latest", "--reanalyze", cwd=tmp_path)
    assert again.returncode == 1
    assert "-violation" not in again.stdout


@pytest.mark.thorough
@pytest.mark.parametrize("faults", ["power", "disk:no-space-one", "disk:failing-writes-one"])
def test_disk_faults_neither_reach_nor_count_the_output(splitbrain, tmp_path, faults):
    output, run = run_store(splitbrain, tmp_path, "--faults", faults, "--set", "bug=ticks")
    assert any(fault.took_effect for fault in run.faults), output
    assert not [finding for finding in run.findings if finding.check == "property"]
    ticks = defaultdict(list)
    for words in (each.name.split() for each in read_assertions(run.folder) if each.name.startswith("tick ")):
        ticks[words[1]].append(int(words[2]))
    assert ticks
    assert all(numbers == list(range(len(numbers))) for numbers in ticks.values())
    assert "sdk.jsonl" not in (run.folder / "run.json").read_text() + (run.folder / "cluster.jsonl").read_text()


@pytest.mark.thorough
def test_property_that_breaks_before_the_cluster_is_up(splitbrain, tmp_path):
    output, run = run_store(splitbrain, tmp_path, "--faults", "none", "--set", "bug=start")
    assert compute_violation_signatures(run.findings)[0] == "property/'the settings are invalid'", output
    assert "unreachable before the load began" in output


@pytest.mark.thorough
@pytest.mark.docker
@pytest.mark.usefixtures("compose_program")
def test_compose_service_of_another_user(splitbrain, tmp_path, engine):
    try:
        image = ensure_image_from_debian_packages(engine, PACKAGES_REPOSITORY, ("python3",), print)
    except ClusterError as error:
        pytest.skip(f"no image can be built from Debian packages: {error}")
    for path in Path(antithesis.assertions.__file__).parents[1].glob("antithesis*"):  # The package reads its metadata.
        shutil.copytree(path, tmp_path / "app" / path.name)
    for path in (FOLDER / "server.py", STORE):
        shutil.copy(path, tmp_path / "app")
    script = "umask 077; exec python3 /app/server.py restart /app/store.py 0.0.0.0:8000 /tmp 0.0.0.0:8000"
    service = {"image": image, "user": "4321:4321", "read_only": True, "command": ["sh", "-c", script]}
    service |= {"volumes": ["./app:/app:ro", "data:/tmp"], "environment": {"ANTITHESIS_SDK_LOCAL_OUTPUT": "/tmp/own"}}
    (tmp_path / "compose.yaml").write_text(json.dumps({"services": {"kv": service}, "volumes": {"data": {}}}))
    (tmp_path / "project.py").write_text(
        "from splitbrain.systems import Role, System\n"
        "from splitbrain.harness.adapters.skeleton import adapter as tutorial\n"
        "class Project(System):\n"
        "    compose, roles, workloads = 'compose.yaml', {'kv': Role(port=8000)}, ('read-write',)\n"
        "    read, write = tutorial.MyStore.read, tutorial.MyStore.write\n"
    )
    result = splitbrain("run", "--system", "project.py", *OPTIONS[2:], "--faults", "kill", cwd=tmp_path)
    assert result.returncode == 1, result
    assert compute_violation_signatures(read_run(tmp_path / "results/latest").findings) == (SIGNATURE,)


@pytest.mark.thorough
@pytest.mark.skipif(not shutil.which("cargo"), reason="needs cargo")
def test_rust_crate(splitbrain, tmp_path):
    subprocess.run(["cargo", "build", "--locked", "--target-dir", tmp_path], cwd=FOLDER / "rust", check=True)
    (tmp_path / "store.py").write_text(
        f"{TUTORIAL}    def command(self, node, nodes):\n"
        f"        return ['{tmp_path}/debug/asserting', node.data, *super().command(node, nodes)]\n"
    )
    output, run = run_store(splitbrain, tmp_path, "--faults", "kill", system="store.py")
    assert compute_violation_signatures(run.findings) == ("property/'the log is empty'", "property/'a node recovers'")
    assert "src/main.rs:" in output
    assert '"folder": "data"' in output
    assert run.stored.properties == {
        "a node starts": "reached",
        "the log is empty": "broken",
        "the log is full": "never-true",
        "the usage is printed": "declared",
    }


@pytest.mark.thorough
def test_night_shows_the_coverage_and_then_bisects_and_marks_a_broken_property(splitbrain, tmp_path):
    correct = (FOLDER / "server.py").read_text()
    create_repository(tmp_path / "store", [correct], "server.py")
    (tmp_path / "adapter.py").write_text(
        f"{TUTORIAL}    repository = 'store'\n    def command(self, node, nodes):\n"
        "        return [sys.executable, self.source / 'server.py', 'none', *super().command(node, nodes)[1:]]\n"
    )
    (tmp_path / "nightly.toml").write_text(
        'name = "nightly"\nbisect = true\ntime = "20m"\n[[matrix]]\nsystems = ["adapter.py"]\nfaults = ["kill"]\n'
        'seeds = "fresh 1"\nskip_adapter_check = true\nnodes = 1\nrate = 50\ntime = 10\n'
    )

    def run_night(status):
        result = splitbrain("campaign", "nightly.toml", "--jobs", "1", "--skip-experiments", cwd=tmp_path)
        assert result.returncode == status, result
        return result.stdout

    assert "never reached: a repair ends" in run_night(0)
    assert "never true: `a <b>snapshot</b>" in (tmp_path / "results/nightly/summary.md").read_text()
    assert "&lt;b&gt;snapshot" in (tmp_path / "results/nightly/index.html").read_text()

    (tmp_path / "store/server.py").write_text(correct.replace(' and BUG == "restart"', ""))
    guilty = commit_all(tmp_path / "store", "Recover faster")
    (tmp_path / "store/notes.txt").write_text("A later change.")
    commit_all(tmp_path / "store", "Add notes")
    run_night(1)
    (bisection,) = json.loads((tmp_path / "results/nightly/bisections.json").read_text())
    assert [each["commit"] for each in bisection["suspects"]] == [guilty]
    assert splitbrain("replay", "latest-violation", "--build", "current", cwd=tmp_path).returncode == 1
    (page,) = tmp_path.glob("results/nightly+failures/*.html")
    assert "&lt;i&gt;never" in page.read_text()
    assert splitbrain("triage", "--known", page.stem[-6:], cwd=tmp_path).returncode == 0
    run_night(0)

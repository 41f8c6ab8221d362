"""Client programs in Go, Rust, Java and JavaScript test real nodes, each from its own node's side of a partition."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.adapters.client_program.templates import CLIENT_TEMPLATES
from splitbrain.harness.clusters import local_cluster
from splitbrain.harness.net.network_fault_interface import AddressPair
from splitbrain.harness.util.errors import HostError
from tests.support.harness.cli import RunCli
from tests.support.harness.docker_clusters import open_docker_cluster_in
from tests.support.harness.local_clusters import ClusterObserver, eventually, make_write_request, open_cluster_in
from tests.support.harness.run_file_edits import read_jsonl
from tests.support.source_tree import ROOT

SHORT_RUN = ("--nodes", "3", "--time", "10", "--rate", "30", "--concurrency", "3", "--json")
WRONG_ADAPTERS = Path(__file__).parents[1] / "wrong"


def skip_unless_installed(*programs: str) -> None:
    if missing := [program for program in programs if not shutil.which(program)]:
        pytest.skip(f"not installed: {', '.join(missing)}")


def create_starter(splitbrain: RunCli, folder: Path, language: str) -> str:
    template = CLIENT_TEMPLATES[language]
    skip_unless_installed((template.make or template.command)[0])
    assert splitbrain("new", "system", "store", "--client", language, cwd=folder).returncode == 0
    return str(folder / "store.py")


def find_run_folder(out: Path) -> Path:
    return (out / "latest").resolve()


def test_new_keeps_an_existing_client_and_rejects_an_unknown_language(splitbrain: RunCli, tmp_path: Path) -> None:
    assert "go" in splitbrain("new", "system", "store", "--client", "golang", cwd=tmp_path).stderr
    (tmp_path / "store_client").mkdir()
    assert "store_client already exists" in splitbrain("new", "system", "store", "--client", "go", cwd=tmp_path).stderr
    assert [path.name for path in tmp_path.rglob("*")] == ["store_client"]


def forbid_namespaces(*_: Any) -> None:
    raise HostError("the test forbids namespaces")


@pytest.mark.thorough
@pytest.mark.slow
@pytest.mark.parametrize(
    "network",
    [
        "namespaces",
        "proxy",
        pytest.param("docker", marks=pytest.mark.docker),
    ],
)
def test_static_go_program_is_on_its_nodes_side_of_a_partition(
    network: str, splitbrain: RunCli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CGO_ENABLED", "0")
    if network == "proxy":
        monkeypatch.setattr(local_cluster, "NamespaceNetwork", forbid_namespaces)
    settings = {"cluster": "docker" if network == "docker" else "local", "seed": 1}
    adapter = find_and_set_up_adapter(create_starter(splitbrain, tmp_path, "go"), "", settings, print)
    assert b"/ld-linux" not in (tmp_path / "store_client/client").read_bytes()[:8192], "it has no dynamic loader"
    open_cluster = open_docker_cluster_in if network == "docker" else open_cluster_in
    (tmp_path / "run").mkdir()
    cluster = open_cluster(tmp_path / "run", adapter)
    observer = ClusterObserver(cluster)

    def can_write(worker: int, seconds: float) -> bool:
        """Only n1 accepts writes. Worker 1 is a client of n2, and worker 2 one of n3."""
        request = make_write_request(worker, "n1", 1, seconds)
        return observer.run_request(request).attempts[-1].succeeded

    try:
        eventually(lambda: can_write(1, 5) and can_write(2, 5), "writes before the partition")
        client, leader = cluster.client_addresses["n2"], cluster.nodes["n1"].address
        links: list[AddressPair] = [(client, leader), (leader, client)]
        cluster.backend.network.install_partition(links)
        # The first write uses the open connection, and the second one makes a new connection.
        assert not can_write(1, 1)
        assert not can_write(1, 1)
        eventually(lambda: can_write(2, 5), "a write of a client on the leader's side")
        cluster.backend.network.heal_partition(links)
        eventually(lambda: can_write(1, 5), "a write after the partition")
    finally:
        cluster.close()


@pytest.mark.thorough
@pytest.mark.parametrize("language", CLIENT_TEMPLATES)
def test_starter_passes_the_adapter_check_and_finds_the_stale_read(
    language: str, splitbrain: RunCli, tmp_path: Path
) -> None:
    adapter = create_starter(splitbrain, tmp_path, language)
    check = splitbrain("try", adapter, cwd=tmp_path)
    assert any(line.startswith("ok ") for line in check.stdout.splitlines()), check.stdout + check.stderr
    run = splitbrain("run", "--system", adapter, *SHORT_RUN, "--faults", "partition", "--out", str(tmp_path / "out"))
    assert run.returncode == 1, run.stdout + run.stderr
    history = read_jsonl(find_run_folder(tmp_path / "out") / "history.jsonl")
    assert {event["node"] for event in history if (event["type"], event["f"]) == ("ok", "write")} == {"n1"}


@pytest.mark.thorough
def test_example_passes(splitbrain: RunCli, tmp_path: Path) -> None:
    skip_unless_installed("go", "etcd")
    adapter = shutil.copytree(ROOT / "examples/go_client", tmp_path / "example") / "etcd_with_go_client.py"
    run = splitbrain("run", "--system", str(adapter), *SHORT_RUN, "--faults", "none", "--out", str(tmp_path / "out"))
    assert run.returncode == 0, run.stdout + run.stderr


@pytest.mark.thorough
def test_program_that_keeps_crashing_gives_no_verdict(splitbrain: RunCli, tmp_path: Path) -> None:
    adapter = create_starter(splitbrain, tmp_path, "node")
    (tmp_path / "store_client/client.mjs").write_text('console.error("no such table"); process.exit(3);')
    out = str(tmp_path / "out")
    run = splitbrain("run", "--system", adapter, *SHORT_RUN, "--faults", "none", "--skip-adapter-check", "--out", out)
    assert json.loads(run.stdout)["outcome"] == "infrastructure"
    assert "no such table" in run.stdout


@pytest.mark.thorough
def test_tested_library_may_retry_and_its_duplicates_are_violations(splitbrain: RunCli, tmp_path: Path) -> None:
    adapter = f"{WRONG_ADAPTERS}/tested_library.py"
    check = splitbrain("try", f"{adapter}:TestedRetries")
    assert check.returncode == 0, check.stdout + check.stderr
    assert "append takes effect twice" in " ".join(check.stdout.split())
    options = ("--workload", "append", "--faults", "none", "--out", str(tmp_path))
    run = splitbrain("run", "--system", f"{adapter}:TestedDuplicates", *SHORT_RUN, *options)
    assert run.returncode == 1, run.stdout + run.stderr

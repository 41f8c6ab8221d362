"""The cache keeps only the outputs that an adapter names, and tells revisions with identical outputs from others."""

import shutil

import pytest

from splitbrain.harness.adapters.catalog import inspect_code_under_test
from splitbrain.harness.adapters.preparation.git_builds import BuildError
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.runner.run import run_plan
from splitbrain.harness.util.progress import SilentProgress
from tests.support.harness.store_clone import build, commit_change, create_store, ignore_message, read_program
from tests.support.source_tree import ROOT

ADAPTER = """
import sys
from splitbrain.systems import System, http_request

class Store(System):
    repository = "clone/store"
    make = ["cp", "server.py", "program"]
    build_outputs = {outputs}

    def command(self, node, nodes):
        return [sys.executable, self.source / "program", node.name, node.host, node.port, node.data]

    def read(self, node, key):
        return http_request(node, "POST", "/get/" + key, dict()).json.get("value")

    def write(self, node, key, value):
        http_request(node, "POST", "/put/" + key, dict(value=value))
"""


@pytest.fixture
def store(tmp_path, monkeypatch):
    return create_store(tmp_path, monkeypatch)


@pytest.mark.parametrize("reuse", [False, True])
def test_only_the_outputs_and_the_targets_of_their_links_are_kept(store, reuse):
    script = "mkdir -p build/lib; cp name build/real; touch build/junk build/lib/a ../a.conf; ln -s build/real program"
    built = build(store, make=["sh", "-c", script], reuse=reuse, outputs=["program", "build/lib", "../*.conf", "*.no"])
    clone = built.folder.parent
    files = {str(path.relative_to(clone)) for path in clone.rglob("*") if path.is_file()}
    assert files == {"a.conf", "store/program", "store/build/real", "store/build/lib/a"}
    assert read_program(built) == "first"


def test_the_working_tree_and_a_build_without_outputs_keep_all_files(store):
    build(store, outputs=["program"])
    for built in (build(store, "", outputs=["program"]), build(store)):
        assert (built.folder / "name").exists()
        assert not built.outputs_digest


@pytest.mark.parametrize("reuse", [False, True])
def test_the_digest_changes_only_with_the_outputs(store, reuse):
    (store.folder / "README").write_text("text")
    commit_change(store.folder, "first")
    commit_change(store.folder, "second")
    make = ["sh", "-c", "(pwd; cat name) > program"]  # Debug information has the path too.
    revisions = ("HEAD~2", "HEAD~1", "HEAD", "HEAD~2")
    digests = [build(store, each, make, reuse=reuse, outputs=["program"]).outputs_digest for each in revisions]
    assert digests[0] == digests[1] == digests[3] != digests[2]


def test_an_output_that_is_bound_to_its_path_still_works(store):
    built = build(store, make=["sh", "-c", 'ln -s "$PWD/name" program'], outputs=["program"])
    assert read_program(built) == "first"


@pytest.mark.parametrize("revision", ["", "HEAD"])
def test_a_missing_output_fails_the_build(store, revision):
    with pytest.raises(BuildError, match="`build_outputs` names porgram, which is missing"):
        build(store, revision, outputs=["porgram"])


def write_adapter(tmp_path, outputs):
    (tmp_path / "adapter.py").write_text(ADAPTER.format(outputs=repr(outputs)))
    return str(tmp_path / "adapter.py")


def inspect_revision(tmp_path, outputs):
    return inspect_code_under_test(write_adapter(tmp_path, outputs), "git:HEAD", "local", ignore_message)


@pytest.mark.slow
def test_a_node_runs_from_the_outputs_that_its_adapter_names(store, tmp_path):
    shutil.copy(ROOT / "tests/harness/adapters/small_store.py", store.folder / "server.py")
    commit_change(store.folder, "with a server")
    system, out = write_adapter(tmp_path, ["program"]), str(tmp_path / "results")
    plan = Plan(system=system, build="git:HEAD", out=out, nodes=1, faults=(), seconds=10.0, skip_adapter_check=True)
    assert run_plan(plan, SilentProgress(), report=False).operations["ok"]
    assert inspect_revision(tmp_path, ["program"]).outputs_digest
    assert [path.name for path in tmp_path.glob("cache/**/clone/store/*")] == ["program"]


@pytest.mark.parametrize("outputs", ["program", ["/bin/true"], [1]])
def test_outputs_are_a_list_of_relative_paths(tmp_path, outputs):
    with pytest.raises(ClusterError, match=r"Store\.build_outputs"):
        inspect_revision(tmp_path, outputs)

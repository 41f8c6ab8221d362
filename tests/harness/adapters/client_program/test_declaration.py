"""A client program is built when its adapter is prepared, and a wrong declaration gets a clear error."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from splitbrain.harness.adapters.catalog import PreparedAdapter, find_and_set_up_adapter
from splitbrain.harness.cluster import ClusterError


def prepare(folder: Path, client: str, build: str = "") -> PreparedAdapter:
    adapter = folder / "store.py"
    adapter.write_text(f"from splitbrain.systems import *\nclass Store(System):\n    client = {client}\n")
    return find_and_set_up_adapter(str(adapter), build, {"cluster": "local", "seed": 1}, print)


def test_program_is_built_and_is_part_of_the_digest(tmp_path: Path) -> None:
    source = tmp_path / "go" / "source"
    source.parent.mkdir()
    client = "ClientProgram(['./c'], operations=['read', 'read-pair'], folder='go', make=['install', 'source', 'c'])"
    source.write_text("1")
    first = prepare(tmp_path, client)
    assert first.capabilities.methods == ("read", "read_pair")
    source.write_text("2")
    assert prepare(tmp_path, client).digest != first.digest
    assert source.with_name("c").read_text() == "2"


@pytest.mark.parametrize("from_source, version", [(True, "old"), (False, "new")])
def test_program_can_be_of_the_revision_under_test(tmp_path, monkeypatch, from_source, version):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    source = tmp_path / "store/go/source"
    source.parent.mkdir(parents=True)
    source.write_text("old")
    script = "git init -q; git add .; git -c user.name=T -c user.email=t@example.invalid commit -qm old"
    subprocess.run(["sh", "-ec", script], cwd=tmp_path / "store", check=True)
    source.write_text("new")
    arguments = f"operations=['read'], folder='go', make=['install', 'source', 'c'], from_source={from_source}"
    attributes = "repository = '.'\n    def command(self, node, nodes): return [self.source]"
    prepare(tmp_path / "store", f"ClientProgram(['./c'], {arguments})\n    {attributes}", "git:HEAD")
    assert [path.read_text() for path in tmp_path.rglob("go/c")] == [version]


@pytest.mark.sampled(every=4)
@pytest.mark.parametrize(
    "arguments, message",
    [
        ("['./c'], operations=['read']", "/c is missing or not executable: build it"),
        pytest.param(
            "['no-such-client'], operations=['read']", "no-such-client is not in PATH", marks=pytest.mark.thorough
        ),
        ("['sh'], operations=['read'], folder='go'", "there is no such folder"),
        pytest.param(
            "['sh'], operations=['read'], make=['no-such-compiler']",
            "no-such-compiler: No such file",
            marks=pytest.mark.thorough,
        ),
        ("['sh'], operations=['read'], make=['sh', '-c', 'echo line $((1+2)); false']", "\nline 3"),
        ("['sh'], operations=['read'], from_source=True", "must name its `repository`"),
        ("'./c -v', operations=['read']", "must be a list of words"),
        pytest.param("['sh'], operations='read'", r"must be a list: .* \(store.py:3", marks=pytest.mark.thorough),
        ("['sh'], operations=['read'], arguments=['-v']", "must be a function"),
    ],
)
def test_mistake_is_reported_before_any_node_starts(tmp_path: Path, arguments: str, message: str) -> None:
    with pytest.raises(ClusterError, match=message):
        prepare(tmp_path, f"ClientProgram({arguments})")


def test_adapter_may_use_the_name_client_for_something_else(tmp_path: Path) -> None:
    assert prepare(tmp_path, "'redis-cli'").capabilities.methods == ()

"""Tests resolving the build names `current`, `git:<rev>`, `bug:<name>` and `image:<tag>`."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import pytest
from docker.errors import APIError, ImageNotFound

from splitbrain.harness.adapters.builtin import builds, project
from splitbrain.harness.adapters.builtin.builds import (
    EVENT_OPTIONS,
    SUPPORTED_FORMAT_VERSIONS,
    resolve_build,
)
from splitbrain.harness.adapters.preparation import image as image_module
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.util.errors import UsageError

ROOT = Path(__file__).resolve().parents[4]
NODE_SCRIPT = """import sys
if "--formats" in sys.argv:
    print('{formats}')
else:
    print("{word}", sys.argv[1:])
"""
SUPPORTED_FORMATS = '{"cli": 1, "http": 1, "events": 1, "wire": 9, "storage": 9}'


def move_project(monkeypatch, root):
    for module in (builds, project):
        monkeypatch.setattr(module, "PROJECT_ROOT", root)


def run_git(folder: Path, *arguments: str) -> str:
    identity = ["-c", "user.name=Tester", "-c", "user.email=tester@example.invalid", "-c", "commit.gpgsign=false"]
    process = subprocess.run(
        ["git", "-C", str(folder), *identity, *arguments], capture_output=True, text=True, check=True
    )
    return process.stdout.strip()


def commit_node(folder: Path, word: str, formats: str = SUPPORTED_FORMATS) -> str:
    (folder / "raftnode").mkdir(exist_ok=True)
    (folder / "raftnode" / "__init__.py").write_text("")
    (folder / "raftnode" / "__main__.py").write_text(NODE_SCRIPT.replace("{formats}", formats).replace("{word}", word))
    run_git(folder, "add", "-A")
    run_git(folder, "commit", "-q", "-m", word)
    return run_git(folder, "rev-parse", "HEAD")


@pytest.fixture
def tree(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Creates a git repository with one commit, which replaces Splitbrain's own repository."""
    folder = tmp_path / "clone"
    folder.mkdir()
    run_git(folder, "init", "-q")
    commit_node(folder, "first")
    move_project(monkeypatch, folder)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return folder


def run_node(build: builds.NodeBuild, *arguments: str, cwd: Path | None = None) -> str:
    environment = {**os.environ, **build.env}
    return subprocess.run(
        [*build.argv, *arguments], env=environment, cwd=cwd, capture_output=True, text=True, check=True
    ).stdout


def test_current_build_has_the_revision_and_digest_of_the_working_tree(tree: Path) -> None:
    build = resolve_build("current", "local")
    assert run_node(build, "--id", "n1") == "first ['--id', 'n1']\n"
    assert build.source == tree
    metadata = build.facts
    assert (metadata["name"], metadata["revision"], metadata["dirty"]) == (
        "current",
        run_git(tree, "rev-parse", "HEAD"),
        False,
    )
    (tree / "raftnode" / "__main__.py").write_text("print('changed')")
    changed = resolve_build("current", "local").facts
    assert changed["dirty"] is True
    assert changed["digest"] != metadata["digest"]


def test_tree_without_git_still_has_a_digest(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shutil.copytree(ROOT / "raftnode", tmp_path / "raftnode")
    move_project(monkeypatch, tmp_path)
    metadata = resolve_build("current", "local").facts
    assert (metadata["revision"], metadata["dirty"]) == (None, None)
    assert len(metadata["digest"]) == 12


def test_repository_around_an_installation_is_ignored(tree: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """This is the case in the virtual environment of a user's project, whose revisions are unrelated to the node."""
    installed = tree / ".venv" / "lib" / "splitbrain"
    shutil.copytree(tree / "raftnode", installed / "raftnode")
    move_project(monkeypatch, installed)
    metadata = resolve_build("current", "local").facts
    assert (metadata["revision"], metadata["dirty"]) == (None, None)
    with pytest.raises(UsageError, match=r"needs a git clone of Splitbrain.*it lies inside another repository"):
        resolve_build("git:HEAD", "local")


def test_git_hook_environment_of_another_repository_is_ignored(
    tree: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Git passes the repository to its hooks in environment variables, which every nested git command would obey."""
    run_git(tree.parent, "init", "-q", "users")
    own_revision = run_git(tree, "rev-parse", "HEAD")
    monkeypatch.setenv("GIT_DIR", str(tmp_path / "users" / ".git"))
    monkeypatch.setenv("GIT_INDEX_FILE", str(tmp_path / "users" / ".git" / "index"))
    assert resolve_build("current", "local").facts["revision"] == own_revision
    assert resolve_build("git:HEAD", "local").facts["revision"] == own_revision


def test_git_build_takes_only_the_node_from_the_revision(tree: Path) -> None:
    commit_node(tree, "second")
    build = resolve_build("git:HEAD~1", "local")
    assert run_node(build, "--id", "n1", cwd=tree) == "first ['--id', 'n1']\n", "even if the cwd has a raftnode/"
    assert run_node(resolve_build("git:HEAD", "docker")) == "second []\n"
    assert build.facts["revision"] == run_git(tree, "rev-parse", "HEAD~1")
    assert build.source is not None
    assert sorted(path.name for path in build.source.iterdir() if path.name != "__pycache__") == ["raftnode"]


def test_identical_trees_are_unpacked_once(tree: Path) -> None:
    first = resolve_build("git:HEAD", "local").source
    run_git(tree, "commit", "-q", "--allow-empty", "-m", "nothing changed")
    assert resolve_build("git:HEAD", "local").source == first


@pytest.mark.parametrize("formats", ['{"cli": 1, "http": 2, "events": 1}', '{"cli": 1, "events": 1}'])
def test_unsupported_format_version_is_a_cluster_error(tree: Path, formats: str) -> None:
    commit_node(tree, "future", formats)
    with pytest.raises(
        ClusterError, match=r"git:HEAD speaks version (2|none) of the http format, this Splitbrain version 1"
    ):
        resolve_build("git:HEAD", "local")


def test_event_options_are_passed_only_from_cli_version_two(tree: Path) -> None:
    """Version 1 always writes events, and rejects options that it does not know."""
    assert resolve_build("git:HEAD", "local").event_options == ()
    commit_node(tree, "later", SUPPORTED_FORMATS.replace('"cli": 1', '"cli": 2'))
    assert (
        resolve_build("git:HEAD", "local").event_options
        == resolve_build("current", "local").event_options
        == EVENT_OPTIONS
    )


def test_node_without_formats_option_is_a_cluster_error(tree: Path) -> None:
    (tree / "raftnode" / "__main__.py").write_text("import sys; sys.exit('unknown option')")
    run_git(tree, "commit", "-q", "-am", "old")
    with pytest.raises(ClusterError, match="does not support --formats"):
        resolve_build("git:HEAD", "local")


def test_node_that_cannot_be_imported_does_not_start(tree: Path) -> None:
    (tree / "raftnode" / "__main__.py").write_text("from os import nothing")
    run_git(tree, "commit", "-q", "-am", "broken")
    with pytest.raises(ClusterError, match="git:HEAD does not start: ImportError: cannot import name 'nothing'"):
        resolve_build("git:HEAD", "local")


def test_missing_revision_is_a_usage_error(tree: Path) -> None:
    with pytest.raises(UsageError, match="no revision 'nowhere'"):
        resolve_build("git:nowhere", "local")
    with pytest.raises(UsageError, match="no revision '--all'"):
        resolve_build("git:--all", "local")


def test_shallow_clone_error_says_how_to_fetch_the_rest(
    tree: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    commit_node(tree, "second")
    shallow = tmp_path / "shallow"
    run_git(tmp_path, "clone", "-q", "--depth", "1", f"file://{tree}", str(shallow))
    move_project(monkeypatch, shallow)
    assert run_node(resolve_build("git:HEAD", "local")) == "second []\n"
    with pytest.raises(UsageError, match=r"this clone is shallow.*git fetch --unshallow"):
        resolve_build("git:HEAD~1", "local")


def test_older_revisions_of_a_partial_clone_are_fetched_elsewhere(
    tree: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    commit_node(tree, "second")
    run_git(tree, "config", "uploadpack.allowFilter", "true")
    partial = tmp_path / "partial"
    run_git(tmp_path, "clone", "-q", "--filter=blob:none", f"file://{tree}", str(partial))
    move_project(monkeypatch, partial)
    before = set(partial.rglob("*"))
    assert run_node(resolve_build("git:HEAD~1", "local")) == "first []\n"
    assert set(partial.rglob("*")) == before


def test_git_build_outside_a_clone_is_a_usage_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    move_project(monkeypatch, tmp_path)
    with pytest.raises(UsageError, match=r"(?s)needs a git clone.*use \./splitbrain in a clone"):
        resolve_build("git:HEAD", "local")


def test_missing_git_error_says_what_to_install(tree: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tree))
    with pytest.raises(ClusterError, match=r"needs git.*install it"):
        resolve_build("git:HEAD", "local")


def test_revision_without_a_node_is_a_usage_error(tree: Path) -> None:
    run_git(tree, "rm", "-rq", "raftnode")
    run_git(tree, "commit", "-q", "--allow-empty", "-m", "gone")
    with pytest.raises(UsageError, match="has no Raft store"):
        resolve_build("git:HEAD", "local")


def test_planted_bug_build_is_the_working_tree_with_an_option(tree: Path) -> None:
    build = resolve_build("bug:no-dedup", "local")
    assert run_node(build, "--id", "n1") == "first ['--build', 'bug:no-dedup', '--id', 'n1']\n"
    assert (build.node_options, build.source) == (("--build", "bug:no-dedup"), tree)


class FakeDockerEngine:
    """A fake Docker engine with one image, whose program prints a given output."""

    def __init__(self, output: str) -> None:
        self.images = self.containers = self.api = self
        self.id = "sha256:0123456789abcdef"
        self.output = output
        self.container_count = 0

    def get(self, name: str) -> FakeDockerEngine:
        if name != "mine:7":
            raise ImageNotFound(name)
        return self

    def create(self, image: str, options: list[str], **_settings: object) -> FakeDockerEngine:
        assert (image, options) == (self.id, ["--formats"])
        self.container_count += 1
        return self

    def start(self) -> None:
        if not self.output:
            raise APIError("no such program")

    def wait(self, timeout: int) -> None:
        assert timeout > 0

    def logs(self, **_streams: bool) -> bytes:
        return self.output.encode()

    def remove_container(self, container: str, **_options: bool) -> None:
        assert container == self.id
        self.container_count -= 1

    def close(self) -> None:
        assert self.container_count == 0


def use_fake_engine(monkeypatch: pytest.MonkeyPatch, output: str) -> None:
    image_module.run_in_store_image.cache_clear()
    monkeypatch.setattr(image_module, "connect_to_engine", lambda: FakeDockerEngine(output))


def test_image_build_needs_docker_and_is_pinned_by_its_id(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a campaign that is resumed after the tag has moved would mix two builds."""
    use_fake_engine(monkeypatch, SUPPORTED_FORMATS)
    build = resolve_build("image:mine:7", "docker")
    assert (build.image, build.source) == ("sha256:0123456789abcdef", None)
    assert build.facts == {"name": "image:mine:7", "revision": None, "dirty": None, "digest": "0123456789ab"}
    with pytest.raises(UsageError, match="needs --cluster docker"):
        resolve_build("image:mine:7", "local")
    with pytest.raises(ClusterError, match="the Docker engine has no image other:1: pull or build it first"):
        resolve_build("image:other:1", "docker")


@pytest.mark.parametrize(
    "output, message",
    [
        (
            '{"cli": 1, "http": 2, "events": 1}',
            "image:mine:7 speaks version 2 of the http format, this Splitbrain version 1",
        ),
        ("", "image:mine:7 does not support --formats"),
        ("hello", "image:mine:7 does not support --formats"),
    ],
)
def test_image_with_unsupported_formats_is_a_cluster_error(
    output: str, message: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_fake_engine(monkeypatch, output)
    with pytest.raises(ClusterError, match=message):
        resolve_build("image:mine:7", "docker")


@pytest.mark.parametrize(
    "text, message",
    [
        ("bug:no-dedupe", "did you mean no-dedup"),
        ("curent", "did you mean current"),
        ("git", "lacks a name"),
        ("bug:", "lacks a name"),
        ("current:x", "takes no name"),
    ],
)
def test_invalid_build_name_is_a_usage_error_with_a_hint(text: str, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        resolve_build(text, "local")


def test_current_node_uses_the_newest_supported_formats() -> None:
    """Otherwise every comparison with a git build of this revision would fail with a version mismatch."""
    formats = run_node(resolve_build("current", "local"), "--formats")
    for name, versions in SUPPORTED_FORMAT_VERSIONS.items():
        assert f'"{name}":{versions[-1]}' in formats.replace(" ", "")

"""The node's image: found by the digest of what goes into it, built on whatever base this machine can have."""

from __future__ import annotations

import gc
import json
import shutil
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from docker.errors import ImageNotFound
from requests.exceptions import ReadTimeout

from splitbrain.harness.bootstrap import Installer
from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers import debian_rootfs, images, node_image
from splitbrain.harness.containers.docker_engine import connect_to_engine
from splitbrain.harness.containers.node_image import (
    NODE_REPOSITORY,
    PROJECT_ROOT,
    _ensure_base,
    digest_of,
    ensure_node_image,
    node_lock,
)

LOCK = """\
# made by a tool
crc32c==2.9 \\
    --hash=sha256:01
    # via -r run.in
httptools==0.9.0 \\
    --hash=sha256:02
httpx==0.28.1 \\
    --hash=sha256:03
msgspec==0.22.0 \\
    --hash=sha256:04 \\
    --hash=sha256:05
uvloop==0.23.0 \\
    --hash=sha256:06
"""


def source_in(folder: Path, text: str = "print('{}')\n") -> Path:
    """A folder with a node that can do nothing but say its formats."""
    package = folder / "raftnode"
    package.mkdir(parents=True)
    (package / "__init__.py").write_text("")
    (package / "__main__.py").write_text(text)
    return folder


def test_the_node_gets_the_locks_own_pins_with_their_digests_and_nothing_else() -> None:
    kept = node_lock(LOCK)
    assert kept.count("==") == 4
    assert "msgspec==0.22.0 \\\n    --hash=sha256:04 \\\n    --hash=sha256:05\n" in kept
    assert "httpx" not in kept
    assert "#" not in kept


def test_a_lock_that_lacks_a_library_of_the_node_is_refused() -> None:
    with pytest.raises(ClusterError, match="does not pin each of crc32c"):
        node_lock(LOCK.replace("uvloop", "trio"))


def test_the_digest_follows_the_nodes_modules_and_their_pins(tmp_path: Path) -> None:
    """Quote: 'The image is built and cached by the digest of what goes into it.'"""
    source = source_in(tmp_path)
    lock = node_lock(LOCK)
    first = digest_of(source, lock)
    (source / "README.md").write_text("not part of it")
    (source / "raftnode" / "__pycache__").mkdir()
    (source / "raftnode" / "__pycache__" / "core.cpython-311.pyc").write_bytes(b"neither")
    assert digest_of(source, lock) == first
    assert digest_of(source, lock.replace("0.22.0", "0.22.1")) != first
    (source / "raftnode" / "core.py").write_text("x = 1\n")
    second = digest_of(source, lock)
    assert second != first
    (source / "raftnode" / "core.py").rename(source / "raftnode" / "log.py")
    assert digest_of(source, lock) != second


def test_a_source_without_a_node_is_one_clear_sentence(tmp_path: Path) -> None:
    with pytest.raises(ClusterError, match="holds no raftnode package"):
        ensure_node_image(tmp_path, print, SimpleNamespace())


@pytest.mark.filterwarnings("ignore:unclosed:ResourceWarning")  # the SDK forgets a socket that did not connect
def test_no_engine_says_so_and_what_to_do(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Quote: 'No Docker daemon: `--cluster docker` says so, with what to do'."""
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/nobody.sock")
    with pytest.raises(ClusterError, match=r"no Docker engine answers at unix://.*start it, or use --cluster local"):
        connect_to_engine()
    gc.collect()  # while the warning is ignored


def test_a_registry_that_hangs_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    class Hanging:
        closed = False

        @property
        def images(self) -> Any:
            return SimpleNamespace(pull=self._pull)

        @staticmethod
        def _pull(_tag: str) -> None:
            raise ReadTimeout("read timed out")

        def close(self) -> None:
            self.closed = True

    hanging = Hanging()
    monkeypatch.setattr(node_image.DockerClient, "from_env", lambda timeout: hanging)
    assert node_image._pull("python:3.11-slim-bookworm") == "no answer in 5 s"
    assert hanging.closed


def test_where_no_base_can_be_had_the_sentence_says_what_to_load(monkeypatch: pytest.MonkeyPatch) -> None:
    def lacks(name: str) -> None:
        raise ImageNotFound(name)

    monkeypatch.setattr(node_image, "_pull", lambda _: "no such host")
    monkeypatch.setattr(debian_rootfs.shutil, "which", lambda _: None)
    engine = SimpleNamespace(images=SimpleNamespace(get=lacks), version=lambda: {"Arch": "amd64"})
    monkeypatch.setattr(images.platform, "machine", lambda: "x86_64")
    with pytest.raises(
        ClusterError, match=r"\(no such host\).*has no apt-get.*: load or pull that image, then run again"
    ):
        _ensure_base(engine, print)


def test_libraries_that_nothing_can_install_are_one_clear_sentence(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(node_image, "installers", lambda root: [])
    with pytest.raises(ClusterError, match=r"could not be fetched: neither pip nor uv is installed"):
        node_image._fetch_libraries(node_lock(LOCK), "3.11", "amd64", tmp_path / "libraries")


def test_where_one_tool_cannot_fetch_libraries_the_next_does(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Each tool gets its own words for the base's platform, whatever Python and machine run here."""
    tools = [
        Installer(("sh", "-c", 'echo "$@" >"$0"; echo "error: no such wheel"; exit 1', str(tmp_path / "uv")), True, {}),
        Installer(("sh", "-c", 'echo "$@" >"$0"', str(tmp_path / "pip")), False, {}),
    ]
    monkeypatch.setattr(node_image, "installers", lambda root: tools)
    node_image._fetch_libraries(node_lock(LOCK), "3.9", "arm64", tmp_path / "libraries")
    assert "--python-platform aarch64-unknown-linux-gnu" in (tmp_path / "uv").read_text()
    assert "--platform manylinux_2_17_aarch64" in (tmp_path / "pip").read_text()
    assert "--python-version 3.9" in (tmp_path / "pip").read_text()
    tools.pop()
    with pytest.raises(ClusterError, match=r"could not be fetched: error: no such wheel"):
        node_image._fetch_libraries(node_lock(LOCK), "3.9", "arm64", tmp_path / "libraries")


@pytest.mark.docker
@pytest.mark.slow
def test_an_image_is_built_once_and_then_found(tmp_path: Path, engine: Any) -> None:
    """Quote: 'Docker: image without a registry in <= 30 s cold, <= 1 s when nothing changed'."""
    source = source_in(tmp_path / "first", "import uvloop, httptools, msgspec, crc32c\nprint('{\"cli\":1}')\n")
    said: list[str] = []
    tag = ensure_node_image(source, said.append, engine)
    try:
        assert f"building the image {tag}" in said
        said.clear()
        assert ensure_node_image(source, said.append, engine) == tag
        assert not said
        container = engine.containers.run(tag, ["--formats"], detach=True)
        try:
            assert container.wait()["StatusCode"] == 0
            assert container.logs() == b'{"cli":1}\n'
        finally:
            container.remove(v=True)
    finally:
        engine.images.remove(tag)


@pytest.mark.docker
@pytest.mark.slow
def test_a_node_that_does_not_load_fails_the_build_with_its_last_words(tmp_path: Path, engine: Any) -> None:
    source = source_in(tmp_path, "import no_such_library\n")
    say: Callable[[str], None] = [].append
    with pytest.raises(ClusterError, match=r"could not be built: .*; before that: .*No module named 'no_such_library'"):
        ensure_node_image(source, say, engine)


# --- three nodes by hand ---------------------------------------------------------------------------------------------


def compose_command() -> list[str]:
    """docker-compose, or the plugin of the same name."""
    if shutil.which("docker-compose"):
        return ["docker-compose"]
    plugin = ["docker", "compose"]
    if shutil.which("docker") and not subprocess.run([*plugin, "version"], capture_output=True, check=False).returncode:
        return plugin
    pytest.skip("there is neither docker-compose nor `docker compose` on this machine")


@pytest.mark.docker
@pytest.mark.thorough
def test_compose_brings_up_three_answering_nodes(engine: Any) -> None:
    """Quote: '`docker/compose.yaml` brings up three answering nodes'."""
    engine.images.get(ensure_node_image(PROJECT_ROOT, print, engine)).tag(NODE_REPOSITORY, "latest")
    project = f"splitbrain-test-{time.monotonic_ns()}"
    compose = [*compose_command(), "-p", project, "-f", str(PROJECT_ROOT / "docker/compose.yaml")]
    try:
        subprocess.run([*compose, "up", "-d", "--no-build"], check=True, capture_output=True)
        leaders = [answer_of(port)["leader"] for port in (8001, 8002, 8003)]
        assert leaders[0] in {"n1", "n2", "n3"}
        assert len(set(leaders)) == 1
        nodes = engine.containers.list(filters={"label": f"com.docker.compose.project={project}"})
        assert len(nodes) == 3
        for node in nodes:
            # The image runs as a normal user with a read-only root. The image may have no shell and no tools.
            assert node.exec_run(["python3", "-c", "import os; print(os.getuid())"]).output.strip() == b"10001"
            assert b"Read-only file system" in node.exec_run(["python3", "-c", "open('/splitbrain/x', 'w')"]).output
            assert node.exec_run(["python3", "-c", "open('/data/x', 'w')"]).exit_code == 0
    finally:
        subprocess.run([*compose, "down", "--volumes", "--timeout", "0"], check=True, capture_output=True)


def answer_of(port: int) -> dict[str, Any]:
    """The status of a node that knows its leader, which it may need some time for."""
    end = time.monotonic() + 20
    while time.monotonic() < end:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{port}/status", timeout=2) as answer:
                status: dict[str, Any] = json.load(answer)
        except (urllib.error.URLError, OSError):
            status = {}
        if status.get("leader"):
            return status
        time.sleep(0.05)
    raise AssertionError(f"no node with a leader answered at port {port}")

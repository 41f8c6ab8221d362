"""Tests the image of the built-in store: its digest, its base image, its libraries, and the compose file."""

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
    _ensure_base_image,
    ensure_node_image,
    extract_pip_requirements_for_node_image,
    hash_image_build_inputs,
)

LOCK_TEXT = """\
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


def create_fake_node_source(folder: Path, text: str = "print('{}')\n") -> Path:
    """Creates a raftnode package whose `__main__.py` consists of `text`, and returns `folder`."""
    package = folder / "raftnode"
    package.mkdir(parents=True)
    (package / "__init__.py").write_text("")
    (package / "__main__.py").write_text(text)
    return folder


def test_requirements_include_only_the_pins_and_hashes_of_the_node_libraries() -> None:
    requirements = extract_pip_requirements_for_node_image(LOCK_TEXT)
    assert requirements.count("==") == 4
    assert "msgspec==0.22.0 \\\n    --hash=sha256:04 \\\n    --hash=sha256:05\n" in requirements
    assert "httpx" not in requirements
    assert "#" not in requirements


def test_lock_file_without_a_node_library_is_rejected() -> None:
    with pytest.raises(ClusterError, match="does not pin each of crc32c"):
        extract_pip_requirements_for_node_image(LOCK_TEXT.replace("uvloop", "trio"))


def test_digest_depends_only_on_the_node_sources_and_their_requirements(tmp_path: Path) -> None:
    source = create_fake_node_source(tmp_path)
    lock = extract_pip_requirements_for_node_image(LOCK_TEXT)
    first = hash_image_build_inputs(source, lock)
    (source / "README.md").write_text("not part of it")
    (source / "raftnode" / "__pycache__").mkdir()
    (source / "raftnode" / "__pycache__" / "core.cpython-311.pyc").write_bytes(b"neither")
    assert hash_image_build_inputs(source, lock) == first
    assert hash_image_build_inputs(source, lock.replace("0.22.0", "0.22.1")) != first
    (source / "raftnode" / "core.py").write_text("x = 1\n")
    second = hash_image_build_inputs(source, lock)
    assert second != first
    (source / "raftnode" / "core.py").rename(source / "raftnode" / "log.py")
    assert hash_image_build_inputs(source, lock) != second


def test_source_folder_without_raftnode_is_reported_clearly(tmp_path: Path) -> None:
    with pytest.raises(ClusterError, match="holds no raftnode package"):
        ensure_node_image(tmp_path, print, SimpleNamespace())


# The Docker SDK does not close a socket that failed to connect.
@pytest.mark.filterwarnings("ignore:unclosed:ResourceWarning")
def test_unreachable_engine_is_reported_with_advice(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/nobody.sock")
    with pytest.raises(ClusterError, match=r"no Docker engine responds at unix://.*start it, or use --cluster local"):
        connect_to_engine()
    gc.collect()  # The unclosed socket must be collected while its warning is still ignored.


def test_pull_from_a_hanging_registry_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    class HangingDockerClient:
        closed = False

        @property
        def images(self) -> Any:
            return SimpleNamespace(pull=self._time_out_pull)

        @staticmethod
        def _time_out_pull(_tag: str) -> None:
            raise ReadTimeout("read timed out")

        def close(self) -> None:
            self.closed = True

    hanging_client = HangingDockerClient()
    monkeypatch.setattr(node_image, "create_client", lambda _timeout: hanging_client)
    assert node_image._try_pull_image("python:3.11-slim-bookworm") == "no response in 5 s"
    assert hanging_client.closed


def test_error_without_any_base_image_says_which_image_to_load(monkeypatch: pytest.MonkeyPatch) -> None:
    def raise_image_not_found(name: str) -> None:
        raise ImageNotFound(name)

    monkeypatch.setattr(node_image, "_try_pull_image", lambda _: "no such host")
    monkeypatch.setattr(debian_rootfs.shutil, "which", lambda _: None)
    engine = SimpleNamespace(images=SimpleNamespace(get=raise_image_not_found), version=lambda: {"Arch": "amd64"})
    monkeypatch.setattr(images.platform, "machine", lambda: "x86_64")
    with pytest.raises(
        ClusterError, match=r"\(no such host\).*has no apt-get.*: load or pull that image, then run again"
    ):
        _ensure_base_image(engine, print)


def test_missing_installers_are_reported_clearly(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(node_image, "find_package_installers", lambda root: [])
    with pytest.raises(ClusterError, match=r"could not be fetched: neither pip nor uv is installed"):
        node_image._download_libraries(
            extract_pip_requirements_for_node_image(LOCK_TEXT), "3.11", "amd64", tmp_path / "libraries"
        )


def test_next_installer_is_tried_if_one_fails(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Each installer needs its own options to select the platform of the base image instead of the host's."""
    installers = [
        Installer(("sh", "-c", 'echo "$@" >"$0"; echo "error: no such wheel"; exit 1', str(tmp_path / "uv")), True, {}),
        Installer(("sh", "-c", 'echo "$@" >"$0"', str(tmp_path / "pip")), False, {}),
    ]
    monkeypatch.setattr(node_image, "find_package_installers", lambda root: installers)
    node_image._download_libraries(
        extract_pip_requirements_for_node_image(LOCK_TEXT), "3.9", "arm64", tmp_path / "libraries"
    )
    assert "--python-platform aarch64-unknown-linux-gnu" in (tmp_path / "uv").read_text()
    assert "--platform manylinux_2_17_aarch64" in (tmp_path / "pip").read_text()
    assert "--python-version 3.9" in (tmp_path / "pip").read_text()
    installers.pop()
    with pytest.raises(ClusterError, match=r"could not be fetched: error: no such wheel"):
        node_image._download_libraries(
            extract_pip_requirements_for_node_image(LOCK_TEXT), "3.9", "arm64", tmp_path / "libraries"
        )


@pytest.mark.thorough
@pytest.mark.docker
@pytest.mark.slow
def test_image_is_built_once_and_then_reused(tmp_path: Path, engine: Any) -> None:
    source = create_fake_node_source(
        tmp_path / "first", "import uvloop, httptools, msgspec, crc32c\nprint('{\"cli\":1}')\n"
    )
    messages: list[str] = []
    tag = ensure_node_image(source, messages.append, engine)
    try:
        assert f"building the image {tag}" in messages
        messages.clear()
        assert ensure_node_image(source, messages.append, engine) == tag
        assert not messages
        container = engine.containers.run(tag, ["--formats"], detach=True)
        try:
            assert container.wait()["StatusCode"] == 0
            assert container.logs() == b'{"cli":1}\n'
        finally:
            container.remove(v=True)
    finally:
        engine.images.remove(tag)


@pytest.mark.thorough
@pytest.mark.docker
@pytest.mark.slow
def test_node_that_cannot_be_imported_fails_the_build_with_its_output(tmp_path: Path, engine: Any) -> None:
    source = create_fake_node_source(tmp_path, "import no_such_library\n")
    ignore_progress: Callable[[str], None] = [].append
    with pytest.raises(ClusterError, match=r"could not be built: .*; before that: .*No module named 'no_such_library'"):
        ensure_node_image(source, ignore_progress, engine)


def find_compose_command() -> list[str]:
    """Returns the command of docker-compose or of the compose plugin. Skips the test if neither is installed."""
    if shutil.which("docker-compose"):
        return ["docker-compose"]
    plugin = ["docker", "compose"]
    if shutil.which("docker") and not subprocess.run([*plugin, "version"], capture_output=True, check=False).returncode:
        return plugin
    pytest.skip("there is neither docker-compose nor `docker compose` on this machine")


@pytest.mark.docker
@pytest.mark.thorough
def test_compose_starts_three_nodes_that_agree_on_a_leader(engine: Any) -> None:
    engine.images.get(ensure_node_image(PROJECT_ROOT, print, engine)).tag(NODE_REPOSITORY, "latest")
    project = f"splitbrain-test-{time.monotonic_ns()}"
    compose = [*find_compose_command(), "-p", project, "-f", str(PROJECT_ROOT / "docker/compose.yaml")]
    try:
        subprocess.run([*compose, "up", "-d", "--no-build"], check=True, capture_output=True)
        leaders = [await_status_with_leader(port)["leader"] for port in (8001, 8002, 8003)]
        assert leaders[0] in {"n1", "n2", "n3"}
        assert len(set(leaders)) == 1
        nodes = engine.containers.list(filters={"label": f"com.docker.compose.project={project}"})
        assert len(nodes) == 3
        for node in nodes:
            # The image runs as a normal user with a read-only root. The checks use Python, as it may have no shell.
            assert node.exec_run(["python3", "-c", "import os; print(os.getuid())"]).output.strip() == b"10001"
            assert b"Read-only file system" in node.exec_run(["python3", "-c", "open('/splitbrain/x', 'w')"]).output
            assert node.exec_run(["python3", "-c", "open('/data/x', 'w')"]).exit_code == 0
    finally:
        subprocess.run([*compose, "down", "--volumes", "--timeout", "0"], check=True, capture_output=True)


def await_status_with_leader(port: int) -> dict[str, Any]:
    """Polls the status of the node at a port until that node knows a leader, and returns the status."""
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{port}/status", timeout=2) as response:
                status: dict[str, Any] = json.load(response)
        except (urllib.error.URLError, OSError):
            status = {}
        if status.get("leader"):
            return status
        time.sleep(0.05)
    raise AssertionError(f"no node with a leader answered at port {port}")

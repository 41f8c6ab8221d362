"""Builds and starts the container of .devcontainer/ as docs/mac-and-windows.md says, and uses Splitbrain in it.

The image is built from the last commit, checked out with the settings of Git on Windows. No test needs an image
registry: base images are made from Debian's packages.
"""

from __future__ import annotations

import json
import os
import secrets
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import httpx
import pytest

from splitbrain.harness.fault_lifecycle_phases import FaultPhase
from splitbrain.harness.faults.catalog import SCHEDULABLE_TYPES
from tests.harness.faults.test_fault_types_on_real_nodes import CONCURRENT_GROUPS
from tests.support.source_tree import ROOT

pytestmark = [pytest.mark.extra("devcontainer"), pytest.mark.docker]

BASE_IMAGE = "splitbrain-debian:trixie"
# A package mirror may need one of the certificates that this machine's administrator has added.
LOCAL_CERTIFICATES = Path("/usr/local/share/ca-certificates")
BUILD_BASE_IMAGE_OF_NODES = """
from splitbrain.harness.containers import docker_engine, images, node_image
engine = docker_engine.connect_to_engine()
repository, packages = node_image.BASE_REPOSITORY, node_image.PYTHON_PACKAGES
print(images.ensure_image_from_debian_packages(engine, repository, packages, lambda _: None))
"""
COMPOSE_FILE_OF_A_USER = """
services:
  web:
    build: {context: ., args: [BASE]}
    command: [python3, -m, http.server, --directory, /pages]
    volumes: ["./pages:/pages:ro"]
    healthcheck: {test: [CMD, wget, -qO-, "http://127.0.0.1:8000"], interval: 2s, start_period: 5m}
  client:
    build: {context: ., args: [BASE]}
    command: [wget, -qO-, "http://web:8000/page.txt"]
    depends_on: {web: {condition: service_healthy}}
"""


def run_program(*command: str | Path, statuses: tuple[int, ...] = (0,), **options) -> str:
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, **options)
    assert result.returncode in statuses, f"{result.stdout[-3000:]}\n{result.stderr[-3000:]}"
    return result.stdout


def succeeds(*command: str) -> bool:
    return bool(shutil.which(command[0])) and subprocess.run(command, capture_output=True, check=False).returncode == 0


def find_compose() -> list[str]:
    for command in (["docker", "compose"], ["docker-compose"]):
        if succeeds(*command, "ls"):  # Version 1 does not have this command.
            return command
    pytest.skip("Docker Compose v2 or newer is not installed")


def ensure_base_image(folder: Path) -> None:
    if succeeds("docker", "image", "inspect", BASE_IMAGE):
        return
    if os.geteuid() != 0 or not shutil.which("debootstrap"):
        pytest.skip(f"making the image {BASE_IMAGE} needs root and debootstrap; or give debian:trixie-slim that tag")
    rootfs = folder / "rootfs"
    run_program("debootstrap", "--variant=minbase", "trixie", rootfs)
    if LOCAL_CERTIFICATES.is_dir():
        shutil.copytree(LOCAL_CERTIFICATES, rootfs / LOCAL_CERTIFICATES.relative_to("/"), dirs_exist_ok=True)
    run_program("tar", "--create", "--file", folder / "rootfs.tar", "--directory", rootfs, ".")
    run_program("docker", "import", folder / "rootfs.tar", BASE_IMAGE)


@dataclass(frozen=True)
class Container:
    compose_command: list[str | Path]
    shared_folder: Path

    def compose(self, *arguments: str, statuses: tuple[int, ...] = (0,)) -> str:
        # With port 0, the engine chooses a free one.
        settings = {"BASE": BASE_IMAGE, "SPLITBRAIN_PROJECT": str(self.shared_folder), "SPLITBRAIN_PORT": "0"}
        return run_program(*self.compose_command, *arguments, statuses=statuses, env={**os.environ, **settings})

    def execute(self, script: str, statuses: tuple[int, ...] = (0,)) -> str:
        return self.compose("exec", "-T", "splitbrain", "bash", "-ec", script, statuses=statuses)


@pytest.fixture(scope="module")
def windows_clone(tmp_path_factory: pytest.TempPathFactory) -> Path:
    clone = tmp_path_factory.mktemp("windows") / "a clone"
    run_program("git", "clone", "--config", "core.autocrlf=true", "--config", "core.symlinks=false", ROOT, clone)
    assert (clone / "packaging" / "splitbrain" / "harness").is_file()
    (clone / ".venv").mkdir()
    (clone / ".venv" / "pyvenv.cfg").write_text("home = C:\\Python313\n")
    return clone


@pytest.fixture(scope="module")
def container(windows_clone: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Container]:
    settings = json.loads((windows_clone / ".devcontainer" / "devcontainer.json").read_text())
    compose_file = windows_clone / ".devcontainer" / settings["dockerComposeFile"]
    command = [*find_compose(), "--project-name", f"splitbrain-test-{secrets.token_hex(4)}", "--file", compose_file]
    ensure_base_image(tmp_path_factory.mktemp("base"))
    container = Container(command, windows_clone)
    try:
        container.compose("up", "--build", "--wait", settings["service"])
        assert container.execute("pwd").strip() == settings["workspaceFolder"]
        yield container
    finally:
        container.compose("down", "--volumes", "--rmi", "local")


@pytest.fixture(scope="module")
def node_base_image(container: Container) -> str:
    """Builds the base of the nodes' image in the container's engine, which would otherwise try to pull one."""
    return container.compose("exec", "-T", "splitbrain", "python", "-P", "-c", BUILD_BASE_IMAGE_OF_NODES).strip()


def test_doctor_finds_that_every_fault_works(container: Container, node_base_image: str) -> None:
    # Exit status 4 is accepted here, so that the assertion below shows what does not work and why.
    checks = json.loads(container.execute("splitbrain doctor --json", statuses=(0, 4)))["findings"]
    messages = {check["what"]: check["says"] for check in checks}
    expected = {f"{cluster} {fault}": "works" for cluster in ("local", "docker") for fault in SCHEDULABLE_TYPES}
    assert {subject: messages.get(subject) for subject in expected} == expected, messages


def test_compose_builds_and_connects_services_with_files_of_the_host(
    container: Container, node_base_image: str
) -> None:
    project = container.shared_folder / "shop"
    (project / "pages").mkdir(parents=True)
    (project / "pages" / "page.txt").write_text("written on the host")
    (project / "Dockerfile").write_text("ARG BASE\nFROM $BASE\nRUN touch /built\n")
    (project / "compose.yaml").write_text(COMPOSE_FILE_OF_A_USER)
    try:
        output = container.execute(f"cd shop; BASE={node_base_image} docker compose run --rm -T client")
    finally:
        container.execute("cd shop; docker compose down --timeout 0")
        shutil.rmtree(project)
    assert "written on the host" in output


def test_host_can_open_the_pages_of_serve_with_the_token(container: Container) -> None:
    container.compose("exec", "--detach", "splitbrain", "sh", "-c", "splitbrain serve --host 0.0.0.0 --token secret")
    container.execute("curl --silent --retry 300 --retry-delay 1 --retry-connrefused http://127.0.0.1:8800")
    address = container.compose("port", "splitbrain", "8800").strip()
    assert address.startswith("127.0.0.1:")
    assert httpx.get(f"http://{address}", timeout=60).status_code == 401
    with httpx.Client(follow_redirects=True, timeout=60) as browser:
        assert browser.get(f"http://{address}/?token=secret").status_code == 200


def test_runs_stay_out_of_the_shared_folder_until_a_report_is_copied(container: Container) -> None:
    container.execute("splitbrain run --cluster sim --seed 1 --rate 50")
    assert container.execute("git status --porcelain") == ""
    assert [path.name for path in (container.shared_folder / "results").iterdir()] == ["sample"]
    assert [path.name for path in (container.shared_folder / ".venv").iterdir()] == ["pyvenv.cfg"]
    container.execute("cp results/latest/report.html .")
    assert "<html" in (container.shared_folder / "report.html").read_text()
    (container.shared_folder / "report.html").unlink()


def test_kernel_settings_of_the_host_are_read_only(container: Container) -> None:
    for path in ("/proc/sys/kernel", "/proc/sys/vm", "/sys/kernel"):
        assert container.execute(f"findmnt --noheadings --output VFS-OPTIONS --target {path}").startswith("ro,")


def test_engine_starts_again_with_its_images_after_the_container_was_killed(
    container: Container, node_base_image: str
) -> None:
    container.compose("kill")
    container.compose("up", "--wait")
    assert container.execute(f"docker run --rm {node_base_image} python3 -c 'print(6 * 7)'").strip() == "42"


def test_without_privileges_the_container_explains_the_missing_engine_and_runs_its_command(
    container: Container,
) -> None:
    image = run_program("docker", "inspect", "--format", "{{.Image}}", container.compose("ps", "--quiet").strip())
    command = ["docker", "run", "--rm", "--network", "none", image.strip(), "splitbrain", "--version"]
    result = subprocess.run(command, capture_output=True, text=True, check=True)
    assert result.stdout.startswith("splitbrain ")
    assert "the container's Docker engine is not running" in result.stderr


def list_ineffective_fault_types(container: Container, cluster: str, fault_types: tuple[str, ...]) -> list[str]:
    """Makes a run with the fault types, and returns those of which no fault took effect or none healed."""
    options = (
        f"--cluster {cluster} --faults {','.join(fault_types)} --nodes 3 --time 10 --rate 30 --other-build current"
    )
    # A busy machine may complete too few operations for a pass, which gives the status 3.
    result = json.loads(container.execute(f"splitbrain run {options} --json", statuses=(0, 3)))
    steps = map(json.loads, container.execute(f"cat {result['run']}/faults.jsonl").splitlines())
    reached = {(step["fault"].rpartition("-")[0], step["phase"]) for step in steps}
    phases = (FaultPhase.TOOK_EFFECT, FaultPhase.HEAL_CONFIRMED)
    return [fault_type for fault_type in fault_types if any((fault_type, phase) not in reached for phase in phases)]


@pytest.mark.parametrize("fault_types", CONCURRENT_GROUPS, ids=",".join)
@pytest.mark.parametrize("cluster", ["docker", "local"])
def test_faults_take_effect_and_heal(
    container: Container, node_base_image: str, cluster: str, fault_types: tuple[str, ...]
) -> None:
    """Fault types share a run to save time, so one may keep another from taking effect. That one must work alone."""
    for fault_type in list_ineffective_fault_types(container, cluster, fault_types):
        assert list_ineffective_fault_types(container, cluster, (fault_type,)) == []

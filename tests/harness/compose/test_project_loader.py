"""Tests how Compose is found and called, and that everything that a run does not apply is named."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.compose.docker_compose_cli import ComposeSource, find_compose_command
from splitbrain.harness.compose.project_loader import LoadedProject, load_project
from splitbrain.harness.compose.unsupported_keys import UnsupportedKeys, find_unsupported_keys
from splitbrain.harness.util.errors import UsageError
from tests.harness.compose.deployments import bind, make_project

needs_compose = pytest.mark.usefixtures("compose_program")


def load(folder: Path, text: str, skipped: tuple[str, ...] = (), **options: Any) -> LoadedProject:
    (folder / "compose.yaml").write_text(text)
    return load_project(ComposeSource((folder / "compose.yaml",), **options), skipped)


def test_missing_compose_is_explained(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(ClusterError, match="needs `docker compose` or `docker-compose`: install"):
        find_compose_command()


def test_compose_1_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, script in {"docker": "exit 1", "docker-compose": "echo docker-compose version 1.29.2, build x"}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(ClusterError, match=r"docker-compose 1\.29\.2 is too old"):
        find_compose_command()


@needs_compose
def test_variables_are_resolved_once_and_settings_win(tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("FIRST=file\nSECOND=file\nTOKEN=a=b\n")
    (tmp_path / "app.env").write_text("PASSWORD='a$b$$c'\n")
    text = """
version: "3"
services:
  app:
    image: store
    command: sh -c 'echo $$HOME $FIRST $SECOND $NEVER_SET'
    env_file: app.env
    secrets: [token]
secrets:
  token: {environment: TOKEN}
"""
    loaded = load(tmp_path, text, variables={"SECOND": "setting"})
    app = loaded.project.services["app"]
    assert app.command == ("sh", "-c", "echo $HOME file setting ")
    assert app.environment == {"PASSWORD": "a$b$$c"}
    assert loaded.project.secrets["token"].content == "a=b"
    assert loaded.notes == ['The "NEVER_SET" variable is not set. Defaulting to a blank string.']


@needs_compose
def test_services_that_are_left_out_are_named_and_not_awaited(tmp_path: Path) -> None:
    text = """
services:
  app: {image: store, depends_on: [proxy, idle]}
  proxy: {image: store, network_mode: host}
  idle: {image: store, deploy: {replicas: 0}}
  extra: {image: store, profiles: [extra]}
  debug: {image: store, profiles: [debug]}
"""
    loaded = load(tmp_path, text, ("proxy",), profiles=("extra",))
    assert sorted(loaded.project.services) == ["app", "extra"]
    assert loaded.project.services["app"].depends_on == {}
    assert loaded.errors_by_service == {}
    assert [note.rpartition(": ")[2] for note in loaded.notes] == ["debug", "idle"]


@needs_compose
@pytest.mark.parametrize(
    "text, options, message",
    [
        ("services: {app: {imag: store}}", {}, "Compose rejects compose.yaml: .*imag"),
        ("services: {app: {image: store}}", {"skipped": ("ap",)}, "did you mean app"),
        ("services: {app: {image: store}}", {"profiles": ("x",)}, "unknown profile"),
        ("services: {app: {image: store, profiles: [all]}}", {}, "no service to start; .* not started: all"),
        ("services: {app: {image: store, pid: host}}", {}, r"(?s)app: `pid` is not supported.*skip=\['app'\]"),
    ],
)
def test_bad_project_is_explained(tmp_path: Path, text: str, options: dict[str, Any], message: str) -> None:
    with pytest.raises(UsageError, match=message):
        load(tmp_path, text, **options).require_supported()


@needs_compose
def test_fixed_address_in_a_mounted_file_is_an_error(tmp_path: Path) -> None:
    (tmp_path / "conf/deep").mkdir(parents=True)
    (tmp_path / "conf/deep/peers.conf").write_text("peer 172.30.0.2:7000\n")
    (tmp_path / "other.conf").write_text("# peer 172.30.0.2\npeer 172.30.0.25\nallow 172.30.0.0/24\n")
    text = """
services:
  a: {image: store, volumes: ["./other.conf:/c:ro"], networks: {net: {ipv4_address: 172.30.0.2}}}
  b: {image: store, volumes: ["./conf/deep/peers.conf:/c:ro"]}
  c: {image: store, volumes: ["./conf:/c:ro"]}
networks:
  net: {ipam: {config: [{subnet: 172.30.0.0/24}]}}
"""
    loaded = load(tmp_path, text)
    errors = loaded.errors_by_service
    assert list(errors) == ["b", "c"]
    assert "other.conf has 172.30.0.0/24, which is not replaced" in loaded.notes[-1]
    assert "peers.conf has the fixed address 172.30.0.2" in errors["b"][0]


def find_keys(service: dict[str, Any], **other_keys: Any) -> UnsupportedKeys:
    document = {"name": "shop", "services": {"app": service}, **other_keys}
    return find_unsupported_keys(document, make_project({"app": service}, **other_keys))


@pytest.mark.parametrize(
    "service, error",
    [
        ({"key_of_a_future_compose": 1}, "`key_of_a_future_compose` is not supported"),
        ({"deploy": {"resources": {"limits": {"devices": [{}]}}}}, "`deploy.resources.limits.devices` is not"),
        ({"networks": {"back": {"interface_name": "eth7"}}}, "`networks.interface_name` is not"),
        ({"network_mode": "service:db"}, "`network_mode: service:db` is not"),
        ({"volumes_from": ["container:mine"]}, "no part of the test"),
        ({"volumes": [bind("/nowhere/docker.sock", "/s", read_only=True)]}, "mounts the socket"),
        ({"volumes": [bind("/sys/fs/cgroup", "/c")]}, "add `:ro`"),
        ({"volumes": [{"type": "image", "source": "x", "target": "/x"}]}, "the type `image`"),
        ({"secrets": [{"source": "key"}]}, "`secrets.key.external` is not"),
    ],
)
def test_key_that_matters_is_an_error(service: dict[str, Any], error: str) -> None:
    (found,) = find_keys(service, secrets={"key": {"external": True}}).errors_by_service["app"]
    assert error in found


def test_harmless_keys_are_noted() -> None:
    service = {
        "labels": {"a": "b"},
        "x-mine": 1,
        "deploy": {"placement": {}, "update_config": {"order": "start-first"}},
        "ports": [{"target": 80, "published": "80"}],
        "networks": {"front": None, "back": {"aliases": ["www"]}},
        "volumes": [{"type": "volume", "source": "data", "target": "/d"}],
    }
    keys = find_keys(service, volumes={"data": {"name": "mine", "external": True}})
    assert keys.errors_by_service == {}
    assert keys.notes == [
        "not needed for a test, and ignored: deploy.update_config (app); labels (app)",
        "all services share one new network, which replaces back, front",
        "the volume data is a new local folder in each run; ignored: external",
    ]

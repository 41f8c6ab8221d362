"""Shipped adapters start the release of their store that comes first in PATH, with that release's other files."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from splitbrain.harness.adapters.catalog import find_and_set_up_adapter
from splitbrain.harness.adapters.preparation.executable import find_installation_prefix

LOCAL = {"cluster": "local", "seed": 1}


@pytest.fixture
def prefix(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Returns the folder of an empty installation, whose bin is first in PATH."""
    monkeypatch.setenv("PATH", f"{tmp_path / 'bin'}:{os.environ['PATH']}")
    return tmp_path


def install_file(path: Path, script: str = "") -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


def test_the_prefix_is_that_of_a_link_s_target_and_only_for_local_nodes(prefix: Path) -> None:
    install_file(prefix / "opt/sbin/some-store")
    (prefix / "bin").mkdir()
    (prefix / "bin/some-store").symlink_to(prefix / "opt/sbin/some-store")
    assert find_installation_prefix("some-store", LOCAL) == prefix / "opt"
    assert find_installation_prefix("some-store", {"cluster": "docker"}) is None
    assert find_installation_prefix("no-such-store", LOCAL) is None


@pytest.mark.thorough
def test_zookeeper_uses_the_jars_of_the_release_in_path(prefix: Path) -> None:
    install_file(prefix / "bin/zkServer.sh")
    assert "class_path" not in find_and_set_up_adapter("zookeeper", "", LOCAL, print).choice.settings
    install_file(prefix / "lib/zookeeper-3.9.6.jar")
    assert f"{prefix}/lib/*" in find_and_set_up_adapter("zookeeper", "", LOCAL, print).version_command


@pytest.mark.thorough
def test_mariadb_uses_the_galera_of_the_release_in_path_or_else_debian_s(prefix: Path) -> None:
    install_file(prefix / "bin/mariadbd")
    settings = find_and_set_up_adapter("mariadb", "", LOCAL, print).choice.settings
    assert (settings["basedir"], settings["provider"]) == (str(prefix), "/usr/lib/galera/libgalera_smm.so")
    provider = prefix / "lib/galera/libgalera_smm.so"
    install_file(provider)
    assert find_and_set_up_adapter("mariadb", "", LOCAL, print).choice.settings["provider"] == str(provider)

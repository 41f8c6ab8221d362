"""Tests where volumes and copies are put, and that no path of the user is mounted for writing."""

from __future__ import annotations

import os
import stat
from pathlib import Path

import pytest

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.compose import create_mounts
from splitbrain.harness.compose.create_mounts import RunMounts
from splitbrain.harness.compose.mounts import choose_host_paths_for_volumes
from splitbrain.harness.compose.project_containers import Deployment
from splitbrain.harness.compose.service_images import ImageDefaults
from splitbrain.harness.run_dir import RunFolder
from tests.harness.compose.deployments import bind, make_deployment, volume


def create_sources(deployment: Deployment, folder: Path) -> dict[str, dict[str, str]]:
    """Returns, for each container, the source of each target: relative to `folder`, and with ":ro" if read-only."""
    mounts = RunMounts(deployment, folder / "runs" / "run", folder / "temporary")
    mounts.create_storages()
    return {
        instance.name: {
            mount["Target"]: os.path.relpath(mount["Source"], folder) + (":ro" if mount["ReadOnly"] else "")
            for mount in mounts.prepare_mounts(instance)
        }
        for instance in deployment.instances
    }


def test_volume_of_one_node_is_in_its_data_folder_even_if_a_one_shot_shares_it(tmp_path: Path) -> None:
    services = {
        "init": {"volumes": [volume("data", "/d"), volume("certs", "/c")]},
        "db": {"volumes": [volume("data", "/var/db"), volume("certs", "/c", read_only=True)]},
    }
    assert create_sources(make_deployment(services, ["init"]), tmp_path) == {
        "init": {"/d": "runs/run/nodes/db/data/var-db", "/c": "temporary/volumes/c"},
        "db": {"/var/db": "runs/run/nodes/db/data/var-db", "/c": "temporary/volumes/c:ro"},
    }


def test_replicas_share_named_volumes_but_not_those_of_their_image(tmp_path: Path) -> None:
    image = ImageDefaults(volumes={"/var/db/": {}, "/uploads": {}, "/scratch": {}})
    service = {"scale": 2, "volumes": [volume("uploads", "/uploads/")], "tmpfs": ["/scratch"]}
    deployment = make_deployment({"app": service}, image=image)
    assert create_sources(deployment, tmp_path) == {
        "app1": {"/var/db": "runs/run/nodes/app1/data/var-db", "/uploads": "temporary/volumes/uploads"},
        "app2": {"/var/db": "runs/run/nodes/app2/data/var-db", "/uploads": "temporary/volumes/uploads"},
    }
    assert choose_host_paths_for_volumes(deployment).notes == [
        "app1 and app2 share uploads, so disk faults do not reach it"
    ]


def test_volumes_from_gives_the_other_services_volumes(tmp_path: Path) -> None:
    services = {"db": {"volumes": [volume("", "/d")]}, "backup": {"volumes_from": ["db:ro"]}}
    sources = create_sources(make_deployment(services), tmp_path)
    assert sources == {"db": {"/d": "temporary/volumes/d"}, "backup": {"/d": "temporary/volumes/d:ro"}}


def test_writable_paths_are_copied_and_missing_ones_are_not_created(tmp_path: Path) -> None:
    for name in ("data", "scripts"):
        (tmp_path / name).mkdir(mode=0o750)
    (tmp_path / "data" / "old").write_text("content")
    (tmp_path / "data" / "link").symlink_to("old")
    (tmp_path / "db.conf").write_text("settings")
    if os.getuid() == 0:
        os.chown(tmp_path / "data" / "old", 7, 8)
    mounts = [bind(tmp_path / name, f"/{name}") for name in ("data", "db.conf", "missing")]
    mounts += [bind(tmp_path / name, f"/{name}", read_only=True) for name in ("scripts", "absent")]
    assert create_sources(make_deployment({"db": {"volumes": mounts}}), tmp_path)["db"] == {
        "/data": "runs/run/nodes/db/data/data",
        "/db.conf": "temporary/volumes/db.conf",
        "/missing": "runs/run/nodes/db/data/missing",
        "/scripts": "scripts:ro",
        "/absent": "temporary/empty:ro",
    }
    copy = tmp_path / "runs/run/nodes/db/data/data"
    assert ((copy / "link").readlink(), (copy / "link").read_text()) == (Path("old"), "content")
    assert stat.S_IMODE(copy.stat().st_mode) == 0o750
    assert (copy / "old").stat().st_uid == (tmp_path / "data" / "old").stat().st_uid
    assert not (tmp_path / "missing").exists()


def test_nested_paths_stay_shared_with_a_one_shot_and_results_are_not_copied(tmp_path: Path) -> None:
    (tmp_path / "runs" / "earlier").mkdir(parents=True)
    services = {
        "init": {"volumes": [bind(tmp_path, "/work")]},
        "db": {"volumes": [bind(tmp_path / "data", "/data"), bind(tmp_path / "certs", "/certs", read_only=True)]},
    }
    copy = "temporary/volumes/work"
    assert create_sources(make_deployment(services, ["init"]), tmp_path) == {
        "init": {"/work": copy, "/work/data": "runs/run/nodes/db/data/data"},
        "db": {"/data": "runs/run/nodes/db/data/data", "/certs": f"{copy}/certs:ro"},
    }
    assert list((tmp_path / copy / "runs").iterdir()) == []


def test_runs_of_other_names_are_not_copied(tmp_path: Path) -> None:
    project = tmp_path / "project"
    earlier_run = RunFolder(project / "results", "nightly", "shop")
    (earlier_run.path / "history.jsonl").touch()
    (project / "nodes").mkdir()
    (project / "nodes" / "n1.conf").touch()
    sources = create_sources(make_deployment({"app": {"volumes": [bind(project, "/app")]}}), tmp_path)
    copied = {path.name for path in (tmp_path / sources["app"]["/app"]).rglob("*")}
    assert "n1.conf" in copied
    assert "history.jsonl" not in copied


def test_results_keep_only_the_files_of_a_copy_that_the_run_has_written(tmp_path: Path) -> None:
    project = tmp_path / "project"
    (project / "keys").mkdir(parents=True)
    originals = {project / name: "secret" for name in (".env", "keys/server.pem", "state")}
    for path, text in originals.items():
        path.write_text(text)
    deployment = make_deployment({"app": {"volumes": [bind(project, "/app")]}})
    mounts = RunMounts(deployment, tmp_path / "runs" / "run", tmp_path / "temporary")
    mounts.create_storages()
    copy = tmp_path / "runs/run/nodes/app/data/app"
    (copy / ".env").write_text("secret")  # A power cut writes the same content to a new file.
    (copy / "state").write_text("change")
    (copy / "log").write_text("new")
    (copy / "link").symlink_to(project)
    mounts.remove_unchanged_copies()
    assert sorted(path.name for path in copy.iterdir()) == ["keys", "link", "log", "state"]
    assert list((copy / "keys").iterdir()) == []
    assert {path: path.read_text() for path in originals} == originals


def test_large_folder_is_not_copied(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(create_mounts, "MAX_COPIED_BYTES", 3)
    (tmp_path / "large").write_text("four")
    with pytest.raises(ClusterError, match=r"large is mounted for writing, and cannot be copied.*`:ro`"):
        create_sources(make_deployment({"db": {"volumes": [bind(tmp_path / "large", "/large")]}}), tmp_path)


def test_configs_and_secrets_are_read_only_files(tmp_path: Path) -> None:
    deployment = make_deployment(
        {"db": {"configs": [{"source": "motd", "mode": "0440"}], "secrets": [{"source": "key", "target": "tls"}]}},
        configs={"motd": {"content": "hello"}},
        secrets={"key": {"file": str(tmp_path / "key.pem")}},
    )
    sources = create_sources(deployment, tmp_path)["db"]
    assert sources == {"/motd": "temporary/files/db-1/motd:ro", "/run/secrets/tls": "key.pem:ro"}
    motd = tmp_path / "temporary/files/db-1/motd"
    assert (motd.read_text(), stat.S_IMODE(motd.stat().st_mode)) == ("hello", 0o440 if os.getuid() == 0 else 0o444)

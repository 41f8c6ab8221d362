"""What other engines answer than the one that is at hand; each answer was recorded, or follows the engine's own source."""

from __future__ import annotations

import os
from ipaddress import IPv4Network
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from docker.errors import APIError, NotFound

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers import docker_engine as engine_module
from splitbrain.harness.containers.docker_engine import (
    create_network,
    labels_for_run,
    map_in_threads,
    owner_label,
    remove_container,
    remove_network,
    remove_orphaned_resources,
    start_bridge_placeholder,
)
from splitbrain.harness.containers.node_image import ensure_node_image
from splitbrain.harness.containers.store_image import ImageRequest, ensure_store_image

ROOT = Path(__file__).resolve().parents[3]
BUSY = APIError('409 Client Error: Conflict ("removal of container 5d1f is already in progress")')
GONE = NotFound('404 Client Error: Not Found ("No such container: 5d1f")')


class Answers:
    """An engine that gives these answers to removals, one after the other."""

    def __init__(self, *answers: Exception | None) -> None:
        self.api = self
        self.left = list(answers)

    def remove_container(self, _id: str, **_options: Any) -> None:
        if answer := self.left.pop(0):
            raise answer


@pytest.mark.parametrize("answers", [(None,), (GONE,), (BUSY, BUSY, GONE), (BUSY, None)], ids=str)
def test_a_container_is_gone_after_its_removal_whoever_removed_it(answers: tuple[Exception | None, ...]) -> None:
    """By hand, or by another start that sweeps: a network can be removed only after its containers are."""
    engine = Answers(*answers)
    remove_container(engine, "5d1f")
    assert engine.left == []


def test_a_removal_that_does_not_end_or_is_refused_is_told(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(engine_module, "REMOVAL_SECONDS", 0.0)
    for refusal in (BUSY, APIError("500 Server Error: device or resource busy")):
        with pytest.raises(APIError, match=r"in progress|resource busy"):
            remove_container(Answers(*[refusal] * 9), "5d1f")


def test_podman_is_found_where_docker_is_not(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    docker, podman = tmp_path / "docker.sock", tmp_path / "podman.sock"
    monkeypatch.delenv("DOCKER_HOST", raising=False)
    monkeypatch.setattr(engine_module, "DOCKER_SOCKET", str(docker))
    monkeypatch.setattr(engine_module, "PODMAN_SOCKET", str(podman))
    assert "DOCKER_HOST" not in engine_module._environment()
    podman.touch()
    assert engine_module._environment()["DOCKER_HOST"] == f"unix://{podman}"
    docker.touch()
    assert "DOCKER_HOST" not in engine_module._environment()
    docker.unlink()
    monkeypatch.setenv("DOCKER_HOST", "unix:///elsewhere")
    assert engine_module._environment()["DOCKER_HOST"] == "unix:///elsewhere"


def test_the_bridge_has_the_name_that_was_asked_for() -> None:
    """Docker would call it br-<id>, Podman podman1; both take the option, and no interface has more than 15 letters."""
    asked: dict[str, Any] = {}

    def create(_name: str, **options: Any) -> Any:
        asked.update(options)
        return SimpleNamespace(id="5d1f" * 16)

    network = create_network(SimpleNamespace(networks=SimpleNamespace(create=create)), "0123abcd")
    assert asked["options"] == {"com.docker.network.bridge.name": "sb-0123abcd"}
    assert network.interface == "sb-0123abcd"


@pytest.mark.docker
@pytest.mark.slow
def test_a_subnet_in_use_is_passed_over(engine: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Quote: 'A port or subnet in use: the next is taken.'"""
    monkeypatch.setattr(engine_module, "SUBNETS", IPv4Network("10.213.254.0/23"))
    made = []
    try:
        made.append(create_network(engine, f"{owner_label(1).replace(':', '')}a"))
        # The engine knows its own networks; without a look at this machine's routes it alone has to say so.
        monkeypatch.setattr(engine_module, "_networks_here", list)
        made.append(create_network(engine, f"{owner_label(1).replace(':', '')}a2"))
        assert {network.subnet for network in made} == {"10.213.254.0/24", "10.213.255.0/24"}
        with pytest.raises(ClusterError, match=r"every /24 of 10.213.254.0/23 is in use"):
            create_network(engine, "third")
    finally:
        for network in made:
            remove_network(engine, network.id)


@pytest.mark.docker
@pytest.mark.slow
def test_networks_made_at_once_do_not_collide(engine: Any) -> None:
    runs = [f"{number:08x}" for number in range(4)]
    made = map_in_threads(lambda run: create_network(engine, run), runs)
    try:
        assert len({network.subnet for network in made}) == len(runs)
    finally:
        for network in made:
            remove_network(engine, network.id)


@pytest.mark.docker
@pytest.mark.slow
def test_another_machines_containers_are_never_swept(engine: Any) -> None:
    image = ensure_store_image(ImageRequest(), print, engine).id
    labels = {
        **labels_for_run("elsewhere"),
        engine_module.LABEL_MACHINE: "another boot",
        engine_module.LABEL_OWNER: "1:1",
    }
    container = engine.containers.create(image, "true", labels=labels)
    try:
        assert container.name not in str(remove_orphaned_resources(engine))
        container.reload()
    finally:
        container.remove(v=True)


@pytest.mark.docker
@pytest.mark.slow
def test_a_network_that_the_engine_does_not_give_up_stops_nobody(engine: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    run = f"{os.getpid():08x}"
    image = ensure_node_image(ROOT, print, engine)
    with monkeypatch.context() as patch:
        patch.setattr(engine_module, "owner_of", lambda _: "1:1")  # nobody who is alive
        network = create_network(engine, run)
    bridge = start_bridge_placeholder(engine, image, run, network)
    try:
        assert network.name not in str(remove_orphaned_resources(engine))
        assert engine.networks.get(network.id).name == network.name
    finally:
        remove_container(engine, bridge)
    assert f"network {network.name}" in remove_orphaned_resources(engine)


def engine_that_refuses_first_network(message: str) -> Any:
    errors = [APIError(message, explanation=message)]

    def create(_name: str, **_options: Any) -> Any:
        if errors:
            raise errors.pop()
        return SimpleNamespace(id="5d1f")

    return SimpleNamespace(networks=SimpleNamespace(create=create))


@pytest.mark.parametrize(
    "message",
    [
        "Pool overlaps with other one on this address space",
        "subnet 10.213.7.0/24 is already used on the host or by another config",
    ],
    ids=["Docker", "Podman"],
)
def test_the_next_subnet_is_tried_if_the_engine_refuses_one(message: str) -> None:
    assert create_network(engine_that_refuses_first_network(message), "0123abcd").id == "5d1f"


@pytest.mark.parametrize(
    "message",
    [
        "network with name splitbrain-0123abcd already exists",
        "network name splitbrain-0123abcd already used: network already exists",
    ],
    ids=["Docker", "Podman"],
)
def test_a_network_name_in_use_is_not_mistaken_for_a_subnet_in_use(message: str) -> None:
    with pytest.raises(ClusterError, match="already exists"):
        create_network(engine_that_refuses_first_network(message), "0123abcd")


def engine_with_abandoned_network(removal_error: str) -> Any:
    labels = {
        **labels_for_run("0123abcd"),
        engine_module.LABEL_OWNER: f"{os.getpid()}:0",
    }  # an earlier holder of this pid
    network = SimpleNamespace(id="5d1f", name="splitbrain-0123abcd", attrs={"Labels": labels})

    def refuse(_id: str) -> None:
        raise APIError(removal_error)

    return SimpleNamespace(
        containers=SimpleNamespace(list=lambda **_: []),
        networks=SimpleNamespace(list=lambda **_: [network]),
        api=SimpleNamespace(remove_network=refuse),
    )


@pytest.mark.parametrize(
    "message",
    [
        "error while removing network: network splitbrain-0123abcd id 5d1f has active endpoints",
        '"splitbrain-0123abcd" has associated containers with it: network is being used',
    ],
    ids=["Docker", "Podman"],
)
def test_a_network_in_use_is_left_for_a_later_sweep(message: str) -> None:
    assert remove_orphaned_resources(engine_with_abandoned_network(message)) == []


def test_other_errors_end_the_sweep() -> None:
    with pytest.raises(APIError, match="input/output error"):
        remove_orphaned_resources(engine_with_abandoned_network("input/output error"))

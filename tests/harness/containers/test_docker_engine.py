"""Tests the handling of Docker and Podman. The fake error messages were recorded or taken from their source code."""

from __future__ import annotations

import os
from ipaddress import IPv4Network
from types import SimpleNamespace
from typing import Any

import pytest
from docker.errors import APIError, NotFound

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers import docker_engine
from splitbrain.harness.containers.docker_engine import (
    create_network,
    format_owner_process_label,
    make_docker_labels_for_run,
    remove_container,
    remove_network,
    remove_orphaned_resources,
    start_idle_container_to_keep_bridge,
)
from splitbrain.harness.containers.node_image import PROJECT_ROOT, ensure_node_image
from splitbrain.harness.containers.store_image import ImageRequest, ensure_store_image
from splitbrain.harness.util.threads import map_in_threads

REMOVAL_IN_PROGRESS = APIError('409 Client Error: Conflict ("removal of container 5d1f is already in progress")')
NO_SUCH_CONTAINER = NotFound('404 Client Error: Not Found ("No such container: 5d1f")')


class FakeRemovalEngine:
    """Responds to successive removals of a container with the given errors. None stands for success."""

    def __init__(self, *responses: Exception | None) -> None:
        self.api = self
        self.remaining_responses = list(responses)

    def remove_container(self, _id: str, **_options: Any) -> None:
        if response := self.remaining_responses.pop(0):
            raise response


@pytest.mark.parametrize(
    "responses",
    [
        (None,),
        (NO_SUCH_CONTAINER,),
        (REMOVAL_IN_PROGRESS, REMOVAL_IN_PROGRESS, NO_SUCH_CONTAINER),
        (REMOVAL_IN_PROGRESS, None),
    ],
    ids=str,
)
def test_removal_waits_for_a_concurrent_removal_of_the_same_container(responses: tuple[Exception | None, ...]) -> None:
    """A user or another run may be removing the container, and its network can be removed only afterwards."""
    engine = FakeRemovalEngine(*responses)
    remove_container(engine, "5d1f")
    assert engine.remaining_responses == []


def test_removal_raises_if_it_times_out_or_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(docker_engine, "CONCURRENT_REMOVAL_TIMEOUT_SECONDS", 0.0)
    for error in (REMOVAL_IN_PROGRESS, APIError("500 Server Error: device or resource busy")):
        with pytest.raises(APIError, match=r"in progress|resource busy"):
            remove_container(FakeRemovalEngine(*[error] * 9), "5d1f")


def test_bridge_gets_the_requested_interface_name() -> None:
    """By default, Docker would name the bridge br-ID and Podman would name it podman1. Both accept this option."""
    received_options: dict[str, Any] = {}

    def create_fake_network(_name: str, **options: Any) -> Any:
        received_options.update(options)
        return SimpleNamespace(id="5d1f" * 16)

    network = create_network(SimpleNamespace(networks=SimpleNamespace(create=create_fake_network)), "0123abcd")
    assert received_options["options"] == {"com.docker.network.bridge.name": "sb-0123abcd"}
    assert network.interface == "sb-0123abcd"


@pytest.mark.docker
@pytest.mark.slow
def test_subnet_in_use_is_skipped(engine: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(docker_engine, "SUBNET_POOL", IPv4Network("10.213.254.0/23"))
    networks = []
    try:
        networks.append(create_network(engine, f"{format_owner_process_label(1).replace(':', '')}a"))
        # With an empty routing table, only the engine's error can show that the first subnet is in use.
        monkeypatch.setattr(docker_engine, "_read_routed_subnets", list)
        networks.append(create_network(engine, f"{format_owner_process_label(1).replace(':', '')}a2"))
        assert {network.subnet for network in networks} == {"10.213.254.0/24", "10.213.255.0/24"}
        with pytest.raises(ClusterError, match=r"every /24 of 10.213.254.0/23 is in use"):
            create_network(engine, "third")
    finally:
        for network in networks:
            remove_network(engine, network.id)


@pytest.mark.docker
@pytest.mark.slow
def test_networks_created_concurrently_get_different_subnets(engine: Any) -> None:
    runs = [f"{number:08x}" for number in range(4)]
    networks = map_in_threads(lambda run: create_network(engine, run), runs)
    try:
        assert len({network.subnet for network in networks}) == len(runs)
    finally:
        for network in networks:
            remove_network(engine, network.id)


@pytest.mark.docker
@pytest.mark.slow
def test_containers_of_another_machine_are_never_removed(engine: Any) -> None:
    image = ensure_store_image(ImageRequest(), print, engine).id
    labels = {
        **make_docker_labels_for_run("elsewhere"),
        docker_engine.LABEL_MACHINE: "another boot",
        docker_engine.LABEL_OWNER: "1:1",
    }
    container = engine.containers.create(image, "true", labels=labels)
    try:
        assert container.name not in str(remove_orphaned_resources(engine))
        container.reload()
    finally:
        container.remove(v=True)


@pytest.mark.docker
@pytest.mark.slow
def test_orphaned_network_is_removed_only_once_it_has_no_containers(
    engine: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = f"{os.getpid():08x}"
    image = ensure_node_image(PROJECT_ROOT, print, engine)
    with monkeypatch.context() as patch:
        patch.setattr(
            docker_engine, "format_owner_process_label", lambda _: "1:1"
        )  # No live process has this id and start time.
        network = create_network(engine, run)
    bridge = start_idle_container_to_keep_bridge(engine, image, run, network)
    try:
        assert network.name not in str(remove_orphaned_resources(engine))
        assert engine.networks.get(network.id).name == network.name
    finally:
        remove_container(engine, bridge)
    assert f"network {network.name}" in remove_orphaned_resources(engine)


def create_engine_that_rejects_first_network(message: str) -> Any:
    errors = [APIError(message, explanation=message)]

    def create_fake_network(_name: str, **_options: Any) -> Any:
        if errors:
            raise errors.pop()
        return SimpleNamespace(id="5d1f")

    return SimpleNamespace(networks=SimpleNamespace(create=create_fake_network))


@pytest.mark.parametrize(
    "message",
    [
        "Pool overlaps with other one on this address space",
        "subnet 10.213.7.0/24 is already used on the host or by another config",
    ],
    ids=["Docker", "Podman"],
)
def test_next_subnet_is_tried_if_the_engine_rejects_one(message: str) -> None:
    assert create_network(create_engine_that_rejects_first_network(message), "0123abcd").id == "5d1f"


@pytest.mark.parametrize(
    "message",
    [
        "network with name splitbrain-0123abcd already exists",
        "network name splitbrain-0123abcd already used: network already exists",
    ],
    ids=["Docker", "Podman"],
)
def test_network_name_in_use_is_not_mistaken_for_a_subnet_in_use(message: str) -> None:
    with pytest.raises(ClusterError, match="already exists"):
        create_network(create_engine_that_rejects_first_network(message), "0123abcd")


def create_engine_with_orphaned_network(removal_error: str) -> Any:
    # The owner is a dead process that had the same id as this one.
    labels = {**make_docker_labels_for_run("0123abcd"), docker_engine.LABEL_OWNER: f"{os.getpid()}:0"}
    network = SimpleNamespace(id="5d1f", name="splitbrain-0123abcd", attrs={"Labels": labels})

    def fail_to_remove_network(_id: str) -> None:
        raise APIError(removal_error)

    return SimpleNamespace(
        containers=SimpleNamespace(list=lambda **_: []),
        networks=SimpleNamespace(list=lambda **_: [network]),
        api=SimpleNamespace(remove_network=fail_to_remove_network),
    )


@pytest.mark.parametrize(
    "message",
    [
        "error while removing network: network splitbrain-0123abcd id 5d1f has active endpoints",
        '"splitbrain-0123abcd" has associated containers with it: network is being used',
    ],
    ids=["Docker", "Podman"],
)
def test_network_in_use_is_left_for_a_later_cleanup(message: str) -> None:
    assert remove_orphaned_resources(create_engine_with_orphaned_network(message)) == []


def test_other_errors_abort_the_cleanup() -> None:
    with pytest.raises(APIError, match="input/output error"):
        remove_orphaned_resources(create_engine_with_orphaned_network("input/output error"))

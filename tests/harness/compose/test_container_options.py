"""Tests the commands, variables, host names, health checks and options that services get."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import Any

import msgspec
import pytest

from splitbrain.harness.compose import name_resolver
from splitbrain.harness.compose.container_options import ServiceTranslator, combine_entrypoint_and_command
from splitbrain.harness.compose.health_check import HealthCheck, find_health_check
from splitbrain.harness.compose.host_names import describe_host_gateway_names, format_hosts_file
from splitbrain.harness.compose.project_containers import Deployment
from splitbrain.harness.compose.published_ports import list_published_ports
from splitbrain.harness.compose.service_images import ImageDefaults, ImageHealthCheck
from splitbrain.harness.compose.stop_signal import find_stop_signal
from splitbrain.harness.net.client_routes import PublishedPort
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.units import SECOND
from tests.harness.compose.deployments import make_deployment, make_project

IMAGE = ImageDefaults(
    entrypoint=("entry.sh",), cmd=("serve",), healthcheck=ImageHealthCheck(("CMD", "ping"), timeout=2 * SECOND)
)


def make_translator(deployment: Deployment) -> ServiceTranslator:
    addresses = {instance: f"10.0.0.{octet}" for octet, instance in enumerate(deployment.instances, 11)}
    return ServiceTranslator(deployment, addresses, {"client": "10.0.0.101"}, "10.0.0.0/24")


@pytest.mark.parametrize(
    "service, command",
    [
        ({}, ("entry.sh", "serve")),
        ({"command": ["--fast"]}, ("entry.sh", "--fast")),
        ({"entrypoint": ["store"]}, ("store",)),
        ({"entrypoint": [], "command": ["store"]}, ("store",)),
        ({"entrypoint": [""], "command": ["store"]}, ("store",)),
        ({"entrypoint": []}, ("serve",)),
    ],
)
def test_command_combines_service_and_image(service: dict[str, Any], command: tuple[str, ...]) -> None:
    assert combine_entrypoint_and_command(make_project({"db": service}).services["db"], IMAGE) == command


@pytest.mark.parametrize(
    "settings, check",
    [
        ({}, HealthCheck(("ping",), 2, 90)),
        ({"interval": "1m30s", "retries": 2, "start_period": "500ms"}, HealthCheck(("ping",), 2, 180.5)),
        ({"test": ["CMD-SHELL", "a | b"], "timeout": "5s"}, HealthCheck(("/bin/sh", "-c", "a | b"), 5, 90)),
        ({"test": ["NONE"]}, None),
        ({"disable": True}, None),
    ],
)
def test_health_check_combines_service_and_image(settings: dict[str, Any], check: HealthCheck | None) -> None:
    assert find_health_check(make_project({"db": {"healthcheck": settings}}).services["db"], IMAGE) == check


def test_all_names_are_in_the_hosts_file_and_no_lookup_is_forwarded() -> None:
    db = {"hostname": "pg", "domainname": "lan", "container_name": "my-db", "networks": {"n": {"aliases": ["sql"]}}}
    deployment = make_deployment({"db": db, "app": {"scale": 2, "links": ["db:store"], "extra_hosts": ["six=[::1]"]}})
    translator, app2 = make_translator(deployment), deployment.find_node("app2")
    options = translator.build_options(app2, [])
    assert set(options.host["extra_hosts"]) >= {
        *(f"{name}:10.0.0.11" for name in ("pg.lan", "pg", "db", "my-db", "sql", "store")),
        *("app:10.0.0.12", "app:10.0.0.13", "shop-app-2:10.0.0.13", "shop_app_1:10.0.0.12"),
        *("six:::1", "client:10.0.0.101"),
    }
    assert (options.container["hostname"], options.host["dns"]) == ("app-2", ["127.0.0.1"])
    assert translator.build_environment(app2) == {"RESOLV_MULTI": "on"}


def test_fixed_addresses_are_replaced() -> None:
    service = {
        "networks": {"n": {"ipv4_address": "172.30.0.2"}},
        "command": ["--peers=172.30.0.2:7000,172.30.0.25"],
        "environment": {"SELF": "172.30.0.2", "UNSET": None},
    }
    deployment = make_deployment({"db": service})
    translator, (db,) = make_translator(deployment), deployment.instances
    assert translator.build_command(db) == ("--peers=10.0.0.11:7000,172.30.0.25",)
    assert translator.build_environment(db) == {"SELF": "10.0.0.11"}


def test_subnets_and_addresses_in_inline_configs_are_replaced() -> None:
    old = "192.0.2.0/24 192.0.2.254 192.0.2.11/32 redis://192.0.2.11/0 192.0.2.0/28"
    new = "10.0.0.0/24 10.0.0.1 10.0.0.11/32 redis://10.0.0.11/0 192.0.2.0/28"
    deployment = make_deployment(
        {"db": {"networks": {"n": {"ipv4_address": "192.0.2.11"}}, "environment": {"ALLOW": old}}},
        networks={"n": {"ipam": {"config": [{"subnet": "192.0.2.0/24", "gateway": "192.0.2.254"}]}}},
        configs={"peers": {"content": old}},
    )
    translator = make_translator(deployment)
    assert translator.build_environment(deployment.instances[0]) == {"ALLOW": new}
    assert translator.replace_addresses_in_configs().project.configs["peers"].content == new


def test_replicas_share_a_range_of_published_ports() -> None:
    ports = [{"target": 80, "published": "81-82"}, {"target": 90}, {"target": 53, "published": 53, "protocol": "udp"}]
    deployment = make_deployment({"web": {"scale": 2, "ports": ports}})
    assert list(list_published_ports(deployment, make_translator(deployment).addresses)) == [
        PublishedPort("", 81, ("10.0.0.11", 80)),
        PublishedPort("", 82, ("10.0.0.12", 80)),
    ]


@pytest.mark.parametrize(
    "host_ports, address, warning",
    [((80,), "host-gateway", "can reach any server"), ((), "127.0.0.1", "does not lead")],
)
def test_name_for_the_host_is_refused_or_reported(host_ports: tuple[int, ...], address: str, warning: str) -> None:
    deployment = make_deployment({"app": {"extra_hosts": ["outside=host-gateway"]}})
    deployment = msgspec.structs.replace(deployment, host_ports=host_ports)
    options = make_translator(deployment).build_options(deployment.instances[0], [])
    assert f"outside:{address}" in options.host["extra_hosts"]
    assert warning in describe_host_gateway_names(deployment)[0]


@pytest.mark.parametrize("given, number", [("", 2), ("quit", 3), ("9", 9), ("SIGRTMIN+3", 37)])
def test_stop_signal_combines_service_and_image(given: str, number: int) -> None:
    image = msgspec.convert({"StopSignal": "SIGINT"}, ImageDefaults)
    deployment = make_deployment({"db": {"stop_signal": given}}, image=image)
    assert make_translator(deployment).build_options(deployment.instances[0], []).stop_signal == number


def test_unknown_stop_signal_is_refused() -> None:
    with pytest.raises(UsageError, match="db has the unknown stop signal 'SIGINTT'"):
        find_stop_signal(make_deployment({"db": {"stop_signal": "SIGINTT"}}), "db")


def test_limits_and_tmpfs_are_translated() -> None:
    service = {
        "ulimits": {"memlock": -1, "nofile": {"soft": 1, "hard": 2}},
        "deploy": {"resources": {"limits": {"cpus": 0.5, "memory": "1024"}}},
        "tmpfs": ["/run:size=1m"],
        "volumes": [{"type": "tmpfs", "target": "/t", "tmpfs": {"size": "64", "mode": 0o1777}}],
    }
    deployment = make_deployment({"db": service})
    host = make_translator(deployment).build_options(deployment.instances[0], []).host
    assert host["ulimits"] == [{"name": "memlock", "soft": -1, "hard": -1}, {"name": "nofile", "soft": 1, "hard": 2}]
    assert (host["nano_cpus"], host["mem_limit"]) == (500_000_000, 1024)
    assert host["tmpfs"] == {"/run": "size=1m", "/t": "size=64,mode=1777"}


def test_clients_do_not_use_the_machines_entries_for_services() -> None:
    text = format_hosts_file([("kafka", "10.0.0.11"), ("localhost", "10.0.0.12")], "127.0.0.1 localhost Kafka\n")
    assert text == "10.0.0.11 kafka\n127.0.0.1 localhost\n"


@pytest.mark.parametrize("may_mount", [True, False])
def test_client_process_resolves_services(tmp_path: Path, *, may_mount: bool) -> None:
    (tmp_path / "hosts").write_text("127.0.0.77 kafka\n")
    (tmp_path / "look_up.py").write_text("import socket, sys; print(socket.getaddrinfo(sys.argv[1], 1)[0][4][0])")
    script = f"import {name_resolver.__name__} as wrapper\n"
    if not may_mount:
        script += "wrapper.try_mount_hosts_file = lambda _: False\n"
    script += "wrapper.main('hosts', 'look_up', 'kafka')"
    machine_hosts = Path("/etc/hosts").read_bytes()
    process = subprocess.run([sys.executable, "-c", script], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert process.stdout == "127.0.0.77\n"
    assert Path("/etc/hosts").read_bytes() == machine_hosts

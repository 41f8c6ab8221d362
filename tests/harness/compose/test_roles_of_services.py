"""Tests how services become roles: the guesses of `new`, and the declarations of an adapter."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from splitbrain.harness.adapters.declarations.compose import ComposeDeclaration
from splitbrain.harness.adapters.declarations.roles import Role, RoleDefaults, RoleError
from splitbrain.harness.adapters.loader import (
    AdapterCapabilities,
    AdapterChoice,
    AdapterError,
    load_adapter_and_call_prepare,
)
from splitbrain.harness.adapters.preparation.compose_services import assign_compose_services_to_roles
from splitbrain.harness.compose.service_purposes import (
    group_services_by_guessed_purpose,
    guess_monitoring_and_admin_services,
    guess_run_once_services,
)
from splitbrain.harness.topology import Topology
from tests.harness.compose.deployments import depends_on, make_project
from tests.support.harness.cli import RunCli

DEFAULTS = RoleDefaults(port=8000, run_as="", durable=True, fails_fast=False, has_leader=False)
SHOP = make_project(
    {
        "web": {"build": {"context": "/nowhere"}, "scale": 2, "ports": [{"target": 3000}], **depends_on(db="healthy")},
        "worker": {"build": {"context": "/nowhere"}, **depends_on(web="started", schema="completed_successfully")},
        "schema": {"image": "flyway"},
        "seed-data": {"image": "postgres:16"},
        "db": {"image": "postgres:16", "restart": "always"},
        "cache": {"image": "redis:7-alpine"},
        "kafka-1": {"image": "apache/kafka", "expose": ["9093", "9092"]},
        "kafka-2": {"image": "apache/kafka", "ports": [{"target": 9094}]},
        "ui": {"image": "grafana/grafana", "ports": [{"target": 3000}]},
    }
)


def test_guesses_for_a_web_shop() -> None:
    assert (guess_monitoring_and_admin_services(SHOP), guess_run_once_services(SHOP)) == (["ui"], ["seed-data"])
    roles = group_services_by_guessed_purpose(SHOP, ["schema", "seed-data", "ui"], {})
    assert {role.name: role.ports for role in roles} == {
        "web": (3000, 3000),
        "worker": (0,),
        "db": (5432,),
        "cache": (6379,),
        "kafka": (9092, 9094),
    }
    assert [role.name for role in roles if role.serves_clients] == ["web"]
    assert [role.name for role in roles if not role.is_durable] == ["cache"]


def stock(image: str, *ports: int, **other_keys: Any) -> dict[str, Any]:
    return {"image": image, "ports": [{"target": port} for port in ports], **other_keys}


AFTER_DB = depends_on(db="started")


@pytest.mark.parametrize(
    "services, port",
    [
        ({"db": stock("nats", 8222)}, 4222),
        ({"db": stock("rabbitmq:4-management", 15672)}, 5672),
        ({"db": stock("redis", 8001, command=["--port", "8001"])}, 8001),
        ({"db": stock("unknown", 71, 70, command=["--console-address", ":71"])}, 70),
        ({"db": stock("unknown", 71, 70, environment={"DB_METRICS_PORT": "71"})}, 70),
        ({"db": stock("grafana/loki", 3100), "grafana": stock("grafana/grafana", 3000, **AFTER_DB)}, 3100),
        ({"a": stock("redpandadata/console", 8080, **AFTER_DB), "db": stock("redpanda", 18081, 19092)}, 19092),
        ({"a": stock("kibana", 5601, **AFTER_DB), "db": stock("elasticsearch")}, 9200),
        ({"a": stock("kafka-connect", 8083, **AFTER_DB), "b": stock("postgres"), "db": stock("kafka", 9092)}, 9092),
        ({"pd0": stock("pingcap/pd", 2379), "db": stock("pingcap/tidb", 10080)}, 4000),
        ({"client": stock("etcd-client", **AFTER_DB), "db": stock("etcd")}, 2379),
        ({"admin-ui": stock("unknown", 80), "db": stock("unknown")}, 0),
    ],
)
def test_clients_are_sent_to_no_console_or_monitoring_port(services: dict[str, Any], port: int) -> None:
    project = make_project(services)
    assert "db" not in guess_monitoring_and_admin_services(project)
    roles = group_services_by_guessed_purpose(project, [], {})
    assert [(role.name, role.ports) for role in roles if role.serves_clients] == [("db", (port,))]


def test_seed_nodes_join_their_cluster_and_replica_sets_stay_apart() -> None:
    services = {"ring-seed": stock("cassandra"), "ring-1": stock("cassandra"), "certs": stock("cassandra-certs")}
    services["data-seed"] = stock("cassandra", command=["cqlsh"])
    for name in ("shard1-a", "shard1-b", "shard2-a", "shard2-b"):
        services[name] = stock("mongo", command=["--replSet", f"rs-{name[:-2]}"])
    project = make_project(services)
    assert guess_run_once_services(project) == ["data-seed"]
    assert {role.name: role.ports for role in group_services_by_guessed_purpose(project, ["data-seed"], {})} == {
        "ring": (9042, 9042),
        "certs": (0,),
        "rs-shard1": (27017, 27017),
        "rs-shard2": (27017, 27017),
    }


def test_guessed_role_names_are_free() -> None:
    project = make_project({name: {"image": "store"} for name in ("leader", "node", "node2")})
    assert [role.name for role in group_services_by_guessed_purpose(project, [], {})] == ["leader-nodes", "node-nodes"]


def assign(roles: dict[str, Role], **counts: int) -> tuple[Topology, dict[str, tuple[str, int, bool]]]:
    layouts, instances = assign_compose_services_to_roles(
        SHOP, ComposeDeclaration((), ("seed-data",), (), (), roles), counts, DEFAULTS
    )
    return Topology(layouts), {one.name: (one.service, one.replica, one.is_node) for one in instances}


def test_services_become_nodes_or_one_shots() -> None:
    roles = {
        "web": Role(port=3000, clients=True),
        "kafka": Role(port=[9092, 9094], services=["kafka-1", "kafka-2"]),
        "sql": Role(port=5432, services=["db"]),
    }
    topology, instances = assign(roles)
    assert topology.node_ids == ("web1", "web2", "kafka-1", "kafka-2", "sql", "worker", "cache", "ui")
    assert [topology.port_of(node) for node in ("kafka-1", "kafka-2", "worker")] == [9092, 9094, 0]
    assert [role.name for role in topology.roles if role.fails_fast] == ["sql"]
    assert (instances["web2"], instances["sql"]) == (("web", 2, True), ("db", 1, True))
    assert (instances["schema"], instances["seed-data"]) == (("schema", 1, False), ("seed-data", 1, False))
    assert assign(roles, web=3)[1]["web3"] == ("web", 3, True)


@pytest.mark.parametrize(
    "roles, message",
    [
        ({"www": Role()}, "needs a service 'www', but the services are web, worker"),
        ({"schema": Role()}, "one-shot service"),
        ({"web": Role(), "front": Role(services=["web"])}, "the service web twice"),
        ({"web": Role(services=["worker"])}, "the name of a service that is not among its `services`"),
        ({"kafka": Role(services=["kafka-1", "kafka-2"], count=3)}, "has 2 containers"),
        ({"web": Role(port=[1, 2, 3])}, "2 nodes, but a list of 3 ports"),
    ],
)
def test_wrong_roles_are_explained(roles: dict[str, Role], message: str) -> None:
    with pytest.raises(RoleError, match=message):
        assign(roles)


@pytest.fixture
def load_class(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.syspath_prepend(tmp_path)

    def load(*lines: str, cluster: str = "local") -> AdapterCapabilities:
        header = "from splitbrain.systems import Compose, Role, System\nclass Shop(System):\n"
        (tmp_path / "shop.py").write_text(header + "".join(f"    {line}\n" for line in lines))
        return load_adapter_and_call_prepare(
            AdapterChoice(str(tmp_path / "shop.py"), settings={"cluster": cluster})
        ).capabilities

    return load


def test_file_is_relative_to_the_adapter(load_class: Any, tmp_path: Path) -> None:
    capabilities = load_class("compose = '../c.yaml'", "roles = {'web': Role(services=['a', 'b'])}")
    assert capabilities.compose.files == (str(tmp_path.parent / "c.yaml"),)


def test_older_adapter_may_use_the_name_for_something_else(load_class: Any) -> None:
    assert load_class("compose = 'c.yaml'", "def command(self, node, nodes): ...").compose is None
    assert load_class("compose = 'c.yaml'", cluster="elsewhere").compose is None


def test_property_of_an_older_adapter_is_not_evaluated(load_class: Any) -> None:
    lines = ("@property", "def compose(self): return self.settings['set by begin']")
    assert load_class(*lines, "def command(self, node, nodes): ...").compose is None
    assert load_class(*lines, cluster="elsewhere").compose is None


@pytest.mark.parametrize(
    "lines, message",
    [
        (["compose = 'c.yaml'"], "Shop.roles must say which service serves clients"),
        (["roles = {'a': Role(services=['b'])}"], "has `services`, so the adapter needs `compose`"),
        (["compose = 'c.yaml'", "image = 'x'"], "Shop.image is not used"),
        (["compose = 'c.yaml'", "roles = {'a': Role(run_as='x')}"], "set `user` in the Compose file"),
        (["compose = Compose('c.yaml')", "def command(self, node, nodes): ..."], "Shop.command is not used"),
        (["compose = Compose('c.yaml', skip='ui')"], "`skip` of Compose is 'ui'; it must be a list"),
        (["compose = Compose('c.yaml', host_ports=['80'])"], "it must be a list of ports"),
    ],
)
def test_wrong_declaration_is_explained(load_class: Any, lines: list[str], message: str) -> None:
    with pytest.raises(AdapterError, match=message):
        load_class(*lines)


@pytest.mark.usefixtures("compose_program")
def test_new_writes_an_adapter_that_loads(splitbrain: RunCli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    folder = tmp_path / 'my "shop"'
    folder.mkdir()
    (folder / "compose.yaml").write_text("services: {app: {build: ., expose: [80]}, proxy: {build: ., pid: host}}")
    (folder / "compose.override.yaml").write_text("services: {init-app: {build: .}}")
    assert splitbrain("new", "system", "--compose", str(folder / "compose.yaml"), cwd=tmp_path).returncode == 0
    declaration = load_adapter_and_call_prepare(
        AdapterChoice(str(tmp_path / "my_system.py"), settings={"cluster": "local"})
    ).capabilities.compose
    files = (str(folder / "compose.yaml"), str(folder / "compose.override.yaml"))
    assert (declaration.files, declaration.one_shot, declaration.skip) == (files, ("init-app",), ("proxy",))
    assert [(name, role.port, role.clients) for name, role in declaration.roles.items()] == [("app", 80, True)]
    assert declaration.host_ports == ()
    assert "proxy is left out: `pid` is not supported" in (tmp_path / "my_system.py").read_text()
    assert splitbrain("new", "system", "--compose", str(folder / "compose.yaml"), cwd=tmp_path).returncode == 2

"""Guesses what each service in a Compose file is for.

For example, it guesses which services form one cluster, which port receives the clients' requests, and which services
run once and exit.

`splitbrain new` writes the guesses into a new adapter, where the user can correct them. Test runs use only what the
adapter says, and make no guesses of their own.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Mapping
from pathlib import Path

import msgspec

from splitbrain.harness.compose.project_model import Project, Service
from splitbrain.harness.compose.service_images import ImageDefaults
from splitbrain.harness.topology import NO_PORT, SYMBOLIC_TARGETS

CLIENT_PORTS_BY_PRODUCT = {
    "cassandra": 9042,
    "clickhouse": 8123,
    "cockroach": 26257,
    "consul": 8500,
    "couchdb": 5984,
    "elasticsearch": 9200,
    "etcd": 2379,
    "kafka": 9092,
    "mariadb": 3306,
    "memcached": 11211,
    "minio": 9000,
    "mongo": 27017,
    "mysql": 3306,
    "nats": 4222,
    "nginx": 80,
    "opensearch": 9200,
    "postgres": 5432,
    "rabbitmq": 5672,
    "sentinel": 26379,
    "redis": 6379,
    "rqlite": 4001,
    "scylla": 9042,
    "valkey": 6379,
    "zookeeper": 2181,
}
DASHBOARD = re.compile(
    r"adminer|pgadmin|phpmyadmin|grafana|prometheus|kibana|jaeger|zipkin|mailhog|mailpit|portainer|watchtower|cadvisor"
    r"|redisinsight|redis-commander|mongo-express|kafka-ui|kafdrop|akhq|exporter"
)
ONE_SHOT_NAME = re.compile(r"(^|[-_.])(init|setup|migrat|seed|bootstrap|creat|provision|configur|flyway|liquibase)")
MEMBER_NUMBER = re.compile(r"[-_.]?\d+|[-_.][a-z]$")
PORT_IN_HEALTH_CHECK = re.compile(r"(?:localhost|127\.0\.0\.1|0\.0\.0\.0)[:/ ](\d{2,5})\b")
PORT_OPTION = re.compile(r"--port[= ](\d{2,5})\b")
EXPOSE_INSTRUCTION = re.compile(r"^\s*EXPOSE\s+(\d+)(?![\d]|/udp)", re.IGNORECASE | re.MULTILINE)


class RoleGuess(msgspec.Struct, frozen=True):
    name: str
    services: tuple[str, ...]
    ports: tuple[int, ...]
    """The port of each node."""
    port_origin: str
    serves_clients: bool = False
    is_durable: bool = True
    expects_restart: bool = False


def guess_monitoring_and_admin_services(project: Project) -> list[str]:
    """Returns the monitoring and admin services, such as Grafana, unless another service depends on them."""
    candidates = [name for name, service in project.services.items() if DASHBOARD.search(f"{name} {service.image}")]
    needed = {
        other for name, service in project.services.items() if name not in candidates for other in service.depends_on
    }
    dashboards = [name for name in candidates if name not in needed]
    return dashboards if len(dashboards) < len(project.services) else []


def guess_run_once_services(project: Project) -> list[str]:
    """Returns the services that probably run once and then exit, such as a database migration.

    The result omits services that `depends_on` already marks as running to completion. Splitbrain recognizes those
    without guessing.
    """
    awaited = project.find_awaited_one_shots()
    one_shots = []
    for name, service in project.services.items():
        is_server = service.ports or service.expose or service.is_restarted_after_success
        stands_out = service.restart == "no" and service.depends_on and not service.healthcheck.test
        if name not in awaited and not is_server and (ONE_SHOT_NAME.search(name.lower()) or stands_out):
            one_shots.append(name)
    return one_shots


def group_services_by_guessed_purpose(
    project: Project, run_once_services: Collection[str], images: Mapping[str, ImageDefaults]
) -> list[RoleGuess]:
    """Groups the long-running Compose services into roles, that is, kinds of node.

    Numbered services that run the same program, such as etcd1, etcd2 and etcd3, share a role. Every other service gets
    its own.
    """
    services = {name: service for name, service in project.services.items() if name not in run_once_services}
    groups: defaultdict[tuple[str, str], list[str]] = defaultdict(list)
    for name, service in services.items():
        program = str(service.build.get("context")) if service.build else service.image
        groups[MEMBER_NUMBER.sub("", name), program].append(name)
    roles: list[RoleGuess] = []
    for (stem, _), members in groups.items():
        name = members[0] if len(members) == 1 else stem or "node"
        taken_names = {*SYMBOLIC_TARGETS, *(role.name for role in roles), *(project.services.keys() - {members[0]})}
        while name in taken_names or (len(members) > 1 and name in members):
            name += "-nodes"
        roles.append(_guess_role(name, {member: services[member] for member in members}, images))
    client_roles = _guess_client_roles(services, roles)
    return [msgspec.structs.replace(role, serves_clients=role.name in client_roles) for role in roles]


def _guess_role(name: str, members: Mapping[str, Service], images: Mapping[str, ImageDefaults]) -> RoleGuess:
    guesses = {member: _guess_port(member, service, images.get(member)) for member, service in members.items()}
    # Often only the first member of a cluster declares its port, so that port is the default for the other members.
    first_port, origin = next((guess for guess in guesses.values() if guess[0]), (NO_PORT, ""))
    ports = [
        guesses[member][0] or first_port for member, service in members.items() for _ in range(service.replica_count)
    ]
    return RoleGuess(
        name,
        tuple(members),
        tuple(ports),
        origin,
        is_durable=not any(map(_is_cache_without_disk, members.values())),
        expects_restart=any(service.expects_restart for service in members.values()),
    )


def _guess_port(name: str, service: Service, image: ImageDefaults | None) -> tuple[int, str]:
    """Returns the port at which a service probably serves its clients, and where that guess comes from."""
    command = " ".join((*(service.entrypoint or ()), *(service.command or ())))
    image_name = service.image.rpartition("/")[2].partition(":")[0]
    # A service called `redis` or `redis-1` probably uses the Redis port. A service called `redis-worker` probably does
    # not. So apart from a trailing number, the whole name must match the product's name.
    names = {MEMBER_NUMBER.sub("", name), "sentinel" if "sentinel" in name else ""}
    products = [product for product in CLIENT_PORTS_BY_PRODUCT if product in image_name or product in names]
    usual_ports = [CLIENT_PORTS_BY_PRODUCT[product] for product in products[:1]]
    candidates_by_origin = {
        "`ports`": [port.target for port in service.ports if port.protocol == "tcp"],
        "`expose`": _parse_tcp_ports(service.expose),
        "the command": list(map(int, PORT_OPTION.findall(command))),
        "the health check": list(map(int, PORT_IN_HEALTH_CHECK.findall(" ".join(service.healthcheck.test)))),
        "the Dockerfile": list(map(int, EXPOSE_INSTRUCTION.findall(_read_dockerfile(service)))),
        "the image": _parse_tcp_ports(image.exposed_ports if image else ()),
        "its name": usual_ports,
    }
    for origin, candidates in candidates_by_origin.items():
        if candidates:
            return next((port for port in usual_ports if port in candidates), candidates[0]), origin
    return NO_PORT, ""


def _parse_tcp_ports(entries: Collection[str]) -> list[int]:
    """Returns the TCP ports in entries such as "80" or "80/tcp". For a range such as "80-90", only 80 is returned."""
    matches = [re.fullmatch(r"(\d+)(-\d+)?(/tcp)?", entry) for entry in entries]
    return [int(match[1]) for match in matches if match]


def _read_dockerfile(service: Service) -> str:
    if not service.build:
        return ""
    path = Path(service.build.get("context", "."), service.build.get("dockerfile", "Dockerfile"))
    try:
        return str(service.build.get("dockerfile_inline") or path.read_text(encoding="utf-8", errors="replace"))
    except OSError:
        return ""


def _is_cache_without_disk(service: Service) -> bool:
    """Returns whether the service is a cache that can lose writes in a crash: Memcached, or Redis without AOF."""
    words = " ".join((service.image, *(service.entrypoint or ()), *(service.command or ())))
    if "memcached" in words:
        return True
    is_redis = re.search(r"(^|/)(redis|valkey)([: ]|$)|(redis|valkey)-server", words)
    return bool(is_redis) and not re.search(r"appendonly\W+yes|\.conf", words)


def _guess_client_roles(services: Mapping[str, Service], roles: list[RoleGuess]) -> set[str]:
    """Guesses which role receives the clients' requests.

    The best candidate publishes a port, and no other server depends on it. For example, if a web application depends on
    a database, the clients probably talk to the application.
    """
    listening = [role for role in roles if any(role.ports)]
    needed = {
        other for role in listening for member in role.services for other in services[member].depends_on
        if other not in role.services
    }  # fmt: skip
    front = [role for role in listening if needed.isdisjoint(role.services)] or listening
    published = [role for role in front if any(services[member].ports for member in role.services)]
    candidates = published or front or roles
    # Prefer a service that the project builds itself. It is more likely to serve clients than a stock database image
    # is.
    built = [role for role in candidates if any(services[member].build for member in role.services)]
    return {role.name for role in (built or candidates)[:1]}

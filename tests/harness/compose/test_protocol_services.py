"""Tests `new system --protocol`, and what it takes from a Compose file."""

import pytest

from splitbrain.harness.adapters.preparation.protocol_libraries import list_protocol_libraries
from splitbrain.harness.adapters.protocol_clients.catalog import PROTOCOLS
from splitbrain.harness.commands.declarations.new import NewArgs
from splitbrain.harness.commands.new import create_starter_adapter
from splitbrain.harness.compose.persistence import Persistence, guess_persistence
from splitbrain.harness.compose.protocol_services import aim_clients_at_protocol, find_setting, guess_load_balancers
from splitbrain.harness.compose.service_purposes import group_services_by_guessed_purpose
from splitbrain.harness.util.errors import UsageError
from tests.harness.compose.deployments import depends_on, make_project


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_the_new_adapter_imports_the_client(tmp_path, protocol):
    create_starter_adapter(NewArgs("system", str(tmp_path / "store"), protocol=protocol))
    assert list_protocol_libraries(tmp_path / "store.py") == list(PROTOCOLS[protocol].libraries)
    with pytest.raises(UsageError, match="already exists"):
        create_starter_adapter(NewArgs("system", str(tmp_path / "store"), protocol=protocol))


@pytest.mark.parametrize("options", [{"protocol": "s4"}, {"protocol": "s3", "client": "go"}])
def test_wrong_options_write_nothing(tmp_path, options):
    with pytest.raises(UsageError, match="protocol"):
        create_starter_adapter(NewArgs("system", str(tmp_path / "store"), **options))
    assert not list(tmp_path.iterdir())


def test_clients_go_to_the_port_of_the_protocol():
    project = make_project(
        {
            "app": {"image": "shop", "ports": [{"target": 3000}], **depends_on(store="started")},
            "store": {"image": "objects", "expose": ["9333", "8333"], "scale": 2},
            "front": {"image": "nginx:1"},
        }
    )
    assert guess_load_balancers(project) == ["front"]
    roles = group_services_by_guessed_purpose(project, [], {})
    aimed = aim_clients_at_protocol(project, roles, PROTOCOLS["s3"].ports)
    assert {role.name: role.ports for role in aimed if role.serves_clients} == {"store": (8333, 8333)}
    assert aim_clients_at_protocol(project, roles, [5432]) is None


@pytest.mark.parametrize(
    "service",
    [
        {"environment": {"A_SECRET": "other", "B_PASSWORD": "", "C_PASSWORD": "p w"}},
        {"command": ["serve", "--pass", "p w"]},
        {"command": ["sh", "-c", "serve --pass='p w'"]},
        {"command": ["sh", "-c", 'serve --pass "$PW"'], "environment": {"PW": "p w"}},
    ],
)
def test_credentials_come_from_variables_and_options(service):
    services = make_project({"store": {"image": "store", **service}}).services
    assert find_setting([services["store"]], ["*_PASSWORD", "*_SECRET", "--pass"])[1] == "p w"


@pytest.mark.parametrize(
    "name, service, is_balancer",
    [
        ("front", {"command": ["haproxy"]}, True),
        ("front", {"entrypoint": ["/usr/sbin/nginx", "-g", "daemon off;"]}, True),
        ("front", {"command": ["sh", "-c", "sleep 1 && exec haproxy -f x"]}, True),
        ("front", {"image": "haproxytech/haproxy-alpine:3"}, True),
        ("pg-haproxy2", {}, True),
        ("lb", {}, True),
        ("bulb", {"command": ["patroni", "--behind", "haproxy"]}, False),
    ],
)
def test_a_balancer_is_recognized_in_any_image(name, service, is_balancer):
    project = make_project({"db": {"image": "patroni"}, name: {"image": "patroni", **service}})
    assert guess_load_balancers(project) == ([name] if is_balancer else [])


def test_other_programs_in_the_servers_image_get_no_clients():
    project = make_project(
        {
            "db": {"image": "patroni"},
            "etcd": {"image": "patroni", "command": ["etcd", "--name", "a"]},
            "haproxy": {"image": "patroni", "ports": [{"target": 5432}]},
            "app": {"image": "shop", **depends_on(haproxy="started")},
        }
    )
    roles = aim_clients_at_protocol(project, group_services_by_guessed_purpose(project, [], {}), [5432])
    assert [role.name for role in roles if role.serves_clients] == ["db"]
    assert roles[1].ports == (2379,)


@pytest.mark.parametrize(
    "image, command, environment, expected",
    [
        ("bitnami/redis:8", "", {"REDIS_AOF_ENABLED": "yes"}, Persistence.UNSYNCED),
        ("bitnami/valkey", "", {"VALKEY_AOF_ENABLED": "no"}, Persistence.NONE),
        ("bitnami/redis-cluster", "", {}, Persistence.UNSYNCED),
        ("redis/redis-stack", "", {"REDIS_ARGS": "--appendonly yes --appendfsync always"}, Persistence.SYNCED),
        ("redis:7", "", {"REDIS_AOF_ENABLED": "yes"}, Persistence.NONE),
        ("redis:7", "sh -c redis-server --appendonly $LOG", {"LOG": "yes"}, Persistence.UNSYNCED),
        ("redis:7", "redis-server /redis.conf", {}, Persistence.SYNCED),
        ("redis:7", "redis-server /redis.conf --appendonly no", {}, Persistence.NONE),
        ("shop", "", {"CACHE": "redis-server"}, Persistence.SYNCED),
    ],
)
def test_persistence_follows_options_and_variables(image, command, environment, expected):
    project = make_project({"store": {"image": image, "command": command.split(), "environment": environment}})
    assert guess_persistence(project.services["store"]) is expected


@pytest.mark.usefixtures("compose_program")
@pytest.mark.parametrize("log, attribute", [("no", "durable=False)"), ("yes", "    survives_power_cuts = False\n")])
def test_a_guess_says_what_it_leaves_untested(splitbrain, tmp_path, log, attribute):
    (tmp_path / "c.yaml").write_text(
        f"services: {{db: {{image: bitnami/redis, environment: [REDIS_AOF_ENABLED={log}]}}}}"
    )
    result = splitbrain("new", "system", "x", "--compose", "c.yaml", "--protocol", "redis", cwd=tmp_path)
    assert "is not tested" in result.stdout
    assert attribute in (tmp_path / "x.py").read_text()


@pytest.mark.usefixtures("compose_program")
@pytest.mark.parametrize("value, is_copied", [("${PASSWORD}", False), ("Hs4-pw-91", True)])
def test_password_is_copied_only_if_the_compose_file_has_it(splitbrain, tmp_path, value, is_copied):
    (tmp_path / ".env").write_text("PASSWORD=Hs4-pw-91\n")
    (tmp_path / "c.yaml").write_text(f"services: {{db: {{image: redis, environment: ['REDIS_PASSWORD={value}']}}}}")
    result = splitbrain("new", "system", "x", "--compose", "c.yaml", "--protocol", "redis", cwd=tmp_path)
    adapter = (tmp_path / "x.py").read_text()
    compile(adapter, "x.py", "exec")
    assert ("Hs4-pw-91" in adapter) == is_copied
    assert ("--set password=..." in result.stdout) == ('self.settings["password"]' in adapter) != is_copied

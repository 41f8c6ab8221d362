"""Tests `new system --protocol`, and what it takes from a Compose file."""

import pytest

from splitbrain.harness.adapters.preparation.protocol_libraries import list_protocol_libraries
from splitbrain.harness.adapters.protocol_clients.catalog import PROTOCOLS
from splitbrain.harness.commands.new import create_starter_adapter
from splitbrain.harness.compose.protocol_services import aim_clients_at_protocol, find_setting, guess_load_balancers
from splitbrain.harness.compose.service_purposes import group_services_by_guessed_purpose
from splitbrain.harness.util.errors import UsageError
from tests.harness.compose.deployments import depends_on, make_project


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_the_new_adapter_imports_the_client(tmp_path, protocol):
    create_starter_adapter("system", str(tmp_path / "store"), protocol=protocol)
    assert list_protocol_libraries(tmp_path / "store.py") == list(PROTOCOLS[protocol].libraries)
    with pytest.raises(UsageError, match="already exists"):
        create_starter_adapter("system", str(tmp_path / "store"), protocol=protocol)


@pytest.mark.parametrize("options", [{"protocol": "s4"}, {"protocol": "s3", "client": "go"}])
def test_wrong_options_write_nothing(tmp_path, options):
    with pytest.raises(UsageError, match="protocol"):
        create_starter_adapter("system", str(tmp_path / "store"), **options)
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

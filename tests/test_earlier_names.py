"""The module names of earlier releases keep working."""

import importlib
import subprocess
import sys

import pytest

from splitbrain.earlier_names import HARNESS, MOVED_MODULES

# These import a client library of their store, which the test environment does not have.
NEED_LIBRARIES = ("mariadb", "nats_jetstream", "patroni", "pysyncobj_store", "rabbitmq", "redis_sentinel", "zookeeper")


@pytest.mark.parametrize(
    "earlier, current",
    [
        (f"splitbrain.{package}.{earlier}", f"splitbrain.{package}.{current}")
        for package, modules in MOVED_MODULES.items()
        for earlier, current in modules.items()
    ],
)
def test_an_earlier_name_gives_the_current_module(earlier, current):
    assert importlib.util.find_spec(earlier).origin == importlib.util.find_spec(current).origin
    if not earlier.endswith(NEED_LIBRARIES):
        assert importlib.import_module(earlier) is importlib.import_module(current)


def test_an_earlier_module_can_be_imported_from_its_package():
    from splitbrain.harness.adapters.stores import etcd as current
    from splitbrain.harness.systems import etcd as earlier

    assert earlier is current


@pytest.mark.thorough
def test_the_node_image_module_runs_as_a_program_under_its_earlier_name(tmp_path):
    def run(module):
        environment = {"DOCKER_HOST": f"unix://{tmp_path}/absent.sock"}  # so that nothing is built
        command = [sys.executable, "-m", HARNESS + module]
        return subprocess.run(command, capture_output=True, text=True, env=environment, check=False)

    earlier, current = run("engine.node_image"), run("containers.node_image")
    assert "Docker" in earlier.stderr
    assert (earlier.returncode, earlier.stderr) == (current.returncode, current.stderr)

"""Tests that real nodes and clients meet neither the user's servers nor the user's temporary files."""

import json
import os
import socket
import subprocess
import sys
import tempfile
from contextlib import closing, suppress
from pathlib import Path

import pytest

from splitbrain.harness.clusters import shared_files
from splitbrain.harness.clusters.temporary_folders import PrivateStarter, find_entries, find_named_paths
from splitbrain.harness.net.local_network import NamespaceNetwork, ProxyNetwork
from splitbrain.harness.util.errors import HostError
from tests.support.harness.unruly_runs import list_arguments, run_unruly_store, use_relays

BIND_AND_CONNECT = """
import socket, sys
host, family = sys.argv[1], socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET
server = socket.create_server((host, 0), family=family, dualstack_ipv6=":" in host)
print(server.getsockname()[0].removeprefix("::ffff:"))
socket.create_connection(("localhost", server.getsockname()[1]))
"""
CONNECT = "import socket, sys; print(socket.socket().connect_ex((sys.argv[1], int(sys.argv[2]))) == 0)"


@pytest.fixture
def relays(tmp_path):
    with (tmp_path / "log").open("wb") as log, closing(ProxyNetwork(log, pytest.fail)) as network:
        yield network


def run_script(network, folder, script, *arguments):
    with (folder / "out").open("wb") as out:
        command = [sys.executable, "-I", "-S", "-c", script, *map(str, arguments)]
        status = network.start(network.address(11), command, {}, folder, (0, out.fileno(), out.fileno())).wait(60)
    assert status == 0, (folder / "out").read_text()
    return (folder / "out").read_text().strip()


@pytest.mark.parametrize("host", ["0.0.0.0", "127.0.0.1", "::"])  # noqa: S104 - The relays replace it.
def test_relayed_server_listens_at_an_address_of_its_own_which_is_its_localhost(relays, tmp_path, host):
    if ":" in host and not socket.has_dualstack_ipv6():
        pytest.skip("this machine has no IPv6")
    own = relays.address(11).replace("127.0.", "127.1.") if host == "127.0.0.1" else relays.address(11)
    assert run_script(relays, tmp_path, BIND_AND_CONNECT, host) == own


def test_relayed_server_may_listen_at_its_address_and_at_localhost(relays, tmp_path):
    script = "import socket, sys; print(len([socket.create_server((host, 23790)) for host in sys.argv[1:]]))"
    assert run_script(relays, tmp_path, script, relays.address(11), "127.0.0.1") == "2"


def test_relayed_process_reaches_only_the_named_ports_of_the_machine(relays, tmp_path):
    with socket.socket() as server:
        server.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
        server.bind(("", 0))  # So it also answers at the test's addresses.
        server.listen()
        port = server.getsockname()[1]
        for host in ("127.0.0.1", relays.address(11), relays.address(12)):
            assert run_script(relays, tmp_path, CONNECT, host, port) == "False"
        relays.allow_host_ports([port])
        assert run_script(relays, tmp_path, CONNECT, "127.0.0.1", port) == "True"


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.usefixtures("without_reports")
@pytest.mark.parametrize("is_named", [False, True])
@pytest.mark.parametrize("network", ["relays", pytest.param("docker", marks=pytest.mark.docker)])
def test_client_reaches_a_server_of_the_user_only_if_the_adapter_names_it(
    splitbrain, tmp_path, monkeypatch, network, is_named
):
    use_relays(monkeypatch)
    with socket.create_server(("127.0.0.1", 0), backlog=1000) as server:
        settings = f"stray_port={server.getsockname()[1]}", f"names_port={is_named}", "listen=0.0.0.0"
        result = run_unruly_store(splitbrain, tmp_path, *settings, cluster=network.replace("relays", "local"))
        assert result["outcome"] == "pass"
        server.setblocking(False)
        was_reached = False
        with suppress(BlockingIOError), server.accept()[0]:
            was_reached = True
    assert was_reached == is_named


@pytest.fixture
def users_folder():
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        yield Path(folder)


@pytest.mark.slow
@pytest.mark.usefixtures("without_reports")
@pytest.mark.parametrize(
    "network", ["namespaces", *(pytest.param(each, marks=pytest.mark.thorough) for each in ("relays", "named"))]
)
def test_correct_store_with_its_data_in_tmp_is_not_accused(splitbrain, tmp_path, monkeypatch, users_folder, network):
    if network == "relays":
        use_relays(monkeypatch)
    elif subprocess.run(["unshare", "-Urmn", "true"], check=False).returncode:
        pytest.skip("this machine allows no namespaces")
    lines = [json.dumps([f"w{number}", "123456789"]) + "\n" for number in (*range(10), *range(10**6, 10**6 + 50))]
    (journal := users_folder / "journal").write_text("".join(lines))
    arguments = list_arguments(
        tmp_path, f"journal={journal if network == 'named' else f'TMP/{users_folder.name}/journal'}"
    )
    result = json.loads(splitbrain(*arguments, "--seed", "1").stdout)
    if network == "namespaces":
        assert result["outcome"] == "pass"
        assert journal.read_text() == "".join(lines)
    else:
        assert result["outcome"] == "inconclusive"
        assert {finding["rule"] for finding in result["findings"]} == {"shared-files"}


@pytest.mark.parametrize("is_written_by_another", [True, False])
def test_new_file_in_tmp_is_shared_if_another_program_writes_it(tmp_path, monkeypatch, is_written_by_another):
    monkeypatch.setattr(shared_files, "INTERVAL_SECONDS", 600)
    starter = PrivateStarter(None, tmp_path, [tmp_path], [])
    with (
        tempfile.NamedTemporaryFile(dir="/tmp") as file,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=file) as node,
        closing(shared_files.SharedFileMonitor(starter)) as monitor,
    ):
        monitor.watch("n1", lambda: {node.pid} if is_written_by_another else {node.pid, os.getpid()})
        monitor._look(set(), starter.list_new_entries())
        assert monitor.files == ({"n1": file.name} if is_written_by_another else {})


def test_named_file_of_the_user_is_only_copied(tmp_path):
    with tempfile.NamedTemporaryFile(dir="/tmp") as file, (tmp_path / "log").open("wb") as log:
        Path(file.name).write_text("mine")
        try:
            network = NamespaceNetwork(log, pytest.fail)
        except HostError as error:
            pytest.skip(str(error))
        with closing(network):
            (private := tmp_path / "private").mkdir()
            starter = PrivateStarter(network, private, [tmp_path], [])
            command = ["sh", "-c", f"grep mine {file.name} && echo changed > {file.name}"]
            process = starter.start(network.address(11), command, os.environ, tmp_path, (0, log.fileno(), log.fileno()))
            assert process.wait(60) == 0
        assert Path(file.name).read_text() == "mine"


def test_programs_stay_visible_and_data_does_not(users_folder):
    (users_folder / "data").mkdir()
    (users_folder / "data/journal").touch()
    assert not find_named_paths(
        [f"--data={users_folder}/data", f"{users_folder}/missing", f"a{users_folder}/data/journal"]
    )
    (users_folder / "classes").mkdir()
    (users_folder / "classes/Main.class").touch()
    for text in (f"/opt/a.jar:{users_folder}/classes", f"exec store -c {users_folder}/data/journal; true"):
        assert find_entries(find_named_paths([text])) == {users_folder}

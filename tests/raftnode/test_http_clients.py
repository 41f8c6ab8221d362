"""Third-party HTTP clients work against a real node with their default settings."""

from __future__ import annotations

import http.client
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing
from email.utils import parsedate_to_datetime
from pathlib import Path

import msgspec
import pytest

from tests.support.raftnode.loopback_cluster import TIMEOUT_SECONDS, LoopbackCluster, LoopbackNode


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LoopbackNode]:
    cluster = LoopbackCluster(tmp_path_factory.mktemp("clients"), 1)
    with closing(cluster):
        cluster.start()
        yield cluster.leader()


def test_python_http_client_reuses_one_connection(node: LoopbackNode) -> None:
    """The connection stays usable after a chunked request and after a response without a body."""
    with closing(http.client.HTTPConnection(*node.address, timeout=TIMEOUT_SECONDS)) as connection:

        def send_request(method: str, path: str, body: object = None) -> tuple[http.client.HTTPResponse, bytes]:
            connection.request(method, path, body)  # type: ignore[arg-type] # also an iterable of bytes
            response = connection.getresponse()
            return response, response.read()

        assert send_request("PUT", "/kv/python", iter([b'{"value":', b"[1,2]}"]))[0].status == 200
        first_socket = connection.sock
        response, body = send_request("GET", "/kv/python")
        assert msgspec.json.decode(body)["value"] == [1, 2]
        assert response.headers["cache-control"] == "no-store"
        assert parsedate_to_datetime(response.headers["date"]).utcoffset() is not None
        head_response, head_body = send_request("HEAD", "/kv/python")
        assert (head_response.status, head_response.headers["content-length"], head_body) == (200, str(len(body)), b"")
        assert send_request("HEAD", "/kv/none")[0].status == 404
        options_response, _ = send_request("OPTIONS", "/kv/python")
        assert (options_response.status, options_response.headers["allow"]) == (405, "GET, PUT, DELETE, HEAD")
        assert connection.sock is first_socket


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
@pytest.mark.parametrize(
    "options",
    [
        ("--http2",),
        ("--http1.0",),
        ("--header", "Expect: 100-continue"),
        ("--header", "Transfer-Encoding: chunked"),
        ("--proxy", "{url}"),  # sends the absolute target http://HOST/kv/curl
    ],
)
def test_curl_writes_and_reads_a_value(node: LoopbackNode, options: tuple[str, ...]) -> None:
    arguments = [option.replace("{url}", node.url) for option in options]
    value = " ".join(options)
    command = ["curl", "--silent", "--show-error", "--noproxy", "", "--max-time", "20", *arguments]
    url = f"{node.url}/kv/curl"
    put = [*command, "--request", "PUT", "--data", msgspec.json.encode({"value": value}).decode(), url]
    written = subprocess.run(put, capture_output=True, check=True)
    assert "index" in msgspec.json.decode(written.stdout)
    read_command = command
    if "--header" in options:  # these headers apply only to requests with a body
        read_command = command[: -len(options)]
    read = subprocess.run([*read_command, url, url], capture_output=True, check=True)  # on one connection
    assert read.stdout.count(msgspec.json.encode(value)) == 2


JAVA_PROGRAM = """
import java.net.URI;
import java.net.http.*;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;

class Asks {
    public static void main(String[] arguments) throws Exception {
        var client = HttpClient.newHttpClient();
        var key = HttpRequest.newBuilder(URI.create(arguments[0] + "/kv/java"));
        var body = BodyPublishers.ofString("{\\"value\\":\\"from Java\\"}");
        for (var request : new HttpRequest[] {
            key.copy().PUT(body).build(),
            key.copy().PUT(body).expectContinue(true).build(),
            key.copy().GET().build(),
            key.copy().method("HEAD", BodyPublishers.noBody()).build(),
            key.copy().DELETE().build(),
        }) {
            var answer = client.send(request, BodyHandlers.ofString());
            System.out.println(request.method() + " " + answer.statusCode() + " " + answer.body());
        }
    }
}
"""


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("javac") is None, reason="no Java compiler is installed")
@pytest.mark.thorough
def test_java_http_client_is_served(node: LoopbackNode, tmp_path: Path) -> None:
    """Java's client offers an upgrade to HTTP/2 with every request."""
    (tmp_path / "Asks.java").write_text(JAVA_PROGRAM)
    command = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", str(tmp_path / "Asks.java"), node.url]
    result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert result.returncode == 0, result.stderr
    responses = [line.split(" ", 2) for line in result.stdout.splitlines()]
    assert [response[:2] for response in responses] == [
        [method, "200"] for method in ("PUT", "PUT", "GET", "HEAD", "DELETE")
    ]
    assert msgspec.json.decode(responses[2][2])["value"] == "from Java"

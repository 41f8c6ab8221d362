"""Tests that requests never follow the user's Docker context, against mock engines."""

import hashlib
import json
import socketserver
import tempfile
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest

from splitbrain.harness.containers import docker_engine, node_image


@contextmanager
def serve_engine(path):
    """Yields the list of the requests that the engine receives."""
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def respond(self):
            requests.append(self.path)
            body = b'{"ApiVersion": "1.41", "Id": "sha256:1"}'
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_POST = respond  # noqa: N815

        def log_message(self, *_):
            pass

    with socketserver.UnixStreamServer(str(path), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield requests
        server.shutdown()


@pytest.fixture
def sockets(monkeypatch):
    """Returns a folder with a short path, whose `production` is the socket of the user's current context."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        context = folder / "contexts/meta" / hashlib.sha256(b"production").hexdigest()
        context.mkdir(parents=True)
        endpoints = {"docker": {"Host": f"unix://{folder}/production", "SkipTLSVerify": False}}
        (context / "meta.json").write_text(json.dumps({"Name": "production", "Metadata": {}, "Endpoints": endpoints}))
        (folder / "config.json").write_text('{"currentContext": "production"}')
        monkeypatch.setenv("DOCKER_CONFIG", name)
        monkeypatch.setenv("DOCKER_CONTEXT", "production")
        monkeypatch.delenv("DOCKER_HOST", raising=False)
        monkeypatch.setattr(docker_engine, "DOCKER_SOCKET", f"{folder}/docker")
        monkeypatch.setattr(docker_engine, "PODMAN_SOCKET", f"{folder}/podman")
        yield folder


@pytest.mark.parametrize("engine", ["docker", "podman", "named"])
@pytest.mark.parametrize(
    "send", [lambda: docker_engine.connect_to_engine().close(), lambda: node_image._try_pull_image("kv:1")]
)
def test_requests_go_to_docker_host_or_the_default_socket(sockets, monkeypatch, engine, send):
    if engine != "podman":
        (sockets / "podman").touch()
    if engine == "named":
        monkeypatch.setenv("DOCKER_HOST", f"unix://{sockets}/named")
    with serve_engine(sockets / "production") as misdirected, serve_engine(sockets / engine) as received:
        send()
    assert received
    assert not misdirected

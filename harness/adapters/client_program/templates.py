"""Lists the templates of client programs, whose files are in `harness/adapters/skeleton/clients/`."""

from __future__ import annotations

import msgspec


class ClientTemplate(msgspec.Struct, frozen=True):
    """The template of a client program for a small HTTP service. It needs only its language's standard library."""

    files: tuple[str, ...]
    """The files of the template. The first one has the operations, which the user adapts."""
    command: tuple[str, ...]
    make: tuple[str, ...] = ()


CLIENT_TEMPLATES = {
    "go": ClientTemplate(("main.go", "go.mod"), ("./client",), ("go", "build", "-buildvcs=false", "-o", "client")),
    "rust": ClientTemplate(
        ("src/main.rs", "src/json.rs", "Cargo.toml"),
        ("target/debug/client",),
        ("cargo", "build", "--target-dir", "target"),
    ),
    "java": ClientTemplate(
        ("Client.java", "Json.java"),
        # Each client is a JVM of its own. These options make it small and quick to start.
        ("java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", "-cp", "classes", "Client"),
        ("javac", "-d", "classes", "Client.java", "Json.java"),
    ),
    "node": ClientTemplate(("client.mjs",), ("node", "client.mjs")),
}

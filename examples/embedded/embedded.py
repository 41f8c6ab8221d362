"""The base classes of the adapters in this folder. A node is a small server around one embedded database."""

import hashlib
import json
import os
import socket
import subprocess
import sys
from pathlib import Path
from urllib.parse import quote, unquote

from splitbrain.sql import Duplicate, OptionalVariedSql, Result, Session
from splitbrain.systems import RolledBack, System

FOLDER = Path(__file__).resolve().parent
# Splitbrain has installed the adapter's dependencies into a folder on this process's `sys.path`.
PYTHON_PATH = os.pathsep.join(sys.path)
COMMANDS = {"r": "get", "w": "put", "append": "append", "delete": "delete"}


class EmbeddedStore(System):
    """Sends each operation as one transaction. `python/server.py` describes the protocol.

    Each value is stored with `padding` more bytes, so that pages split and memtables fill within seconds.
    """

    workloads = ("txn-list-append", "strings")
    maintenance = ["compact"]
    client_timeout_seconds = 2
    # The server logs an error of the database, and exits. That is a violation unless a disk fault has caused the error.
    fails_fast = True
    log_errors = ["^unexpected error"]

    def server_arguments(self, node):
        settings = [f"{name}={str(self.settings[name]).lower()}" for name in type(self).settings]
        return [f"address={node.address}", *settings]

    def connect(self, node, nodes):
        with socket.create_connection((node.host, node.port), node.seconds) as connection:
            return connection.makefile("rw", encoding="ascii", errors="replace", newline="\n")

    def request(self, client, fields):
        client.write("\t".join(fields) + "\n")
        client.flush()
        response = client.readline()
        if not response.endswith("\n"):
            raise ConnectionError("the server closed the connection")
        status, *values = response[:-1].split("\t")
        if status == "conflict":
            raise RolledBack("conflict")
        if status == "duplicate":
            raise Duplicate("duplicate key")
        if status != "ok":
            raise OSError(*values)
        return values

    def encode(self, element):
        padding = hashlib.shake_128(element.encode()).hexdigest(self.settings["padding"] // 2)
        return f"{quote(element)}:{padding},"

    def decode(self, stored):
        """Returns the elements of a stored value. A damaged element is marked, so that the checker reports it."""
        elements = []
        for part in stored.removesuffix(",").split(",") if stored else []:
            element = unquote(part.partition(":")[0])
            elements.append(element if self.encode(element) == f"{part}," else f"damaged {element}")
        return elements

    def run_steps(self, client, steps):
        """Runs steps on stored values in one transaction, and returns what the reads have found."""
        fields = [f"{COMMANDS[kind]} {quote(key)} {value}".rstrip() for kind, key, value in steps]
        return self.request(client, fields)

    def transact(self, client, steps, lists):
        stored_steps = [(kind, key, "" if kind == "r" else self.encode(value)) for kind, key, value in steps]
        stored_values = iter(self.run_steps(client, stored_steps))
        for step in steps:
            if step[0] == "r":
                elements = self.decode(next(stored_values))
                step[2] = elements if lists else ",".join(elements) or None
        return steps

    def read(self, client, key):
        return self.transact(client, [["r", key, None]], lists=False)[0][2]

    def write(self, client, key, value):
        self.transact(client, [["w", key, value]], lists=False)

    def delete(self, client, key):
        self.run_steps(client, [("delete", key, "")])

    def compact(self, node):
        with self.connect(node, [node]) as client:
            self.request(client, ["compact"])


class PythonStore(EmbeddedStore):
    """Runs `python/PACKAGE_server.py`, where PACKAGE is the attribute `package`, the library's name on PyPI."""

    def environment(self, node):
        variables = {"PYTHONPATH": PYTHON_PATH}
        if "SPLITBRAIN_CONTAINER_PREFIX" not in os.environ:  # A container has its own /tmp.
            # A killed database leaves its temporary files behind. In the data folder, they would be crash points.
            temporary_folder = node.data.with_name("tmp")
            temporary_folder.mkdir(parents=True, exist_ok=True)
            variables["TMPDIR"] = str(temporary_folder)
        return variables

    def command(self, node, nodes):
        return [sys.executable, FOLDER / "python" / f"{self.package}_server.py", *self.server_arguments(node)]

    def version(self):
        code = f"from importlib.metadata import version; print('{self.package}', version('{self.package}'))"
        return ["env", f"PYTHONPATH={PYTHON_PATH}", sys.executable, "-c", code]


class SqlSession(Session):
    def __init__(self, store, client):
        self.store = store
        self.client = client
        self.dialect = store.sql_dialect

    def list_begin_statements(self, *, is_read_only):
        return [self.store.choose_begin_statement(is_read_only)]

    def execute(self, statement, parameters, binding):
        (response,) = self.store.request(self.client, [f"sql {json.dumps([statement, parameters])}"])
        return Result(*json.loads(response))


class SqlStore(PythonStore, OptionalVariedSql):
    """Sends varied SQL, one statement at a time. With `--skip-requests sql`, the server uses its own statements."""

    def choose_begin_statement(self, is_read_only):
        return "begin"

    def begin(self, nodes):
        if self.varied_sql:
            with self.connect(nodes[0], nodes) as client:
                self.varied_sql.create_tables(SqlSession(self, client))

    def run_steps(self, client, steps):
        if not self.varied_sql:
            return super().run_steps(client, steps)
        steps = [(kind, quote(key), value) for kind, key, value in steps]
        return self.varied_sql.run_steps(SqlSession(self, client), steps)


class RustStore(EmbeddedStore):
    """Builds and runs `rust/src/bin/CRATE.rs`, where CRATE is the attribute `crate`, a name on crates.io."""

    def prepare(self):
        build = ["cargo", "build", "--quiet", "--locked", "--target-dir=target"]
        subprocess.run([*build, "--features", self.crate, "--bin", self.crate], cwd=FOLDER / "rust", check=True)
        return {}

    def command(self, node, nodes):
        return [FOLDER / "rust" / "target" / "debug" / self.crate, *self.server_arguments(node)]

    def version(self):
        return [
            "sed",
            "-n",
            rf's/^{self.crate} = {{ version = "=\([^"]*\)".*/{self.crate} \1/p',
            FOLDER / "rust/Cargo.toml",
        ]

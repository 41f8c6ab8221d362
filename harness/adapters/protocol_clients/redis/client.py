"""The base class of adapters for stores that speak the protocol of Redis."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import cached_property, partial
from random import Random

from splitbrain.harness.adapters.api import AllNodes, Node, NotDone, Unreachable
from splitbrain.harness.adapters.bystanders import HARMLESS_ORDERED_REQUESTS, Capacity
from splitbrain.harness.adapters.protocol_clients.base import SETUP_REQUEST_SECONDS, Probe, ProtocolClient, Unsupported
from splitbrain.harness.adapters.protocol_clients.redis.data_types import DataTypeOperations
from splitbrain.harness.adapters.protocol_clients.redis.info import parse_info, read_capacity
from splitbrain.harness.adapters.protocol_clients.redis.ordered import OrderedOperations
from splitbrain.harness.adapters.protocol_clients.redis.probes import PROBES, SPELLINGS, start_snapshot
from splitbrain.harness.adapters.protocol_clients.redis.replicas import (
    INFO_QUERY,
    ROLE_QUERY,
    ReplicaDetector,
    RoleQuery,
    find_primary,
)
from splitbrain.harness.adapters.protocol_clients.redis.session import (
    DEFINITE_ERRORS,
    ErrorReply,
    Session,
    is_missing_feature,
)
from splitbrain.harness.adapters.protocol_clients.redis.wire import SocketWire

SETUP_POLL_SECONDS = 0.1
AFFECTING_WHOLE_SERVER = frozenset({"rewrite_log", "save_snapshot"})
ACCESS_ERRORS = ("NOAUTH", "WRONGPASS", "DENIED", "NOPERM", "ERR AUTH", "ERR invalid password")


class Redis(DataTypeOperations, OrderedOperations, ProtocolClient):
    """The client of each method is a `Session`."""

    port = 6379
    username: str = ""
    password: str = ""
    reads_from_replicas: bool = False
    """Whether clients also use the nodes that call themselves replicas."""
    definite_errors: Collection[str] = DEFINITE_ERRORS
    """The error codes after which a command has certainly had no effect."""

    maintenance: Sequence[str] = ("rewrite_log", "save_snapshot")
    _workload_groups = (
        *(("kv", "strings"), ("register", "read-write"), ("append", "set"), ("txn-list-append",)),
        *(("counter",), ("ordered",), ("expiry",)),
    )
    request_kinds: Mapping[str, str] = {kind: description for kind, (description, _) in SPELLINGS.items()}
    _harmless_requests = (
        *(kind for kind in HARMLESS_ORDERED_REQUESTS if not kind.startswith("scan")),  # SCAN walks everybody's keys.
        *("redis:lua", "redis:multi", "redis:decrby", "redis:getdel", "redis:getex", "redis:getset", "redis:mget"),
        *("redis:milliseconds", "redis:mset", "redis:set-get", "redis:set-ifeq", "redis:setex", "redis:setnx"),
        "redis:unlink",
    )

    def connect(self, node: Node, nodes: AllNodes) -> Session:
        spellings = SPELLINGS.keys() - set(self.settings.get("disabled_requests", ()))
        detector = None
        if len(nodes) > 1 and not self.reads_from_replicas:
            if node.client:
                detector = self._replica_detector
                detector.survey_once(nodes, self._choose_role_query)
            else:  # During the set-up, a survey might come before the replication.
                detector = ReplicaDetector(INFO_QUERY)
        session = self._open_session(node, spellings if node.client else ())
        session.replica_detector = detector
        return session

    def begin(self, nodes: AllNodes) -> None:
        """Waits until the store accepts a write."""
        deadline = time.monotonic() + nodes[0].seconds - 2 * SETUP_REQUEST_SECONDS
        while True:
            try:
                self._run_at_any_node(lambda client, key: client.call("SET", key, 1), nodes, f"{self.run_prefix}ready")
            except (OSError, NotDone) as error:
                if str(error).startswith(ACCESS_ERRORS):
                    raise OSError(f"check the adapter's username and password; the store says: {error}") from error
                if time.monotonic() > deadline or self.is_store_full(error):
                    raise OSError(f"no node accepts a write in the protocol of Redis: {error}") from error
                time.sleep(SETUP_POLL_SECONDS)
            else:
                return

    def list_probes(self) -> Mapping[str, Probe]:
        return {name: partial(self._run_probe, name) for name in PROBES}

    def list_client_caveats(self, node: Node) -> list[str]:
        caveats = []
        if set(self.settings.get("workloads", ())) != {"ordered"}:
            caveats.append(
                "not checked: the lengths, sums, counts and old values that updates return in passing, as RPUSH,"
                " INCRBY, DEL and GETSET do, except in `ordered`, and in the additions and deletes of `expiry`"
            )
        hidden = ["AUTH on each new connection"] if self.password else []
        if self.settings.get("node_count", 1) > 1 and not self.reads_from_replicas:
            hidden.append("INFO or ROLE at the start, and with each command if replicas may serve reads")
        if hidden:
            caveats.append(f"sent, but not in the history: {'; '.join(hidden)}")
        return caveats

    def measure_capacity(self, node: Node) -> Capacity:
        return read_capacity(parse_info(self.call_redis(node, "INFO")))

    def call_redis(self, node: Node, *command: str | int) -> object:
        """Sends any command to this very node, as in `call_redis(node, "CLUSTER", "MEET", host, port)`."""
        with closing(self._open_session(node)) as session:
            return session.call(*command)

    def rewrite_log(self, node: Node) -> None:
        self.call_redis(node, "BGREWRITEAOF")

    def save_snapshot(self, node: Node) -> None:
        with closing(self._open_session(node)) as session:
            start_snapshot(session)

    @cached_property
    def _replica_detector(self) -> ReplicaDetector:
        return ReplicaDetector()

    def _choose_role_query(self, node: Node) -> RoleQuery | None:
        """Returns None unless the node is a replica that does not redirect reads by itself."""
        with closing(self._open_session(node)) as session:
            query: RoleQuery = INFO_QUERY
            reply = _call_or_get_error(session, *query)
            if "role" not in parse_info(reply):
                query = ROLE_QUERY
                reply = _call_or_get_error(session, *query)
            if find_primary(reply) is None:
                return None
            reply = _call_or_get_error(session, "GET", f"{self.run_prefix}ready")
            return None if isinstance(reply, NotDone) and reply.leader else query

    def _open_session(self, node: Node, spellings: Collection[str] = ()) -> Session:
        wire = SocketWire(node.host, node.port, max(node.seconds, self.client_timeout_seconds))
        rng = Random(f"{self.settings.get('seed')}/{node.client}/{node.operation}")  # noqa: S311 - not for security
        session = Session(wire, node.client, self.definite_errors, spellings, rng)
        with _closing_on_error(session):
            if self.password:
                session.call("AUTH", *filter(None, [self.username]), self.password)
        return session

    @contextmanager
    def _connect_for_setup(self, node: Node, nodes: AllNodes) -> Iterator[AllNodes]:
        """Leaves connecting to each probe, since it depends on the key which node takes a write."""
        yield nodes

    def _run_probe(self, name: str, nodes: AllNodes, key: str) -> None:
        if self.is_external and name in AFFECTING_WHOLE_SERVER:
            raise Unsupported("it would burden the whole external server")
        try:
            self._run_at_any_node(PROBES[name], nodes, key)
        except (ErrorReply, NotDone) as error:
            if is_missing_feature(error):
                raise Unsupported(error) from error
            raise

    def _run_at_any_node(self, probe: Probe, nodes: AllNodes, key: str) -> None:
        candidates = [node for node in nodes if node.serves_clients]
        for node in candidates:
            try:
                with super()._connect_for_setup(node, nodes) as client:
                    probe(client, key)
            except (OSError, NotDone) as error:
                if node is candidates[-1] or is_missing_feature(error) or self.is_store_full(error):
                    raise
            else:
                return


def _call_or_get_error(session: Session, *command: str) -> object:
    try:
        return session.call(*command)
    except Unreachable:
        raise
    except (ErrorReply, NotDone) as error:
        return error


@contextmanager
def _closing_on_error(session: Session) -> Iterator[None]:
    try:
        yield
    except BaseException:
        session.close()
        raise

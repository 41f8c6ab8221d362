"""Tests an adapter's methods for leases and expiry, on a cluster without faults."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from splitbrain.checker.leases.requests import ADD, CREATE, DELETE, EXISTS, REPLACE, SCAN
from splitbrain.workloads.adapter_checks import CheckClient, CheckFindings, UpdateProbe
from splitbrain.workloads.request_kinds import select_request_kinds

# Long enough for any machine, and over at once if an adapter passes it on as milliseconds.
TTL_SECONDS = 100
UNIT_CHECK_SECONDS = 0.2
ADVICE = "Compare the method with its description in docs/leases.md"


class _Steps:
    """Runs calls until one has an unexpected result."""

    def __init__(self, client: CheckClient, findings: CheckFindings) -> None:
        self._client, self._findings = client, findings
        self._has_failed = False

    def expect(self, f: str, key: str, expected: Any, situation: str, argument: Any = None) -> None:
        if not self._has_failed and (result := self._client.run_or_raise(f, key, argument)) != expected:
            self._has_failed = True
            problem = f"returns {result!r} instead of {expected!r} {situation}"
            self._findings.add_finding(f.replace("-", "_"), problem, ADVICE, "the store's timers are wrong")

    def expect_lasting_value(self, f: str, key: str, value: int) -> None:
        end_seconds = self._client.now_seconds() + UNIT_CHECK_SECONDS
        while not self._has_failed and self._client.now_seconds() < end_seconds:
            self.expect(f, key, value, f"just after the key got {TTL_SECONDS} seconds to live")

    def try_optional_methods(self, family: str, timer: dict[str, Any]) -> None:
        client = self._client
        old, new = ({"value": client.new_value(), **timer} for _ in range(2))
        for kind, method, argument, if_missing, if_present in (
            (CREATE, "put-if-absent", new, True, False),
            (REPLACE, "put-if-exists", new, False, True),
            (ADD, "increment", None, 1, old["value"] + 1),
            (DELETE, "delete", None, False, True),
            (EXISTS, "key-exists", None, False, True),
            (SCAN, "scan", None, False, True),
        ):
            f, key = f"{family}-{method}", client.new_key()
            is_known = family == "expiry" or kind in {CREATE, EXISTS, SCAN}
            if is_known and client.has_methods(f) and not select_request_kinds([kind], client.skipped_requests):
                self.expect(f, key, if_missing, "for a key that does not exist", argument)
                client.run_or_raise(f"{family}-put", key, old)
                self.expect(f, key, if_present, "for a key that exists", argument)


def check_leases(client: CheckClient, findings: CheckFindings) -> None:
    if not client.expects_fresh_reads:
        return
    steps, value = _Steps(client, findings), client.new_value()
    lease, key, detached_key = client.new_key(), client.new_key(), client.new_key()
    steps.expect("lease-get", key, None, "for a key that does not exist")
    for f, argument in (("lease-grant", TTL_SECONDS), ("lease-renew", None)):
        granted = client.run_or_raise(f, lease, argument)
        if granted is None or granted > 10 * TTL_SECONDS:
            problem = f"returns {granted} for a new lease of {TTL_SECONDS} seconds"
            findings.add_finding(f.replace("-", "_"), problem, ADVICE, "the store's timers are wrong")
            return
    for name in (key, detached_key):
        client.run_or_raise("lease-put", name, {"value": value, "lease": lease})
    client.run_or_raise("lease-put", detached_key, {"value": value})
    steps.expect_lasting_value("lease-get", key, value)
    steps.try_optional_methods("lease", {"lease": lease})
    if client.has_methods("lease-revoke") and "revoke" not in client.skipped_requests:
        steps.expect("lease-revoke", lease, expected=True, situation="for a lease that exists")
        steps.expect("lease-get", key, None, "after the key's lease was revoked")
        steps.expect("lease-get", detached_key, value, "for a key that was overwritten without its lease")
        steps.expect("lease-renew", lease, None, "for a revoked lease")


def check_expiry(client: CheckClient, findings: CheckFindings) -> None:
    if not client.expects_fresh_reads:
        return
    steps, key, value = _Steps(client, findings), client.new_key(), client.new_value()
    steps.expect("expiry-get", key, None, "for a key that does not exist")
    client.run_or_raise("expiry-put", key, {"value": value, "ttl": TTL_SECONDS})
    steps.expect_lasting_value("expiry-get", key, value)
    steps.try_optional_methods("expiry", {"ttl": TTL_SECONDS})
    if client.has_methods("expiry-renew") and "expire" not in client.skipped_requests:
        for name, exists in ((client.new_key(), False), (key, True)):
            situation = f"for a key that {'exists' if exists else 'does not exist'}"
            steps.expect("expiry-renew", name, exists, situation, TTL_SECONDS)
        steps.expect_lasting_value("expiry-get", key, value)


def list_sample_updates(marker: int) -> Iterator[UpdateProbe]:
    for family in ("lease", "expiry"):
        put = f"{family}-put"
        yield UpdateProbe(
            put, {"value": marker}, f"{family}-get", lambda read: read == marker, undo=(put, {"value": 1})
        )
    yield UpdateProbe("expiry-increment", None, "expiry-get", lambda read: read or 0)
    yield UpdateProbe("lease-put-if-absent", {"value": marker}, "lease-get", lambda read: read == marker)
    yield UpdateProbe(
        "expiry-put-if-absent",
        {"value": marker, "ttl": TTL_SECONDS},
        "expiry-get",
        lambda read: read == marker,
        undo=("expiry-delete", None),
    )

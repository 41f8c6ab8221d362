"""Declares the workloads `lease` and `expiry`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from msgspec.structs import replace

from splitbrain.checker.leases.requests import ADD, CREATE, DELETE, EXISTS, REPLACE, SCAN
from splitbrain.workloads.adapter_checks import AdapterCheck
from splitbrain.workloads.generator import Op
from splitbrain.workloads.leases.adapter_check import check_expiry, check_leases, list_sample_updates
from splitbrain.workloads.leases.final_phase import ExpiryWait
from splitbrain.workloads.leases.generators import TTLS_SECONDS, ExpiryGenerator, LeaseGenerator
from splitbrain.workloads.workload import Workload

TIMELY_EXPIRY = "timely expiry"
PERMANENT_WRITE = {"write:permanent": "overwrites a key that has a timer, without one"}
SHARED_OPERATIONS = {
    CREATE: "writes a missing key with a timer, as a lock does",
    EXISTS: "asks whether a key with a timer exists",
    SCAN: "lists keys with a timer",
}
OPTIONAL_FOR_LEASE = {"revoke": "ends a lease before its time", **SHARED_OPERATIONS}
OPTIONAL_FOR_EXPIRY = {
    "expire": "gives a key a new time to live",
    "persist": "removes a key's time to live",
    REPLACE: "overwrites a key with a timer, unless it is gone",
    ADD: "adds 1 to a key with a timer",
    DELETE: "deletes a key with a timer",
    **SHARED_OPERATIONS,
}


class TimerWorkload(Workload, frozen=True):
    def final_ops(self, asked: Iterable[tuple[str, Any]]) -> list[Op]:
        """Only tests that each node responds. Keys are still expiring, so `ExpiryWait` reads them afterwards."""
        return [Op(self.name, "read", f"{self.name}.end")]


def classify_request(f: str, argument: Any) -> list[str]:
    return ["write:permanent"] if f == "write" and argument.keys() == {"value"} else []


LEASE = TimerWorkload(
    name="lease",
    model="lease",
    description="grant, renew and revoke leases with keys; finds keys that go early, or never",
    kinds=("grant", "renew", "write", "read", *OPTIONAL_FOR_LEASE),
    generator=LeaseGenerator,
    update="write",
    value=lambda number: {"value": number},
    adapter_methods={
        "grant": "lease-grant",
        "renew": "lease-renew",
        "revoke": "lease-revoke",
        "write": "lease-put",
        "read": "lease-get",
        CREATE: "lease-put-if-absent",
        EXISTS: "lease-key-exists",
        SCAN: "lease-scan",
    },
    promise=TIMELY_EXPIRY,
    model_checks_promise=True,
    returns_value=frozenset({"grant", "renew", "read", *OPTIONAL_FOR_LEASE}),
    reads=frozenset({EXISTS, SCAN}),
    final_phase=ExpiryWait,
    adapter_checks=(
        AdapterCheck("trying a lease", check_leases, ("lease-grant", "lease-renew", "lease-put", "lease-get")),
    ),
    sample_updates=list_sample_updates,
    request_kinds=OPTIONAL_FOR_LEASE | PERMANENT_WRITE,
    classify=classify_request,
    optional_operations=frozenset(OPTIONAL_FOR_LEASE),
    timer_seconds=max(TTLS_SECONDS),
    timer_rate=65,
)

EXPIRY = replace(
    LEASE,
    name="expiry",
    description="write keys with a time to live, and renew or remove it; finds keys that go early, or never",
    kinds=("write", "read", *OPTIONAL_FOR_EXPIRY),
    generator=ExpiryGenerator,
    adapter_methods={
        "write": "expiry-put",
        "expire": "expiry-renew",
        "persist": "expiry-renew",
        "read": "expiry-get",
        CREATE: "expiry-put-if-absent",
        REPLACE: "expiry-put-if-exists",
        ADD: "expiry-increment",
        DELETE: "expiry-delete",
        EXISTS: "expiry-key-exists",
        SCAN: "expiry-scan",
    },
    returns_value=frozenset({"read", *OPTIONAL_FOR_EXPIRY}),
    adapter_checks=(AdapterCheck("trying a time to live", check_expiry, ("expiry-put", "expiry-get")),),
    request_kinds=OPTIONAL_FOR_EXPIRY | PERMANENT_WRITE,
    optional_operations=frozenset(OPTIONAL_FOR_EXPIRY),
    timer_rate=40,
)

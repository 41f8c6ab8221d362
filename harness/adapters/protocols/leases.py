"""The adapter methods of the workloads `lease` and `expiry`. docs/leases.md is the reference.

A `ttl` is a time to live in whole seconds. Splitbrain names each lease, and never uses a name twice; an adapter derives
the store's identifier from the name.
"""

from __future__ import annotations

from typing import Any, Protocol

from splitbrain.harness.adapters.protocols.declaration import MaybeAwaitable, declaration_only
from splitbrain.harness.adapters.protocols.operations import Value


@declaration_only
class SupportsLeases(Protocol):
    """Leases whose end deletes the keys that are attached to them, for `lease`."""

    def lease_grant(self, client: Any, lease: str, ttl: int, /) -> MaybeAwaitable[float]:
        """Creates the lease, and returns the seconds that the store has granted."""

    def lease_renew(self, client: Any, lease: str, /) -> MaybeAwaitable[float | None]:
        """Restarts the lease's timer. Returns the seconds that the store has granted, or None if the lease is gone."""

    def lease_put(self, client: Any, key: str, value: str, lease: str | None, /) -> object:
        """Sets the key, and attaches it to this lease alone. Raises `NotDone(..., final=True)` if the lease is gone."""

    def lease_get(self, client: Any, key: str, /) -> MaybeAwaitable[Value | None]:
        """Reads the key linearizably."""


@declaration_only
class SupportsLeaseRevocation(Protocol):
    """Adds revocations to `lease`."""

    def lease_revoke(self, client: Any, lease: str, /) -> MaybeAwaitable[bool]:
        """Ends the lease and deletes its keys. Returns whether the lease existed."""


@declaration_only
class SupportsExpiry(Protocol):
    """Keys with a time to live of their own, for `expiry`."""

    def expiry_put(self, client: Any, key: str, value: str, ttl: int | None, /) -> object:
        """Sets the key and its time to live. With None, the key no longer expires."""

    def expiry_get(self, client: Any, key: str, /) -> MaybeAwaitable[Value | None]:
        """Reads the key linearizably."""


@declaration_only
class SupportsExpiryRenewal(Protocol):
    """Adds changes of a key's time to live to `expiry`."""

    def expiry_renew(self, client: Any, key: str, ttl: int | None, /) -> MaybeAwaitable[bool]:
        """Replaces the key's time to live, or removes it for None. Returns False if there was nothing to change."""

"""The adapter methods of the workloads `lease` and `expiry`. docs/leases.md is the reference.

A `ttl` is a time to live in whole seconds. Splitbrain names each lease, and never uses a name twice; an adapter derives
the store's identifier from the name.
"""

from __future__ import annotations

from collections.abc import Collection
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


@declaration_only
class SupportsLeaseRequests(Protocol):
    """Lets other requests meet the keys of `lease`. An adapter may also have only some of these methods."""

    def lease_put_if_absent(self, client: Any, key: str, value: str, lease: str | None, /) -> MaybeAwaitable[bool]:
        """Like `lease_put`, but only if the key is missing. Returns whether it has written the key."""

    def lease_key_exists(self, client: Any, key: str, /) -> MaybeAwaitable[bool]:
        """Tests linearizably whether the key exists."""

    def lease_scan(self, client: Any, prefix: str, /) -> MaybeAwaitable[Collection[str | bytes]]:
        """Lists the keys with the prefix. The listing must be up to date, but need not be atomic."""


@declaration_only
class SupportsExpiryRequests(Protocol):
    """Lets other requests meet the keys of `expiry`. An adapter may also have only some of these methods."""

    def expiry_put_if_absent(self, client: Any, key: str, value: str, ttl: int, /) -> MaybeAwaitable[bool]:
        """Like `expiry_put`, but only if the key is missing. Returns whether it has written the key."""

    def expiry_put_if_exists(self, client: Any, key: str, value: str, ttl: int, /) -> MaybeAwaitable[bool]:
        """Like `expiry_put`, but only if the key exists. Returns whether it has written the key."""

    def expiry_increment(self, client: Any, key: str, /) -> MaybeAwaitable[int]:
        """Adds 1, keeps the timer, and returns the sum. A missing key becomes 1, without a timer."""

    def expiry_delete(self, client: Any, key: str, /) -> MaybeAwaitable[bool]:
        """Deletes the key, and returns whether it existed."""

    def expiry_key_exists(self, client: Any, key: str, /) -> MaybeAwaitable[bool]:
        """Tests linearizably whether the key exists."""

    def expiry_scan(self, client: Any, prefix: str, /) -> MaybeAwaitable[Collection[str | bytes]]:
        """Lists the keys with the prefix. The listing must be up to date, but need not be atomic."""

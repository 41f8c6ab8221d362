"""The operations of clients. Each protocol names the workloads that need it.

`client` is the result of `System.connect`, which is the `Node` by default. Arguments are passed by position, so an
adapter may name them freely, and numbers are passed as text. An update that returns `object` reports a failure by
raising, never by returning False; `System` says what exceptions mean. `SupportsWatch` is declared with its events.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Protocol, TypeAlias

from splitbrain.harness.adapters.protocols.declaration import MaybeAwaitable, declaration_only

Value: TypeAlias = str | bytes | int
"""A value as a store returns it. "5", b"5" and 5 are the same value."""


@declaration_only
class SupportsRegister(Protocol):
    """One value at each key, for `read-write`. Most other key-value workloads need these methods, too."""

    def read(self, client: Any, key: str, /) -> MaybeAwaitable[Value | None]:
        """Returns the key's value, or None if it has none."""

    def write(self, client: Any, key: str, value: str, /) -> object:
        """Sets the key's value. For `watch`, returns the revision of the change."""


@declaration_only
class SupportsCas(Protocol):
    """Compare-and-set on registers, for `register`, `cas`, `hot-key` and `kv`."""

    def cas(self, client: Any, key: str, expected: str, value: str, /) -> MaybeAwaitable[bool]:
        """Sets the key to `value` if it holds `expected`, and returns whether it did. May raise `CasMismatch`."""


@declaration_only
class SupportsDelete(Protocol):
    """The removal of registers, for `strings`, `big`, `kv` and `watch`."""

    def delete(self, client: Any, key: str, /) -> object:
        """Removes the key if it exists. For `watch`, returns the revision of the change, or None if there was none."""


@declaration_only
class SupportsPeek(Protocol):
    """Reads of a node's local state, for `stale`."""

    def peek(self, client: Any, key: str, /) -> MaybeAwaitable[Value | None]:
        """Returns a value that may be stale, but is never older than one that this client has read."""


@declaration_only
class SupportsList(Protocol):
    """A list at each key, for `append`."""

    def append(self, client: Any, key: str, element: str, /) -> object:
        """Adds an element at the end."""

    def elements(self, client: Any, key: str, /) -> MaybeAwaitable[Sequence[Value] | None]:
        """Returns all elements in order. None stands for an empty list."""


@declaration_only
class SupportsSessions(Protocol):
    """The deduplication of requests on lists, for `sessions`."""

    def append_twice(self, client: Any, key: str, element: str, /) -> object:
        """Sends one append request twice. The store must apply it once."""


@declaration_only
class SupportsTransactions(Protocol):
    """Transactions on several keys, for `txn-list-append`, `txn-rw-register`, `multi` and `long-fork`."""

    def transact(
        self, client: Any, steps: list[Any], /, *args: Any, **kwargs: Any
    ) -> MaybeAwaitable[Sequence[Sequence[object]]]:
        """Runs the steps in one transaction, and returns them with the values that were read.

        A step is ["r", key, None], ["w", key, value] or ["append", key, element]. The method has one of two forms:
        `transact(client, steps)`, or `transact(client, steps, lists)`, which learns whether the keys hold lists.
        """


@declaration_only
class SupportsPair(Protocol):
    """A register whose value is kept at two keys, for `pair`. Each operation is one transaction."""

    def read_pair(self, client: Any, key: str, /) -> object:
        """Returns the value of both keys. If they differ, it must return something that was never written."""

    def write_pair(self, client: Any, key: str, value: str, /) -> object:
        """Sets both keys."""

    def cas_pair(self, client: Any, key: str, expected: str, value: str, /) -> MaybeAwaitable[bool]:
        """Sets both keys if they hold `expected`, and returns whether it did."""


@declaration_only
class SupportsBank(Protocol):
    """A bank at each key, for `bank`. Its accounts, `account-0` to `account-4`, hold 100 each at first."""

    def transfer(self, client: Any, key: str, source: str, target: str, amount: str, /) -> object:
        """Moves money between accounts. Raises `NotDone(..., final=True)` if `source` has too little."""

    def balances(self, client: Any, key: str, /) -> MaybeAwaitable[Mapping[Any, Value]]:
        """Returns the balance of each account by its name."""


@declaration_only
class SupportsCounter(Protocol):
    """A counter at each key, for `counter`, `g-counter` and `pn-counter`."""

    def increase(self, client: Any, key: str, amount: str, /) -> object:
        """Adds an integer, which may be negative."""

    def total(self, client: Any, key: str, /) -> MaybeAwaitable[Value]:
        """Returns the sum, which is 0 at first."""


@declaration_only
class SupportsQueue(Protocol):
    """A FIFO queue at each key, for `queue`."""

    def enqueue(self, client: Any, key: str, element: str, /) -> object:
        """Adds an element at the end."""

    def dequeue(self, client: Any, key: str, /) -> MaybeAwaitable[Value | None]:
        """Removes and returns the oldest element, or returns None if there is none."""


@declaration_only
class SupportsStack(Protocol):
    """A stack at each key, for `stack`."""

    def push(self, client: Any, key: str, element: str, /) -> object:
        """Adds an element at the top."""

    def pop(self, client: Any, key: str, /) -> MaybeAwaitable[Value | None]:
        """Removes and returns the newest element, or returns None if there is none."""


@declaration_only
class SupportsWorkQueue(Protocol):
    """A queue that redelivers unacknowledged elements, for `work-queue` and `unordered-work-queue`."""

    def enqueue(self, client: Any, key: str, element: str, /) -> object:
        """Adds an element at the end."""

    def receive(self, client: Any, key: str, /) -> MaybeAwaitable[tuple[Value, Callable[[], object]] | None]:
        """Returns an element and a function that acknowledges it, or None if there is no element."""


@declaration_only
class SupportsSet(Protocol):
    """A grow-only set at each key, for `set` and `g-set`. Without these methods, those of lists are used."""

    def add(self, client: Any, key: str, element: str, /) -> object:
        """Adds an element."""

    def members(self, client: Any, key: str, /) -> MaybeAwaitable[Collection[Value] | None]:
        """Returns all elements as a list or a set."""


@declaration_only
class SupportsMutableSet(Protocol):
    """A set at each key whose elements can be removed, for `elements`."""

    def insert(self, client: Any, key: str, element: str, /) -> MaybeAwaitable[bool]:
        """Adds an element, and returns whether the set changed."""

    def remove(self, client: Any, key: str, element: str, /) -> MaybeAwaitable[bool]:
        """Removes an element, and returns whether the set changed."""

    def contains(self, client: Any, key: str, element: str, /) -> MaybeAwaitable[bool]:
        """Returns whether the element is in the set."""


@declaration_only
class SupportsBroadcast(Protocol):
    """Messages that eventually reach all nodes, for `broadcast`."""

    def broadcast(self, client: Any, key: str, message: str, /) -> object:
        """Hands a message to the client's node."""

    def messages(self, client: Any, key: str, /) -> MaybeAwaitable[Collection[Value] | None]:
        """Returns all messages that the node has received, as a list or a set."""


@declaration_only
class SupportsUniqueIds(Protocol):
    """A source of identifiers, for `unique-ids`."""

    def generate(self, client: Any, key: str, /) -> MaybeAwaitable[Value]:
        """Returns an identifier that no other call returns."""


@declaration_only
class SupportsLog(Protocol):
    """A log at each key, for `kafka`. A record is a pair of an offset and a message."""

    def send(self, client: Any, key: str, message: str, /) -> MaybeAwaitable[Sequence[object]]:
        """Appends a message, and returns its record."""

    def poll(self, client: Any, key: str, start: str = ..., /) -> MaybeAwaitable[Sequence[Sequence[object]]]:
        """Returns the client's next records or, if the offset `start` is given, all records from there on."""


@declaration_only
class SupportsEcho(Protocol):
    """A service without state, for `echo`."""

    def echo(self, client: Any, key: str, text: str, /) -> MaybeAwaitable[Value]:
        """Sends the text to the node, and returns the response."""


@declaration_only
class SupportsLock(Protocol):
    """A lock at each key that never expires, for `lock` and `owned-lock`."""

    def acquire(self, client: Any, key: str, holder: str, /) -> object:
        """Takes the lock. Raises `NotDone(..., final=True)` if it is held, even by this holder."""

    def release(self, client: Any, key: str, holder: str, /) -> object:
        """Frees the lock. Raises `NotDone(..., final=True)` if this holder does not have it."""


@declaration_only
class SupportsReentrantLock(Protocol):
    """Like `SupportsLock`, but a holder may acquire its lock again. For `reentrant-lock`."""

    def acquire_again(self, client: Any, key: str, holder: str, /) -> object:
        """Takes the lock once more. Raises `NotDone(..., final=True)` if another holder has it."""

    def release_again(self, client: Any, key: str, holder: str, /) -> object:
        """Undoes one acquisition."""


@declaration_only
class SupportsFencedLock(Protocol):
    """Like `SupportsLock`, but the holder is the client: `node.client` in `connect`. For `fenced-lock`."""

    def acquire_fenced(self, client: Any, key: str, /) -> MaybeAwaitable[Value]:
        """Takes the lock, and returns an integer token that is greater than all before."""

    def release_fenced(self, client: Any, key: str, /) -> object:
        """Frees the lock."""

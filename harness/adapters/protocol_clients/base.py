"""The base class of protocol clients: adapters that speak a standard protocol, and leave `command` to a subclass.

A probe is a function that tries one optional feature on a healthy server. It tells whether the server has the feature,
never whether the feature works correctly: that is for the run to find out. So a server has each option that it accepts,
even one that it then ignores.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from typing import Any

from splitbrain.harness.adapters.api import AllNodes, Node, System
from splitbrain.harness.adapters.bystanders import is_full_store_error
from splitbrain.harness.adapters.protocols.ordered import OrderedGuarantees

PROBE_ATTEMPTS = 3
PROBE_RETRY_SECONDS = 0.3
SETUP_REQUEST_SECONDS = 5.0
MAX_EVIDENCE_LENGTH = 200
NOT_IN_CLIENT = "not sent by the protocol's client"
ORDERED_ASSUMPTIONS = {
    "has_revisions": "one revision counter orders all changes",
    "scans_are_fresh": "listings are up to date",
    "scans_are_atomic": "each page of a listing is atomic",
    "scans_are_sorted": "listings are sorted",
    "scans_are_distinct": "listings have no key twice",
}

Probe = Callable[[Any, str], object]
"""Takes a connection and an unused key, which it may extend to get more keys."""


class Unsupported(Exception):
    """Raised by a probe if the server lacks a feature. The message is the evidence, such as the server's error."""


def is_external_cluster(settings: Mapping[str, Any]) -> bool:
    return settings.get("cluster") == "elsewhere"  # the stored name of `--cluster external`


def get_run_prefix(settings: Mapping[str, Any]) -> str:
    return f"sb{settings['run']}" if is_external_cluster(settings) else ""


class ProtocolClient(System):
    """What the classes of `splitbrain.protocols` share. docs/protocols.md is the guide."""

    skip_probes: Sequence[str] = ()
    """The features that the server has to support. They are tested without a probe."""

    @property
    def is_external(self) -> bool:
        """Whether the user runs the cluster, which may then hold other data."""
        return is_external_cluster(self.settings)

    @property
    def run_prefix(self) -> str:
        """The prefix outside which nothing may be read or changed. The keys of operations already have it."""
        return get_run_prefix(self.settings)

    def is_store_full(self, error: Exception) -> bool:
        """Returns whether the error is that of a full external store, to which nothing more may be sent."""
        return self.is_external and is_full_store_error(error, self)

    def describe_assumptions(self) -> dict[str, str]:
        """Returns each guarantee that the run assumes, by the name of the attribute that changes it."""
        assumptions = {"consistency_model": f"the consistency model is {self.consistency_model}"}
        if self.durable and self.survives_power_cuts:
            assumptions["survives_power_cuts"] = "acknowledged updates survive a power cut"
        elif self.durable:
            assumptions["durable"] = "acknowledged updates survive a kill"
        if hasattr(self, "ordered_scan"):
            guarantees = OrderedGuarantees.of_adapter(self)
            assumptions |= {name: text for name, text in ORDERED_ASSUMPTIONS.items() if getattr(guarantees, name)}
        return assumptions

    def list_client_caveats(self, node: Node) -> list[str]:
        """Returns what a pass has to say about the client, such as requests that the history does not show.

        It is called once before the load, when `settings` has the run's `workloads` and `disabled_requests`.
        """
        return []

    def list_probes(self) -> Mapping[str, Probe]:
        """Returns the probes, each by the kind of request or the adapter method that depends on it."""
        return {}

    def probe_server(self, node: Node, nodes: AllNodes) -> dict[str, str]:
        """Returns the evidence for each feature that the server lacks. A feature stays on if its probe fails."""
        deadline = time.monotonic() + node.seconds / 2
        unsupported = {}
        for index, (name, probe) in enumerate(self.list_probes().items()):
            if name in (*self.skip_probes, *self.settings.get("disabled_requests", ())):
                continue
            for attempt in range(PROBE_ATTEMPTS):
                if time.monotonic() > deadline:
                    raise TimeoutError(f"the server is too slow to be probed for {name}")
                try:
                    with self._connect_for_setup(node, nodes) as client:
                        probe(client, f"{self.run_prefix}probe{index}x{attempt}")
                except Unsupported as error:
                    unsupported[name] = " ".join(str(error).split())[:MAX_EVIDENCE_LENGTH]
                except Exception as error:  # Any other error may be a bug of the store.
                    if self.is_store_full(error):
                        raise OSError(f"the store is full: {error}") from error
                    print(f"the probe for {name} failed: {error!r}", flush=True)
                    time.sleep(PROBE_RETRY_SECONDS)
                    continue
                break
        return unsupported

    @contextmanager
    def _connect_for_setup(self, node: Node, nodes: AllNodes) -> Iterator[Any]:
        seconds = max(SETUP_REQUEST_SECONDS, self.client_timeout_seconds)
        client = self.connect(replace(node, seconds=seconds), nodes)
        try:
            yield client
        finally:
            with suppress(Exception):
                self.disconnect(client)

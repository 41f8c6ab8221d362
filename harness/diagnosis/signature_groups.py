"""Decides which failure signatures of different runs form one group, in a search and in a campaign alike."""

from __future__ import annotations

import re
from collections.abc import Collection

from splitbrain.checker import rules
from splitbrain.checker.ordered.anomalies import CONDITION_IGNORED, REVISION_REUSED, REVISION_WENT_BACK
from splitbrain.harness.diagnosis.node_roles import RESTARTED
from splitbrain.harness.diagnosis.signatures import AFTER_CRASH, REMOVED_TWICE, matches_known_failure_entry

SIGNS_OF_LOSS = (
    # This is all that shows of a rollback if each of its keys is overwritten before it is read.
    *(f"{REVISION_REUSED}/{RESTARTED}", f"{REVISION_WENT_BACK}/update/{RESTARTED}"),
    # It is chance which updates a loss takes.
    *(rules.VANISHED, f"{rules.TWICE}/{REMOVED_TWICE}"),
    f"{rules.LOST}/{AFTER_CRASH}",
)
SIGNS_OF_IGNORED_CONDITION = (rules.REPLACED_TWICE, rules.NO_ORDER)
CAS_REQUESTS = ("put:if-value", "put:if-version", "transaction:if-value", "transaction:if-version")
READ_OPTION = re.compile(r"(/(?:get|scan)):[a-z-]+$")


def find_group_signature(signature: str, all_signatures: Collection[str]) -> str:
    """Returns the signature whose group this one joins, or else itself. They may have a prefix such as `etcd: `."""
    general_signature = signature.removesuffix(f"/{RESTARTED}")
    if general_signature != signature and general_signature in all_signatures:
        # If the failure also happens without a restart, the restart does not point to a separate bug.
        return general_signature
    plain_signature = READ_OPTION.sub(r"\1", signature)
    if plain_signature != signature and plain_signature in all_signatures:
        return plain_signature  # The read goes wrong without the option too.
    for sign in SIGNS_OF_IGNORED_CONDITION:
        if signature.endswith(sign):
            return _find_ignored_condition(signature.removesuffix(sign), all_signatures) or signature
    if signature.endswith(rules.STALE_OR_LOST):
        # Overwrites hide many losses. An undecided anomaly never joins stale reads, which could hide a loss.
        store = signature.removesuffix(rules.STALE_OR_LOST)
        has_stale_reads = any(matches_known_failure_entry(store + rules.STALE, other) for other in all_signatures)
        if not has_stale_reads:
            return _find_loss(store, all_signatures) or signature
    for sign in SIGNS_OF_LOSS:
        if signature.endswith(sign):
            return _find_loss(signature.removesuffix(sign), all_signatures) or signature
    return signature


def _find_loss(store: str, all_signatures: Collection[str]) -> str | None:
    losses = (f"{store}{rules.LOST}", f"{store}{rules.LOST}/{AFTER_CRASH}")
    return next((loss for loss in losses if loss in all_signatures), None)


def _find_ignored_condition(store: str, all_signatures: Collection[str]) -> str | None:
    """Returns the group of a request that compares like a cas."""
    groups = (f"{store}{CONDITION_IGNORED}/{request}" for request in CAS_REQUESTS)
    return next((group for group in groups if group in all_signatures), None)

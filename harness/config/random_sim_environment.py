"""Randomly chooses the Raft settings and the network, disk and clock parameters of a simulated run.

The Raft settings, such as timeouts and batch sizes, deliberately get extreme values. Networks and disks range from fast
to slow.

Do not change the order of the random draws in this module, or existing seeds would no longer reproduce their runs.
"""

from __future__ import annotations

from random import Random

from msgspec.structs import replace

from splitbrain.harness.simenv.environment_parameters import (
    Conditions,
    DiskConditions,
    HostConditions,
    NetworkConditions,
)
from splitbrain.harness.util.units import MICROSECOND, MILLISECOND
from splitbrain.raftnode.messages import Limits

# The probability of each `lease_drift` setting in a random run. The setting 0 turns lease reads off. Any other setting
# turns them on, and is the clock drift that the leases must tolerate, in parts per million.
LEASE_DRIFT_WEIGHTS = {0: 0.8, 110_000: 0.1, 600_000: 0.1}
COMPACTION_PROBABILITY = 0.5
# A simulated disk has an occasional slow fsync even when no fault is active. This is the upper limit for the mean
# duration of those fsyncs. With a higher limit, a correct cluster could fail the liveness check at the end of the run.
MAX_MEAN_LATE_SYNC_NS = 200 * MILLISECOND
# Two probabilities for runs in which the Raft settings may differ between nodes. The first is the chance that a node
# uses the cluster-wide settings instead of getting its own. The second is the chance that a node with its own settings
# runs without pre-vote and leader stickiness, and so can cause needless elections.
SHARED_LIMITS_PROBABILITY = 0.3
DISRUPTIVE_NODE_PROBABILITY = 0.2


def draw_network_disk_and_raft_settings(rng: Random) -> Conditions:
    limits = _draw_limits(rng)
    network = NetworkConditions(
        floor=rng.choice((50, 150, 1_000)) * MICROSECOND,
        mean=rng.choice((50, 300, 2_000, 5_000)) * MICROSECOND,
        late_times=rng.choice((20, 50, 100, 500)),
        stream=rng.random() < 0.4,
    )
    disk = DiskConditions(
        floor=rng.choice((50, 200)) * MICROSECOND,
        mean=rng.choice((300, 300, 2_000, 8_000, 20_000)) * MICROSECOND,
        late=rng.choice((0.0, 0.0, 0.05)),
        sector=rng.choice((512, 512, 32)),
    )
    disk = replace(disk, late_times=min(disk.late_times, MAX_MEAN_LATE_SYNC_NS // disk.mean))
    if rng.random() < COMPACTION_PROBABILITY:
        limits = _draw_compaction_limits(rng, limits)
    host = HostConditions(turn=rng.choice((0, 20, 200)) * MICROSECOND, drift_ppm=rng.choice((200, 200, 50_000)))
    return Conditions(limits=limits, network=network, disk=disk, host=host)


def draw_node_raft_settings(rng: Random, cluster_limits: Limits, *, has_membership_changes: bool) -> Limits:
    """Returns random Raft settings for one node, in a cluster whose nodes may have different settings.

    The settings may turn off pre-vote and leader stickiness, which prevent needless elections. Both stay on in a run
    with membership changes, because a removed node would otherwise disrupt the cluster forever.
    """
    limits = _draw_limits(rng)
    if has_low_snapshot_threshold(cluster_limits):
        limits = _draw_compaction_limits(rng, limits)
    is_disruptive = rng.random() < DISRUPTIVE_NODE_PROBABILITY and not has_membership_changes
    limits = replace(
        limits,
        pre_vote=cluster_limits.pre_vote and not is_disruptive,
        sticky=cluster_limits.sticky and not is_disruptive,
        lease_drift=0 if is_disruptive else cluster_limits.lease_drift,
        apply_entries=rng.choice((1, 3, cluster_limits.apply_entries)),
    )
    return cluster_limits if rng.random() < SHARED_LIMITS_PROBABILITY else limits


def has_low_snapshot_threshold(limits: Limits) -> bool:
    """Returns whether nodes with these Raft settings take snapshots more often than by default."""
    return limits.snapshot_entries < Limits().snapshot_entries


def _draw_limits(rng: Random) -> Limits:
    """Randomly chooses extreme Raft timeouts, batch sizes and windows. The snapshot settings keep their defaults."""
    election_timeout_ns = rng.choice((150, 150, 300)) * MILLISECOND
    is_sticky = rng.random() < 0.6
    lease_drift = rng.choices(list(LEASE_DRIFT_WEIGHTS), list(LEASE_DRIFT_WEIGHTS.values()))[0]
    hint_ns = rng.choice((0, 0, 20)) * MILLISECOND
    return Limits(
        election_min=election_timeout_ns,
        election_max=election_timeout_ns + rng.choice((50, 150, 300)) * MILLISECOND,
        heartbeat=rng.choice((20, 40, 60)) * MILLISECOND,
        check_quorum=rng.choice((0, 2, 8, 8)) * election_timeout_ns,
        pre_vote=is_sticky or rng.random() < 0.3,
        sticky=is_sticky,
        lease_drift=lease_drift if is_sticky else 0,
        hint=hint_ns,
        entries_per_message=rng.choice((1, 2, 3, 8, 256)),
        bytes_per_message=rng.choice((1, 200, 1024 * 1024)),
        window=rng.choice((1, 2, 8, 64)),
        uncommitted_bytes=rng.choice((400, 1024 * 1024)),
        sessions=rng.choice((1, 2, 3, 100)),
        request_timeout=rng.choice((200, 400, 2_000)) * MILLISECOND,
    )


def _draw_compaction_limits(rng: Random, limits: Limits) -> Limits:
    """Returns the Raft settings with snapshot thresholds so low that a short run reaches them many times."""
    return replace(
        limits,
        snapshot_entries=rng.choice((3, 10, 20, 50)),
        kept_entries=rng.choice((0, 0, 1, 2, 5)),
        snapshot_part=rng.choice((1, 60, 400)),
        segment_bytes=rng.choice((1, 300, 2_000)),
    )

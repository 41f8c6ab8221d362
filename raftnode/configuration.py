"""Computes the cluster configuration for each step of a membership change.

Changes use joint consensus (Raft thesis, section 4.3). All functions here are pure. `safety_rules.py` decides when a
configuration takes effect and which nodes count towards a quorum. `membership.py` moves a change from one step to the
next.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from .messages import Change, Configuration, Member

IndexedConfiguration = tuple[int, Configuration]
"""The log index of a configuration's entry, and the configuration. A node's initial configuration has index 0."""

ORIGIN = "origin="
"""The name under which a configuration stores the cluster id, a random number that no other cluster has."""

SESSIONS = "sessions="
"""The name under which a configuration stores the maximum number of client sessions."""

SETTINGS = (ORIGIN, SESSIONS)
"""The names of the cluster-wide settings, whose values are fixed when the cluster is created.

A configuration stores each setting as a fake entry in its member list. `Member.id` holds the setting's name, which is
not a valid node id, and `Member.incarnation` holds the value. Nodes of release 0.1.0 know nothing
about settings. With this encoding, they can still decode and store the configuration, and they compute the same log
hash as newer nodes.
"""


def everyone(configuration: Configuration) -> tuple[str, ...]:
    """Returns the voters, the old voters and the learners, in this order and without duplicates."""
    return tuple(dict.fromkeys((*configuration.voters, *configuration.old, *configuration.learners)))


def all_voters(configuration: Configuration) -> tuple[str, ...]:
    """Returns the voters and, for a joint configuration, the old voters."""
    return tuple(dict.fromkeys((*configuration.voters, *configuration.old)))


def get_directory_ids_and_settings(configuration: Configuration) -> dict[str, int]:
    """Returns one dict with the members' data directory ids and the cluster-wide settings.

    Example: `{"n1": 71, "n2": 85, "origin=": 93, "sessions=": 1000}`. Here 71 and 85 identify the data directories of
    n1 and n2, 93 is the cluster id, and 1000 is the maximum number of client sessions. Unknown values are left out.

    The two kinds of item share a dict because a configuration stores both in its member list (see `SETTINGS`).
    """
    return {member.id: member.incarnation for member in configuration.members if member.incarnation}


def get_latest_cluster_settings(
    known: Mapping[str, int], configurations: Iterable[IndexedConfiguration]
) -> dict[str, int]:
    """Returns the cluster-wide settings: the cluster id and the maximum number of client sessions.

    Each setting is read from the newest configuration that contains it. If no configuration does, the setting is taken
    from `known`, which holds the values that this node saw earlier.

    `known` is needed during a rolling upgrade. A leader that runs release 0.1.0 drops the settings
    from the configuration when it changes the voters. The next leader with the new release still remembers them, and
    writes them to the log again.
    """
    sources = [known, *(get_directory_ids_and_settings(configuration) for _, configuration in configurations)]
    settings = {}
    for source in sources:
        for name in SETTINGS:
            if name in source:
                settings[name] = source[name]
    return settings


def build_target_configuration(configuration: Configuration, change: Change) -> Configuration | str:
    """Returns the configuration that results from `change`, or an error code if the change is invalid."""
    changed_ids = [member.id for member in (*change.voters, *change.learners)] + list(change.remove)
    if len(set(changed_ids)) != len(changed_ids):
        return "named-twice"

    # These dicts serve as ordered sets.
    voters = dict.fromkeys(configuration.voters)
    learners = dict.fromkeys(configuration.learners)
    members = {member.id: member for member in configuration.members}
    for node_id in change.remove:
        if node_id not in voters and node_id not in learners:
            return "unknown-member"
        voters.pop(node_id, None)
        learners.pop(node_id, None)
        members.pop(node_id, None)
    for member in change.voters:
        learners.pop(member.id, None)
        voters[member.id] = None
        members[member.id] = _merge_member(members.get(member.id), member)
    for member in change.learners:
        voters.pop(member.id, None)
        learners[member.id] = None
        members[member.id] = _merge_member(members.get(member.id), member)

    if not voters:
        return "no-voters"
    has_same_roles = set(voters) == set(configuration.voters) and set(learners) == set(configuration.learners)
    if has_same_roles and set(members.values()) == set(configuration.members):
        return "nothing-changes"
    return Configuration(tuple(voters), (), tuple(learners), tuple(members.values()))


def _merge_member(existing: Member | None, update: Member) -> Member:
    """Returns the member with its addresses replaced by those in `update`.

    The id of the member's data directory is kept, because only the member itself may report that id.
    """
    if existing is None:
        return Member(update.id, update.peer, update.client)
    return Member(update.id, update.peer or existing.peer, update.client or existing.client, existing.incarnation)


def add_learners(configuration: Configuration, target: Configuration) -> Configuration:
    """Returns a configuration that adds the new nodes as learners, so they can catch up first.

    See the Raft thesis, section 4.2.1.
    """
    new_ids = [node_id for node_id in target.voters if node_id not in everyone(configuration)]
    members = _collect_members((target, configuration), (*everyone(configuration), *new_ids))
    return Configuration(configuration.voters, (), (*configuration.learners, *new_ids), members)


def build_joint_configuration(configuration: Configuration, target: Configuration) -> Configuration:
    """Returns C_old,new, which needs a majority of both the old and the new voters (Raft thesis, section 4.3)."""
    members = _collect_members((target, configuration), (*everyone(target), *configuration.voters))
    return Configuration(target.voters, configuration.voters, target.learners, members)


def build_final_configuration(configuration: Configuration) -> Configuration:
    """Returns the final configuration (C_new), which follows the committed joint configuration.

    See the Raft thesis, section 4.3.
    """
    remaining_ids = {*configuration.voters, *configuration.learners, *SETTINGS}
    members = tuple(member for member in configuration.members if member.id in remaining_ids)
    return Configuration(configuration.voters, (), configuration.learners, members)


def add_data_directory_ids(configuration: Configuration, reported_ids: dict[str, int]) -> Configuration:
    """Returns a copy of the configuration with the data directory ids from `reported_ids` filled in.

    `reported_ids` maps member names to ids. An id that the configuration already has is never replaced.
    """
    members = {member.id: member for member in configuration.members}
    # Besides directory ids, `reported_ids` may contain the cluster id and the maximum number of client
    # sessions. This loop copies those too, because a configuration stores them as fake entries in its member list (see
    # `SETTINGS`).
    for node_id, incarnation in reported_ids.items():
        member = members.get(node_id, Member(node_id))
        if not member.incarnation:
            members[node_id] = Member(node_id, member.peer, member.client, incarnation)
    return Configuration(configuration.voters, configuration.old, configuration.learners, tuple(members.values()))


def _collect_members(sources: Iterable[Configuration], node_ids: Iterable[str]) -> tuple[Member, ...]:
    """Returns the `Member` records of `node_ids`, taking each from the first configuration in `sources` that has it."""
    members: dict[str, Member] = {}
    for source in sources:
        for member in source.members:
            members.setdefault(member.id, member)
    # A configuration also stores the cluster id and the session limit as items in its member list (see `SETTINGS`).
    # Include those items in the result.
    return tuple(members[node_id] for node_id in dict.fromkeys((*node_ids, *SETTINGS)) if node_id in members)

"""Configurations as values: their members, what a change makes of them, and the two steps of joint consensus (thesis 4.3).

When a configuration applies and which nodes count in it is decided in `rules.py`; how a change proceeds is in `membership.py`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from .messages import Change, Configuration, Member

IndexedConfiguration = tuple[int, Configuration]
"""A configuration and the index of its entry; 0 for the one that a node begins with."""

ORIGIN, SESSIONS = SETTINGS = ("origin=", "sessions=")
"""What a cluster settles for good when it is founded: a random number that no other cluster has, and how many client sessions there
may be. Each stands among the members as the incarnation of a name that no node can have. So nodes of release 9a751d1, which know
nothing of it, read such a configuration, keep it and sum it up as all others do.
"""


def everyone(configuration: Configuration) -> tuple[str, ...]:
    """All nodes of a configuration, each once: voters, old voters, learners."""
    return tuple(dict.fromkeys((*configuration.voters, *configuration.old, *configuration.learners)))


def voting(configuration: Configuration) -> tuple[str, ...]:
    """Those who vote in either half of it."""
    return tuple(dict.fromkeys((*configuration.voters, *configuration.old)))


def incarnations(configuration: Configuration) -> dict[str, int]:
    """The incarnations that a configuration names, and the settings of the cluster beside them."""
    return {member.id: member.incarnation for member in configuration.members if member.incarnation}


def settled(present: Mapping[str, int], configurations: Iterable[IndexedConfiguration]) -> dict[str, int]:
    """The settings of the cluster, by the last one of these configurations that names them, else as they are known at `present`.

    A leader of release 9a751d1 that changes the voters leaves them out: the next one that knows of them names the same ones again.
    """
    known = [present, *(incarnations(configuration) for _, configuration in configurations)]
    return {name: each[name] for each in known for name in SETTINGS if name in each}


def target_configuration(configuration: Configuration, change: Change) -> Configuration | str:
    """What a change is to come to in the end; a word that says what is wrong with it where it makes no sense."""
    voters, learners = dict.fromkeys(configuration.voters), dict.fromkeys(configuration.learners)
    known = {member.id: member for member in configuration.members}
    asked = [member.id for member in (*change.voters, *change.learners)] + list(change.remove)
    if len(set(asked)) != len(asked):
        return "named-twice"
    for id_ in change.remove:
        if id_ not in voters and id_ not in learners:
            return "unknown-member"
        voters.pop(id_, None)
        learners.pop(id_, None)
        known.pop(id_, None)
    for group, other, members in ((voters, learners, change.voters), (learners, voters, change.learners)):
        for member in members:
            other.pop(member.id, None)
            group[member.id] = None
            known[member.id] = _merged(known.get(member.id), member)
    if not voters:
        return "no-voters"
    target = Configuration(tuple(voters), (), tuple(learners), tuple(known.values()))
    same = (set(target.voters), set(target.learners)) == (set(configuration.voters), set(configuration.learners))
    return "nothing-changes" if same and set(target.members) == set(configuration.members) else target


def _merged(known: Member | None, member: Member) -> Member:
    """What is known of a node, with the addresses that a change gives. Its incarnation stays: that is what it says itself."""
    if known is None:
        return Member(member.id, member.peer, member.client)
    return Member(member.id, member.peer or known.peer, member.client or known.client, known.incarnation)


def with_learners(configuration: Configuration, target: Configuration) -> Configuration:
    """The same voters, and whoever is new in the target as a learner: so it catches up first (thesis 4.2.1)."""
    fresh = [id_ for id_ in target.voters if id_ not in everyone(configuration)]
    learners = (*configuration.learners, *fresh)
    return Configuration(configuration.voters, (), learners, _known((target, configuration), configuration, fresh))


def enter_joint(configuration: Configuration, target: Configuration) -> Configuration:
    """C_old,new: both majorities are needed (thesis 4.3)."""
    known = _known((target, configuration), target, configuration.voters)
    return Configuration(target.voters, configuration.voters, target.learners, known)


def new(configuration: Configuration) -> Configuration:
    """C_new, which takes the place of the joint configuration once that is committed (thesis 4.3)."""
    kept = {*configuration.voters, *configuration.learners, *SETTINGS}
    members = tuple(member for member in configuration.members if member.id in kept)
    return Configuration(configuration.voters, (), configuration.learners, members)


def named(configuration: Configuration, told: dict[str, int]) -> Configuration:
    """The same with the incarnations that nodes have told, or settings, where none was known."""
    known = {member.id: member for member in configuration.members}
    for id_, incarnation in told.items():
        member = known.get(id_, Member(id_))
        if not member.incarnation:
            known[id_] = Member(id_, member.peer, member.client, incarnation)
    return Configuration(configuration.voters, configuration.old, configuration.learners, tuple(known.values()))


def _known(sources: Iterable[Configuration], configuration: Configuration, more: Iterable[str]) -> tuple[Member, ...]:
    """What the sources say, the first one first, of the nodes of a configuration and of some more, and the settings."""
    found: dict[str, Member] = {}
    for source in sources:
        for member in source.members:
            found.setdefault(member.id, member)
    return tuple(found[id_] for id_ in dict.fromkeys((*everyone(configuration), *more, *SETTINGS)) if id_ in found)

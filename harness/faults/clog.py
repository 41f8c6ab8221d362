"""Clogs: all that nodes say and hear is held back, and then arrives at once: messages of the past, which find stale promises best."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from splitbrain.harness.faults.context import FaultContext, Hit
from splitbrain.harness.faults.describe import who
from splitbrain.harness.faults.family import Deck, Family, OnNodes, OnSimulatedNodes, Tempo, kind_and_targets, somebody
from splitbrain.harness.faults.lifecycle import Evidence, FaultLife
from splitbrain.harness.faults.packets import edges, harm
from splitbrain.harness.faults.partition import cut, heal, refusal
from splitbrain.harness.net.interface import LossyNetwork
from splitbrain.harness.util.errors import HostError
from splitbrain.harness.util.text import joined

HELD = {"held": 1.0}


def _live(life: FaultLife, stage: FaultContext, hit: Hit) -> None:
    """No probe arrives until the end. Where no packets can be held, the links are cut; relays hold what a cut keeps from passing."""
    cuts = stage.network
    network, pairs = cuts.network, cuts.pairs_of(hit.edges)
    probed = [pair for pair in pairs if pair in cuts.probeable]
    mechanism, end, is_cut = network.mechanism, partial(cuts.take, pairs), True
    if isinstance(network, LossyNetwork):
        with suppress(HostError):
            harm(network, pairs, HELD)
            mechanism, end, is_cut = "packets wait until the end", partial(network.mend, pairs, HELD), False
    if is_cut:
        cuts.add(pairs)

    def silent() -> Evidence | None:
        passing = network.passing(probed if is_cut else cuts.free(probed))
        return {"probes_held": len(passing)} if passing and not any(passing.values()) else None

    def passes() -> Evidence | None:
        passing = network.passing(cuts.free(probed))
        return {"probes_passed": len(passing)} if passing and all(passing.values()) else None

    with life.undone_by(end):
        life.tell("installed", mechanism=mechanism, pairs=len(pairs))
        life.until_ended(silent)
    life.until_healed(passes)


CLOG = Family(
    name="clog",
    says="messages are held back, then delivered all at once",
    on_nodes=OnNodes(
        _live,
        lambda stage: refusal(stage) or stage.network.try_out(),
        elsewhere=frozenset({"cut", "heal", "hears"}),
    ),
    deck=Deck(
        Tempo(lasts=(0.8, 2.0), gap=(1.2, 2.4), lead=6.0, share=0.4),
        cards=("leader", "one", "minority"),
        draws=lambda whom, _draw, _number: ("", (whom,), {"hold": True}),
    ),
    simulated=OnSimulatedNodes(cut, heal),
    at_random=lambda draw, _ids: ("", somebody(draw), {"hold": True}),
    links=edges,
    describe=kind_and_targets,
    begins=lambda _fault, nodes, _resolved: f"what {who(nodes)} and the others send each other is held",
    ends=lambda _fault, nodes, _resolved: f"what {joined(nodes)} and the others sent arrives",
)

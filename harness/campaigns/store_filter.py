"""Implements `campaign --system`, which limits a campaign to the tests of the given stores."""

from __future__ import annotations

import re
from collections.abc import Sequence

from msgspec.structs import replace

from splitbrain.harness.campaigns.config import Campaign
from splitbrain.harness.util.errors import require_known_name


def restrict_campaign_to_systems(campaign: Campaign, names: Sequence[str]) -> Campaign:
    """Returns a copy of the campaign that tests only the given stores. Raises `UsageError` for an unknown store.

    The stores' names are appended to the campaign's name. So each selection of stores has its own results folder, and
    can be resumed separately.
    """
    available = {_shorten_system_name(system) for matrix in campaign.matrix for system in matrix.systems}
    names = [_shorten_system_name(name) for name in names]
    for name in names:
        require_known_name("system", name, sorted(available))
    matrices = []
    for matrix in campaign.matrix:
        if systems := tuple(system for system in matrix.systems if _shorten_system_name(system) in names):
            matrices.append(replace(matrix, systems=systems))
    name = "-".join([campaign.name, *sorted(set(names))])
    return replace(campaign, name=name, matrix=tuple(matrices), scenario=(), regressions="")


def _shorten_system_name(system: str) -> str:
    """Shortens a store's name for use in a campaign's name. For example, "examples/shop/shop.py" becomes "shop".

    The result contains only characters that are allowed in a campaign's name.
    """
    file_stem = system.rpartition("/")[2].partition(".py")[0]
    return re.sub(r"[^A-Za-z0-9._-]", "_", file_stem)

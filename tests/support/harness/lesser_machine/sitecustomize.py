"""Imitates a kernel that lacks the nftables families in MISSING_FAMILIES, if this folder is in PYTHONPATH."""

import os

from splitbrain.harness.net.netns import nftables

UNKNOWN_FAMILY = 9  # The kernel itself refuses it.

nftables.FAMILY_NUMBERS.update(dict.fromkeys(os.environ["MISSING_FAMILIES"].split(), UNKNOWN_FAMILY))

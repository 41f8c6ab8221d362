"""Tests when a search suggests `--jobs`."""

import pytest

from splitbrain.harness.commands.idle_cores import CpuSeconds, advise_on_idle_cores


@pytest.mark.parametrize("busy, allowed, jobs", [(2, 64, 24), (0.1, 2, 3), (1, 2, None), (0.1, 1, None), (40, 8, None)])
def test_advice_fits_the_allowed_cores(busy, allowed, jobs):
    advice = advise_on_idle_cores(CpuSeconds(70, 90), CpuSeconds(70 + round(1000 * busy), 1090), allowed)
    assert f"--jobs {jobs} " in advice if jobs else advice is None

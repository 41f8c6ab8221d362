"""The charts are valid Vega-Lite: the product does not check them, since they depend on a run only by their data."""

from __future__ import annotations

from pathlib import Path

import altair as alt
import pytest
import vl_convert
from jsonschema import ValidationError

from splitbrain.harness.reports.charts import build_charts, load_vega_bundle
from splitbrain.harness.reports.run_loader import read_run
from tests.support.source_tree import ROOT


def test_the_charts_follow_the_schema_of_vega_lite() -> None:
    drawn = build_charts(read_run(ROOT / "results" / "sample"))
    assert set(drawn) == {"rate", "latency"}
    for specification in drawn.values():
        assert len(specification["layer"]) == 3, "faults, the impossible operation, and what was measured"
        alt.LayerChart.from_dict(specification)
        with pytest.raises(ValidationError):
            alt.LayerChart.from_dict({**specification, "layer": [{"mark": "no such mark"}]})


@pytest.mark.parametrize("cache, made", [("cache", 1), ("a-file/cache", 2)])
def test_the_script_that_draws_them_is_made_once_where_it_can_be_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cache: str, made: int
) -> None:
    asked: list[str] = []
    (tmp_path / "a-file").touch()
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / cache))
    monkeypatch.setattr(vl_convert, "javascript_bundle", lambda script: asked.append(script) or "draw()")
    assert load_vega_bundle() == load_vega_bundle() == "(() => {draw()\n})();"
    assert len(asked) == made

"""Validates the charts against the Vega-Lite schema, which reports skip for speed, and tests the caches."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import patch

import altair as alt
import pytest
import vl_convert
from jsonschema import ValidationError

from splitbrain.harness.reports.charts import build_charts, load_vega_bundle
from splitbrain.harness.reports.run_loader import read_run
from splitbrain.harness.reports.template_engine import get_html_environment
from tests.support.source_tree import ROOT


@pytest.mark.thorough
def test_charts_conform_to_the_vega_lite_schema() -> None:
    charts = build_charts(read_run(ROOT / "results" / "sample"))
    assert set(charts) == {"rate", "latency"}
    for specification in charts.values():
        assert len(specification["layer"]) == 3, "the faults, the impossible operation and the measurements"
        assert all(specification["datasets"][layer["data"]["name"]] for layer in specification["layer"])
        alt.LayerChart.from_dict(specification)
        with pytest.raises(ValidationError):
            alt.LayerChart.from_dict({**specification, "layer": [{"mark": "no such mark"}]})


def test_templates_load_from_a_whole_cache_and_without_a_torn_or_unwritable_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_compiled(cache: Path) -> bool:
        monkeypatch.setenv("XDG_CACHE_HOME", str(cache))
        environment = get_html_environment.__wrapped__()
        with patch.object(environment, "compile", wraps=environment.compile) as compile_template:
            environment.get_template("counterexample.html")
        return compile_template.called

    assert [is_compiled(tmp_path), is_compiled(tmp_path)] == [True, False]
    (entry,) = tmp_path.rglob("*.cache")
    entry.write_bytes(entry.read_bytes()[:30])
    assert is_compiled(tmp_path)
    assert is_compiled(entry)


@pytest.mark.parametrize("cache_path, expected_builds", [("cache", 1), ("a-file/cache", 2)])
def test_vega_bundle_is_built_once_if_the_cache_is_writable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, cache_path: str, expected_builds: int
) -> None:
    bundled_scripts: list[str] = []
    (tmp_path / "a-file").touch()
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / cache_path))
    monkeypatch.setattr(vl_convert, "javascript_bundle", lambda script: bundled_scripts.append(script) or "draw()")
    assert load_vega_bundle() == load_vega_bundle() == "(() => {draw()\n})();"
    assert len(bundled_scripts) == expected_builds

"""Tests reading a campaign's TOML file: the messages for mistakes, and the example files in `campaigns/`."""

from __future__ import annotations

from pathlib import Path

import pytest

from splitbrain.harness.campaigns.config import read_campaign
from splitbrain.harness.campaigns.matrix import expand_campaign
from splitbrain.harness.util.durations import parse_duration_seconds
from splitbrain.harness.util.errors import UsageError
from tests.support.harness.fake_campaign import expand_to_cells
from tests.support.source_tree import ROOT


@pytest.mark.parametrize(
    "text, message",
    [
        (
            "name = 'x'\n[[matrix]]\nseeds = [1]\nbuild = ['current']",
            r"wrong\.toml, line 4: .*unknown field `build` .*; did you mean builds or other_build or budget\?",
        ),
        (
            "name = 'x'\n[[matrix]]\nseeds = [1]\nconcurrency = 3\n[[matrix]]\nconcurrency = 'three'\nseeds = [2]",
            r"line 6: Expected `int`, got `str` - at `\$\.matrix\[1\]\.concurrency`; docs/reference/campaigns.md",
        ),
        ("nam = 'x'\n[[matrix]]\nseeds = [1]", r"line 1: .*unknown field `nam`; did you mean name\?"),
        ("name = 'x'\n[[matrix]]\nbuilds = ['current']", "missing required field `seeds`"),
        (
            "name = 'x'\n[[matrix]]\nseeds = [1]\ntime = 'long'",
            r"Expected `float`, got `str` - at `\$.matrix\[0\].time`",
        ),
        (
            "name = 'x'\n[[matrix]]\nseeds = [1]\nblock = 0",
            r"line 4: Expected `int` >= 1 - at `\$\.matrix\[0\]\.block`",
        ),
        ("name = '../x'\nmatrix = []", "must be letters"),
        ("name = [", "docs/reference/campaigns.md"),
        ("name = 'x'\n[[matrix]]\nseeds = [1]\nbisect = false", "line 4: .*; `bisect` belongs at the top of the file"),
        ("name = 'x'\n[keep]\nretries = 1", "line 3: .*; `retries` belongs at the top of the file"),
        ("name = 'x'\n[[matrix]]\nseeds = [1]\ntime = '6h'", "line 4: .*in seconds.* belongs at the top of the file"),
        ("name = 'x'\nbisect = 'no'", "line 2: .*; docs/reference/campaigns.md"),
        ("name = 'x'\n[[matrix]]\nseeds = [1]\nzzz = 1", "line 4: .*; docs/reference/campaigns.md"),
        ("name = 'x'\n[matrix]\nseeds = [1]", r"; write \[\[matrix\]\], with two pairs of brackets"),
        ("name = 'x'\n[matrix]\nseeds = [1]\n[matrix]\nseeds = [2]", r"; write \[\[matrix\]\]"),
        ("name = 'x'\n[scenario]\nfile = 'a'", r"; write \[\[scenario\]\]"),
        ("name = 'x'\nmatrix = 3", "; docs/reference/campaigns.md"),
    ],
)
def test_invalid_campaign_file_is_rejected_with_its_path_and_the_mistake(
    tmp_path: Path, text: str, message: str
) -> None:
    path = tmp_path / "wrong.toml"
    path.write_text(text)
    with pytest.raises(UsageError, match=message) as error:
        read_campaign(path)
    assert str(path) in str(error.value)


def test_missing_or_binary_campaign_file_is_a_usage_error(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match=r"cannot read the campaign.*docs/reference/campaigns.md"):
        read_campaign(tmp_path / "absent.toml")
    (tmp_path / "binary.toml").write_bytes(b"\xff\xfe\x00")
    with pytest.raises(UsageError, match=r"binary\.toml"):
        read_campaign(tmp_path / "binary.toml")


@pytest.mark.parametrize("name", ["smoke", "nightly", "stores"])
def test_example_campaign_is_valid_and_named_like_its_file(name: str) -> None:
    file = ROOT / "campaigns" / f"{name}.toml"
    campaign = read_campaign(file)
    assert expand_campaign(campaign, file, campaign.name)
    assert campaign.name == name


def test_smoke_campaign_is_planned_to_take_at_most_four_minutes() -> None:
    file = ROOT / "campaigns" / "smoke.toml"
    cells = expand_campaign(read_campaign(file), file, "smoke")
    assert sum(cell.count * (cell.plan.seconds + 15) for cell in cells) <= 240


def test_chaos_campaign_has_120_000_seeds_of_chaos() -> None:
    cells = expand_to_cells(read_campaign(ROOT / "campaigns" / "chaos.toml"))
    assert sum(cell.count for cell in cells) == 120_000
    assert {cell.plan.faults for cell in cells} == {("chaos",)}


@pytest.mark.parametrize("text, seconds", [("", 0), ("90s", 90), (" 10 m", 600), ("1.5h", 5400), ("1d1h30m", 91_800)])
def test_duration_is_converted_to_seconds(text: str, seconds: float) -> None:
    assert parse_duration_seconds(text, "time") == seconds


@pytest.mark.parametrize("text", ["10", "0", "0s", "-5m", "1 0m", "5 minutes", "1h30", "m"])
def test_malformed_duration_is_refused(text: str) -> None:
    with pytest.raises(UsageError, match="time must be like 90s"):
        parse_duration_seconds(text, "time")

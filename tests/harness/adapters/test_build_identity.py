"""Tests which of a build's commit, image and version identifies it."""

import pytest

from splitbrain.harness.adapters.build_identity import identify_build, identify_builtin_store
from splitbrain.harness.reports.stored_run import convert_run_json

COMMIT = "4e515cfca945" + "0" * 28
IMAGE = "sha256:0b1c2d3e4f5a" + "0" * 52


@pytest.mark.parametrize(
    "build, facts, image, version, label",
    [
        ("current", {"revision": COMMIT, "dirty": False}, IMAGE, "v1", "4e515cfca945"),
        ("current", {"revision": COMMIT, "dirty": True}, "", "", "4e515cfca945+changes"),
        ("image:x", {"revision": COMMIT}, IMAGE, "v1", "image 0b1c2d3e4f5a"),
        ("current", {"revision": None}, f"{IMAGE} {IMAGE}", "v1", "image 0b1c2d3e4f5a+0b1c2d3e4f5a"),
        ("current", {}, "", "etcd 3.4", "etcd 3.4"),
        ("current", {}, "", "", ""),
    ],
)
def test_commit_comes_before_image_and_version(build, facts, image, version, label):
    identity = identify_build(build, facts, image, version)
    assert (identity.label, bool(identity)) == (label, bool(label))


def test_installed_builtin_store_has_the_version_of_splitbrain():
    assert identify_builtin_store("", dirty=False, release="1.2.0").label == "Splitbrain 1.2.0"
    assert identify_builtin_store(COMMIT, dirty=False, release="1.2.0").label == COMMIT[:12]


@pytest.mark.parametrize(
    "metadata, label",
    [
        ({"build_identity": {"version": "v2"}, "system": {"version": "v1"}}, "v2"),
        ({"build": {"revision": COMMIT, "dirty": True}}, "4e515cfca945+changes"),
        ({"plan": {"build": "image:x"}, "system": {"image": IMAGE, "version": "v1"}}, "image 0b1c2d3e4f5a"),
        ({"plan": {"build": "current"}, "system": {"image": IMAGE, "version": "v1"}}, "v1"),
        ({"build_identity": 5}, ""),
        ({"build": 5, "plan": [], "system": None}, ""),
    ],
)
def test_run_of_an_earlier_release_is_identified_by_its_parts(metadata, label):
    assert convert_run_json(metadata, skips_damage=True).build_identity.label == label

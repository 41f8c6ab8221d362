"""The shipped adapters suit the versions of their stores and libraries."""

import pytest

from splitbrain.harness.adapters.preparation.dependencies import LOCK_BY_LIBRARY, LOCKS_FOLDER, parse_dependencies
from splitbrain.harness.adapters.stores.etcd import DEFAULTS, Etcd
from tests.support.source_tree import ROOT


@pytest.mark.parametrize("file", sorted((ROOT / "harness/adapters/stores").glob("*.py")), ids=lambda file: file.stem)
def test_libraries_are_locked(file):
    for library in parse_dependencies(file.read_text(), file.name):
        assert (LOCKS_FOLDER / LOCK_BY_LIBRARY[library]).with_suffix(".in").read_text().strip() == library


@pytest.mark.parametrize("version, prefix", [("3.5.30", "ETCD_EXPERIMENTAL_"), ("3.7.5", "ETCD_")])
def test_etcd_gets_the_variables_that_its_version_knows(tmp_path, version, prefix):
    (program := tmp_path / "etcd").write_text(f"#!/bin/sh\necho 'etcd Version: {version}'\n")
    program.chmod(0o755)
    adapter = Etcd()
    adapter.settings = {**DEFAULTS, "cluster": "local", "program": str(program), "catchup_entries": 10}
    adapter.prepare()
    assert [name for name in adapter.environment if "CATCHUP" in name] == [f"{prefix}SNAPSHOT_CATCHUP_ENTRIES"]

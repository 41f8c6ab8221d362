"""The adapters that moved from docs/findings to examples still work under their old paths."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from splitbrain.harness.adapters.catalog import find_adapter
from splitbrain.harness.adapters.loader import LoadResult
from splitbrain.harness.adapters.preparation.dependencies import install_adapter_libraries
from splitbrain.harness.config.plan import Plan
from splitbrain.harness.failures.scenario_paths import rebase_plan_paths
from tests.support.source_tree import ROOT

OLD_FOLDER = ROOT / "docs" / "findings"
ADAPTERS = [
    ("d_engine", "DEngine"),
    pytest.param("nomad", "Nomad", marks=pytest.mark.thorough),
    pytest.param("vault", "Vault", marks=pytest.mark.thorough),
    pytest.param("mongodb", "MongoDB", marks=pytest.mark.thorough),
    pytest.param("mysql", "MySQL", marks=pytest.mark.thorough),
]


def load_in_subprocess(system: str, libraries_of: Path) -> LoadResult:
    choice = msgspec.structs.replace(find_adapter(system), libraries=install_adapter_libraries(libraries_of, print))
    process = subprocess.run(
        [sys.executable, "-P", "-m", "splitbrain.harness.adapters.loader"],
        input=msgspec.json.encode(choice),
        stdout=subprocess.PIPE,
        check=True,
    )
    return msgspec.json.decode(process.stdout, type=LoadResult)


@pytest.mark.parametrize("name, class_name", ADAPTERS)
def test_the_old_path_loads_the_example(name: str, class_name: str) -> None:
    old_file = OLD_FOLDER / f"{name}.py"
    loaded = load_in_subprocess(f"{old_file}:{class_name}", old_file)
    assert loaded.sources == [str(ROOT / "examples" / name / f"{name}.py")]


@pytest.mark.parametrize("name, class_name", ADAPTERS)
def test_a_subclass_can_import_from_the_old_folder(name: str, class_name: str, tmp_path: Path) -> None:
    file = tmp_path / "slower.py"
    file.write_text(
        f"import sys\nsys.path.insert(0, {str(OLD_FOLDER)!r})\nfrom {name} import {class_name}\n"
        f"class Slower({class_name}):\n    time_scale = 17\n"
    )
    capabilities = load_in_subprocess(str(file), OLD_FOLDER / f"{name}.py").capabilities
    assert (capabilities.time_scale, "append" in capabilities.methods) == (17, True)
    if name == "d_engine":
        assert Path(capabilities.repository, "Cargo.toml").is_file()


def test_a_stored_plan_with_the_old_path_finds_the_example(tmp_path: Path) -> None:
    plan = rebase_plan_paths(Plan(system="docs/findings/nomad.py"), ROOT, tmp_path)
    assert find_adapter(str(tmp_path / plan.system)).file == str(ROOT / "examples/nomad/nomad.py")

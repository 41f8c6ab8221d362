"""Tests the cache of the libraries that adapters need."""

import subprocess
from pathlib import Path
from types import SimpleNamespace

from splitbrain.harness.adapters.preparation import dependencies


def test_libraries_are_installed_once_for_each_release_of_python(tmp_path, monkeypatch):
    def install(*arguments):
        Path(arguments[arguments.index("--target") + 1]).mkdir()
        return subprocess.CompletedProcess(arguments, 0)

    def install_for(version):
        monkeypatch.setattr(dependencies, "sys", SimpleNamespace(version_info=version))
        return dependencies.install_libraries(["redis"], "store.py", messages.append)

    messages = []
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    installer = SimpleNamespace(is_uv=False, install=install)
    monkeypatch.setattr(dependencies, "find_package_installers", lambda _: [installer])
    assert install_for((3, 11, 7)) == install_for((3, 11, 7)) != install_for((3, 11, 2))
    assert messages == ["installing redis for store.py"] * 2

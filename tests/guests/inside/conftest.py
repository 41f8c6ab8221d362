import os
import platform
from pathlib import Path

import pytest


def pytest_configure():
    if platform.node() != "guest":
        raise pytest.UsageError("these tests run only in a guest: type `python -m tests.guests`")
    assert os.getuid() != 0
    assert Path("/proc/sys/kernel/yama/ptrace_scope").read_text() == "1\n"

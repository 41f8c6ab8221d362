"""First use: a virtual environment beside the clone, with exactly the locked requirements in it.

`./splitbrain` calls `prepare` where an environment's stamp is not what it should be, with whatever Python 3.11+ runs it:
so nothing but the standard library may be imported here, and nothing else of ours.

uv goes first, put there by pip from a lock of its own; it installs in a second what takes pip forty. An environment is
made whole or made again: its stamp is written last, and without one the folder is not believed.
"""

from __future__ import annotations

import ast
import contextlib
import fcntl
import importlib.util
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import time
import urllib.parse
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

INFRASTRUCTURE, INTERRUPTED = 4, 3
STAMP = "splitbrain-stamp"
UNFINISHED = "unfinished\n"
INSTALLER_LOCK, FIRST_LOCK = "installer.lock", "run.lock"
FIRST = ".venv"  # the one that has pip and uv; both install into any other from there, and others use its packages
INDEX_UNREACHABLE_PATTERN = re.compile(
    r"connection broken|NewConnectionError|ConnectTimeout|ReadTimeout|Max retries|error sending request|dns error"
    r"|client error \(Connect\)|Connection refused|timed out|Temporary failure in name resolution|ProxyError",
    re.IGNORECASE,
)
# What pip is told in its own words by its files and its environment, uv hears in these.
UV_NAMES = {
    "index-url": "UV_DEFAULT_INDEX",
    "extra-index-url": "UV_INDEX",
    "find-links": "UV_FIND_LINKS",
    "cert": "SSL_CERT_FILE",
}
# What every run imports, in two halves for two processors. The rest is compiled when it is needed.
PRECOMPILED_IMPORTS = (
    "pandas, pyarrow.parquet",
    "altair, splitbrain.harness.__main__, splitbrain.harness.commands.run",
)
PIP_WRAPPER_SCRIPT = '#!/bin/sh\nexec "$(dirname "$(realpath "$0")")/python" -m pip "$@"\n'
COMMAS = {"UV_FIND_LINKS"}  # several values stand between commas here, between spaces elsewhere

Stamper = Callable[[str], str]


class SetupError(Exception):
    """The environment cannot be made; the sentence says why and what to do."""


class Installer(NamedTuple):
    """A tool that installs packages: how it is called, and with which variables of the environment."""

    command: tuple[str, ...]  # what stands before "install"
    is_uv: bool
    environment: dict[str, str]

    def install(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Calls the tool; its output, whatever it went to, is in `stdout`."""
        return _call([*self.command, "install", *words], self.environment)


def find_installers(root: Path) -> list[Installer]:
    """What can install packages here, the best first: uv, then pip; [] where there is neither.

    The first environment of a clone always has both. A package that was installed elsewhere has what its own Python has,
    or what PATH gives.
    """
    pythons = [python for python in (root / FIRST / "bin" / "python", Path(sys.executable)) if python.exists()]
    with_pip = next((each for each in pythons if _call([str(each), "-m", "pip", "--version"]).returncode == 0), None)
    found = []
    if uv := shutil.which(
        "uv", path=os.pathsep.join([*(str(each.parent) for each in pythons), os.environ.get("PATH", os.defpath)])
    ):
        environment = _uv_environment(with_pip) if with_pip else dict(os.environ)
        found.append(Installer((uv, "pip"), is_uv=True, environment=environment))
    if with_pip:
        found.append(Installer((str(with_pip), "-m", "pip"), is_uv=False, environment=dict(os.environ)))
    return found


def prepare(root: str, folder: str, lock: str, expected_stamp: Stamper) -> int:
    """Creates or updates the environment `folder` by `lock`; returns an exit status, 0 once it is ready.

    Safe to interrupt at any point, and to start twice at once: the second start waits for the first.
    """
    begun = time.monotonic()
    try:
        with _alone(Path(root)):
            if _stamp_of(Path(folder)) != expected_stamp(lock):
                _make(Path(root), Path(folder), Path(lock), expected_stamp)
                _say(f"splitbrain: {Path(folder).name} is ready after {time.monotonic() - begun:.1f} s\n")
    except SetupError as error:
        _say(f"splitbrain: {error}\n")
        return INFRASTRUCTURE
    except OSError as error:
        _say(f"splitbrain: cannot make {folder}: {error.strerror or error}\n")
        return INFRASTRUCTURE
    except KeyboardInterrupt:
        _say("\nsplitbrain: interrupted; the next start sets up again\n")
        return INTERRUPTED
    return 0


@contextlib.contextmanager
def _alone(root: Path) -> Iterator[None]:
    """Holds the set-up lock of this clone; the system lets it go if we die, and what we started has ended as well.

    After a kill -9 an installer goes on writing: its heir must not begin while it does.
    """
    with (root / ".venv.lock").open("a", encoding="utf-8") as file:
        os.set_inheritable(file.fileno(), True)
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            _say("splitbrain: another process is setting up this clone; waiting for it\n")
            fcntl.flock(file, fcntl.LOCK_EX)
        yield


def _stamp_of(folder: Path) -> str:
    try:
        return (folder / STAMP).read_text(encoding="utf-8")
    except OSError:
        return ""


def _make(root: Path, folder: Path, lock: Path, expected_stamp: Stamper) -> None:
    place, rest, digest, _ = expected_stamp(str(lock)).split("\n", 3)
    python, begins = folder / "bin" / "python", f"{place}\n{rest}\n"
    works = python.exists() and _call([str(python), "-c", "import encodings"]).returncode == 0
    stands = works and _stamp_of(folder).startswith(begins)
    if stands:
        why = "Splitbrain has changed" if digest in _stamp_of(folder) else f"{lock.name} has changed"
        _say(f"splitbrain: {why}: updating {folder.name}\n")
        (folder / STAMP).write_text(UNFINISHED, encoding="utf-8")
    else:
        _say(f"splitbrain: first use: setting up {folder}\n")
        _make_empty(root, folder)
    with ThreadPoolExecutor() as beside:  # pip keeps only one processor busy
        beside.submit(_call, [str(python), "-m", "compileall", "-qq", *map(str, (root / "packaging").glob("*/*"))])
        _install(root, folder, lock, _find_uv(root))
    searched = [root / "packaging", *([] if folder.name == FIRST else [_libraries(root / FIRST)])]
    (_libraries(folder) / "splitbrain.pth").write_text("".join(f"{each}\n" for each in searched), encoding="utf-8")
    _compile(folder)
    draft = folder / f"{STAMP}.new"
    draft.write_text(expected_stamp(str(lock)), encoding="utf-8")
    draft.replace(folder / STAMP)


def _libraries(folder: Path) -> Path:
    return next((folder / "lib").glob("python3*/site-packages"))


def _make_empty(root: Path, folder: Path) -> None:
    """A fresh environment; the first one has pip. What was in its place is removed if it is ours, else moved aside."""
    missing = [name for name in ("venv", "ensurepip") if importlib.util.find_spec(name) is None]
    if missing:
        raise SetupError(
            f"this Python ({sys.executable}) lacks the module {missing[0]}, which makes virtual environments; install it"
            f" and start again: on Debian and Ubuntu with `apt install python{sysconfig.get_python_version()}-venv`"
        )
    if (folder / STAMP).exists():
        shutil.rmtree(folder)
    elif os.path.lexists(folder):
        aside = root / f"{folder.name}.replaced-{time.time_ns()}"
        folder.rename(aside)
        _say(f"  {folder.name} was there already, but not made by this command: moved to {aside.name}\n")
    folder.mkdir()
    (folder / STAMP).write_text(UNFINISHED, encoding="utf-8")
    # The others rest on the Python of the first one, whose compiled packages they use.
    python, wheel = (sys.executable, _pip_wheel()) if folder.name == FIRST else (root / FIRST / "bin" / "python", None)
    with _step(f"making a virtual environment with Python {sys.version.split()[0]}"):
        without = ["--without-pip"] if wheel or folder.name != FIRST else []
        done = _call([str(python), "-m", "venv", *without, str(folder)])
    if done.returncode != 0:
        raise SetupError(f"a virtual environment could not be made in {folder}: {extract_error_line(done.stdout)}")
    if wheel:
        shutil.unpack_archive(wheel, _libraries(folder), "zip")
        for name in ("pip", "pip3"):
            (folder / "bin" / name).write_text(PIP_WRAPPER_SCRIPT, encoding="utf-8")
            (folder / "bin" / name).chmod(0o755)


def _pip_wheel() -> Path | None:
    """The pip that comes with this Python. Unpacking it is much faster than to let `venv` install it."""
    places = (sysconfig.get_config_var("WHEEL_PKG_DIR"), Path(sysconfig.get_path("stdlib"), "ensurepip", "_bundled"))
    return max((wheel for place in filter(None, places) for wheel in Path(place).glob("pip-*.whl")), default=None)


def _find_uv(root: Path) -> Path | None:
    """The uv of the clone's first environment, installed there if need be; None where it cannot be had for this machine.

    Raises:
        SetupError: the index cannot be reached.
    """
    uv = root / FIRST / "bin" / "uv"
    if uv.exists() and _call([str(uv), "--version"]).returncode == 0:
        return uv
    with _step("installing uv with pip"):
        done = _pip(root, root / FIRST, root / "requirements" / INSTALLER_LOCK)
    if done.returncode == 0:
        return uv
    if INDEX_UNREACHABLE_PATTERN.search(done.stdout):
        raise SetupError(_unreachable(root))
    _say(f"  no uv for this machine ({extract_error_line(done.stdout)}): using pip, which takes longer\n")
    return None


def _packages(lock: Path) -> dict[str, str]:
    """The entries of a lock by name and version; the comments in them differ between locks."""
    entries = re.findall(r"(?ms)^([A-Za-z0-9]\S*==\S+.*?)(?=^[A-Za-z0-9]|\Z)", lock.read_text(encoding="utf-8"))
    return {entry.split()[0]: entry for entry in entries}


def _beyond_the_first(root: Path, folder: Path, lock: Path) -> Path:
    """What an environment has to hold itself: it finds in the first one what both lock, which is most of it and the largest."""
    if folder.name == FIRST:
        return lock
    there = _packages(root / "requirements" / FIRST_LOCK)
    own = folder / lock.name
    own.write_text("".join(entry for name, entry in _packages(lock).items() if name not in there), encoding="utf-8")
    return own


def _install(root: Path, folder: Path, whole: Path, uv: Path | None) -> None:
    lock = _beyond_the_first(root, folder, whole)
    # A package may be locked in several versions, for different Pythons.
    count = len({pin.partition("==")[0] for pin in _packages(lock)})
    if uv is not None:
        with _step(f"installing {count} locked packages with uv"):
            words = ["pip", "sync", "--require-hashes", "--python", str(folder / "bin" / "python"), str(lock)]
            done = _call([str(uv), *words], _uv_environment(root / FIRST / "bin" / "python"))
        if done.returncode == 0:
            return
        _say(f"  uv failed ({extract_error_line(done.stdout)}): trying pip\n")
    with _step(f"installing {count} locked packages with pip"):
        done = _pip(root, folder, lock)
    if done.returncode != 0:
        if INDEX_UNREACHABLE_PATTERN.search(done.stdout):
            raise SetupError(_unreachable(root))
        raise SetupError(
            f"the packages of {whole.relative_to(root)} could not be installed: {extract_error_line(done.stdout)}"
        )


def _compile(folder: Path) -> None:
    """Compiles what a run imports, or the checker's search, which tests would each compile at once. What fails is compiled later."""
    python = [str(folder / "bin" / "python"), "-P"]
    if folder.name == FIRST:
        with _step("compiling what a run imports"), ThreadPoolExecutor() as halves:
            halves.map(_call, ([*python, "-c", f"import {names}"] for names in PRECOMPILED_IMPORTS))
    else:
        with _step("compiling the checker's search"):
            done = _call([*python, "-m", "splitbrain.checker.search.precompile"])
        if done.returncode != 0:
            _say(f"  that failed ({extract_error_line(done.stdout)}): the first tests compile it\n")


def _pip(root: Path, folder: Path, lock: Path) -> subprocess.CompletedProcess[str]:
    """The first environment's pip, working on any of them."""
    other = [] if folder.name == FIRST else ["--python", str(folder / "bin" / "python")]
    words = ["install", "--no-input", "--disable-pip-version-check", "--retries", "2", "--no-deps", "--require-hashes"]
    return _call([str(root / FIRST / "bin" / "python"), "-m", "pip", *other, *words, "-r", str(lock)])


def _uv_environment(python: Path) -> dict[str, str]:
    """Our environment, with what the pip of a Python is configured to in uv's words where uv was told nothing itself."""
    listed = _call([str(python), "-m", "pip", "config", "list"]).stdout
    told: dict[str, str] = {}
    for section in ("global", "install", ":env:"):  # the later ones win, as in pip
        for name, value in re.findall(rf"(?m)^{section}\.([a-z-]+)=(['\"].*['\"])$", listed):
            if name in UV_NAMES:
                uv_name = UV_NAMES[name]
                told[uv_name] = ("," if uv_name in COMMAS else " ").join(str(ast.literal_eval(value)).split())
    return {**told, **os.environ}


def _call(command: list[str], environment: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Runs a tool to its end. What it compiles is kept, as an installer would keep it."""
    return subprocess.run(
        command,
        env={**(environment or os.environ), "PYTHONDONTWRITEBYTECODE": ""},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
        check=False,
        close_fds=False,  # hands on the set-up lock, which alone is inheritable
    )


def _unreachable(root: Path) -> str:
    index = urllib.parse.urlsplit(
        _uv_environment(root / FIRST / "bin" / "python").get("UV_DEFAULT_INDEX", "https://pypi.org/simple")
    )
    where = index.hostname or index.path  # not the whole address, which may hold a password
    if index.port:
        where += f":{index.port}"
    return (
        f"the package index at {where} cannot be reached, and Splitbrain needs packages from it: connect to the network,"
        " or set PIP_INDEX_URL to an index that answers, and start again"
    )


def extract_error_line(output: str) -> str:
    """The line of a tool's output that says what went wrong: its last error, else its last line."""
    lines = [line.strip() for line in output.splitlines() if line.strip()]
    errors = [line for line in lines if re.search(r"error|failed|no solution", line, re.IGNORECASE)]
    return (errors or lines or ["it printed nothing"])[-1]


@contextlib.contextmanager
def _step(what: str) -> Iterator[None]:
    begun = time.monotonic()
    _say(f"  {what} ... ")
    try:
        yield
    finally:
        _say(f"{time.monotonic() - begun:.1f} s\n")


def _say(words: str) -> None:
    """Progress goes to standard error, so that what `--json` answers stays alone on standard output."""
    sys.stderr.write(words)
    sys.stderr.flush()

"""Creates this checkout's virtual environments on first use, and installs exactly the locked requirements.

`./splitbrain` calls `prepare_virtualenv` when an environment is missing or outdated. That call runs under any Python
3.11 or newer, outside the environment, so this module may import only the standard library.

pip installs uv, and uv installs everything else, because uv is about forty times faster. The last step writes a stamp
file that marks the environment as complete. If the setup is interrupted, the stamp is missing and the setup runs again.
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

EXIT_INTERRUPTED = 3
EXIT_INFRASTRUCTURE = 4
STAMP_FILE = "splitbrain-stamp"
UNFINISHED_STAMP = "unfinished\n"
INSTALLER_LOCK_FILE = "installer.lock"  # pip installs uv from this separate lock file.
BASE_LOCK_FILE = "run.lock"
# The main virtual environment. The other environments can import its packages. They have no pip or uv of their own, and
# use the copies in this environment.
BASE_VENV = ".venv"
INDEX_UNREACHABLE_PATTERN = re.compile(
    r"connection broken|NewConnectionError|ConnectTimeout|ReadTimeout|Max retries|error sending request|dns error"
    r"|client error \(Connect\)|Connection refused|timed out|Temporary failure in name resolution|ProxyError",
    re.IGNORECASE,
)
# uv does not read pip's configuration, so pip's settings are passed to uv in these environment variables.
UV_VARIABLE_BY_PIP_SETTING = {
    "index-url": "UV_DEFAULT_INDEX",
    "extra-index-url": "UV_INDEX",
    "find-links": "UV_FIND_LINKS",
    "cert": "SSL_CERT_FILE",
}
# uv expects a comma-separated list in these environment variables, and a space-separated list in all others.
COMMA_SEPARATED_UV_VARIABLES = {"UV_FIND_LINKS"}
# These commands of Python import what every run does.
PRECOMPILING_ARGUMENTS = (
    ("-c", "from splitbrain.harness.campaigns.executors import preloading; preloading.preload_run_modules('local')"),
    ("-m", "splitbrain", "run", "--budget", "0"),  # a usage error, once all options are parsed
)
PIP_WRAPPER_SCRIPT = '#!/bin/sh\nexec "$(dirname "$(realpath "$0")")/python" -m pip "$@"\n'

StampFunction = Callable[[str], str]
"""A function that takes a lock file's path, and returns the text that the virtualenv's stamp file should contain.

The stamp file records the git clone, the Python and the lock file's hash with which the virtualenv was set up. If the
file contains a different text, the virtualenv is out of date.
"""


class SetupError(Exception):
    """The virtual environment cannot be created. The message explains why, and what the user can do."""


class Installer(NamedTuple):
    """The command and the environment variables for running pip or uv."""

    command: tuple[str, ...]  # The part of the command line that comes before "install".
    is_uv: bool
    environment: dict[str, str]
    options: tuple[str, ...] = ()

    def install(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs `pip install` or its uv equivalent. Its stderr is merged into the `stdout` of the result."""
        return _run_tool([*self.command, "install", *self.options, *arguments], self.environment)


def find_package_installers(root: Path) -> list[Installer]:
    """Returns the available package installers, uv before pip.

    In a git checkout of Splitbrain, `.venv` has both. Otherwise, they come from the running Python or from PATH.
    """
    pythons = [python for python in (_venv_python(root / BASE_VENV), Path(sys.executable)) if python.exists()]
    python_with_pip = next(filter(_has_pip, pythons), None)
    search_path = os.pathsep.join([*(str(python.parent) for python in pythons), os.environ.get("PATH", os.defpath)])
    installers = []
    if uv := shutil.which("uv", path=search_path):
        installers.append(_configure_uv(uv, python_with_pip))
    if python_with_pip:
        installers.append(Installer((str(python_with_pip), "-m", "pip"), is_uv=False, environment=dict(os.environ)))
    return installers


def prepare_virtualenv(root: str, venv: str, lock_file: str, expected_stamp: StampFunction) -> int:
    """Creates or updates a virtual environment from a lock file. Returns an exit status, which is 0 on success.

    It is safe to interrupt this function at any point. If two processes call it at once, the second one waits.
    """
    started = time.monotonic()
    try:
        with _hold_setup_lock(Path(root)):
            if _read_stamp(Path(venv)) != expected_stamp(lock_file):
                _set_up_venv(Path(root), Path(venv), Path(lock_file), expected_stamp)
                _write_stderr(f"splitbrain: {Path(venv).name} is ready after {time.monotonic() - started:.1f} s\n")
    except SetupError as error:
        _write_stderr(f"splitbrain: {error}\n")
        return EXIT_INFRASTRUCTURE
    except OSError as error:
        _write_stderr(f"splitbrain: cannot make {venv}: {error.strerror or error}\n")
        return EXIT_INFRASTRUCTURE
    except KeyboardInterrupt:
        _write_stderr("\nsplitbrain: interrupted; the next start repeats the setup\n")
        return EXIT_INTERRUPTED
    return 0


@contextlib.contextmanager
def _hold_setup_lock(root: Path) -> Iterator[None]:
    """Holds an exclusive flock, so that only one process sets up this clone at a time.

    Child processes inherit the lock. If this process gets SIGKILL, an installer that it started keeps writing to the
    environment, and the next setup must wait until that installer has exited too.
    """
    with (root / ".venv.lock").open("a", encoding="utf-8") as file:
        os.set_inheritable(file.fileno(), True)
        try:
            fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            _write_stderr("splitbrain: another process is setting up this clone; waiting for it\n")
            fcntl.flock(file, fcntl.LOCK_EX)
        yield


def _read_stamp(venv: Path) -> str:
    try:
        return (venv / STAMP_FILE).read_text(encoding="utf-8")
    except OSError:
        return ""


def _set_up_venv(root: Path, venv: Path, lock_file: Path, expected_stamp: StampFunction) -> None:
    """Updates an existing virtual environment, or creates a new one.

    An existing one is reused only if it was made for this git clone and its Python still works.
    """
    clone_path, python_path, lock_digest, _ = expected_stamp(str(lock_file)).split("\n", 3)
    python = _venv_python(venv)
    python_works = python.exists() and _run_tool([str(python), "-c", "import encodings"]).returncode == 0
    if python_works and _read_stamp(venv).startswith(f"{clone_path}\n{python_path}\n"):
        changed = "Splitbrain" if lock_digest in _read_stamp(venv) else lock_file.name
        _write_stderr(f"splitbrain: {changed} has changed: updating {venv.name}\n")
        (venv / STAMP_FILE).write_text(UNFINISHED_STAMP, encoding="utf-8")
    else:
        _write_stderr(f"splitbrain: first use: setting up {venv}\n")
        _create_empty_venv(root, venv)

    # Installing with pip keeps only one CPU busy, so compile Splitbrain's source in parallel.
    with ThreadPoolExecutor() as executor:
        sources = [str(path) for path in (root / "packaging").glob("*/*")]
        executor.submit(_run_tool, [str(python), "-m", "compileall", "-qq", *sources])
        _install_locked_packages(root, venv, lock_file, _find_or_install_uv(root))

    import_paths = [root / "packaging"]
    if venv.name != BASE_VENV:
        import_paths.append(_find_site_packages(root / BASE_VENV))
    pth_file = _find_site_packages(venv) / "splitbrain.pth"
    pth_file.write_text("".join(f"{path}\n" for path in import_paths), encoding="utf-8")

    if venv.name == BASE_VENV:
        _precompile_run_imports(venv)
    else:
        _precompile_checker_search(venv)

    temporary_stamp = venv / f"{STAMP_FILE}.new"
    temporary_stamp.write_text(expected_stamp(str(lock_file)), encoding="utf-8")
    temporary_stamp.replace(venv / STAMP_FILE)


def _venv_python(venv: Path) -> Path:
    return venv / "bin" / "python"


def _has_pip(python: Path) -> bool:
    return _run_tool([str(python), "-m", "pip", "--version"]).returncode == 0


def _find_site_packages(venv: Path) -> Path:
    return next((venv / "lib").glob("python3*/site-packages"))


def _create_empty_venv(root: Path, venv: Path) -> None:
    """Creates an empty virtual environment. Only the main environment, `.venv`, gets pip."""
    missing = [name for name in ("venv", "ensurepip") if importlib.util.find_spec(name) is None]
    if missing:
        raise SetupError(
            f"this Python ({sys.executable}) lacks the module {missing[0]}, which creates virtual environments;"
            " install it and start again: on Debian and Ubuntu with"
            f" `apt install python{sysconfig.get_python_version()}-venv`"
        )
    _remove_or_rename_old_venv(root, venv)
    venv.mkdir()
    (venv / STAMP_FILE).write_text(UNFINISHED_STAMP, encoding="utf-8")

    if venv.name == BASE_VENV:
        python, pip_wheel = sys.executable, _find_bundled_pip_wheel()
    else:
        # The new virtual environment imports compiled packages from `BASE_VENV`, so it must use the same Python.
        python, pip_wheel = str(_venv_python(root / BASE_VENV)), None
    options = ["--without-pip"] if pip_wheel or venv.name != BASE_VENV else []
    with _print_timed_step(f"making a virtual environment with Python {sys.version.split()[0]}"):
        process = _run_tool([python, "-m", "venv", *options, str(venv)])
    if process.returncode != 0:
        raise SetupError(f"cannot create a virtual environment in {venv}: {extract_error_line(process.stdout)}")
    if pip_wheel:
        shutil.unpack_archive(pip_wheel, _find_site_packages(venv), "zip")
        for name in ("pip", "pip3"):
            (venv / "bin" / name).write_text(PIP_WRAPPER_SCRIPT, encoding="utf-8")
            (venv / "bin" / name).chmod(0o755)


def _remove_or_rename_old_venv(root: Path, venv: Path) -> None:
    """Clears the path `venv` for a new virtual environment.

    An old environment that this module created is deleted. Anything else may be the user's, so it is only renamed.
    """
    if (venv / STAMP_FILE).exists():
        shutil.rmtree(venv)
    elif os.path.lexists(venv):
        backup = root / f"{venv.name}.replaced-{time.time_ns()}"
        venv.rename(backup)
        _write_stderr(f"  {venv.name} already exists, but this command did not create it: moved to {backup.name}\n")


def _find_bundled_pip_wheel() -> Path | None:
    """Returns the pip wheel that ships with this Python. Unpacking it is much faster than having `venv` install pip."""
    folders = (sysconfig.get_config_var("WHEEL_PKG_DIR"), Path(sysconfig.get_path("stdlib"), "ensurepip", "_bundled"))
    return max((wheel for folder in filter(None, folders) for wheel in Path(folder).glob("pip-*.whl")), default=None)


def _find_or_install_uv(root: Path) -> Path | None:
    """Returns the path of uv in the base environment, or None if uv cannot be installed on this machine.

    Raises:
        SetupError: The package index cannot be reached.
    """
    uv = root / BASE_VENV / "bin" / "uv"
    if uv.exists() and _run_tool([str(uv), "--version"]).returncode == 0:
        return uv
    with _print_timed_step("installing uv with pip"):
        process = _install_with_pip(root, root / BASE_VENV, root / "requirements" / INSTALLER_LOCK_FILE)
    if process.returncode == 0:
        return uv
    if INDEX_UNREACHABLE_PATTERN.search(process.stdout):
        raise SetupError(_format_unreachable_index_error(root))
    _write_stderr(f"  no uv for this machine ({extract_error_line(process.stdout)}): using pip, which takes longer\n")
    return None


def _read_lock_entries(lock_file: Path) -> dict[str, str]:
    """Maps each `name==version` in a lock file to the full text of its entry, including hashes and comments."""
    text = lock_file.read_text(encoding="utf-8")
    entries = re.findall(r"(?ms)^([A-Za-z0-9]\S*==\S+.*?)(?=^[A-Za-z0-9]|\Z)", text)
    return {entry.split()[0]: entry for entry in entries}


def _write_lock_without_base_packages(root: Path, venv: Path, lock_file: Path) -> Path:
    """Copies a lock file into `venv`, without the packages that `BASE_VENV` provides. Returns the copy's path."""
    base_entries = _read_lock_entries(root / "requirements" / BASE_LOCK_FILE)
    entries = [entry for pin, entry in _read_lock_entries(lock_file).items() if pin not in base_entries]
    reduced_lock_file = venv / lock_file.name
    reduced_lock_file.write_text("".join(entries), encoding="utf-8")
    return reduced_lock_file


def _install_locked_packages(root: Path, venv: Path, lock_file: Path, uv: Path | None) -> None:
    """Installs the packages of a lock file with uv, and falls back to pip."""
    requirements = lock_file
    if venv.name != BASE_VENV:
        requirements = _write_lock_without_base_packages(root, venv, lock_file)
    # A lock file may pin several versions of one package, for different versions of Python.
    package_count = len({pin.partition("==")[0] for pin in _read_lock_entries(requirements)})
    if uv is not None:
        with _print_timed_step(f"installing {package_count} locked packages with uv"):
            arguments = ["sync", "--require-hashes", "--python", str(_venv_python(venv)), str(requirements)]
            installer = _configure_uv(str(uv), _venv_python(root / BASE_VENV))
            process = _run_tool([*installer.command, *arguments, *installer.options], installer.environment)
        if process.returncode == 0:
            return
        _write_stderr(f"  uv failed ({extract_error_line(process.stdout)}): trying pip\n")
    with _print_timed_step(f"installing {package_count} locked packages with pip"):
        process = _install_with_pip(root, venv, requirements)
    if process.returncode == 0:
        return
    if INDEX_UNREACHABLE_PATTERN.search(process.stdout):
        raise SetupError(_format_unreachable_index_error(root))
    raise SetupError(
        f"the packages of {lock_file.relative_to(root)} could not be installed: {extract_error_line(process.stdout)}"
    )


def _precompile_run_imports(venv: Path) -> None:
    """Compiles the modules that every run imports to bytecode.

    Errors are ignored, because Python will compile any remaining modules when they are first imported.
    """
    commands = [[str(_venv_python(venv)), "-P", *arguments] for arguments in PRECOMPILING_ARGUMENTS]
    with _print_timed_step("compiling the modules that a run imports"), ThreadPoolExecutor() as executor:
        executor.map(_run_tool, commands)


def _precompile_checker_search(venv: Path) -> None:
    """Compiles the linearizability checker in advance, so that parallel test processes do not each compile it."""
    with _print_timed_step("compiling the checker's search"):
        process = _run_tool([str(_venv_python(venv)), "-P", "-m", "splitbrain.checker.precompile"])
    if process.returncode != 0:
        _write_stderr(f"  that failed ({extract_error_line(process.stdout)}): the first tests compile it\n")


def _install_with_pip(root: Path, venv: Path, lock_file: Path) -> subprocess.CompletedProcess[str]:
    """Installs the packages of a lock file into any environment, using the pip of the base environment."""
    command = [str(_venv_python(root / BASE_VENV)), "-m", "pip"]
    if venv.name != BASE_VENV:
        command += ["--python", str(_venv_python(venv))]
    options = ["--no-input", "--disable-pip-version-check", "--retries", "2", "--no-deps", "--require-hashes"]
    return _run_tool([*command, "install", *options, "-r", str(lock_file)])


def _configure_uv(uv: str, python_with_pip: Path | None) -> Installer:
    """Returns uv with pip's settings. Variables of uv that are already set take priority."""
    settings = _read_pip_settings(python_with_pip)
    variables = {}
    for setting, variable in UV_VARIABLE_BY_PIP_SETTING.items():
        if setting in settings:
            separator = "," if variable in COMMA_SEPARATED_UV_VARIABLES else " "
            variables[variable] = separator.join(settings[setting].split())
    # uv has no variable for this setting.
    options = ("--no-index",) if settings.get("no-index", "").lower() in {"1", "true", "t", "yes", "y", "on"} else ()
    return Installer((uv, "pip"), is_uv=True, environment={**variables, **os.environ}, options=options)


def _read_pip_settings(python: Path | None) -> dict[str, str]:
    """Returns pip's configuration. Without a Python that has pip, only its environment variables count."""
    pip_config = _run_tool([str(python), "-m", "pip", "config", "list"]).stdout if python else ""
    settings = {}
    # As in pip, a later section overrides an earlier section, and the environment overrides both.
    for section in ("global", "install"):
        for setting, quoted_value in re.findall(rf"(?m)^{section}\.([a-z-]+)=(['\"].*['\"])$", pip_config):
            settings[setting] = str(ast.literal_eval(quoted_value))
    for variable, value in os.environ.items():
        if variable.startswith("PIP_") and value:
            settings[variable.removeprefix("PIP_").lower().replace("_", "-")] = value
    return settings


def _run_tool(command: list[str], environment: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Runs a command and captures its output. The command writes bytecode even if PYTHONDONTWRITEBYTECODE is set."""
    return subprocess.run(
        command,
        env={**(environment or os.environ), "PYTHONDONTWRITEBYTECODE": ""},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
        check=False,
        # Let the child inherit the lock that keeps two setups from running at once. The lock then stays held even if
        # this process is killed. No other file descriptor leaks, because no other is marked as inheritable.
        close_fds=False,
    )


def _format_unreachable_index_error(root: Path) -> str:
    environment = _configure_uv("uv", _venv_python(root / BASE_VENV)).environment
    index_url = urllib.parse.urlsplit(environment.get("UV_DEFAULT_INDEX", "https://pypi.org/simple"))
    # The message shows only the host and port, because the whole URL may contain a password.
    address = index_url.hostname or index_url.path
    if index_url.port:
        address += f":{index_url.port}"
    return (
        f"the package index at {address} cannot be reached, and Splitbrain needs packages from it: connect to the"
        " network, or set PIP_INDEX_URL to a reachable index, and start again"
    )


def extract_error_line(output: str) -> str:
    """Returns the last line of a tool's output that mentions an error, or the very last line if none does."""
    lines = [line.strip() for line in output.splitlines() if line.strip()]
    errors = [line for line in lines if re.search(r"error|failed|no solution", line, re.IGNORECASE)]
    return (errors or lines or ["it printed nothing"])[-1]


@contextlib.contextmanager
def _print_timed_step(description: str) -> Iterator[None]:
    started = time.monotonic()
    _write_stderr(f"  {description} ... ")
    try:
        yield
    finally:
        _write_stderr(f"{time.monotonic() - started:.1f} s\n")


def _write_stderr(text: str) -> None:
    """Writes progress to stderr, because stdout must contain only the command's result, for example with `--json`."""
    sys.stderr.write(text)
    sys.stderr.flush()

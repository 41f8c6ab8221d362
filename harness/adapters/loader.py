"""Finds the adapter in a file, and says what it offers and where in it something went wrong.

Standard library and msgspec alone: this module runs in the environment of each adapter.
"""

from __future__ import annotations

import faulthandler
import importlib.util
import inspect
import os
import queue
import re
import signal
import sys
import threading
import traceback
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from pathlib import Path
from types import ModuleType
from typing import Any, cast

import msgspec

from splitbrain.harness.adapters import declarations
from splitbrain.harness.adapters.api import System
from splitbrain.harness.adapters.varied_settings import choose_values, option_names
from splitbrain.harness.util.errors import UsageError

SHIPPED_FOLDERS = frozenset(Path(__file__).resolve().with_name(name) for name in ("builtin", "maelstrom", "stores"))
MODULE = "splitbrain_adapter"  # the name under which a file is loaded
LOAD_SECONDS = 20.0
PREPARE_SECONDS = 600.0  # it may compile a store
TYPES = {bool: "true or false", int: "a whole number", float: "a number"}  # of settings, beside text
FALLBACK_METHODS = {"add": "append", "members": "elements"}  # methods -> what serves as well where they are missing
MISUSED = 2  # the exit status if the user asked for what the adapter does not know
CALL = re.compile(r'File "(.*)", line (\d+) in (.*)')  # of a stack that `faulthandler` wrote


class AdapterError(Exception):
    """The adapter is not as it has to be, or failed; the sentence names its file, line and method."""


class AdapterProgrammingError(AdapterError):
    """A method of the adapter raised an exception that bugs cause, such as `TypeError`."""


class AdapterChoice(msgspec.Struct, frozen=True):
    """Which adapter, and what it is told about this run."""

    file: str
    name: str = ""  # of the class; "": the last one in the file
    build: str = ""
    settings: dict[str, Any] = {}  # see `System.settings`
    libraries: str = ""  # a folder with what it imports; "": nothing beside the standard library and ours
    source: str = ""  # see `System.source`; "": not made yet, or the adapter names no repository
    options: tuple[str, ...] = ()  # NAME=VALUE for each of `settings` that `--set` changes
    varied_options: tuple[str, ...] | None = ()  # NAME=VALUE for varied settings; None: choose them by the seed


class AdapterCapabilities(msgspec.Struct, frozen=True):
    """What an adapter says of itself."""

    name: str
    port: int
    consistency_model: str
    time_scale: float
    packages: tuple[str, ...]
    image: str
    dockerfile: str
    environment: dict[str, str]
    durable: bool
    fails_fast: bool
    events: bool
    has_leader: bool
    methods: tuple[str, ...]  # beyond those that every adapter has: operations, and what an operator can do
    repository: str = ""  # the folder itself, wherever the adapter stands
    make: tuple[str, ...] = ()
    settings: dict[str, Any] = {}  # those that `--set` can change, as they are in this run
    workloads: tuple[str, ...] = ()
    run_as: str = ""
    client_timeout_seconds: float = 1.0
    uses_first_start: bool = False  # whether it looks at `node.first_start`
    has_per_node_environment: bool = False  # whether each node has variables of its own
    method_locations: dict[str, str] = {}  # where its methods stand: "etcd.py:31"
    varied: dict[str, tuple[Any, ...]] = {}  # setting -> the values among which chaos chooses
    varied_options: tuple[str, ...] = ()  # NAME=VALUE for the values that were chosen for this run
    maintenance: tuple[str, ...] = ()  # names of methods
    log_errors: tuple[str, ...] = ()  # regular expressions
    log_ignore: tuple[str, ...] = ()
    has_local_state: bool = False  # whether it has the method `local_state(node)`
    notes: tuple[str, ...] = ()  # for the user, about declarations that are ignored
    survives_power_cuts: bool = True


class LoadResult(msgspec.Struct, frozen=True):
    """An adapter that can begin: what it offers, its settings with what it has prepared, and how to ask for its version."""

    capabilities: AdapterCapabilities
    settings: dict[str, Any]
    version_command: list[str]
    sources: list[str] = []  # its file, and what it has imported from beside it


def load_adapter(chosen: AdapterChoice) -> System:
    """The adapter, made. Raises `AdapterError`."""
    path = Path(chosen.file)
    try:
        module = _module(path, chosen.libraries)
    except Exception as error:
        advice = "; name its package in a `# /// script` block, as docs/systems.md shows"
        missing = advice if isinstance(error, ModuleNotFoundError) else ""
        raise AdapterError(f"{path} cannot be loaded: {where(error, path)}{missing}") from error
    found = [
        each
        for each in vars(module).values()
        if isinstance(each, type) and issubclass(each, System) and each.__module__ == MODULE
    ]
    known = ", ".join(each.__name__ for each in found)
    if not found:
        raise AdapterError(f"{path} has no adapter: a class that is derived from splitbrain.systems.System is expected")
    if chosen.name and chosen.name not in {each.__name__ for each in found}:
        raise AdapterError(f"{path} has no adapter {chosen.name!r}; it has {known}")
    kind = next((each for each in found if each.__name__ == chosen.name), found[-1])
    try:
        system = kind()
    except Exception as error:
        raise AdapterError(f"{kind.__name__}() failed: {where(error, path)}") from error
    return _told(system, chosen)


def of_build(system: System, chosen: AdapterChoice) -> System:
    """The same adapter once more, for another build."""
    return _told(type(system)(), chosen)


def _told(system: System, chosen: AdapterChoice) -> System:
    kind: Any = type(system)
    if {"members", "change_members"} <= set(dir(kind)) and not hasattr(kind, "cluster_members"):
        kind.cluster_members = kind.members  # its first name, which the elements of a set have, too
    for name, older in FALLBACK_METHODS.items():
        if hasattr(kind, older) and getattr(kind, name, None) in {None, getattr(kind, "cluster_members", None)}:
            setattr(system, name, getattr(system, older))
    system.build = chosen.build
    if chosen.source:  # else that name may be its author's own
        system.source = Path(chosen.source)
    system.settings = {**{name: _values(each)[0] for name, each in _declared(kind).items()}, **chosen.settings}
    return system


def _declared(kind: type[System]) -> Mapping[str, Any]:
    declared = cast("object", kind.settings)  # whatever somebody has written
    return declared if isinstance(declared, Mapping) else {}


def _values(declared: Any) -> tuple[Any, ...]:
    """What a setting may be, as far as that was declared, the default first."""
    return tuple(declared) if isinstance(declared, tuple | list) and declared else (declared,)


def set_by(options: Iterable[str], system: System) -> dict[str, Any]:
    """The settings that `--set` changes. Raises `UsageError` for what the adapter does not know."""
    declared, found = _declared(type(system)), {}
    for option in options:
        name, _, text = option.partition("=")
        if name not in declared:
            known = ", ".join(f"{each}={'|'.join(map(str, _values(value)))}" for each, value in declared.items())
            there = f"it has {known}" if known else f'it has none; declare it, as in settings = {{"{name}": "default"}}'
            raise UsageError(f"--set {option}: the adapter {type(system).__name__} has no setting {name!r}; {there}")
        values = _values(declared[name])
        kind = type(values[0]) if type(values[0]) in TYPES else str
        try:
            found[name] = msgspec.convert(text, kind, strict=False)
        except msgspec.ValidationError:
            raise UsageError(f"--set {option}: {name} must be {TYPES[kind]}, such as {values[0]}") from None
        if len(values) > 1 and found[name] not in values:
            raise UsageError(f"--set {option}: {name} must be one of {', '.join(map(str, values))}")
    return found


def _module(path: Path, libraries: str) -> ModuleType:
    """Runs the file, with its folder on the path as for a program that is started; ours need no such help."""
    if path.resolve().parent not in SHIPPED_FOLDERS:
        sys.path.insert(0, str(path.resolve().parent))
    if libraries:
        sys.path.insert(0, libraries)  # before its own folder: an adapter may be called redis.py
    spec = importlib.util.spec_from_file_location(MODULE, path)
    if spec is None or spec.loader is None:
        raise ImportError(f"{path.name} is no Python file")
    module = importlib.util.module_from_spec(spec)
    sys.modules[MODULE] = module
    spec.loader.exec_module(module)
    return module


MUST_BE: dict[str, tuple[Callable[[Any], bool], str]] = {
    "port": (lambda found: isinstance(found, int) and 0 < found < 65536, "a port number"),
    "tempo": (lambda found: isinstance(found, int | float) and 0 < found <= 100, "a number above 0 and up to 100"),
    "patience": (lambda found: isinstance(found, int | float) and 0.05 <= found <= 60, "seconds, from 0.05 to 60"),
    "environment": (lambda found: isinstance(found, Mapping) or callable(found), "a dict: {'NAME': 'value'}"),
    "run_as": (lambda found: isinstance(found, str), "the name of a user"),
    "packages": (lambda found: not isinstance(found, str), 'a list: ["etcd-server"]'),
    "workloads": (lambda found: not isinstance(found, str), 'a list: ["queue"]'),
    "repository": (lambda found: isinstance(found, str | Path), 'a folder, as seen from the adapter: ".."'),
    "make": (lambda found: not isinstance(found, str), 'a list of words: ["cargo", "build", "--release"]'),
}
"""What somebody may write wrongly."""


def read_capabilities(system: System) -> AdapterCapabilities:
    """What an adapter offers. Raises `AdapterError` where it says what cannot be."""
    kind, environment = type(system), cast("object", system.environment)
    for name, (fits, expected) in MUST_BE.items():
        if not fits(getattr(system, name)):
            raise AdapterError(f"{kind.__name__}.{name} is {getattr(system, name)!r}; it must be {expected}")
    file = Path(inspect.getfile(kind))
    methods = {name for name, value in inspect.getmembers(kind, callable) if not name.startswith("_")}
    if _has_outdated_delete(kind):
        methods.remove("delete")
    without = {f.replace("-", "_") for f in getattr(kind, "_operations", ())}  # operations of our own node's clients
    told = {name: getattr(system, name) for name in AdapterCapabilities.__struct_fields__ if hasattr(System, name)} | {
        "name": kind.__name__,
        "environment": {str(k): str(v) for k, v in environment.items()} if isinstance(environment, Mapping) else {},
        "leads": "leads" in methods,
        "methods": sorted((methods | without) - set(dir(System))),
        "repository": (file.parent / system.repository).resolve() if system.repository else "",
        "make": list(map(str, system.make)) if system.repository else [],
        "settings": {name: system.settings.get(name) for name in _declared(kind)},
        "first_start": any(b"first_start" in Path(each).read_bytes() for each in _sources(file)),
        "own_environment": callable(environment),
        "places": {name: place_of(getattr(kind, name)) for name in sorted(methods)},
        **_optional_declarations(system),
    }
    try:
        return msgspec.convert(msgspec.to_builtins(told, enc_hook=str), AdapterCapabilities, strict=False)
    except msgspec.ValidationError as error:
        raise AdapterError(f"{kind.__name__}: {error}") from error


def _has_outdated_delete(kind: type[System]) -> bool:
    """Returns whether a user's class overrides `write`, but inherits `delete` from a shipped adapter.

    Such a class may keep its keys in another place, which the inherited method does not know.
    """

    def is_shipped(method: str) -> bool:
        owner = next(base for base in kind.__mro__ if method in vars(base))
        return Path(inspect.getfile(owner)).resolve().parent in SHIPPED_FOLDERS

    return hasattr(kind, "delete") and hasattr(kind, "write") and is_shipped("delete") and not is_shipped("write")


def _optional_declarations(system: System) -> dict[str, Any]:
    """Returns the fields of the offer that `declarations.py` reads. Raises `AdapterError`."""
    allowed = {name: _values(declared) for name, declared in _declared(type(system)).items()}
    try:
        return {
            "varied": declarations.varied_settings(system, allowed),
            "maintenance": declarations.maintenance_actions(system),
            "log_errors": declarations.log_patterns(system, "log_errors"),
            "log_ignore": declarations.log_patterns(system, "log_ignore"),
            "local_state": declarations.is_node_method(system, "local_state"),
            "notes": declarations.ignored_declarations(system),
        }
    except declarations.DeclarationError as error:
        raise AdapterError(f"{type(system).__name__}.{error}") from error


def place_of(method: Any) -> str:
    """Where a method stands: "etcd.py:31"; "" where it is no Python function."""
    code = getattr(inspect.unwrap(method), "__code__", None)
    return f"{Path(code.co_filename).name}:{code.co_firstlineno}" if code else ""


def where(error: BaseException, path: Path) -> str:
    """An exception as its author can use it: "KeyError: 'x' (etcd.py:31, in read)"."""
    told = f"{type(error).__name__}: {error}" if str(error) else type(error).__name__
    if isinstance(error, SyntaxError) and error.lineno:
        return f"SyntaxError: {error.msg} ({path.name}:{error.lineno})"
    found = raised_at(error, path)
    return f"{told} ({found})" if found else told


def raised_at(error: BaseException, path: Path) -> str:
    """Where in an adapter's file an exception comes from: "etcd.py:31, in read"."""
    calls = traceback.walk_tb(error.__traceback__)
    return _place_among(tuple((frame.f_code.co_filename, line, frame.f_code.co_name) for frame, line in calls), path)


def locate_thread(thread: int, path: Path) -> str:
    """Where a thread of this process is at this moment, in the same words; all threads stand still for some milliseconds.

    The interpreter writes the stacks down itself. `sys._current_frames` would make objects of them: the garbage collection that this
    may start can run a finalizer that lets the thread go on, and then its frames are gone, and the process crashes.
    """
    with os.fdopen(os.memfd_create("stacks"), "w+b") as file:
        faulthandler.dump_traceback(file)
        file.seek(0)
        stacks = file.read().decode("unicode_escape", errors="replace")
    stack = stacks.partition(f"0x{thread:016x} ")[2].partition("\n\n")[0]
    return _place_among(tuple((file, int(line), name) for file, line, name in reversed(CALL.findall(stack))), path)


@lru_cache  # while a node is down, each poll of it fails in the same place
def _place_among(calls: tuple[tuple[str, int, str], ...], path: Path) -> str:
    """The innermost call in the adapter's file; where none is there, in a file beside it, or the innermost of all."""
    places = [(Path(file), line, name) for file, line, name in calls]
    own = [place for place in places if place[0] == path] or [
        place for place in places if place[0].parent == path.parent
    ]
    file, line, name = (own or places or [(Path(), 0, "")])[-1]
    return f"{file.name}:{line}, in {name}" if name else ""


def load_and_prepare(chosen: AdapterChoice) -> LoadResult:
    """Loads an adapter and lets it prepare its build. Raises `AdapterError`, or whatever `prepare` raises of ours."""
    return _prepared(load_adapter(chosen), chosen)


def _prepared(system: System, chosen: AdapterChoice) -> LoadResult:
    """An adapter whose sources are not made yet only says where they are."""
    varied_options = _varied_options(system, chosen)
    # Release 0.2.0 had no fact of this name, so an adapter may have declared it as a setting.
    if "node_count" in (declared := _declared(type(system))):
        system.settings = {**system.settings, "node_count": _values(declared["node_count"])[0]}
    system.settings = {**system.settings, **set_by((*varied_options, *chosen.options), system)}
    if system.repository and not chosen.source:
        return LoadResult(read_capabilities(system), dict(chosen.settings), [], _sources(Path(chosen.file)))
    system.settings = {**system.settings, **(system.prepare() or {})}
    version = [os.fspath(word) if isinstance(word, os.PathLike) else str(word) for word in system.version()]
    offer = msgspec.structs.replace(read_capabilities(system), varied_options=varied_options)
    return LoadResult(offer, dict(system.settings), version, _sources(Path(chosen.file)))


def _varied_options(system: System, chosen: AdapterChoice) -> tuple[str, ...]:
    """Returns the values of the varied settings in this run: those of an earlier run, or else new ones."""
    if chosen.varied_options is not None:
        return chosen.varied_options
    varied = _optional_declarations(system)["varied"]
    return choose_values(varied, chosen.settings["seed"], option_names(chosen.options))


def _sources(path: Path) -> list[str]:
    """An adapter's file, and the modules of its author's that it has imported from the same folder."""
    found = {str(path)}
    for name, module in list(sys.modules.items()):
        file = Path(getattr(module, "__file__", None) or "/")
        if path.parent in file.parents and "site-packages" not in file.parts and name.partition(".")[0] != "splitbrain":
            found.add(str(file))
    return sorted(found)


def main() -> int:
    """Answers what `ready` comes to, on standard output; what the adapter prints goes to standard error."""
    faulthandler.enable()  # a library that crashes leaves at least its stack
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # Ctrl-C is for who waits for this process
    answer = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    chosen = msgspec.json.decode(sys.stdin.buffer.read(), type=AdapterChoice)
    path = Path(chosen.file)
    said: queue.SimpleQueue[LoadResult | str] = queue.SimpleQueue()
    status = 0

    def make() -> None:
        nonlocal status
        try:
            system = load_adapter(chosen)
            said.put("")
            said.put(_prepared(system, chosen))
        except (AdapterError, UsageError) as error:
            status = MISUSED * isinstance(error, UsageError)
            said.put(str(error))
        except (Exception, SystemExit) as error:  # noqa: BLE001 - whatever an adapter raises is told
            said.put(f"{path} could not be prepared: {where(error, path)}")

    making = threading.Thread(target=make, daemon=True)
    making.start()
    try:
        found = said.get(timeout=LOAD_SECONDS) or said.get(timeout=PREPARE_SECONDS)
    except queue.Empty:
        found = f"{path} takes too long to load or to prepare ({locate_thread(making.ident or 0, path)})"
    answer.write(msgspec.json.encode(found, enc_hook=str))
    answer.flush()
    os._exit(status)  # whatever it has started


if __name__ == "__main__":
    sys.exit(main())

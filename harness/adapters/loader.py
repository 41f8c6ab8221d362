"""Loads an adapter from its file, validates its attributes, and reports its capabilities.

Its `main` reads an `AdapterChoice` from `loader_process.py`, and writes a `LoadResult` or an error message to standard
output. It runs in the adapter's environment, so it uses only the standard library and msgspec.
"""

from __future__ import annotations

import faulthandler
import importlib.util
import inspect
import os
import queue
import re
import sys
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from types import ModuleType
from typing import Any, TypedDict, cast

import msgspec

from splitbrain.harness.adapters import build_use
from splitbrain.harness.adapters.api import System
from splitbrain.harness.adapters.client_program.build import ClientProgramError, build_client_program
from splitbrain.harness.adapters.client_program.client_program_config import find_client_program
from splitbrain.harness.adapters.declarations import optional_attributes
from splitbrain.harness.adapters.declarations.compose import ComposeDeclaration, is_port_list, read_compose_declaration
from splitbrain.harness.adapters.declarations.custom_faults import CustomFaultDeclaration
from splitbrain.harness.adapters.declarations.former_names import advise_on_former_name, describe_former_members
from splitbrain.harness.adapters.declarations.misspellings import describe_misspelled_attributes
from splitbrain.harness.adapters.declarations.protocol_client import (
    CLIENTS_PACKAGE,
    ProtocolDeclaration,
    read_protocol_declaration,
)
from splitbrain.harness.adapters.declarations.roles import (
    RoleDefaults,
    RoleError,
    assign_node_names_to_roles,
    read_roles,
)
from splitbrain.harness.adapters.declarations.settings import (
    list_settings_with_choices,
    parse_store_setting_options,
    read_declared_settings,
)
from splitbrain.harness.adapters.declarations.varied_settings import choose_random_setting_values, extract_option_names
from splitbrain.harness.adapters.source_lines import (
    find_adapter_line_of_thread,
    format_error_with_location,
    locate_method_definition,
)
from splitbrain.harness.process.environment import replace_environment
from splitbrain.harness.process.pdeathsig import die_with_parent
from splitbrain.harness.topology import UNNAMED_ROLE, RoleLayout, Topology, generate_node_names
from splitbrain.harness.util.build_blame import get_build_blame
from splitbrain.harness.util.errors import UsageError
from splitbrain.harness.util.text_files import read_user_text

SHIPPED_FOLDERS = frozenset(Path(__file__).resolve().with_name(name) for name in ("builtin", "maelstrom", "stores"))
ADAPTER_MODULE_NAME = "splitbrain_adapter"
LOAD_TIMEOUT_SECONDS = 20.0
# The timeout for an adapter's `prepare` method. It is long because that method may compile the store.
PREPARE_TIMEOUT_SECONDS = 600.0
EXIT_USAGE_ERROR = 2
EXIT_MAKE_ERROR = 75  # of the client program
TRIAL_NODES = 3
# The methods that shipped adapters got later, by the earlier methods with which they have to agree.
DEPENDENT_METHODS = {
    ("write",): ("delete",),
    ("ordered_scan",): ("lease_scan", "expiry_scan"),
    ("lease_put", "lease_get"): ("lease_put_if_absent", "lease_key_exists", "lease_scan"),
    ("expiry_put", "expiry_get"): (
        *("expiry_put_if_absent", "expiry_put_if_exists", "expiry_increment"),
        *("expiry_delete", "expiry_key_exists", "expiry_scan"),
    ),
}
# If an adapter lacks the set operations `add` and `members`, its list operations are used in their place.
FALLBACK_METHODS = {"add": "append", "members": "elements"}

ATTRIBUTE_RULES: dict[str, tuple[Callable[[Any], bool], str]] = {
    "port": (lambda value: isinstance(value, int) and 0 < value < 65536, "a port number"),
    "time_scale": (lambda value: isinstance(value, int | float) and 0 < value <= 100, "a number above 0 and up to 100"),
    "client_timeout_seconds": (
        lambda value: isinstance(value, int | float) and 0.05 <= value <= 60,
        "seconds, from 0.05 to 60",
    ),
    "recovery_timeout_seconds": (
        lambda value: value is None or (type(value) in {int, float} and 1 <= value <= 3600),
        "seconds, from 1 to 3600",
    ),
    "survives_minority_loss": (lambda value: value is None or isinstance(value, bool), "True, False or None"),
    "environment": (lambda value: isinstance(value, Mapping) or callable(value), "a dict: {'NAME': 'value'}"),
    "host_ports": (is_port_list, "a list of ports: [8474]"),
    "run_as": (lambda value: isinstance(value, str), "the name of a user"),
    "packages": (lambda value: not isinstance(value, str), 'a list: ["etcd-server"]'),
    "workloads": (lambda value: isinstance(value, Iterable) and not isinstance(value, str), 'a list: ["queue"]'),
    "repository": (lambda value: isinstance(value, str | Path), 'a folder, as seen from the adapter: ".."'),
    "make": (lambda value: not isinstance(value, str), 'a list of words: ["cargo", "build", "--release"]'),
}
"""Maps each adapter attribute that is easy to get wrong to (validation function, description of a valid value)."""


class AdapterError(Exception):
    """The adapter is invalid or has failed. The message names the file, line and method."""


class AdapterProgrammingError(AdapterError):
    """An adapter method raised an exception that indicates a bug in the adapter, such as `TypeError`."""


class AdapterChoice(msgspec.Struct, frozen=True):
    """Names an adapter and its configuration for one run. This is all that a process needs to load the adapter."""

    file: str
    name: str = ""
    """The name of the adapter's class, or "" to use the last adapter class in the file."""
    build: str = ""
    settings: dict[str, Any] = {}
    """The values for `System.settings`."""
    libraries: str = ""
    """The folder with the adapter's installed dependencies, or "" if it has none."""
    source: str = ""
    """The value for `System.source`, or "" if the adapter has no repository or its sources are not built yet."""
    options: tuple[str, ...] = ()
    """The user's `--set` options, each as "NAME=VALUE"."""
    varied_options: tuple[str, ...] | None = ()
    """The values of the randomized settings (`System.varied`), each as "NAME=VALUE".

    None means that the values are to be picked at random, using the run's seed.
    """
    role_counts: dict[str, int] = {}
    """The node counts that the user gave with `--nodes ROLE=COUNT`, by role."""
    library_versions: dict[str, str] = {}


class AdapterCapabilities(msgspec.Struct, frozen=True):
    """A serializable description of an adapter: its attributes and the names of its methods.

    Most fields are copies of the `System` attribute with the same name.
    """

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
    """Whether the adapter has the method `is_leader`."""
    methods: tuple[str, ...]
    """The names of the methods that the adapter adds to `System`: client operations, and methods that faults call."""
    repository: str = ""
    """The absolute path of the store's sources."""
    make: tuple[str, ...] = ()
    reuses_builds: bool = False
    build_outputs: tuple[str, ...] = ()
    settings: dict[str, Any] = {}
    """The values of the declared settings in this run."""
    settings_with_choices: tuple[str, ...] = ()
    workloads: tuple[str, ...] = ()
    run_as: str = ""
    host_ports: tuple[int, ...] = ()
    client_timeout_seconds: float = 1.0
    uses_first_start: bool = False
    """Whether the adapter's code mentions `node.first_start`."""
    has_per_node_environment: bool = False
    """Whether the adapter's `environment` is a method that takes a node, rather than one mapping for all nodes."""
    method_locations: dict[str, str] = {}
    """The file and line of each method, such as "etcd.py:31"."""
    varied: dict[str, tuple[Any, ...]] = {}
    varied_options: tuple[str, ...] = ()
    """The values that this run picked for the randomized settings (`System.varied`), each as "NAME=VALUE"."""
    maintenance: tuple[str, ...] = ()
    custom_faults: dict[str, CustomFaultDeclaration] = {}
    request_kinds: dict[str, str] = {}
    skip_requests: dict[str, str] = {}
    log_errors: tuple[str, ...] = ()
    log_ignore: tuple[str, ...] = ()
    expected_crashes: tuple[str, ...] = ()
    has_local_state: bool = False
    """Whether the adapter has the method `local_state(node)`."""
    notes: tuple[str, ...] = ()
    """Caveats, such as the features that the probe of a server has missed."""
    survives_power_cuts: bool = True
    survives_first_start_crash: bool = True
    survives_minority_loss: bool | None = None
    survives_hung_disk: bool = False
    survives_deaf_leader: bool = False
    recovery_timeout_seconds: float | None = None
    client_is_tested: bool = False
    removal_is_final: bool = False
    joins_by_itself: bool = False
    can_remove_leader: bool = True
    roles: tuple[RoleLayout, ...] = ()
    """The declared roles, with the nodes that they have in this run. It is empty if the adapter declares none."""
    default_faults: str | None = None
    """The default for `--faults` that the adapter declares in its attribute `faults`, or None if it declares none."""
    has_readiness_check: bool = False
    """Whether the adapter has a method `ready(node)` that tests if a node is ready for requests.

    If the adapter declares no roles, that method counts only if it is decorated with `@readiness_check`.
    """
    compose: ComposeDeclaration | None = None
    protocol: ProtocolDeclaration | None = None
    workload_groups: tuple[tuple[str, ...], ...] = ()
    """A shipped class's own groups of default workloads. A run has the first of each group that is supported."""

    def describe_topology(self, node_ids: Sequence[str]) -> Topology:
        """Returns the cluster's nodes, grouped by kind (role).

        If the adapter declares no roles, all of `node_ids` form one group.
        """
        if self.roles:
            return Topology(self.roles)
        role = RoleLayout(
            UNNAMED_ROLE,
            tuple(node_ids),
            self.port,
            has_leader=self.has_leader,
            fails_fast=self.fails_fast,
            run_as=self.run_as,
        )
        return Topology((role,))


class LoadResult(msgspec.Struct, frozen=True):
    """Everything that the harness learns by loading an adapter and calling its `prepare`."""

    capabilities: AdapterCapabilities
    settings: dict[str, Any]
    """The adapter's settings, including the result of `prepare`."""
    version_command: list[str]
    sources: list[str] = []
    """The adapter's file, and the modules that it has imported from the same folder."""


def load_adapter(selected_adapter: AdapterChoice) -> System:
    """Imports an adapter's file, and returns a configured instance of the adapter.

    Raises `AdapterError` if the file or the adapter in it cannot be loaded.
    """
    path = Path(selected_adapter.file)
    try:
        module = _import_adapter_file(path, selected_adapter.libraries, selected_adapter.library_versions)
    except Exception as error:
        message = f"{path} cannot be loaded: {format_error_with_location(error, path)}"
        if advice := advise_on_former_name(error):
            message += advice
        elif isinstance(error, ModuleNotFoundError):
            message += "; name its package in a `# /// script` block, as docs/systems.md shows"
        raise AdapterError(message) from error
    adapter_class = _find_adapter_class(module, path, selected_adapter.name)
    try:
        system = adapter_class()
    except Exception as error:
        raise AdapterError(f"{adapter_class.__name__}() failed: {format_error_with_location(error, path)}") from error
    _configure_adapter(system, selected_adapter)
    return system


def create_adapter_for_upgrade_test(system: System, selected_adapter: AdapterChoice) -> System:
    """Creates a second instance of an adapter's class, to start another version of the store in an upgrade test."""
    other_system = type(system)()
    _configure_adapter(other_system, selected_adapter)
    return other_system


def _import_adapter_file(path: Path, libraries: str, library_names: Iterable[str]) -> ModuleType:
    """Executes an adapter's file. A user's adapter can import modules from its own folder, as a script can."""
    if path.resolve().parent not in SHIPPED_FOLDERS:
        sys.path.insert(0, str(path.resolve().parent))
    # The libraries go before the adapter's folder, or `import redis` in a file named redis.py would import that file.
    # But site-packages has other modules too, which could hide the user's. So it moves only for such a file.
    hides_library = any(path.stem in name.lower() or path.with_stem(name).exists() for name in library_names)
    if libraries and (libraries not in sys.path or hides_library):
        sys.path.insert(0, libraries)
    spec = importlib.util.spec_from_file_location(ADAPTER_MODULE_NAME, path)
    if spec is None:
        raise ImportError(f"{path.name} is not a Python file")
    module = importlib.util.module_from_spec(spec)
    sys.modules[ADAPTER_MODULE_NAME] = module
    code = compile(read_user_text(path), module.__file__ or path, "exec", dont_inherit=True)
    exec(code, vars(module))  # noqa: S102 - Python's own loader rejects UTF-16.
    return module


def _find_adapter_class(module: ModuleType, path: Path, class_name: str) -> type[System]:
    """Returns the adapter class with this name. If the name is "", returns the last adapter class in the file.

    Raises `AdapterError` if there is no such class.
    """
    classes = [
        value
        for value in vars(module).values()
        if isinstance(value, type) and issubclass(value, System) and value.__module__ == ADAPTER_MODULE_NAME
    ]
    if not classes:
        raise AdapterError(f"{path} has no adapter: a class that is derived from splitbrain.systems.System is expected")
    if not class_name:
        return classes[-1]
    for adapter_class in classes:
        if adapter_class.__name__ == class_name:
            return adapter_class
    names = ", ".join(adapter_class.__name__ for adapter_class in classes)
    raise AdapterError(f"{path} has no adapter {class_name!r}; it has {names}")


def _configure_adapter(system: System, selected_adapter: AdapterChoice) -> None:
    """Passes the chosen store version and settings to an adapter, and fills in methods that it lacks.

    For example, if an adapter supports lists but not sets, its list method `append` also serves as the set method
    `add`.
    """
    adapter_class: Any = type(system)
    for name, fallback in FALLBACK_METHODS.items():
        if getattr(adapter_class, name, None) is None and hasattr(adapter_class, fallback):
            setattr(system, name, getattr(system, fallback))
    system.build = selected_adapter.build
    # If the harness has built the store, tell the adapter which folder holds that build. If not, leave `system.source`
    # alone, because the adapter may use that attribute for something else.
    if selected_adapter.source:
        system.source = Path(selected_adapter.source)
    defaults = {name: values[0] for name, values in read_declared_settings(adapter_class).items()}
    system.settings = {**defaults, **selected_adapter.settings}


def read_capabilities(system: System, role_counts: Mapping[str, int] | None = None) -> AdapterCapabilities:
    """Validates an adapter's attributes, and returns them as plain data.

    Raises `AdapterError` if an attribute is invalid.
    """
    _validate_attributes(system)
    adapter_class = type(system)
    file = Path(inspect.getfile(adapter_class))
    methods = _list_public_methods(adapter_class)
    # Most adapters have one method for each operation. The built-in adapter instead runs operations in a custom client
    # class. An adapter like that lists the names of its operations in `_operations`.
    listed_operations = {f.replace("-", "_") for f in getattr(adapter_class, "_operations", ())}
    if program := find_client_program(system):
        listed_operations |= program.operations
        methods -= program.operations
    environment = cast("object", system.environment)
    shared_variables = environment if isinstance(environment, Mapping) else {}
    source = "\n".join(read_user_text(Path(name), errors="replace") for name in _list_source_files(file))
    fields = {name: getattr(system, name) for name in AdapterCapabilities.__struct_fields__ if hasattr(System, name)}
    fields |= {
        "name": adapter_class.__name__,
        "environment": {str(name): str(value) for name, value in shared_variables.items()},
        "workloads": [getattr(workload, "name", workload) for workload in system.workloads],
        "host_ports": list(system.host_ports),
        "has_leader": "is_leader" in methods,
        "methods": sorted((methods | listed_operations) - set(dir(System))),
        "repository": (file.parent / system.repository).resolve() if system.repository else "",
        "make": list(map(str, system.make)) if system.repository else [],
        "settings": {name: system.settings.get(name) for name in read_declared_settings(adapter_class)},
        "settings_with_choices": list_settings_with_choices(adapter_class),
        "uses_first_start": bool(re.search(r"\bfirst_start\b", source)),
        "has_per_node_environment": callable(environment),
        "method_locations": {name: locate_method_definition(getattr(adapter_class, name)) for name in sorted(methods)},
        **_read_optional_declarations(system),
        **_read_role_declarations(system, role_counts or {}),
    }
    if mistakes := describe_misspelled_attributes(system, source):
        raise AdapterError("; ".join(mistakes))
    try:
        return msgspec.convert(msgspec.to_builtins(fields, enc_hook=str), AdapterCapabilities, strict=False)
    except msgspec.ValidationError as error:
        raise AdapterError(f"{adapter_class.__name__}: {error}") from error


def _validate_attributes(system: System) -> None:
    if renames := describe_former_members(system):
        raise AdapterError("; ".join(renames))
    if "node_count" in read_declared_settings(type(system)):
        raise AdapterError(f"{type(system).__name__}.settings has node_count, which Splitbrain sets: rename yours")
    for name, (is_valid, expected) in ATTRIBUTE_RULES.items():
        value = getattr(system, name)
        if not is_valid(value):
            raise AdapterError(f"{type(system).__name__}.{name} is {value!r}; it must be {expected}")


def _list_public_methods(adapter_class: type[System]) -> set[str]:
    methods = {name for name, _ in inspect.getmembers(adapter_class, callable) if not name.startswith("_")}
    return methods.difference(_list_outdated_methods(adapter_class, methods))


def _list_outdated_methods(adapter_class: type[System], methods: set[str]) -> list[str]:
    """Returns the methods that a user's adapter inherits from a shipped one, although it overrides what they rely on.

    The harness must not use them. A new `write` may store keys in a different place, where the inherited `delete` would
    not find them. A new get may be what makes the store's reads linearizable.
    """

    def is_shipped(method: str) -> bool:
        owner = next(base for base in adapter_class.__mro__ if method in vars(base))
        is_shared = owner.__module__.startswith(CLIENTS_PACKAGE)
        return is_shared or Path(inspect.getfile(owner)).resolve().parent in SHIPPED_FOLDERS

    outdated = []
    for earlier, dependents in DEPENDENT_METHODS.items():
        if any(hasattr(adapter_class, name) and not is_shipped(name) for name in earlier):
            outdated += [name for name in dependents if name in methods and is_shipped(name)]
    return outdated


class _OptionalDeclarations(TypedDict):
    """The fields of `AdapterCapabilities` that come from an adapter's optional attributes and methods."""

    varied: dict[str, list[Any]]
    maintenance: list[str]
    custom_faults: dict[str, CustomFaultDeclaration]
    request_kinds: dict[str, str]
    skip_requests: dict[str, str]
    log_errors: list[str]
    log_ignore: list[str]
    expected_crashes: list[str]
    reuses_builds: bool
    build_outputs: list[str]
    has_local_state: bool
    protocol: ProtocolDeclaration | None
    workload_groups: tuple[tuple[str, ...], ...]


def _read_optional_declarations(system: System) -> _OptionalDeclarations:
    """Reads an adapter's optional attributes, such as `maintenance`. Raises `AdapterError` if one is invalid."""
    try:
        optional_attributes.read_log_patterns(system, "full_store_errors")  # only validates
        return {
            "varied": optional_attributes.read_candidate_values_of_random_settings(
                system, read_declared_settings(type(system))
            ),
            "maintenance": optional_attributes.read_maintenance_actions(system),
            "custom_faults": optional_attributes.read_custom_faults(system),
            "request_kinds": optional_attributes.read_request_kinds(system, "request_kinds"),
            "skip_requests": optional_attributes.read_request_kinds(system, "skip_requests"),
            "log_errors": optional_attributes.read_log_patterns(system, "log_errors"),
            "log_ignore": optional_attributes.read_log_patterns(system, "log_ignore"),
            "expected_crashes": optional_attributes.read_log_patterns(system, "expected_crashes"),
            "reuses_builds": optional_attributes.read_flag(system, "reuses_builds"),
            "build_outputs": optional_attributes.read_build_outputs(system),
            "has_local_state": optional_attributes.has_method_with_node_argument(system, "local_state"),
            "protocol": read_protocol_declaration(system),
            "workload_groups": getattr(system, "_workload_groups", ()),
        }
    except optional_attributes.DeclarationError as error:
        raise AdapterError(f"{type(system).__name__}.{error}") from error


def _read_role_declarations(system: System, role_counts: Mapping[str, int]) -> dict[str, Any]:
    """Reads the adapter's `roles` (kinds of nodes), its default `faults`, and whether it has a `ready` method."""
    adapter_name = type(system).__name__
    has_leader = "is_leader" in _list_public_methods(type(system))
    faults = getattr(system, "faults", None)
    if not isinstance(faults, str | None):
        raise AdapterError(f'{adapter_name}.faults is {faults!r}; it must be text as for --faults: "kill:db,pause"')
    try:
        compose = read_compose_declaration(system)
        if not compose and not read_roles(system):
            return {"default_faults": faults, "has_readiness_check": _is_ready_marked_as_readiness_check(system)}
        defaults = RoleDefaults(system.port, system.run_as, system.durable, system.fails_fast, has_leader)
        # If the adapter uses Docker Compose, its nodes are not known until the Compose file has been loaded. So leave
        # the groups of nodes (`roles`) empty for now.
        roles = () if compose else assign_node_names_to_roles(system.roles, role_counts, defaults)
    except RoleError as error:
        raise AdapterError(f"{adapter_name}.{error}") from error
    has_readiness_check = optional_attributes.has_method_with_node_argument(system, "ready")
    if hasattr(system, "ready") and not has_readiness_check:
        raise AdapterError(f"{adapter_name}.ready must be a method ready(self, node)")
    fields = {"default_faults": faults, "has_readiness_check": has_readiness_check}
    if compose:
        return {**fields, "compose": compose}
    return {
        **fields,
        "roles": roles,
        "durable": any(role.durable for role in roles),
        "fails_fast": any(role.fails_fast for role in roles),
    }


def _is_ready_marked_as_readiness_check(system: System) -> bool:
    return getattr(inspect.getattr_static(system, "ready", None), "is_readiness_check", False) is True


def load_adapter_and_call_prepare(selected_adapter: AdapterChoice) -> LoadResult:
    """Loads an adapter in this process and calls its `prepare` method.

    Raises `AdapterError` if the adapter is invalid or cannot be loaded. Exceptions from `prepare` propagate.
    """
    return _apply_options_and_prepare(load_adapter(selected_adapter), selected_adapter)


def _apply_options_and_prepare(system: System, selected_adapter: AdapterChoice) -> LoadResult:
    """Applies the `--set` options and the randomized settings to an adapter, and then calls its `prepare` method.

    If the store must first be built from its repository, returns without calling `prepare`.
    """
    varied_options = _choose_varied_options(system, selected_adapter)
    system.settings = {
        **system.settings,
        **parse_store_setting_options((*varied_options, *selected_adapter.options), type(system)),
    }
    if system.repository and not selected_adapter.source:
        # The store is not built yet. Return early, so that the caller can build it and then load the adapter again.
        capabilities = read_capabilities(system, selected_adapter.role_counts)
        return LoadResult(
            capabilities, dict(selected_adapter.settings), [], _list_source_files(Path(selected_adapter.file))
        )
    system.settings = {**system.settings, **(system.prepare() or {})}
    with build_use.ignore_reads():
        version_command = [os.fspath(word) if isinstance(word, os.PathLike) else str(word) for word in system.version()]
    capabilities = msgspec.structs.replace(
        read_capabilities(system, selected_adapter.role_counts), varied_options=varied_options
    )
    if capabilities.roles:
        system.settings = {**system.settings, "node_count": len(Topology(capabilities.roles).node_ids)}
    sources = _list_source_files(Path(selected_adapter.file))
    if program := find_client_program(system):
        if program.from_source and not system.repository:
            raise ClientProgramError("the client program has `from_source`, so the adapter must name its `repository`")
        build_client_program(program, is_of_revision=program.from_source and system.build.startswith("git:"))
        sources += program.list_files()
    return LoadResult(capabilities, dict(system.settings), version_command, sources)


def _require_build_use(system: System, choice: AdapterChoice, capabilities: AdapterCapabilities) -> None:
    """Raises `UsageError` if the nodes would be the same without `--build`."""
    if not choice.build or (capabilities.repository and not choice.source):
        return
    name = "source" if choice.source and choice.build.startswith("git:") else "build"
    topology = capabilities.describe_topology(generate_node_names(choice.settings.get("node_count") or TRIAL_NODES))
    if not build_use.is_attribute_used(system, name, topology):
        raise UsageError(
            f"the adapter {capabilities.name} has no build {choice.build!r}: it never reads self.{name} in `prepare`,"
            " `command` or `environment`"
        )


def _choose_varied_options(system: System, selected_adapter: AdapterChoice) -> tuple[str, ...]:
    """Returns this run's values of the randomized settings, as NAME=VALUE strings.

    The values are derived from the seed, unless `selected_adapter` already specifies them.
    """
    if selected_adapter.varied_options is not None:
        return selected_adapter.varied_options
    varied = _read_optional_declarations(system)["varied"]
    return choose_random_setting_values(
        varied, selected_adapter.settings["seed"], extract_option_names(selected_adapter.options)
    )


def _list_source_files(adapter_file: Path) -> list[str]:
    """Returns the adapter's file, and the user's modules that it has imported from the same folder."""
    files = {str(adapter_file)}
    # Thousands of modules are loaded, and comparing strings is much faster than comparing paths.
    prefix = f"{adapter_file.parent}/".replace("//", "/")
    for name, module in list(sys.modules.items()):
        file = str(getattr(module, "__file__", None) or "")
        if file.startswith(prefix) and "/site-packages/" not in file and name.partition(".")[0] != "splitbrain":
            files.add(str(Path(file)))
    return sorted(files)


def main() -> int:
    """Loads and prepares the adapter in a thread, so that an adapter that hangs can be reported."""
    faulthandler.enable()  # If a native library crashes, the user then sees the stacks of all threads.
    die_with_parent(os.getppid())
    output = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)  # Anything that the adapter prints goes to standard error, so that it cannot corrupt the result.
    choice, environment, folder = msgspec.msgpack.decode(sys.stdin.buffer.read())
    replace_environment(environment, folder)
    selected_adapter = msgspec.json.decode(choice, type=AdapterChoice)
    path = Path(selected_adapter.file)
    # The loading thread puts two items into this queue: None once the adapter is imported, and then the `LoadResult`.
    # If the thread fails, its last item is an error message.
    results: queue.Queue[LoadResult | str | None] = queue.Queue()
    exit_status = 0

    def load_and_report() -> None:
        nonlocal exit_status
        try:
            system = load_adapter(selected_adapter)
            results.put(None)
            if selected_adapter.build:
                build_use.watch_build_attributes()
            loaded = _apply_options_and_prepare(system, selected_adapter)
            _require_build_use(system, selected_adapter, loaded.capabilities)
            results.put(loaded)
        except UsageError as error:
            exit_status = EXIT_USAGE_ERROR
            results.put(str(error))
        except (AdapterError, ClientProgramError) as error:
            exit_status = EXIT_MAKE_ERROR if get_build_blame(error) else 0
            results.put(str(error))
        except (Exception, SystemExit) as error:  # noqa: BLE001 - Any exception of the adapter is reported.
            results.put(f"{path} could not be prepared: {format_error_with_location(error, path)}")

    thread = threading.Thread(target=load_and_report, daemon=True)
    thread.start()
    try:
        result = results.get(timeout=LOAD_TIMEOUT_SECONDS) or results.get(timeout=PREPARE_TIMEOUT_SECONDS)
    except queue.Empty:
        result = f"{path} takes too long to load or to prepare ({find_adapter_line_of_thread(thread.ident or 0, path)})"
    output.write(msgspec.json.encode(result, enc_hook=str))
    output.flush()
    os._exit(exit_status)  # A normal exit would wait for any threads that the adapter has started.

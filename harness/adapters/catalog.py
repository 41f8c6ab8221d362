"""Finds the adapter that the user chose with `--system`, and prepares it for a run.

The adapter either comes with Splitbrain or is in a user's file.
"""

from __future__ import annotations

import hashlib
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import msgspec

from splitbrain.harness.adapters.build_identity import BuildIdentity, identify_build, identify_builtin_store
from splitbrain.harness.adapters.builtin.builds import resolve_build
from splitbrain.harness.adapters.builtin.project import open_project_repository
from splitbrain.harness.adapters.declarations.consistency_levels import parse_consistency_model
from splitbrain.harness.adapters.declarations.settings import hide_secrets_in_settings
from splitbrain.harness.adapters.loader import (
    EXIT_MAKE_ERROR,
    EXIT_USAGE_ERROR,
    AdapterCapabilities,
    AdapterChoice,
    LoadResult,
    load_adapter_and_call_prepare,
)
from splitbrain.harness.adapters.loader_process import run_loader
from splitbrain.harness.adapters.preparation.command_files import find_files_in_start_commands
from splitbrain.harness.adapters.preparation.dependencies import (
    LogMessage,
    install_adapter_libraries,
    read_library_versions,
)
from splitbrain.harness.adapters.preparation.git_builds import BuiltSources, Repository, build_store_from_source
from splitbrain.harness.adapters.preparation.image import (
    ensure_adapter_image,
    look_up_image_id,
    parse_image_build_option,
    run_in_store_image,
)
from splitbrain.harness.adapters.preparation.sbin_path import add_sbin_to_path
from splitbrain.harness.adapters.shipped import ADAPTERS_FOLDER, SHIPPED_ADAPTERS
from splitbrain.harness.cluster import ClusterError, StartupError
from splitbrain.harness.compose.project_containers import Deployment
from splitbrain.harness.containers.images import Image
from splitbrain.harness.defaults import BUILTIN, DEFAULT_BUILD
from splitbrain.harness.topology import Topology
from splitbrain.harness.util.build_blame import BuildStage, blame_build
from splitbrain.harness.util.errors import UsageError, require_known_name
from splitbrain.harness.util.operating_system import explain_why_real_clusters_cannot_run
from splitbrain.harness.util.secrets.masking import mask_secrets, mask_secrets_in_data
from splitbrain.harness.util.secrets.references import hide_secrets_in_options, list_known_secrets

VERSION_TIMEOUT_SECONDS = 10.0


class PreparedAdapter(msgspec.Struct, frozen=True):
    """An adapter that is ready for a run: its libraries are installed, and its store has been built if necessary."""

    name: str
    """The value of `--system`."""
    choice: AdapterChoice
    capabilities: AdapterCapabilities
    version_command: list[str]
    digest: str
    """A hash of the adapter's file and of the modules that it imports from the same folder."""
    image: Image | None = None
    """The container image of the nodes, if they run in containers."""
    other_build: PreparedAdapter | None = None
    """The same adapter with a second build, to which an upgrade fault switches nodes."""
    deployment: Deployment | None = None
    """The containers of the adapter's Compose file, if it names one."""
    public_settings: dict[str, Any] = {}
    """The values of the declared settings, with references in place of secrets."""
    failed_probe: StartupError | None = None
    """Why the server could not be probed. That is the failure of the run, since the store may be the reason."""
    built_sources: BuiltSources | None = None
    """Keeps the revision in the cache for as long as a cluster may use it."""

    @property
    def metadata(self) -> dict[str, Any]:
        """The adapter's settings and the metadata from its `prepare` method, in the form that is saved with the run."""
        metadata = {}
        if self.public_settings:
            metadata["settings"] = self.public_settings
        return {**metadata, **mask_secrets_in_data(self.choice.settings.get("facts", {}))}

    def with_settings(self, **settings: Any) -> PreparedAdapter:
        """Returns a copy of this adapter with additional settings.

        An upgrade test has a second adapter (`other_build`) for the other version of the store. It gets the settings
        too.
        """
        choice = msgspec.structs.replace(self.choice, settings={**self.choice.settings, **settings})
        other_build = self.other_build.with_settings(**settings) if self.other_build else None
        return msgspec.structs.replace(self, choice=choice, other_build=other_build)

    def describe_system(self) -> dict[str, Any]:
        """Returns the adapter's name, digest, consistency model and store version, as they are saved in run.json."""
        description: dict[str, Any] = {
            "name": self.name,
            "adapter": self.capabilities.name,
            "digest": self.digest,
            "promises": self.capabilities.consistency_model,
            "version": next(iter(self._run_version_command().strip().splitlines()), ""),
        }
        if self.image:
            description["image"] = self.image.id
        if self.choice.library_versions:
            description["libraries"] = self.choice.library_versions
        return description

    def identify_build(self, build: str, version: str) -> BuildIdentity:
        """`build` is the value of `--build`, and `version` is that of `describe_system`."""
        facts = self.metadata
        if self.name == BUILTIN and not build.startswith("image:"):
            return identify_builtin_store(facts.get("revision") or "", dirty=bool(facts.get("dirty")))
        return identify_build(build, facts, " ".join(self._list_store_images()), mask_secrets(version))

    def _list_store_images(self) -> list[str]:
        """Returns the ids of the images that hold the store. One that only mounts the host's programs does not."""
        if self.deployment:
            services = (instance.service for instance in self.deployment.instances if instance.is_node)
            return sorted({self.deployment.images[service].image.id for service in services})
        return [self.image.id] if self.image and not self.image.folders else []

    def _run_version_command(self) -> str:
        """Returns the output of the store's version command, or "" if the command is missing or takes too long."""
        if not self.version_command:
            return ""
        if self.image and not self.image.folders:
            return run_in_store_image(self.image.id, tuple(self.version_command), VERSION_TIMEOUT_SECONDS)
        if shutil.which(self.version_command[0]) is None:
            return ""
        try:
            process = subprocess.run(
                self.version_command,
                capture_output=True,
                text=True,
                errors="replace",
                timeout=VERSION_TIMEOUT_SECONDS,
                env={**os.environ, **self.capabilities.environment},
                check=False,
            )
        except (OSError, subprocess.TimeoutExpired):
            return ""
        return process.stdout or process.stderr


def find_missing_programs(name: str) -> dict[str, str]:
    """Returns the programs and files that a shipped adapter needs, but that are not installed on this machine.

    The result maps each missing program or file to the Debian package that provides it.
    """
    add_sbin_to_path()
    required_packages = SHIPPED_ADAPTERS[name].required_packages
    return {program: package for program, package in required_packages.items() if not _is_installed(program)}


def _is_installed(program_or_path: str) -> bool:
    if Path(program_or_path).is_absolute():
        return Path(program_or_path).exists()
    return shutil.which(program_or_path) is not None


def find_adapter(adapter_name: str) -> AdapterChoice:
    """Parses the value of `--system`: NAME, NAME:ARGUMENT, FILE.py or FILE.py:Class.

    Raises `UsageError` if there is no such adapter.
    """
    name, _, argument = adapter_name.partition(":")
    shipped = SHIPPED_ADAPTERS.get(name)
    if shipped and bool(shipped.argument_name) == bool(argument):
        settings = {"arguments": _split_command(argument)}
        return AdapterChoice(str(ADAPTERS_FOLDER / shipped.file), shipped.class_name, settings=settings)
    if shipped and shipped.argument_name:
        raise UsageError(f"--system {name} needs the command that starts a node: {name}:{shipped.argument_name}")
    file, class_name = adapter_name, ""
    if ".py:" in adapter_name:
        file, _, class_name = adapter_name.partition(":")
    if not file.endswith(".py"):
        if Path(f"{file}.py").is_file():
            raise UsageError(f"unknown system {adapter_name!r}; did you mean {file}.py?")
        require_known_name("system", adapter_name, [*SHIPPED_ADAPTERS, "the path of an adapter, which ends in .py"])
    if not Path(file).is_file():
        raise UsageError(
            f"there is no adapter {file}: a Python file is expected, or one of {', '.join(SHIPPED_ADAPTERS)}"
        )
    return AdapterChoice(str(Path(file).resolve()), class_name)


def _split_command(command: str) -> list[str]:
    """Splits a command line as a shell would. Raises `UsageError` if a quotation mark is not closed."""
    try:
        return shlex.split(command)
    except ValueError as error:
        raise UsageError(f"{command!r} is not a command: {error}") from error


class CodeUnderTest(msgspec.Struct, frozen=True):
    digest: str
    custom_faults: tuple[str, ...] = ()
    is_reused: bool = False
    """Whether the build has inherited files from another revision."""
    outputs_digest: str = ""
    """Is the same for revisions with identical `build_outputs`, and empty if the adapter names none."""


def inspect_code_under_test(
    adapter_name: str,
    build: str,
    cluster: str,
    print_message: LogMessage,
    options: tuple[str, ...] = (),
    *,
    clean: bool = False,
) -> CodeUnderTest:
    """Loads the adapter, builds its store and hashes both. Raises the same errors as `find_and_set_up_adapter`.

    For the built-in store, the hash covers the node's modules. For other stores, it covers the adapter, the modules
    that the adapter imports, and the store's programs or image.

    With `clean`, a revision inherits no files even if the adapter reuses builds, and later runs get that build.
    """
    if adapter_name == BUILTIN:
        return CodeUnderTest(str(resolve_build(build, cluster).facts["digest"]))
    image_name = parse_image_build_option(build, cluster)
    image_id = look_up_image_id(image_name) if image_name else ""
    choice = _choose_adapter(adapter_name, build, {"cluster": cluster, "seed": 1}, options, varied_options=())
    choice, loaded, built = _load_and_build(
        adapter_name, choice, print_message, is_image_build=bool(image_id), clean=clean
    )
    is_reused = built is not None and built.is_reused
    outputs_digest = built.outputs_digest if built else ""
    custom_faults = tuple(loaded.capabilities.custom_faults)
    if loaded.capabilities.compose:
        from splitbrain.harness.adapters.preparation.compose_services import load_compose_file_and_build_images

        _, deployment = load_compose_file_and_build_images(choice, loaded.capabilities, image_name, print_message)
        digest = _hash_files(loaded.sources, deployment.compute_digest())
        return CodeUnderTest(digest, custom_faults, is_reused, outputs_digest)
    if image_id:
        return CodeUnderTest(_hash_files(loaded.sources, image_id), custom_faults)
    # The hash of the store's sources has the form "TRACKED+UNTRACKED". Use only the first part, which covers the files
    # that git tracks. Otherwise, a log file written into the store's repository would look like a code change.
    tracked_digest = str(loaded.settings.get("facts", {}).get("digest", "")).partition("+")[0]
    choice = msgspec.structs.replace(choice, settings={"run": "digest", "workloads": [], **loaded.settings})
    files = [*loaded.sources, *find_files_in_start_commands(choice, loaded.capabilities)]
    return CodeUnderTest(_hash_files(files, tracked_digest), custom_faults, is_reused, outputs_digest)


def find_and_set_up_adapter(
    adapter_name: str,
    build: str,
    settings: dict[str, Any],
    print_message: LogMessage,
    options: tuple[str, ...] = (),
    varied_options: tuple[str, ...] | None = (),
    role_counts: Mapping[str, int] | None = None,
) -> PreparedAdapter:
    """Finds an adapter, installs its libraries, and calls its `prepare` method.

    - `options` holds the user's `--set` options, as NAME=VALUE strings.
    - `varied_options` holds NAME=VALUE strings for the settings that the adapter lets the harness choose at random. If
      it is None, the values are chosen here, using the run's random seed.
    - `role_counts` holds the number of nodes of each kind, from `--nodes ROLE=COUNT`.

    Raises `UsageError` for an unknown adapter, build or setting, and `ClusterError` if the adapter fails.
    """
    image_name = None if adapter_name == BUILTIN else parse_image_build_option(build, settings["cluster"])
    choice = _choose_adapter(adapter_name, build, settings, options, varied_options)
    choice = msgspec.structs.replace(choice, role_counts=dict(role_counts or {}))
    choice, loaded, built = _load_and_build(adapter_name, choice, print_message, is_image_build=bool(image_name))
    choice = msgspec.structs.replace(choice, settings=loaded.settings)
    public_settings = hide_secrets_in_settings(
        loaded.capabilities.settings, choice.options, loaded.capabilities.settings_with_choices
    )
    choice = msgspec.structs.replace(choice, options=hide_secrets_in_options(choice.options))  # restores choices
    consistency_model = parse_consistency_model(loaded.capabilities.consistency_model)
    capabilities = msgspec.structs.replace(loaded.capabilities, consistency_model=consistency_model)
    if capabilities.compose:
        from splitbrain.harness.adapters.preparation.compose_services import load_compose_file_and_build_images

        capabilities, deployment = load_compose_file_and_build_images(choice, capabilities, image_name, print_message)
        digest = _hash_files(loaded.sources, deployment.compute_digest())
        topology = Topology(capabilities.roles)
        client_image = deployment.images[deployment.find_node(topology.client_nodes[0]).service].image
        adapter = PreparedAdapter(
            adapter_name,
            choice,
            capabilities,
            loaded.version_command,
            digest,
            client_image,
            deployment=deployment,
            public_settings=public_settings,
            built_sources=built,
        )
        return adapter.with_settings(cluster="docker", node_count=len(topology.node_ids))
    image = None
    if settings["cluster"] == "docker":
        image = ensure_adapter_image(choice, capabilities, image_name, print_message)
    return PreparedAdapter(
        adapter_name,
        choice,
        capabilities,
        loaded.version_command,
        _hash_files(loaded.sources),
        image,
        public_settings=public_settings,
        built_sources=built,
    )


def _hash_files(files: Iterable[str], extra_text: str = "") -> str:
    digest = hashlib.sha256()
    for file in files:
        with Path(file).open("rb") as stream:
            while chunk := stream.read(1 << 20):
                digest.update(chunk)
    digest.update(extra_text.encode())
    return digest.hexdigest()[:12]


def _choose_adapter(
    adapter_name: str,
    build: str,
    settings: dict[str, Any],
    options: tuple[str, ...],
    varied_options: tuple[str, ...] | None,
) -> AdapterChoice:
    choice = find_adapter(adapter_name)
    return msgspec.structs.replace(
        choice,
        build=build,
        settings={**choice.settings, **settings},
        options=hide_secrets_in_options(options),
        varied_options=varied_options,
    )


def _load_and_build(
    adapter_name: str, choice: AdapterChoice, print_message: LogMessage, *, is_image_build: bool, clean: bool = False
) -> tuple[AdapterChoice, LoadResult, BuiltSources | None]:
    """Loads an adapter, installs its libraries and builds its store.

    The returned `AdapterChoice` also names the folders of the libraries and of the built sources.
    """
    if adapter_name == BUILTIN:
        # Other adapters are loaded in a subprocess. The built-in adapter is trusted, so it may run in this process.
        return choice, load_adapter_and_call_prepare(choice), None
    if explanation := explain_why_real_clusters_cannot_run():
        raise ClusterError(explanation)
    add_sbin_to_path()
    # `build` tells the adapter which version of the store to start. It is empty for the default version. It is also
    # empty for a container image, because the harness starts the image itself.
    build = "" if is_image_build or choice.build == DEFAULT_BUILD else choice.build
    choice = _provide_libraries(msgspec.structs.replace(choice, build=build), print_message)
    loaded = _load_in_subprocess(choice)
    if not loaded.capabilities.repository:
        return choice, loaded, None
    repository = _open_repository(loaded.capabilities, adapter_name)
    make = () if is_image_build else loaded.capabilities.make
    reuse = loaded.capabilities.reuses_builds
    outputs = () if is_image_build else loaded.capabilities.build_outputs
    built = build_store_from_source(repository, build, make, print_message, reuse=reuse, clean=clean, outputs=outputs)
    choice = msgspec.structs.replace(choice, source=str(built.folder))
    loaded = _load_in_subprocess(choice)
    loaded.settings["facts"] = {**built.metadata, **loaded.settings.get("facts", {})}
    return choice, loaded, built


def _provide_libraries(choice: AdapterChoice, print_message: LogMessage) -> AdapterChoice:
    folder = install_adapter_libraries(Path(choice.file), print_message)
    versions = read_library_versions(Path(choice.file), folder)
    return msgspec.structs.replace(choice, libraries=folder, library_versions=versions)


def _open_repository(capabilities: AdapterCapabilities, adapter_name: str) -> Repository:
    """Returns the repository that an adapter declares. Raises `UsageError` if the folder does not exist."""
    folder = capabilities.repository
    if not Path(folder).is_dir():
        raise UsageError(f"`repository` of the adapter {adapter_name} is {folder}, and there is no such folder")
    return Repository(Path(folder), f"the store of {adapter_name}")


def find_store_repository(
    adapter_name: str, cluster: str, options: tuple[str, ...], print_message: LogMessage
) -> Repository | None:
    """Returns None if the adapter declares none. Builds nothing."""
    if adapter_name == BUILTIN:
        return open_project_repository()
    choice = _choose_adapter(adapter_name, "", {"cluster": cluster, "seed": 1}, options, varied_options=())
    capabilities = _load_in_subprocess(_provide_libraries(choice, print_message)).capabilities
    return _open_repository(capabilities, adapter_name) if capabilities.repository else None


def _load_in_subprocess(choice: AdapterChoice) -> LoadResult:
    """Loads and prepares an adapter in a subprocess, so that its code and libraries never run in the harness."""
    status, output, errors = run_loader(choice, captures_errors=bool(list_known_secrets()))
    if errors:
        sys.stderr.write(mask_secrets(errors.decode(errors="replace")))
    if status not in {0, EXIT_USAGE_ERROR, EXIT_MAKE_ERROR} or not output:
        raise ClusterError(f"the adapter {choice.file} ended the process that loads it (exit {status})")
    result = msgspec.json.decode(output, type=LoadResult | str)
    if isinstance(result, LoadResult):
        return result
    if status == EXIT_USAGE_ERROR:
        raise UsageError(mask_secrets(result))
    error = ClusterError(mask_secrets(result))
    raise blame_build(error, BuildStage.MAKE) if status == EXIT_MAKE_ERROR else error

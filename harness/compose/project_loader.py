"""Reads the files of a Compose project, and selects the services that take part in a test."""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from splitbrain.harness.compose.docker_compose_cli import (
    ComposeSource,
    list_profiles,
    read_compose_env_variable,
    resolve_compose_file,
)
from splitbrain.harness.compose.fixed_addresses import MountedFileSearch
from splitbrain.harness.compose.project_model import FileDefinition, Project, Service
from splitbrain.harness.compose.unsupported_keys import find_unsupported_keys
from splitbrain.harness.util.errors import UsageError, require_known_name


class LoadedProject(msgspec.Struct, frozen=True):
    source: ComposeSource
    project: Project
    notes: list[str]
    errors_by_service: dict[str, list[str]]

    def require_supported(self) -> None:
        """Raises `UsageError` if any service uses Compose settings that Splitbrain does not support."""
        if not self.errors_by_service:
            return
        lines = [f"{self.source.label} cannot be tested as it is:"]
        for name, errors in self.errors_by_service.items():
            lines += [f"  {name}: {error}" for error in errors]
        lines.append(
            f"Change that in a second file, as in compose = Compose({self.source.label!r}, 'test.yaml'), or leave the"
            f" services out: Compose({self.source.label!r}, skip={list(self.errors_by_service)})"
        )
        raise UsageError("\n".join(lines))


def load_project(source: ComposeSource, skipped: Collection[str] = ()) -> LoadedProject:
    """Loads a Compose project, leaving out the services in `skipped`.

    Raises `UsageError` if the project is invalid, and `ClusterError` if Docker Compose is not installed.
    """
    resolved = resolve_compose_file(source)
    try:
        project = msgspec.convert(resolved.document, Project, strict=False)
    except msgspec.ValidationError as error:
        raise UsageError(f"{source.label} has a value that Splitbrain does not understand: {error}") from error
    notes = [*resolved.warnings, *_describe_disabled_profiles(source, project)]
    for name in skipped:
        require_known_name(f"service of {source.label} in `skip`:", name, project.services)
    services = {name: service for name, service in project.services.items() if name not in skipped}
    if unscaled := [name for name, service in services.items() if service.replica_count == 0]:
        notes.append(f"left out, because they have no replicas: {', '.join(unscaled)}")
    services = {name: service for name, service in services.items() if name not in unscaled}
    if not services:
        raise UsageError("; ".join([f"{source.label} has no service to start", *notes]))
    project = msgspec.structs.replace(project, services=_drop_missing_dependencies(services))
    unsupported = find_unsupported_keys(resolved.document, project)
    project = msgspec.structs.replace(
        project,
        configs=_read_variables(source, project.configs),
        secrets=_read_variables(source, project.secrets),
    )
    search = MountedFileSearch(project, source.files)
    notes += [*unsupported.notes, *search.notes]
    errors_by_service = dict(unsupported.errors_by_service)
    for name, errors in search.errors_by_service.items():
        errors_by_service.setdefault(name, []).extend(errors)
    return LoadedProject(source, project, notes, errors_by_service)


def _describe_disabled_profiles(source: ComposeSource, project: Project) -> list[str]:
    all_profiles = list_profiles(source)
    for profile in source.profiles:
        require_known_name(f"profile of {source.label}:", profile, all_profiles)
    enabled = {profile for service in project.services.values() for profile in service.profiles}
    if disabled := sorted(set(all_profiles) - enabled):
        return [f"the services of these profiles are not started: {', '.join(disabled)}"]
    return []


def _drop_missing_dependencies(services: dict[str, Service]) -> dict[str, Service]:
    """Returns the services without their `depends_on` entries for services that are not part of the test."""
    remaining = {}
    for name, service in services.items():
        for source in service.volumes_from:
            owner = source.partition(":")[0]
            if owner not in services and owner != "container":
                raise UsageError(f"{name} uses the volumes of {owner}, so {owner} cannot be left out")
        depends_on = {other: dependency for other, dependency in service.depends_on.items() if other in services}
        remaining[name] = msgspec.structs.replace(service, depends_on=depends_on)
    return remaining


def _read_variables(source: ComposeSource, definitions: dict[str, FileDefinition]) -> dict[str, FileDefinition]:
    """Fills in the content of each config or secret that takes its value from an environment variable."""
    completed = dict(definitions)
    for name, definition in definitions.items():
        if definition.environment:
            content = read_compose_env_variable(source, definition.environment)
            if content is None:
                raise UsageError(f"{name} in {source.label} needs the variable {definition.environment}: set it")
            completed[name] = msgspec.structs.replace(definition, content=content)
    return completed

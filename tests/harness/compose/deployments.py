"""Builds deployments from services in the form that `docker compose config` prints, without Compose or Docker."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

import msgspec

from splitbrain.harness.compose.project_containers import Deployment, Instance
from splitbrain.harness.compose.project_model import Project
from splitbrain.harness.compose.service_images import ImageDefaults, ServiceImage
from splitbrain.harness.containers.images import Image


def make_project(services: Mapping[str, Any], **other_keys: Any) -> Project:
    return msgspec.convert({"name": "shop", "services": services, **other_keys}, Project, strict=False)


def make_deployment(
    services: Mapping[str, Any],
    one_shots: Collection[str] = (),
    image: ImageDefaults | None = None,
    **other_keys: Any,
) -> Deployment:
    project = make_project(services, **other_keys)
    instances = [
        Instance(name if service.replica_count == 1 else f"{name}{replica}", name, replica, name not in one_shots)
        for name, service in project.services.items()
        for replica in range(1, service.replica_count + 1)
    ]
    images = dict.fromkeys(services, ServiceImage(Image("sha256:1d", "store"), image or ImageDefaults()))
    return Deployment(project, images, tuple(instances))


def bind(source: object, target: str, *, read_only: bool = False) -> dict[str, Any]:
    return {"type": "bind", "source": str(source), "target": target, "read_only": read_only}


def volume(source: str, target: str, *, read_only: bool = False) -> dict[str, Any]:
    return {"type": "volume", "source": source, "target": target, "read_only": read_only}


def depends_on(**conditions: str) -> dict[str, Any]:
    return {"depends_on": {name: {"condition": f"service_{condition}"} for name, condition in conditions.items()}}

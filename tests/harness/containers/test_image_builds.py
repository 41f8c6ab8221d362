"""Tests which builder gets a user's Dockerfile, and that a build ends at its time limit."""

import os
import time
from contextlib import closing
from types import SimpleNamespace

import pytest

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.containers import image_builds
from splitbrain.harness.containers.docker_engine import connect_to_engine
from splitbrain.harness.containers.node_image import PROJECT_ROOT, ensure_node_image

ENGINE = SimpleNamespace(version=dict)


def install_docker(folder, monkeypatch, script):
    (command := folder / "docker").write_text(f"#!/bin/sh\n{script}\n")
    command.chmod(0o755)
    monkeypatch.setenv("PATH", f"{folder}:{os.environ['PATH']}")


def test_buildkit_builds_if_buildx_is_there(tmp_path, monkeypatch):
    install_docker(tmp_path, monkeypatch, f'echo "$BUILDX_NO_DEFAULT_ATTESTATIONS $*" > {tmp_path}/call')
    image_builds.build_dockerfile(ENGINE, "built:1", tmp_path / "Dockerfile")
    assert (tmp_path / "call").read_text().startswith("1 build --build-arg BUILDKIT_CACHE_MOUNT_NS=built:1")


@pytest.mark.parametrize(
    "line, refusal",
    [
        ("RUN <<EOF", "a here-document"),
        ("run cat > /a \\\n <<-'END'", "a here-document"),
        ("ARG TARGETARCH", "a variable of the platform"),
        ("FROM --platform=$BUILDPLATFORM scratch", "a variable of the platform"),
        ("COPY --chown=1 --chmod=755 a /", "an option such as --mount or --chmod"),
        ("COPY --chown=1 a /", None),
        ("ARG TARGETARCH=amd64", None),
        ("RUN echo $((1 << 4)) 'cout <<x'", None),
        ("# RUN <<EOF", None),
    ],
)
def test_legacy_builder_gets_only_what_it_understands(tmp_path, monkeypatch, line, refusal):
    install_docker(tmp_path, monkeypatch, "exit 1")
    built = []
    monkeypatch.setattr(image_builds, "build_image", lambda _, tag, **__: built.append(tag))
    (dockerfile := tmp_path / "Dockerfile").write_text(f"FROM scratch\n{line}\n")
    if refusal:
        with pytest.raises(ClusterError, match=f"has {refusal}, and so needs BuildKit"):
            image_builds.build_dockerfile(ENGINE, "built:1", dockerfile)
    else:
        image_builds.build_dockerfile(ENGINE, "built:1", dockerfile)
    assert bool(built) != bool(refusal)


@pytest.mark.docker
@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("step", ["pass", "print(1, flush=True)"])
def test_build_that_hangs_is_ended(tmp_path, monkeypatch, step):
    with closing(connect_to_engine()) as engine:
        base = ensure_node_image(PROJECT_ROOT, print, engine)
        script = f"import time\\nfor _ in range(1000): time.sleep(0.5); {step} # {tmp_path.name}"
        (dockerfile := tmp_path / "Dockerfile").write_text(f'FROM {base}\nRUN ["python3", "-c", "{script}"]\n')
        monkeypatch.setenv("SPLITBRAIN_BUILD_MINUTES", "0.1")
        with pytest.raises(ClusterError, match=r"could not be built: .* was stopped after 6 s"):
            image_builds.build_dockerfile(engine, "splitbrain-built:hangs", dockerfile)
        deadline = time.monotonic() + 60
        while any(tmp_path.name in each["Command"] for each in engine.api.containers(trunc=False)):
            assert time.monotonic() < deadline
            time.sleep(0.2)

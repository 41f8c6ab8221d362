# The image in which Splitbrain runs on macOS and Windows; see docs/mac-and-windows.md.
#
# It has a Docker engine of its own, because Splitbrain must be on the same machine as the bridge of the containers that
# it tests. The build context is the root of this repository.

# The base must be Debian 13 or newer: earlier releases have no package of Compose v2.
ARG BASE=debian:trixie-slim
FROM ${BASE}

ARG DEBIAN_MIRROR=http://deb.debian.org/debian
ARG DEBIAN_SECURITY_MIRROR=http://deb.debian.org/debian-security
RUN . /etc/os-release \
    && rm -f /etc/apt/sources.list.d/debian.sources \
    && printf 'deb %s %s main\n' "$DEBIAN_MIRROR" "$VERSION_CODENAME" \
        "$DEBIAN_SECURITY_MIRROR" "$VERSION_CODENAME-security" > /etc/apt/sources.list \
    && apt-get update \
    && DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
        binutils ca-certificates curl docker-buildx docker-cli docker-compose docker.io elfutils git golang-go \
        procps python3-venv \
    && apt-get clean

ENV LANG=C.UTF-8 PATH=/opt/splitbrain/bin:$PATH

# The index is also needed at run time, for the libraries of adapters and of the built-in store's image.
ARG PIP_INDEX_URL=https://pypi.org/simple
COPY requirements/run.lock /tmp/
RUN python3 -m venv /opt/splitbrain \
    && pip config --global set global.index-url "$PIP_INDEX_URL" \
    && pip install --no-cache-dir --no-deps --require-hashes --requirement /tmp/run.lock \
    && rm /tmp/run.lock

# - The links in packaging/splitbrain/ are made again, because Git on Windows checks them out as text files.
# - The volume for results hides the clone's sample run. A new volume starts with this copy, so git does not miss it.
# - Files that the host shares may appear to belong to another user, and git would refuse to read such a repository.
COPY . /tmp/source
RUN cd /tmp/source \
    && for folder in checker docker harness raftnode requirements workloads; do \
        ln --symbolic --force --no-dereference "../../$folder" "packaging/splitbrain/$folder" || exit; \
    done \
    && pip install --no-cache-dir --no-deps . \
    && cp .devcontainer/entrypoint.sh /usr/local/bin/ \
    && mkdir /work && cp --recursive results /work/ \
    && git config --system safe.directory '*' \
    && rm --recursive /tmp/source

WORKDIR /work
ENTRYPOINT ["sh", "/usr/local/bin/entrypoint.sh"]
CMD ["sleep", "infinity"]

# The image of a Splitbrain node; docker/README.md says how it is built and used.
#
# The build context is this repository, or a smaller one from harness/containers/node_image.py. That one has raftnode/,
# the lock file, and the installed libraries in libraries/, so it also works for a base image without pip.

ARG BASE=python:3.11-slim-bookworm
FROM ${BASE}

ENV LANG=C.UTF-8 PYTHONPATH=/splitbrain/libraries:/splitbrain

# A pattern that matches nothing is not an error, so this line works with and without libraries/.
COPY requirements/run.lock librarie[s] /splitbrain/libraries/
RUN test -d /splitbrain/libraries/msgspec || { \
        awk '/^[a-z]/ { wanted = /^(crc32c|httptools|msgspec|uvloop)==/ } wanted' /splitbrain/libraries/run.lock > /tmp/node.lock \
        && python3 -m pip install --no-cache-dir --no-deps --target /splitbrain/libraries -r /tmp/node.lock; }

COPY raftnode /splitbrain/raftnode

# Starting the node once checks that every library loads, and caches bytecode so that nodes start faster.
RUN python3 -m raftnode --formats

# A node needs no privileges and writes only here, so the root may be read-only. A new volume inherits this owner.
RUN mkdir /data && chown 10001:10001 /data
USER 10001:10001
VOLUME /data
WORKDIR /splitbrain
ENTRYPOINT ["python3", "-m", "raftnode"]

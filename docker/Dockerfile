# The image of a Splitbrain node; docker/README.md says how it is built and used.
#
# The build context is this repository, or a small one that harness/containers/node_image.py makes: raftnode/, the lock of the
# libraries, and libraries/ with those already installed, for a base without pip.

ARG BASE=python:3.11-slim-bookworm
FROM ${BASE}

ENV LANG=C.UTF-8 PYTHONPATH=/splitbrain/libraries:/splitbrain

# A pattern that matches nothing is no error: the same line serves with and without libraries/.
COPY requirements/run.lock librarie[s] /splitbrain/libraries/
RUN test -d /splitbrain/libraries/msgspec || { \
        awk '/^[a-z]/ { wanted = /^(crc32c|httptools|msgspec|uvloop)==/ } wanted' /splitbrain/libraries/run.lock > /tmp/node.lock \
        && python3 -m pip install --no-cache-dir --no-deps --target /splitbrain/libraries -r /tmp/node.lock; }

COPY raftnode /splitbrain/raftnode

# One start proves that every library loads on this base, and leaves compiled modules behind: nodes start faster.
RUN python3 -m raftnode --formats

# A node needs no rights, and writes nowhere but here; the root may be read-only. A new volume takes this owner over.
RUN mkdir /data && chown 10001:10001 /data
USER 10001:10001
VOLUME /data
WORKDIR /splitbrain
ENTRYPOINT ["python3", "-m", "raftnode"]

"""Control of a run's network through a helper container, for a harness that may use Docker but is not root.

The container has the host's network and processes, and the few capabilities that cuts and probes need. It ends with its
standard input, and so with this process. The other end is `harness/net/netns/sidecar.py`.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from requests.exceptions import RequestException

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.container_node import STREAM_STDOUT, attach_to_container, read_stream_frames
from splitbrain.harness.containers.docker_engine import (
    NAME_PREFIX,
    Engine,
    format_engine_error,
    labels_for_run,
    remove_container,
)
from splitbrain.harness.net.remote_network import RemoteNetwork
from splitbrain.harness.process.rpc_client import RpcClient
from splitbrain.harness.process.rpc_server import RpcCall, RpcReply, decode_line, encode_line
from splitbrain.harness.util.errors import HostError

PACKAGE = Path(__file__).resolve().parents[1]
CAPABILITIES = ["NET_ADMIN", "NET_RAW", "SYS_ADMIN", "SYS_PTRACE"]


class SidecarNetwork(RemoteNetwork):
    """See `HostNetwork`."""

    def __init__(
        self,
        engine: Engine,
        image: str,
        run: str,
        interface: str,
        addresses: Sequence[str],
        broken: Callable[[BaseException], None],
    ) -> None:
        """Starts the helper, from the image of a node: it holds a Python and msgspec.

        `broken` hears if it ends later, before it was closed: what is cut then may stay cut, through no fault of the nodes.
        Raises `HostError`, in the words of whoever refused.
        """
        super().__init__(RpcClient("the helper container", self._send))
        self._broken, self._engine = broken, engine
        self._id = ""
        self._sending = threading.Lock()
        self._channel = open(os.devnull, "wb")  # noqa: SIM115 - replaced by the attached one
        try:
            self._start(image, run, [f"{NAME_PREFIX}{run}", interface, *addresses])
            self.mechanism = f"{self.rpc.await_reply(self.rpc.startup_reply)}, by a helper container"
        except RequestException as error:
            self.close()
            raise HostError(f"no helper container could be started: {format_engine_error(error)}") from error
        except HostError:
            self.close()
            raise

    def _start(self, image: str, run: str, arguments: list[str]) -> None:
        api = self._engine.api
        made = api.create_container(
            image=image,
            entrypoint=["python3", "-m", "splitbrain.harness.net.netns.sidecar"],
            command=arguments,
            name=f"{NAME_PREFIX}{run}-helper",
            labels=labels_for_run(run),
            user="0:0",
            stdin_open=True,
            environment={"PYTHONPATH": "/splitbrain/libraries:/splitbrain/beside"},
            host_config=api.create_host_config(
                network_mode="host",
                pid_mode="host",
                userns_mode="host",
                cap_drop=["ALL"],
                cap_add=CAPABILITIES,
                security_opt=["apparmor=unconfined", "label=disable"],
                binds={str(PACKAGE): {"bind": "/splitbrain/beside/splitbrain/harness", "mode": "ro"}},
                log_config={"type": "none"},
            ),
        )
        self._id = made["Id"]
        channel = attach_to_container(self._engine, self._id, stdin=True)
        threading.Thread(target=self._read, args=(os.dup(channel),), name="network-helper", daemon=True).start()
        self._channel.close()
        self._channel = open(channel, "wb")  # noqa: SIM115 - closed with the helper
        api.start(self._id)

    def _read(self, printed: int) -> None:
        """Hands on answers until the helper ends; then whoever waits, or asks later, is told so."""
        said, rest = "it wrote nothing", b""
        for kind, content in read_stream_frames(printed):
            if kind != STREAM_STDOUT:
                said = content.decode(errors="replace").strip().splitlines()[-1]
                continue
            *lines, rest = (rest + content).split(b"\n")
            for line in lines:
                self.rpc.deliver_reply(decode_line(line, RpcReply))
        words = f"the helper container has ended: {said}"
        if self.mechanism and self._id:  # it had begun, and nobody has closed it
            self._broken(ClusterError(words))
        self.rpc.fail_all_calls(words)

    def _send(self, call: RpcCall) -> None:
        with self._sending:
            self._channel.write(encode_line(call))
            self._channel.flush()

    def close(self) -> None:
        """Ends the helper, and what it had under control. May be called twice."""
        if self._id:
            container_id, self._id = self._id, ""
            try:
                remove_container(self._engine, container_id)
            except RequestException as error:
                raise HostError(f"the helper container could not be removed: {format_engine_error(error)}") from error
            finally:
                with suppress(OSError):  # it did not read all
                    self._channel.close()

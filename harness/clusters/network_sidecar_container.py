"""Controls a run's Docker network through a sidecar container, when the harness has Docker access but is not root.

The sidecar shares the host's network and PID namespaces, and has only the capabilities that partitions and probes need.
It exits when its stdin closes, so it ends with the harness. It runs `harness/net/netns/bridge_control_server.py`.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from splitbrain.harness.cluster import ClusterError
from splitbrain.harness.clusters.container_stdio import STREAM_STDOUT, attach_to_container, read_stream_frames
from splitbrain.harness.containers import sdk
from splitbrain.harness.containers.docker_engine import (
    NAME_PREFIX,
    Engine,
    format_engine_error,
    make_docker_labels_for_run,
    remove_container,
)
from splitbrain.harness.net.network_rpc_client import RemoteNetwork
from splitbrain.harness.process.rpc_client import RpcClient
from splitbrain.harness.process.rpc_server import RpcCall, RpcReply, decode_line, encode_message_as_line
from splitbrain.harness.util.errors import HostError

HARNESS_FOLDER = Path(__file__).resolve().parents[1]
SIDECAR_CAPABILITIES = ["NET_ADMIN", "NET_RAW", "SYS_ADMIN", "SYS_PTRACE"]


class SidecarNetwork(RemoteNetwork):
    """Forwards network calls to a `BridgeNetwork` that runs in the sidecar container."""

    def __init__(
        self,
        engine: Engine,
        image: str,
        run_id: str,
        bridge_interface: str,
        client_addresses: Sequence[str],
        on_error: Callable[[BaseException], None],
    ) -> None:
        """Starts the sidecar from `image`, which must contain Python and msgspec.

        `on_error` is called if the sidecar exits before `close`. Partitions can then no longer be healed, and the nodes
        must not be blamed for that.

        Raises `HostError` if the container does not start.
        """
        super().__init__(RpcClient("the helper container", self._send_call))
        self._engine = engine
        self._on_error = on_error
        self._container_id: str | None = None
        self._send_lock = threading.Lock()
        self._stdin = open(os.devnull, "wb")  # noqa: SIM115 - The sidecar's stdin replaces this placeholder.
        try:
            self._start_sidecar(image, run_id, [f"{NAME_PREFIX}{run_id}", bridge_interface, *client_addresses])
            self.mechanism = f"{self.rpc.await_reply(self.rpc.startup_reply)}, by a helper container"
        except sdk.RequestException as error:
            self.close()
            raise HostError(f"no helper container could be started: {format_engine_error(error)}") from error
        except HostError:
            self.close()
            raise

    def _start_sidecar(self, image: str, run_id: str, arguments: list[str]) -> None:
        api = self._engine.api
        container = api.create_container(
            image=image,
            entrypoint=["python3", "-m", "splitbrain.harness.net.netns.bridge_control_server"],
            command=arguments,
            name=f"{NAME_PREFIX}{run_id}-helper",
            labels=make_docker_labels_for_run(run_id),
            user="0:0",
            stdin_open=True,
            environment={"PYTHONPATH": "/splitbrain/libraries:/splitbrain/beside"},
            host_config=api.create_host_config(
                network_mode="host",
                pid_mode="host",
                userns_mode="host",
                cap_drop=["ALL"],
                cap_add=SIDECAR_CAPABILITIES,
                security_opt=["apparmor=unconfined", "label=disable"],
                binds={str(HARNESS_FOLDER): {"bind": "/splitbrain/beside/splitbrain/harness", "mode": "ro"}},
                log_config={"type": "none"},
            ),
        )
        container_id = self._container_id = str(container["Id"])
        stream_fd = attach_to_container(self._engine, container_id, stdin=True)
        threading.Thread(target=self._read_replies, args=(os.dup(stream_fd),), name="sidecar", daemon=True).start()
        self._stdin.close()
        self._stdin = open(stream_fd, "wb")  # noqa: SIM115 - The method `close` closes this file.
        api.start(container_id)

    def _read_replies(self, stream_fd: int) -> None:
        """Delivers RPC replies until the sidecar exits, and then fails all pending and future calls."""
        last_error_line = "it wrote nothing"
        partial_line = b""
        for stream, payload in read_stream_frames(stream_fd):
            if stream != STREAM_STDOUT:
                # Remember the last line of stderr. Docker may deliver a chunk that holds only a newline, so ignore
                # blank chunks.
                if error_lines := payload.decode(errors="replace").strip().splitlines():
                    last_error_line = error_lines[-1]
                continue
            *lines, partial_line = (partial_line + payload).split(b"\n")
            for line in lines:
                self.rpc.deliver_reply(decode_line(line, RpcReply))
        message = f"the helper container has ended: {last_error_line}"
        # The sidecar's exit is an error, unless `close` has caused it or the sidecar was still starting.
        if self.mechanism and self._container_id is not None:
            self._on_error(ClusterError(message))
        self.rpc.fail_all_calls(message)

    def _send_call(self, call: RpcCall) -> None:
        with self._send_lock:
            self._stdin.write(encode_message_as_line(call))
            self._stdin.flush()

    def close(self) -> None:
        """Removes the sidecar, which ends its partitions and delays. It is safe to call this method twice."""
        if self._container_id is None:
            return
        container_id, self._container_id = self._container_id, None
        try:
            remove_container(self._engine, container_id)
        except sdk.RequestException as error:
            raise HostError(f"the helper container could not be removed: {format_engine_error(error)}") from error
        finally:
            # Closing stdin flushes its buffer, which fails if the sidecar has exited without reading every call.
            with suppress(OSError):
                self._stdin.close()

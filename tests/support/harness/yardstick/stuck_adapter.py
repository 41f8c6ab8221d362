"""The adapter for the behaviours of server.py that leave a node or the cluster stuck during faults."""

from adapter import Yardstick

from splitbrain.systems import http_request


class Stuck(Yardstick):
    settings = {"promise": ("yes", "no", "none")}  # noqa: RUF012 - as in the manual
    recovery_timeout_seconds = 4

    @property
    def survives_minority_loss(self):
        return {"yes": True, "no": False, "none": None}[self.settings["promise"]]


class StuckWithState(Stuck):
    def local_state(self, node):
        return http_request(node, "POST", "/state", {}).json


class StuckWithUnreadableState(StuckWithState):
    def local_state(self, node):
        return http_request(node, "POST", "/state", {}).json if node.name != "n3" else None


class StuckWithMaintenance(Stuck):
    maintenance = ("compact",)

    def compact(self, node):
        return http_request(node, "POST", "/state", {}).json is not None

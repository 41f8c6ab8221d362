"""The cases of `finding_power.py`: planted bugs, known bugs in released stores, and the correct builds as controls."""

from __future__ import annotations

import re
from collections.abc import Sequence
from enum import StrEnum
from pathlib import Path

import msgspec

from benchmarks.releases import Origin, Release
from splitbrain.harness.diagnosis.findings import Finding
from splitbrain.raftnode.bugs import BUGS

BLACK_BOX_ADAPTER = str(Path(__file__).with_name("black_box_store.py"))


class Group(StrEnum):
    PLANTED = "planted"
    KNOWN = "known"


class Signature(msgspec.Struct, frozen=True):
    """Tells one bug from other violations. A finding has to meet every condition that is not None."""

    checks: frozenset[str] | None = None  # values of `Finding.check`
    evidence: str | None = None  # a regular expression that the finding's evidence contains
    not_evidence: str | None = None  # one that the evidence does not contain
    log: str | None = None  # one that the log of the finding's node contains, or any node's if the finding names none
    headline: str | None = None  # one that the finding's headline contains
    any_log: str | None = None  # one that the log of any node contains
    workloads: frozenset[str] | None = None

    def matches(self, finding: Finding, run_folder: Path) -> bool:
        if self.headline is not None and not re.search(self.headline, finding.headline or ""):
            return False
        if self.checks is not None and finding.check not in self.checks:
            return False
        if self.evidence is not None and not re.search(self.evidence, finding.evidence):
            return False
        if self.not_evidence is not None and re.search(self.not_evidence, finding.evidence):
            return False
        if self.workloads is not None and finding.subject not in self.workloads:
            return False
        for pattern, node in ((self.log, finding.node or "*"), (self.any_log, "*")):
            logs = run_folder.glob(f"nodes/{node}/*.log")
            if pattern is not None and not any(re.search(pattern, log.read_text(errors="replace")) for log in logs):
                return False
        return True


class Case(msgspec.Struct, frozen=True):
    name: str
    group: Group
    system: str  # as for `run --system`
    nodes: int
    signatures: tuple[Signature, ...]  # of its bug; a control has those of the bugs that it must not show
    is_control: bool = False
    release: Release | None = None
    build: str = "current"  # of the built-in store

    def is_bug(self, finding: Finding, run_folder: Path) -> bool:
        return any(signature.matches(finding, run_folder) for signature in self.signatures)


# A planted bug is the only difference from the correct build, so any violation shows it. The exception is a node that
# stops when a sync fails: every build does that, and is right to.
ANY_PLANTED_BUG = Signature(not_evidence="the disk failed: ")

# A node that was killed while it received a snapshot has a commit index beyond its log.
ETCD_10219 = Signature(checks=frozenset({"exit", "liveness", "log"}), log=r"state\.commit \d+ is out of range")
# A leader that hangs in a sync revokes the leases that its successor has renewed.
ETCD_15247 = Signature(checks=frozenset({"history"}), evidence=r"A renewal of .* found nothing")
# Only the member that serves a transaction notices that it reads a compacted revision. The others apply its updates.
ETCD_18667 = (
    Signature(checks=frozenset({"replicas"}), any_log=r"failed to apply request.* txn:<.*has been compacted"),
    Signature(headline=r"^Failed update took effect: .* transaction:old"),
)
# The two bugs that lose acknowledged writes leave no trace in a log. Only their controls show that the loss is theirs.
ETCD_14370 = Signature(checks=frozenset({"history"}), workloads=frozenset({"register", "append", "kv"}))
ZOOKEEPER_4643 = Signature(checks=frozenset({"history", "replicas"}))
ZOOKEEPER_4394 = Signature(
    evidence=r'syncWithLeader|"pif" is null', log=r"NullPointerException.*\n\s+at \S*Learner\.syncWithLeader"
)
# Without its key, NATS reads the encrypted metadata as JSON. Metadata that a power cut has emptied or zeroed is another
# failure. So is an empty or a wrong key: the fixed release still overwrites its key in place when a stream is updated.
NATS_4195 = Signature(log=r"Error unmarshalling stream metafile .*: invalid character '(?!\\x00)")
SEAWEEDFS_8800 = Signature(headline=r"^Condition ignored: .* put:if-absent")
MINIO_21526 = Signature(headline=r"^Condition ignored: .* put:if-version although the key was missing")
# An overwrite whose client disconnects removes the object. Any other loss would match, too.
MINIO_DISCONNECT = Signature(checks=frozenset({"history"}), headline=r"^Lost update")
MINIO = Release("minio-server", "2025.01.20", Origin.CONDA_FORGE)
ETCD_GRPC_ADAPTER = str(Path(__file__).parents[1] / "examples" / "etcd" / "etcd_grpc.py")
S3_ADAPTERS = Path(__file__).parents[1] / "examples" / "s3"
# MERGE updates a row that has changed since the snapshot. Only the control shows that an anomaly is due to that.
POSTGRESQL_MERGE = Signature(checks=frozenset({"history"}))


REACHABLE = "reachable"  # names the planted cases without the following
UNREACHABLE_BUGS = frozenset(
    {
        # These need a change of members, which the adapter lacks.
        *("joint-one-majority", "config-at-commit", "change-before-noop", "two-changes"),
        *("removed-leader-counts-itself", "learner-counted", "config-not-rolled-back"),
        # These need transfers of the leadership or transactions, which it lacks too.
        *("transfer-to-lagging", "timeout-now-of-the-past", "lease-survives-transfer"),
        *("bank-check-before-log", "txn-in-two-entries"),
        # These need a wiped disk, or nodes with different settings.
        *("wiped-node-votes", "follows-wiped-leader", "lease-by-own-timeout", "sessions-by-own-limit"),
    }
)


def planted_cases() -> list[Case]:
    control = Case("correct", Group.PLANTED, BLACK_BOX_ADAPTER, 3, (ANY_PLANTED_BUG,), is_control=True)
    names = [name for name, bug in BUGS.items() if not bug.workload]  # The adapter has only the basic operations.
    bugs = [msgspec.structs.replace(control, name=name, build=f"bug:{name}", is_control=False) for name in names]
    return [control, *bugs]


def known_cases(system: str, nodes: int, faulty: Release, fixed: Release, bugs: dict[str, Signature]) -> list[Case]:
    """Returns one case for each bug of the faulty release, and the fixed release as their control."""
    cases = [Case(name, Group.KNOWN, system, nodes, (signature,), release=faulty) for name, signature in bugs.items()]
    control = Case(fixed.name, Group.KNOWN, system, nodes, tuple(bugs.values()), is_control=True, release=fixed)
    return [*cases, control]


CASES = (
    *planted_cases(),
    *known_cases(
        "etcd",
        nodes=3,
        faulty=Release("etcd", "3.4.7", Origin.CONDA_FORGE),
        fixed=Release("etcd", "3.4.9", Origin.CONDA_FORGE),
        bugs={"etcd-10219": ETCD_10219},
    ),
    *known_cases(
        "etcd",
        nodes=1,
        faulty=Release("etcd", "3.4.16", Origin.CONDA_FORGE),
        fixed=Release("etcd", "3.4.23", Origin.DEBIAN_12),
        bugs={"etcd-14370": ETCD_14370},
    ),
    *known_cases(
        ETCD_GRPC_ADAPTER,
        nodes=3,
        faulty=Release("etcd", "3.4.23", Origin.DEBIAN_12),
        fixed=Release("etcd", "3.5.16", Origin.DEBIAN_13),
        bugs={"etcd-15247": ETCD_15247},
    ),
    *known_cases(
        "zookeeper",
        nodes=3,
        faulty=Release("zookeeper", "3.8.0", Origin.DEBIAN_12),
        fixed=Release("zookeeper", "3.9.3", Origin.DEBIAN_13),
        bugs={"zookeeper-4643": ZOOKEEPER_4643, "zookeeper-4394": ZOOKEEPER_4394},
    ),
    *known_cases(
        "nats-stream",
        nodes=1,
        faulty=Release("nats", "2.9.10", Origin.DEBIAN_12),
        fixed=Release("nats", "2.10.27", Origin.DEBIAN_13),
        bugs={"nats-4195": NATS_4195},
    ),
    *known_cases(
        str(S3_ADAPTERS / "seaweedfs_s3.py"),
        nodes=1,
        faulty=Release("seaweedfs", "4.09", Origin.CONDA_FORGE),
        fixed=Release("seaweedfs", "4.18", Origin.CONDA_FORGE),
        bugs={"seaweedfs-8800": SEAWEEDFS_8800},
    ),
    *known_cases(
        str(Path(__file__).parents[1] / "examples" / "postgresql" / "postgresql_store.py"),
        nodes=1,
        faulty=Release("postgresql", "15.17", Origin.CONDA_FORGE),
        fixed=Release("postgresql", "15.18", Origin.CONDA_FORGE),
        bugs={"postgresql-merge": POSTGRESQL_MERGE},
    ),
    Case(
        "etcd-18667",
        Group.KNOWN,
        ETCD_GRPC_ADAPTER,
        3,
        ETCD_18667,
        release=Release("etcd", "3.4.23", Origin.DEBIAN_12),
    ),
    Case("minio-21526", Group.KNOWN, str(S3_ADAPTERS / "minio_store.py"), 1, (MINIO_21526,), release=MINIO),
    Case("minio-disconnect", Group.KNOWN, str(S3_ADAPTERS / "minio_store.py"), 4, (MINIO_DISCONNECT,), release=MINIO),
)


def select_cases(names: Sequence[str]) -> list[Case]:
    """Returns the named cases and groups, or all cases if there are no names. Raises ValueError for an unknown name."""
    known_names = {*Group, REACHABLE, *(case.name for case in CASES)}
    if unknown := [name for name in names if name not in known_names]:
        raise ValueError(f"no such case: {', '.join(unknown)}; --list prints the names")
    if REACHABLE in names:
        names = [*names, *(case.name for case in planted_cases() if case.name not in UNREACHABLE_BUGS)]
    return [case for case in CASES if not names or case.name in names or case.group in names]

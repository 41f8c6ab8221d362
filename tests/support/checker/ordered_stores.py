"""Variants of the ordered store in memory. Each differs from it in one way."""

from msgspec.structs import replace

from benchmarks.ordered_histories import MemoryStore
from splitbrain.systems import Delete, DeleteRange, Entry, Get, Put, Reply, Scan


class CreatesTwice(MemoryStore):
    def holds(self, condition):
        return condition.exists is False or super().holds(condition)


class MatchesMissingKeys(MemoryStore):
    def holds(self, condition):
        return (condition.version is not None and not self.read(condition.key)) or super().holds(condition)


class RefusesRightVersions(MemoryStore):
    def holds(self, condition):
        return condition.version is None and super().holds(condition)


class AppliesHalfOfCompactedTransactions(MemoryStore):
    def transact(self, transaction):
        self.compacted = self.revision
        applied = all(map(self.holds, transaction.guards))
        steps = transaction.then if applied else transaction.otherwise
        return Reply(applied=applied, replies=list(map(self.run_step, steps)))


class HidesOwnWrites(MemoryStore):
    def read(self, key, at=None):
        return super().read(key, at or self.revision)


class IgnoresOldRevisions(MemoryStore):
    def read(self, key, at=None):
        return super().read(key)


class LosesWrites(MemoryStore):
    def write(self, key, value):
        super().write(key, value)
        if self.revision % 5 == 0:
            self.changes[key].pop()


class TruncatesValues(MemoryStore):
    def write(self, key, value):
        super().write(key, value and value[:50])


class ReusesRevisions(MemoryStore):
    def execute(self, call):
        reply = super().execute(call)
        if isinstance(call, Delete) and reply.count:
            self.revision -= 1
        return reply


class LagsInGets(MemoryStore):
    lagging = Get

    def execute(self, call):
        if not isinstance(call, self.lagging) or call.revision or self.revision % 2:
            return super().execute(call)
        revision = max(1, self.compacted, self.revision - 6)
        return replace(super().execute(replace(call, revision=revision)), revision=revision)


class LagsInScans(LagsInGets):
    lagging = Scan


class SkipsKeysBetweenPages(MemoryStore):
    def read_range(self, step, at=None):
        return super().read_range(step, at)[bool(getattr(step, "after", None)) :]


class IncludesEnd(MemoryStore):
    def scan(self, scan):
        return super().scan(scan if scan.limit or scan.count_only else replace(scan, end=scan.end + "\0"))


class IgnoresLimits(MemoryStore):
    def scan(self, scan):
        return super().scan(replace(scan, limit=None))


class ShufflesPages(MemoryStore):
    def scan(self, scan):
        reply = super().scan(scan)
        return replace(reply, entries=reply.entries[::-1])


class RepeatsKeys(MemoryStore):
    def scan(self, scan):
        reply = super().scan(scan)
        return reply if scan.limit else replace(reply, entries=[*reply.entries, *reply.entries[-1:]])


class CountsPagesOnly(MemoryStore):
    def scan(self, scan):
        reply = super().scan(scan)
        return reply if scan.count_only else replace(reply, count=len(reply.entries))


class ListsWrongVersions(MemoryStore):
    def scan(self, scan):
        reply = super().scan(scan)
        return replace(reply, entries=[entry._replace(version=self.revision) for entry in reply.entries])


class Terse(MemoryStore):
    """A correct store that tells as little as S3: no counts, no values in listings, and short pages."""

    def run_step(self, step):
        if isinstance(step, Delete) and not self.read(step.key):
            return Reply()
        reply = super().run_step(step)
        if isinstance(step, Put) and step.multipart:
            return replace(reply, version=None)
        return replace(reply, count=None) if isinstance(step, Delete | DeleteRange) else reply

    def scan(self, scan):
        reply = super().scan(replace(scan, limit=min(2, scan.limit or 2)))
        return replace(reply, entries=[Entry(key, None, version) for key, _, version in reply.entries])


class CountsVersionsByKey(MemoryStore):
    """A correct store whose versions start again after a delete, like ZooKeeper's."""

    def read(self, key, at=None):
        values = [value for _, value in reversed(self.changes.get(key, []))]
        return [entry._replace(version=[*values, None].index(None)) for entry in super().read(key)]

    def run_step(self, step):
        reply = super().run_step(step)
        return replace(reply, version=self.read(step.key)[0].version) if reply.version else reply

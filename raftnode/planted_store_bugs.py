"""Defines the planted bugs in the state machine, client handling, snapshots and storage. See `bugs.py`."""

# ruff: noqa: FBT001 - buggy functions have the signatures of the correct ones

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import takewhile

from msgspec import structs

from .answers import HONEST, Asked, HttpAnswer, error_response
from .configuration import IndexedConfiguration
from .files import Files
from .machine import (
    KEY_VALUE,
    Session,
    State,
    execute_query,
    get_cached_response_for_retry,
    json_equal,
    key_satisfies_txn_condition,
    restore_state,
)
from .messages import (
    Answer,
    Cas,
    Command,
    Configuration,
    Entry,
    Get,
    HardState,
    Limits,
    Outcome,
    Overwritten,
    Persist,
    Put,
    Query,
    SavedSession,
    Scan,
    Txn,
    Value,
)
from .planted_bug_decorators import (
    SECOND,
    SLOW_REPLICATION,
    SLOW_STEP_DOWN,
    cite_real_world_bugs,
    document_broken_rule,
    document_how_detected,
    plant_bug,
)
from .safety_rules import RAFT, Quorum, VoterSets, max_value_reached_by_quorum
from .sorted_store import SortedStore
from .storage import DURABLE

# Settings that make snapshot transfers frequent. Nodes take a snapshot every 20 entries, and keep only 2 of the log
# entries that it covers. So a follower that lags even slightly must be sent a snapshot.
FREQUENT_SNAPSHOTS = Limits(snapshot_entries=20, kept_entries=2)

# --- applying ---------------------------------------------------------------------------------------------------------


@document_broken_rule("only committed entries are applied (paper 5.3, figure 2)")
@document_how_detected(
    "register and append: a leader answers with an entry that no other node has, and is then cut off or killed"
)
@cite_real_world_bugs('"aborted reads" in Jepsen\'s analysis of Redis-Raft 1b3fbf6')
@plant_bug("applies-on-append", 34, RAFT.last_index_to_apply, bare=True)
def apply_uncommitted_entries(_commit_index: int, last_log_index: int) -> int:
    """Applies entries, and replies to their clients, before they are committed."""
    return last_log_index


@document_broken_rule("every committed entry is applied, in the order of the log (paper 5.3, figure 3)")
@document_how_detected("same-state: several entries are committed at once")
@cite_real_world_bugs("RedisLabs/raft ef59632 (similar)")
@plant_bug("apply-skips-one", 35, RAFT.indexes_to_apply)
def skip_applying_last_entry_of_batch(applied: int, end: int) -> Sequence[int]:
    """Skips the last entry when several entries are committed at once, so that entry is never applied."""
    return range(applied + 1, max(end, applied + 2))


@document_broken_rule("all nodes apply the same entries in the same order (paper 5.3, figure 3)")
@document_how_detected("same-state: one node commits several entries at once, another one by one")
@cite_real_world_bugs("rqlite/rqlite#536, etcd-io/etcd#14571")
@plant_bug("nondeterministic-apply", 36, RAFT.indexes_to_apply)
def apply_entries_in_reverse_order(applied: int, end: int) -> Sequence[int]:
    """Applies each batch of newly committed entries in reverse order.

    Batch boundaries differ from node to node, so the nodes end up applying the entries in different orders.
    """
    return range(end, applied, -1)


@document_broken_rule("a repeated request is applied once, and gets the first answer again (paper 8, thesis 6.3)")
@document_how_detected(
    "append: an answer is lost, the client repeats its request, and the element is in the list twice"
)
@cite_real_world_bugs("ktoso/akka-raft#64")
@plant_bug("no-dedup", 37, KEY_VALUE.get_cached_response_for_retry, SLOW_STEP_DOWN, bare=True)
def apply_retried_request_again(_session: Session, _sequence: int, _proposed: bool) -> Answer | None:
    """Fails to recognize a client's retry, so the same request is applied twice."""
    return None


@document_broken_rule("a repeated request is recognized when it is applied, in the order of the log (thesis 6.3)")
@document_how_detected(
    "exactly-once, append: a client repeats a request at a new leader that has not applied the first copy yet"
)
@plant_bug("dedup-at-propose", 38, KEY_VALUE.get_cached_response_for_retry)
def deduplicate_on_propose_instead_of_apply(session: Session, sequence: int, proposed: bool) -> Answer | None:
    """Checks for a retried request when the leader receives it, instead of when it is applied.

    If the first copy is in the log but not applied yet, the check misses it, and both copies are applied.
    """
    return get_cached_response_for_retry(session, sequence, not proposed)


@document_broken_rule("which session expires depends only on the log, not on what one node has seen (thesis 6.3)")
@document_how_detected("same-state, exactly-once: a client sends a request while another client opens a session")
@cite_real_world_bugs("atomix/atomix#982: there, each node expired sessions by its own clock; here, by counting uses")
@plant_bug("session-expiry-by-own-use", 40, KEY_VALUE.get_session_without_touching, Limits(sessions=4))
def refresh_session_on_leader_only(sessions: dict[str, Session], name: str) -> Session | None:
    """Marks a client session as recently used as soon as the leader receives a request, before the request is logged.

    Only the leader does this. The least recently used session is evicted first, so the leader and the followers can
    evict different sessions.
    """
    session = sessions.pop(name, None)
    if session is not None:
        sessions[name] = session
    return session


@document_broken_rule("which sessions expire depends only on the log, not on the options of one node (thesis 6.3)")
@document_how_detected("same-state: one node was started with a lower limit of sessions than the others")
@cite_real_world_bugs("a former bug of the built-in Raft store")
@plant_bug("sessions-by-own-limit", 0, KEY_VALUE.choose_max_session_count)
def ignore_replicated_session_limit(_entry_limit: int, local_limit: int) -> int:
    """Takes the maximum number of client sessions from the node's own options instead of from the log.

    Nodes with different options then evict different sessions.
    """
    return local_limit


@document_broken_rule(
    "a client whose session has expired is refused, because its request may have been applied before (thesis 6.3)"
)
@document_how_detected(
    "exactly-once, append: there are more clients than the session table can hold, and one repeats a request late"
)
@cite_real_world_bugs("apache/iggy#3934")
@plant_bug("evicted-fence", 41, KEY_VALUE.recreate_expired_session, Limits(sessions=4))
def treat_expired_session_as_new() -> Session | None:
    """Treats a client whose session has expired as a new client, so its retry is applied again."""
    return Session()


# --- clients ----------------------------------------------------------------------------------------------------------


@document_broken_rule(
    "before a leader answers a read, a majority must confirm by a round of heartbeats that it still leads (thesis 6.4)"
)
@document_how_detected(
    "register and append: a leader that is cut off returns values that have been overwritten on the other side"
)
@cite_real_world_bugs("hashicorp/raft#359, jgroups-extras/jgroups-raft#208")
@plant_bug("read-without-quorum", 26, RAFT.is_read_confirmed_by_quorum, SLOW_STEP_DOWN, bare=True)
def read_without_quorum(
    _quorum: Quorum, _voter_sets: VoterSets, _rounds: Mapping[str, int], _required_round: int
) -> bool:
    """Serves reads from the leader's state without confirming that it is still the leader."""
    return True


@document_broken_rule("a leader answers reads only after an entry of its own term is committed (thesis 6.4, step 1)")
@document_how_detected("read-safety: a client reads right after an election")
@cite_real_world_bugs("etcd-io/etcd#7331, RedisLabs/redisraft#22, tikv/tikv#9239")
@plant_bug("read-before-noop", 27, RAFT.read_index, SLOW_REPLICATION)
def serve_read_before_noop_commits(commit_index: int, _first_index_of_term: int) -> int:
    """Lets a new leader serve reads before it has committed an entry of its own term.

    Until then its commit index may be outdated, so a read can miss writes that the previous leader acknowledged.
    """
    return commit_index


@document_broken_rule("a read is confirmed only by heartbeats that were sent after it arrived (thesis 6.4, step 3)")
@document_how_detected("read-safety: replies to older heartbeats arrive after another leader was elected")
@cite_real_world_bugs("etcd-io/etcd#20418, #21399, etcd-io/raft#397")
@plant_bug("read-round-reused", 28, RAFT.is_read_confirmed_by_quorum, SLOW_STEP_DOWN)
def confirm_read_with_stale_heartbeats(
    quorum: Quorum, voter_sets: VoterSets, rounds: Mapping[str, int], required_round: int
) -> bool:
    """Accepts replies to old heartbeats as proof of leadership, although those heartbeats predate the read."""
    return max_value_reached_by_quorum(quorum, voter_sets, rounds) >= required_round - 1


@document_broken_rule(
    "a follower answers only after it has applied the log up to the read's index (thesis 6.4, step 4)"
)
@document_how_detected("register and append: a follower that lags behind returns an old value")
@cite_real_world_bugs("tikv/tikv#6340 (similar)")
@plant_bug("follower-read-no-wait", 29, RAFT.has_applied_up_to_read_index, SLOW_REPLICATION, bare=True)
def serve_read_before_applying_read_index(_applied: int, _index: int) -> bool:
    """Lets a follower serve a read too early, before the follower has applied the log up to the read index."""
    return True


@document_broken_rule("a client gets the result of its own entry, which is identified by index *and* term (thesis 6.3)")
@document_how_detected(
    "append: a deposed leader acknowledges writes when other entries are committed at their indexes, and the writes "
    "are lost"
)
@cite_real_world_bugs("redpanda-data/redpanda#3003")
@plant_bug("reply-by-index", 42, RAFT.is_entry_that_client_proposed, SLOW_STEP_DOWN, bare=True)
def ack_write_of_overwritten_entry(_waiter_term: int, _entry_term: int) -> bool:
    """Replies to a write when its log index is applied, even if a new leader has replaced the entry at that index."""
    return True


@document_broken_rule(
    "a write that was not committed in time may still take effect, so its outcome is unknown, not failed (Jepsen's "
    "info)"
)
@document_how_detected("register and append: a write that was answered as failed is read later")
@cite_real_world_bugs("sofastack/sofa-jraft#1071")
@plant_bug(
    "timeout-says-no", 64, HONEST.timed_out, Limits(check_quorum=8 * SECOND, request_timeout=SECOND // 5), bare=True
)
def report_timeout_as_definite_failure(request: Asked) -> HttpAnswer:
    """Wrongly tells the client that a timed-out request had no effect, although it may still be committed."""
    del request
    return error_response(504, "timeout", "not committed in time", definite=True)


@document_broken_rule(
    "the next leader may commit what a deposed one has not, so its outcome is unknown, not failed (paper 5.4.2)"
)
@document_how_detected(
    "exactly-once, append: a leader steps down while other nodes already have its uncommitted writes"
)
@cite_real_world_bugs("hashicorp/raft: users understand ErrLeadershipLost in this way")
@plant_bug("step-down-says-no", 65, RAFT.pending_write_outcome_on_step_down)
def fail_pending_writes_on_step_down() -> Outcome | None:
    """Reports all uncommitted writes of a deposed leader as failed, although the next leader may commit them."""
    return Overwritten()


@document_broken_rule(
    "commands are decided when they are applied, in the order of the log (paper 5.3, state machine safety)"
)
@document_how_detected("register: two compare-and-sets that expect the same value both succeed; no fault is needed")
@plant_bug("cas-before-log", 67, RAFT.prepare_command_for_log, bare=True)
def check_cas_on_propose_instead_of_apply(command: Command, get_value: Callable[[str], Value]) -> Command | Answer:
    """Checks a compare-and-set when the leader receives it, and then appends it to the log as an unconditional write.

    So two concurrent compare-and-sets that expect the same value can both succeed.
    """
    if not isinstance(command, Cas):
        return command
    actual = get_value(command.key)
    if json_equal(actual, command.expect):
        return Put(command.key, command.value)
    return Answer("cas-mismatch", actual)


@document_broken_rule("a transaction's conditions are checked when it is applied, in the order of the log (paper 5.3)")
@document_how_detected(
    "exactly-once: two withdrawals succeed although the account holds enough for only one; no fault is needed"
)
@cite_real_world_bugs("the classic bank example: both checks pass, and money comes from nothing")
@plant_bug("bank-check-before-log", 68, RAFT.prepare_command_for_log)
def check_txn_on_propose_instead_of_apply(command: Command, get_value: Callable[[str], Value]) -> Command | Answer:
    """Checks a transaction's conditions when the leader receives it, instead of when it is applied.

    If they hold, the transaction is logged without them. So two concurrent withdrawals can both pass a balance check.
    """
    if not isinstance(command, Txn):
        return command
    values = [(compare, get_value(compare.key)) for compare in command.compares]
    if all(key_satisfies_txn_condition(compare, value is not None, value) for compare, value in values):
        return Txn((), command.then)
    return command


@document_broken_rule("a command is one entry of the log, so all of it is committed or nothing (paper 5.3)")
@document_how_detected("exactly-once: a leader is lost between the two halves of a transfer, and the money is gone")
@plant_bug("txn-in-two-entries", 69, RAFT.log_entries_for_command, SLOW_REPLICATION)
def split_txn_into_two_log_entries(entry: Entry) -> tuple[Entry, ...]:
    """Logs the first operation of a transaction in one entry, and the other operations in the next."""
    txn = entry.command
    if not isinstance(txn, Txn) or len(txn.then) < 2:
        return (entry,)
    first, rest = txn.then[:1], txn.then[1:]
    other_compares = tuple(compare for compare in txn.compares if compare.key != first[0].key)
    # The response to the client needs one result for each operation of the transaction, or the node crashes. But this
    # bug splits the transaction into two log entries, and only the second produces the response. So the second entry
    # gets a dummy read in place of the operation that went into the first.
    second = Txn(other_compares, (Get(first[0].key), *rest), txn.otherwise)
    return (Entry(entry.term, Txn(txn.compares, first)), Entry(entry.term, second, entry.identity))


# --- scans ------------------------------------------------------------------------------------------------------------


@document_broken_rule("a page starts after the key in `after`, so that paging returns each key once (the HTTP API)")
@document_how_detected("ordered: a scan returns the key after which it should start; no fault is needed")
@plant_bug("scan-repeats-cursor", 0, KEY_VALUE.execute_query, workload="ordered")
def start_page_at_cursor(data: SortedStore, query: Query, index: int) -> Answer:
    """Starts a page at the last key of the previous page, instead of after it."""
    if isinstance(query, Scan) and query.after in data:
        earlier_keys = takewhile(query.after.__gt__, data.keys_from(query.prefix, behind=False))
        query = structs.replace(query, after=max(earlier_keys, default=""))
    return execute_query(data, query, index)


@document_broken_rule("a scan goes on after the key in `after`, whether or not that key exists (the HTTP API)")
@document_how_detected("ordered: a scan omits a key, since the one before it has been deleted; no fault is needed")
@plant_bug("scan-skips-after-delete", 0, KEY_VALUE.execute_query, workload="ordered")
def skip_first_key_after_seek(data: SortedStore, query: Query, index: int) -> Answer:
    """Seeks the last key of the previous page and skips one key. If that key is gone, it skips the next one instead."""
    if isinstance(query, Scan) and query.after:
        query = structs.replace(query, after=next(data.keys_from(query.after, behind=False), query.after))
    return execute_query(data, query, index)


@document_broken_rule("a key that equals the prefix of a scan has that prefix (the HTTP API)")
@document_how_detected("ordered: a scan omits the key that equals its prefix; no fault is needed")
@plant_bug("scan-omits-prefix-key", 0, KEY_VALUE.execute_query, workload="ordered")
def start_scan_after_prefix(data: SortedStore, query: Query, index: int) -> Answer:
    """Treats the prefix like the last key of a previous page, and starts after it."""
    if isinstance(query, Scan):
        query = structs.replace(query, after=max(query.after, query.prefix))
    return execute_query(data, query, index)


# --- snapshots --------------------------------------------------------------------------------------------------------


@document_broken_rule("entries that a snapshot includes are not applied again (paper figure 13, step 8)")
@document_how_detected("same-state: a node restarts with a snapshot; append: an element is in its list twice")
@cite_real_world_bugs("etcd-io/etcd#13766, #11935")
@plant_bug(
    "double-apply-after-restart", 33, RAFT.applied_index_after_restore, Limits(snapshot_entries=20, kept_entries=20)
)
def reapply_last_snapshot_entry_on_restart(last_included: int) -> int:
    """Applies the snapshot's last entry a second time after a restart."""
    return max(last_included - 1, 0)


@document_broken_rule("the session table is part of the state that a snapshot holds (thesis 6.3, 5.1)")
@document_how_detected("same-state: a node restarts with a snapshot, or gets one")
@cite_real_world_bugs("rabbitmq/ra#145 (similar)")
@plant_bug("sessions-not-in-snapshot", 39, KEY_VALUE.save_sessions, FREQUENT_SNAPSHOTS)
def omit_sessions_from_snapshot(_sessions: dict[str, Session]) -> dict[str, SavedSession]:
    """Leaves the session table out of the snapshot."""
    return {}


@document_broken_rule("a snapshot includes the latest configuration up to its last index (paper section 7)")
@document_how_detected("configuration-in-force: a node restarts with a snapshot, or gets one")
@cite_real_world_bugs("moby/swarmkit#238, async-raft/async-raft#133")
@plant_bug("snapshot-without-config", 43, RAFT.configuration_to_store_in_snapshot, FREQUENT_SNAPSHOTS)
def omit_configuration_from_snapshot(
    _configurations: Sequence[IndexedConfiguration], _last_included: int
) -> IndexedConfiguration:
    """Leaves the configuration out of the snapshot."""
    return 0, Configuration()


@document_broken_rule("a snapshot replaces the whole state (paper figure 13, step 8)")
@document_how_detected(
    "same-state: a key is deleted or a session expires while a follower lags, which then gets a snapshot"
)
@cite_real_world_bugs("jgroups-extras/jgroups-raft#301")
@plant_bug("snapshot-merged", 44, KEY_VALUE.restore_state, Limits(snapshot_entries=20, kept_entries=2, sessions=2))
def merge_snapshot_into_old_state(current: State, data: dict[str, Value], sessions: dict[str, SavedSession]) -> State:
    """Merges a snapshot into the current state, so deleted keys and expired sessions survive."""
    restored = restore_state(current, {**current.data, **data}, sessions)
    return State(restored.data, {**current.sessions, **restored.sessions})


@document_broken_rule("a node ignores a snapshot that is older than its own state (paper section 7)")
@document_how_detected("monotonic, state-machine-safety: a part of a snapshot arrives late, or twice")
@cite_real_world_bugs("eBay/NuRaft#407, Alluxio/alluxio#12179")
@plant_bug("installs-older-snapshot", 45, RAFT.should_install_snapshot, FREQUENT_SNAPSHOTS)
def install_outdated_snapshot(_last_included: int, _commit: int) -> bool:
    """Installs any snapshot, however old it is."""
    return True


@document_broken_rule(
    "a new snapshot replaces the log, unless the log has the same entry at the snapshot's last index (paper figure "
    "13, steps 6 and 7)"
)
@document_how_detected("state-machine-safety: a deposed leader with many uncommitted entries gets a snapshot")
@cite_real_world_bugs("scylladb/scylladb#9965")
@plant_bug("snapshot-keeps-bad-suffix", 46, RAFT.should_keep_log_after_snapshot, FREQUENT_SNAPSHOTS)
def keep_conflicting_log_after_snapshot(local_term: int | None, _snapshot_term: int) -> bool:
    """Keeps the log when installing a snapshot, even if the log conflicts with the snapshot's last entry."""
    return local_term is not None


@document_broken_rule("a snapshot is put together only from its own parts (paper figure 13, thesis 5.1)")
@document_how_detected("same-state: a transfer breaks off, and a new leader continues it, or a newer snapshot")
@cite_real_world_bugs("etcd-io/etcd#18055 (similar)")
@plant_bug(
    "snapshot-chunks-mixed", 47, RAFT.is_same_snapshot, Limits(snapshot_entries=10, kept_entries=0, snapshot_part=1)
)
def accept_chunk_of_other_snapshot(_digest: str, _other_digest: str) -> bool:
    """Assembles a snapshot from received chunks without checking that they all belong to the same snapshot."""
    return True


@document_broken_rule("entries are removed from the log only after the snapshot is on stable storage (paper section 7)")
@document_how_detected("recovery: the process dies while it writes a snapshot, and its log is gone")
@cite_real_world_bugs("ClickHouse/ClickHouse#111339, hashicorp/consul#3362")
@plant_bug(
    "compacts-before-durable",
    48,
    RAFT.last_index_to_compact,
    Limits(snapshot_entries=10, kept_entries=0, segment_bytes=1),
)
def compact_log_before_snapshot_is_durable(_durable_snapshot_index: int, newest_snapshot_index: int) -> int:
    """Compacts the log before the snapshot that replaces those entries is safely on disk."""
    return newest_snapshot_index


# --- disks ------------------------------------------------------------------------------------------------------------


@document_broken_rule(
    "votes and acknowledged entries are on stable storage, not in the page cache (paper figure 2, persistent state)"
)
@document_how_detected(
    "promise-kept: a power cut loses what was acknowledged; killing the process does not show the bug"
)
@cite_real_world_bugs("bakwc/PySyncObj#84, lni/dragonboat#201, robustmq/robustmq#2039")
@plant_bug("ack-before-fsync", 49, DURABLE.must_sync)
def ack_before_fsync(_batch: Sequence[Persist]) -> bool:
    """Treats written data as durable while it is only in the page cache."""
    return False


@document_broken_rule("an incomplete record that a crash left is ignored (paper figure 2, stable storage)")
@document_how_detected("log-matching, or a node that cannot start: a power cut tears the last record")
@cite_real_world_bugs("valkey-io/valkey#3951")
@plant_bug("torn-tail-accepted", 50, DURABLE.is_intact)
def accept_record_with_bad_checksum(_computed_checksum: int, _stored_checksum: int) -> bool:
    """Ignores checksums, so a torn record is replayed."""
    return True


@document_broken_rule(
    "an incomplete last record is removed before anything is appended (paper figure 2, stable storage)"
)
@document_how_detected(
    "a node that cannot start: a power cut tears the last record, and the node restarts, writes and restarts again"
)
@cite_real_world_bugs("pmcfadin/cqlite#1390, amelielabs/amelie#17")
@plant_bug("appends-after-torn-tail", 51, DURABLE.size_after_tear)
def append_after_torn_record(_valid_size: int, file_size: int) -> int:
    """Skips a torn record but leaves it in the file, so new records are written after it."""
    return file_size


@document_broken_rule(
    "a node whose log is damaged must not start: it may have lost votes and acknowledged entries (paper figure 2)"
)
@document_how_detected("promise-kept: a bit flips in an old record")
@cite_real_world_bugs("samyama-ai/samyama-graph#1335 (the opposite)")
@plant_bug("damage-read-as-end", 52, DURABLE.is_torn_write)
def treat_corruption_as_end_of_log(_next_valid_offset: int | None) -> bool:
    """Ends the log at the first corrupt record, even if valid records follow."""
    return True


@document_broken_rule("a term is on stable storage no later than its entries (paper figure 2; etcd-io/raft node.go)")
@document_how_detected("form: a power cut between two records leaves entries of a term that the node does not know")
@plant_bug("entries-before-term", 53, DURABLE.split_into_records)
def persist_entries_before_term(
    batch: Sequence[Persist], stored_term_and_vote: HardState
) -> Sequence[Sequence[Persist]]:
    """Writes new log entries to disk before the term and vote, instead of together with them.

    After a power failure in between, the log can have entries of a higher term than the node's stored term.
    """
    entries = [structs.replace(persist, hard_state=stored_term_and_vote) for persist in batch if persist.first]
    states = [Persist(persist.number, persist.hard_state) for persist in batch]
    if not entries:
        return (states,)
    return entries, states


@document_broken_rule(
    "entries that were removed stay removed after a restart (paper figure 2, AppendEntries, receiver 3, and "
    "persistent state)"
)
@document_how_detected("promise-kept, form: a node removes many entries, and restarts")
@plant_bug("truncation-in-memory-only", 54, DURABLE.replace_entries)
def restore_truncated_entries_on_recovery(entries: list[Entry], first: int, new: tuple[Entry, ...]) -> None:
    """Ignores log truncations during recovery, so entries that were removed reappear after a restart."""
    entries[first - 1 : first - 1 + len(new)] = new


@document_broken_rule(
    "after a failed sync, the data may be gone, so the node must not try again (Rebello et al., ATC 2020)"
)
@document_how_detected("promise-kept: a sync fails once, and the power is cut later")
@cite_real_world_bugs('rostamlabs/rostam#94, PostgreSQL\'s "fsyncgate"')
@plant_bug("fsync-retried", 55, DURABLE.after_failed_sync)
def retry_failed_fsync(_error: OSError, sync: Callable[[], None]) -> None:
    """Retries a failed fsync. The retry reports success, although the kernel has already dropped the unwritten data."""
    sync()


@document_broken_rule(
    "a restarted node syncs the log that it finds before it relies on it (paper figure 2, stable storage)"
)
@document_how_detected("promise-kept: a node is killed during a sync, restarts, and then loses its power")
@cite_real_world_bugs("a former bug of the built-in Raft store")
@plant_bug("recovered-not-synced", 0, DURABLE.after_recovery)
def skip_fsync_after_recovery(_files: Files, _handle: int) -> None:
    """Skips the fsync after recovery, although a killed process may have left the log only in the page cache."""

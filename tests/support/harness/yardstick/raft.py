"""A minimal, correct Raft: elections and log replication, without snapshots or changes of membership.

Reads go through the log too. One lock guards all state, and each change is synced before the lock is released.
"""

import contextlib
import json
import os
import random
import threading
import time

HEARTBEAT_SECONDS = 0.1
ELECTION_SECONDS = 0.6  # at least; at most twice as long
COMMIT_SECONDS = 2
MAX_BATCH = 200


class Refused(Exception):
    """The request has not taken effect, and never will."""


class Raft:
    def __init__(self, address, peers, path, send, apply):
        """`send(peer, message)` returns the peer's reply, or raises `OSError`. `apply(command)` returns a result."""
        self.address, self.peers, self._send, self._apply = address, peers, send, apply
        self.term, self.vote, self.leader = 0, None, None
        self.log = [[0, None]]  # [term, command]; a leader begins with the command None
        self.commit_index = 0
        self._results = {}  # by index
        self._votes = {}  # by peer, in the current election; None if this node is no candidate
        self._next_index, self._match_index = {}, {}
        self._changed = threading.Condition()
        self._follow(None)
        self._file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND)
        self._load()

    @property
    def is_leader(self):
        return self.leader == self.address

    def start(self):
        self._reset_timer()
        threading.Thread(target=self._watch_timer, daemon=True).start()
        for peer in self.peers:
            threading.Thread(target=self._contact, args=[peer], daemon=True).start()

    def execute(self, command):
        """Raises `TimeoutError` if the outcome is unknown."""
        with self._changed:
            if not self.is_leader:
                raise Refused("not the leader")
            index, term = len(self.log), self.term
            self._save(index, [[term, command]])
            self._changed.notify_all()
            if not self._changed.wait_for(lambda: self.commit_index >= index, COMMIT_SECONDS):
                raise TimeoutError("timeout without a quorum")
            if self.log[index][0] != term:
                raise Refused("another leader has replaced the entry")
            return self._results[index]

    def receive(self, message):
        with self._changed:
            self._observe_term(message["term"])
            handle = self._append_entries if "entries" in message else self._grant_vote
            is_ok = message["term"] == self.term and handle(message)
            return {"term": self.term, "ok": is_ok, "commit": self.commit_index}

    # --- What behaviours override ---

    def can_vote(self):
        return True

    def must_replace(self, index, entries):
        """A late request must not cut the log short."""
        return self.log[index : index + len(entries)] != entries

    def on_elected(self):
        pass

    def on_write_error(self, error):
        """Must end the process, since the state in memory is ahead of the file."""
        raise NotImplementedError

    # --- Storage ---

    def _load(self):
        size = 0
        for line in os.pread(self._file, os.fstat(self._file).st_size, 0).split(b"\n")[:-1]:
            self.term, self.vote, index, entries = json.loads(line)
            self.log[index:] = entries
            size += len(line) + 1
        try:
            os.ftruncate(self._file, size)  # drops a record that was cut short
            os.fsync(self._file)
        except OSError as error:
            self.on_write_error(error)

    def _save(self, index=None, entries=()):
        """Saves the term and the vote, and replaces the log from `index` on."""
        index = index or len(self.log)
        self.log[index:] = entries
        record = json.dumps([self.term, self.vote, index, entries]).encode() + b"\n"
        try:
            while record:
                record = record[os.write(self._file, record) :]
            os.fsync(self._file)
        except OSError as error:
            self.on_write_error(error)

    # --- Elections ---

    def _reset_timer(self):
        self._deadline = time.monotonic() + ELECTION_SECONDS * random.uniform(1, 2)

    def _follow(self, leader):
        self.leader, self._votes = leader, None

    def _observe_term(self, term):
        if term > self.term:
            if self.is_leader:
                self._reset_timer()
            self.term, self.vote = term, None
            self._follow(None)
            self._save()

    def _watch_timer(self):
        while True:
            time.sleep(HEARTBEAT_SECONDS / 4)
            with self._changed:
                if not self.is_leader and time.monotonic() > self._deadline:
                    self.term, self.vote, self.leader, self._votes = self.term + 1, self.address, None, {}
                    self._save()
                    self._reset_timer()
                    self._changed.notify_all()

    def _grant_vote(self, request):
        is_up_to_date = request["last"] >= [self.log[-1][0], len(self.log)]
        if not (is_up_to_date and self.vote in {None, request["from"]} and self.can_vote()):
            return False
        self.vote = request["from"]
        self._save()
        self._reset_timer()
        return True

    def _count_vote(self, peer, is_granted):
        self._votes[peer] = is_granted
        if 2 * (1 + sum(self._votes.values())) > 1 + len(self.peers):
            self._follow(self.address)
            self._next_index = dict.fromkeys(self.peers, len(self.log))
            self._match_index = dict.fromkeys(self.peers, 0)
            self._save(entries=[[self.term, None]])
            self.on_elected()
            self._changed.notify_all()

    # --- Replication ---

    def _contact(self, peer):
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._has_news_for(peer), HEARTBEAT_SECONDS)
                request = self._make_request(peer)
            reply = None
            with contextlib.suppress(OSError):
                reply = request and self._send(peer, request)
            if reply:
                with self._changed:
                    self._handle_reply(peer, request, reply)
            elif request:
                time.sleep(HEARTBEAT_SECONDS)

    def _has_news_for(self, peer):
        if self.is_leader:
            return self._next_index[peer] < len(self.log)
        return self._votes is not None and peer not in self._votes

    def _make_request(self, peer):
        header = {"term": self.term, "from": self.address}
        if self.is_leader:
            index = self._next_index[peer]
            position = {"index": index, "previous_term": self.log[index - 1][0], "commit": self.commit_index}
            return header | position | {"entries": self.log[index : index + MAX_BATCH]}
        return header | {"last": [self.log[-1][0], len(self.log)]} if self._has_news_for(peer) else None

    def _handle_reply(self, peer, request, reply):
        self._observe_term(reply["term"])
        if request["term"] != self.term:
            return
        if "entries" not in request:
            if self._votes is not None:
                self._count_vote(peer, reply["ok"])
        elif reply["ok"]:
            self._next_index[peer] = request["index"] + len(request["entries"])
            self._match_index[peer] = self._next_index[peer] - 1
            index = sorted(self._match_index.values())[len(self.peers) // 2]
            if self.log[index][0] == self.term:
                self._commit(index)
        else:
            self._next_index[peer] = min(reply["commit"] + 1, len(self.log))

    def _append_entries(self, request):
        self._follow(request["from"])
        self._reset_timer()
        index, entries = request["index"], request["entries"]
        if index > len(self.log) or self.log[index - 1][0] != request["previous_term"]:
            return False
        if self.must_replace(index, entries):
            self._save(index, entries)
        self._commit(min(request["commit"], index + len(entries) - 1))
        return True

    def _commit(self, index):
        while self.commit_index < index:
            self.commit_index += 1
            if command := self.log[self.commit_index][1]:
                self._results[self.commit_index] = self._apply(command)
        self._changed.notify_all()

#!/bin/sh
# A leader of clustered OVSDB that is cut off from its peers returns stale data, and still calls itself the leader.
# Run this in an empty folder. It needs ovsdb-server, ovsdb-tool, ovsdb-client and ovs-appctl of Open vSwitch.
set -eu
tries=${1:-20}

cat > schema <<'END'
{"name": "D", "version": "1.0.0", "tables": {"T": {"isRoot": true, "columns": {"n": {"type": "integer"}}}}}
END
ovsdb-tool create-cluster 1.db schema "unix:$PWD/1.raft"
for node in 2 3; do
    ovsdb-tool join-cluster $node.db D "unix:$PWD/$node.raft" "unix:$PWD/1.raft"
done
trap 'kill $(cat ./*.pid)' EXIT
for node in 1 2 3; do
    ovsdb-server --remote="punix:$PWD/$node.socket" --unixctl="$PWD/$node.control" --pidfile="$PWD/$node.pid" \
        -vconsole:off -vsyslog:off --detach --no-chdir $node.db
    ovsdb-client -vconsole:off wait "unix:$PWD/$node.socket" D connected
done

ask() { ovsdb-client -vconsole:off --no-leader-only transact "unix:$PWD/$1.socket" "[\"${3:-D}\", $2]"; }
leads() {
    ask "$1" '{"op": "select", "table": "Database", "where": [["name", "==", "D"]], "columns": ["leader"]}' _Server |
        grep -q true
}
await_leader_except() {
    while true; do
        for node in 1 2 3; do
            if [ $node != "$1" ] && leads $node; then echo $node; return; fi
        done
    done
}
inject() { ovs-appctl -t "$PWD/$1.control" cluster/failure-test "$2" > /dev/null; }

ask "$(await_leader_except none)" '{"op": "insert", "table": "T", "row": {"n": 0}}' > /dev/null
stale=0
for value in $(seq "$tries"); do
    sleep 4
    old=$(await_leader_except none)
    inject "$old" stop-raft-rpc
    new=$(await_leader_except "$old")
    ask "$new" "{\"op\": \"update\", \"table\": \"T\", \"where\": [], \"row\": {\"n\": $value}}" | grep -q '"count":1'
    read=$(ask "$old" '{"op": "select", "table": "T", "where": [], "columns": ["n"]}') || read=
    if echo "$read" | grep -q "\"n\":$((value - 1))}" && leads "$old"; then
        echo "server $new has set n to $value; then server $old, which still says that it leads, returned $read"
        stale=$((stale + 1))
    fi
    inject "$old" clear
done
echo "$stale of $tries cut-off leaders returned stale data"

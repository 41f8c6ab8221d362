#!/bin/bash
# Crashes ZooKeeper servers at chosen moments, without Splitbrain. zookeeper.md explains the scenarios.
# Needs java, strace, and the ports 12181 to 12183, 12881 to 12883 and 13881 to 13883 of the loopback interface.
# The scenarios first-snapshot and empty-log also need root, to mount a file system.
# The scenarios follower and failed-sync attach strace to running servers, which may need root too.
#
# Usage: bash zookeeper_crashes.sh lost-updates|follower|failed-sync|epoch|first-snapshot|empty-log CLASS_PATH
# For Apache's binary release, the class path is 'FOLDER/conf:FOLDER/lib/*'.
# With KILL=no in the environment, the same steps run, but the crash comes only after the critical moment,
# and no sync fails.
set -eu
scenario=${1:?name a scenario: lost-updates, follower, failed-sync, epoch, first-snapshot or empty-log}
java=(java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp "${2:?name the class path of ZooKeeper}")
folder=$(mktemp -d)
pids=()

clean_up() {
    kill_servers "${!pids[@]}"
    if mountpoint -q "$folder/disk"; then umount "$folder/disk"; fi
    rm -r "$folder"
}
trap clean_up EXIT

# Starts server $1. Further arguments are a command that wraps it. All settings that have a default keep it.
start_server() {
    local data=$folder/disk/$1
    if [ ! -d "$data" ]; then
        mkdir -p "$data"
        echo "$1" > "$data/myid"
        sync "$data/myid"
    fi
    cat > "$folder/$1.cfg" <<END
dataDir=$data
tickTime=2000
initLimit=10
syncLimit=5
admin.enableServer=false
server.1=127.0.0.1:12881:13881;127.0.0.1:12181
server.2=127.0.0.1:12882:13882;127.0.0.1:12182
server.3=127.0.0.1:12883:13883;127.0.0.1:12183
END
    "${@:2}" "${java[@]}" org.apache.zookeeper.server.quorum.QuorumPeerMain "$folder/$1.cfg" > "$folder/$1.log" 2>&1 &
    pids[$1]=$!
    disown
}

# Starts server $1 under strace, which sends SIGKILL just before the server makes the system call $2 on the file $3.
start_server_with_trap() {
    if [ "${KILL:-yes}" = no ]; then
        start_server "$1"
    else
        start_server "$1" strace -D -f -o /dev/null -e "inject=$2:signal=KILL" -P "$folder/disk/$1/version-2/$3"
    fi
}

kill_servers() {
    for id in "$@"; do
        while kill -KILL "${pids[$id]}" 2> /dev/null; do sleep 0.1; done
        unset "pids[$id]"
    done
}

# Prints the field $2 of the status of server $1, or nothing if the server is not in a quorum.
read_status() {
    { exec 3<> "/dev/tcp/127.0.0.1/1218$1" && echo srvr >&3 && sed -n "s/^$2: //p" <&3; } 2> /dev/null || true
}

# Waits up to a minute until each of these servers serves clients or has exited, and prints its state.
await_servers() {
    for id in "$@"; do
        local deadline=$((SECONDS + 60)) state=
        while [ -z "$state" ]; do
            sleep 0.3
            state=$(read_status "$id" Mode)
            if ! kill -0 "${pids[$id]}" 2> /dev/null; then
                state="exited $(sed -n '/Unable to load database/{n;p;q}' "$folder/$id.log")"
            elif [ -z "$state" ] && [ $SECONDS -gt $deadline ]; then
                state='no quorum'
            fi
        done
        echo "server $id: $state"
    done
}

# Runs the commands on stdin with ZooKeeper's command line client, connected to server $1.
run_client() {
    { cat; echo quit; } | "${java[@]}" org.apache.zookeeper.ZooKeeperMain -server "127.0.0.1:1218$1" 2>&1
}

count_znodes() {
    for id in 1 2 3; do
        local children
        children=$(printf 'sync /\nls /\n' | run_client $id | grep '^\[.*zookeeper\]$')
        echo "server $id has $(grep -oE 'node[0-9]+' <<< "$children" | wc -l) of the znodes"
    done
}

# Creates more znodes than a leader would send as a DIFF, and sets $snapshot to the file name for that state.
create_znodes() {
    echo '--- Servers 2 and 3 accept updates.'
    start_server 2
    start_server 3
    await_servers 2 3
    echo "acknowledged: $(seq -f 'create /node%g' 600 | run_client 3 | grep -c '^Created') znodes"
    local zxid
    zxid=$(read_status 3 Zxid)
    snapshot=snapshot.${zxid#0x}
}

lose_updates() {
    create_znodes

    echo '--- Server 2 goes down. Server 1 starts, and gets a snapshot from server 3.'
    kill_servers 2
    start_server_with_trap 1 write "$snapshot"
    await_servers 1 3
    echo "$snapshot of server 1 has $(stat -c %s "$folder/disk/1/version-2/$snapshot") bytes"

    echo '--- Server 3 goes down, and server 2 returns. Server 1 is elected, and is killed as it rewrites the snapshot.'
    kill_servers 3
    start_server 2
    sleep 2
    await_servers 1
    kill_servers 1
    echo "$snapshot of server 1 has $(stat -c %s "$folder/disk/1/version-2/$snapshot") bytes"

    echo '--- Server 1 returns, and then server 3.'
    start_server 1
    await_servers 1 2
    start_server 3
    await_servers 3
    count_znodes
}

lose_snapshot_of_follower() {
    create_znodes

    echo '--- Server 1 starts with snapCount=2, and gets a snapshot from server 3.'
    JAVA_TOOL_OPTIONS=-Dzookeeper.snapCount=2 start_server_with_trap 1 write "$snapshot"
    await_servers 1

    echo '--- Server 1 logs two new sessions before the others sync them, and is killed as it rewrites the snapshot.'
    strace -q -f -o /dev/null -e inject=fdatasync:delay_exit=600s -p "${pids[2]}" -p "${pids[3]}" &
    local tracer=$!
    sleep 1
    for id in 2 3; do echo 'ls /' | run_client $id > /dev/null & done
    for _ in {1..60}; do
        if [ "$(grep -c "Snapshotting.*$snapshot" "$folder/1.log")" -ge 2 ]; then break; fi
        sleep 1
    done
    sleep 2
    kill_servers 1
    kill $tracer  # This ends the delay.
    wait
    echo "$snapshot of server 1 has $(stat -c %s "$folder/disk/1/version-2/$snapshot") bytes"

    echo '--- Server 1 returns.'
    start_server 1
    await_servers 1 2 3
    count_znodes
}

fail_sync() {
    start_server 1
    start_server 2
    await_servers 1 2
    start_server 3
    await_servers 3

    echo '--- One sync of the log of server 2 hangs while the others accept updates, and then fails.'
    local error=:error=EIO
    if [ "${KILL:-yes}" = no ]; then error=; fi
    strace -q -f -o /dev/null -e "inject=fdatasync:delay_exit=600s$error" -p "${pids[2]}" &
    local tracer=$!
    sleep 1
    echo "acknowledged: $(seq -f 'create /node%g' 20 | run_client 1 | grep -c '^Created') znodes"
    kill $tracer  # This ends the delay.
    sleep 5
    await_servers 1 2 3

    echo '--- The disk works again. Server 2 logs another update, and is restarted.'
    echo 'create /later' | run_client 2 | grep '^Created'
    kill_servers 2
    start_server 2
    await_servers 2
    count_znodes

    echo '--- Server 3 goes down, and server 2 is elected. Server 3 returns with a new disk.'
    kill_servers 3
    sleep 2
    await_servers 1 2
    rm -r "$folder/disk/3"
    start_server 3
    await_servers 3
    count_znodes
}

crash_before_epoch() {
    start_server 2
    start_server 3
    await_servers 2 3
    start_server 1
    await_servers 1
    echo '--- The leader goes down. The others begin a new epoch, and accept an update.'
    kill_servers 3
    sleep 2
    await_servers 1 2
    echo 'create /second' | run_client 1 | grep '^Created'

    echo '--- Server 3 returns, logs the update, and is killed before it stores the new epoch.'
    start_server_with_trap 3 openat currentEpoch.tmp
    await_servers 3
    grep -o 'Getting a .*' "$folder/3.log"
    kill_servers 3

    echo '--- Server 3 starts again.'
    start_server 3
    await_servers 3
}

mount_new_disk() {
    mkdir "$folder/disk"
    truncate -s 512M "$folder/image"
    mkfs.ext4 -q "$folder/image"
    mount -o loop "$folder/image" "$folder/disk"
}

# A copy of a mounted image holds what has reached the disk, and nothing from the file system's page cache.
cut_power() {
    echo "--- All servers lose power, after $SECONDS seconds."
    if [ "${KILL:-yes}" = no ]; then sync -f "$folder/disk"; fi
    kill_servers 1 2 3
    cp --sparse=always "$folder/image" "$folder/image-after-cut"
    umount "$folder/disk"
    mount -o loop "$folder/image-after-cut" "$folder/disk"
    find "$folder/disk" -type f -empty -printf '%P is empty\n'
}

cut_power_after_first_start() {
    mount_new_disk
    for id in 1 2 3; do start_server $id; done
    await_servers 1 2 3
    echo 'create /first' | run_client 1 | grep '^Created'
    cut_power
    for id in 1 2 3; do start_server $id; done
    await_servers 1 2 3
}

cut_power_after_kill() {
    mount_new_disk
    start_server 2
    start_server 3
    await_servers 2 3
    start_server_with_trap 1 fdatasync log.100000001
    await_servers 1
    sync -f "$folder/disk"

    echo '--- Server 1 is killed before it syncs a new log. It restarts, and begins another log.'
    echo 'create /first' | run_client 3 | grep '^Created'
    await_servers 1
    kill_servers 1
    start_server 1
    await_servers 1
    echo 'create /second' | run_client 1 | grep '^Created'
    cut_power
    for id in 1 2 3; do start_server $id; done
    await_servers 1
}

"${java[@]}" org.apache.zookeeper.version.VersionInfoMain
case $scenario in
    lost-updates) lose_updates ;;
    follower) lose_snapshot_of_follower ;;
    failed-sync) fail_sync ;;
    epoch) crash_before_epoch ;;
    first-snapshot) cut_power_after_first_start ;;
    empty-log) cut_power_after_kill ;;
    *)
        echo "unknown scenario: $scenario" >&2
        exit 2
        ;;
esac

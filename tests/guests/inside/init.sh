# A guest's first process. It sets the machine up as systemd would, and runs the job as an ordinary user.
set -e
[ $$ = 1 ] || { echo "this script changes system-wide settings, so it runs only as a guest's init" >&2; exit 1; }
export PATH=/usr/sbin:/usr/bin

busybox mount -t proc proc /proc # From here on, this shell finds the applets of BusyBox by itself.
mount -t sysfs sys /sys
mount -t cgroup2 -o nsdelegate cgroup /sys/fs/cgroup
mount -t devtmpfs dev /dev
mkdir /dev/shm
mount -t tmpfs shm /dev/shm
ln -s /proc/self/fd /dev/fd
ln -s fd/0 /dev/stdin
ln -s fd/1 /dev/stdout
ln -s fd/2 /dev/stderr
/sbin/modprobe -a tun virtio_rng
chmod 666 /dev/net/tun
chmod 1777 /tmp
ulimit -Hn 524288
hostname guest
ip link set lo up
echo '127.0.0.1 localhost guest' >/etc/hosts
echo 1 >/proc/sys/kernel/yama/ptrace_scope

printf '%s\n' root:x:0:0::/root:/bin/bash tester:x:1000:1000::/home/tester:/bin/bash >/etc/passwd
printf '%s\n' root:x:0: tester:x:1000: >/etc/group
mkdir -p /home/tester /sys/fs/cgroup/tester/session
echo '+cpu +memory' >/sys/fs/cgroup/cgroup.subtree_control
echo '+cpu +memory' >/sys/fs/cgroup/tester/cgroup.subtree_control
echo $$ >/sys/fs/cgroup/tester/session/cgroup.procs
chown -R 1000:1000 /home/tester /sys/fs/cgroup/tester

echo "$(uname -srm) is up"
cd /home/tester
status=0
/usr/bin/setpriv --reuid tester --regid tester --init-groups --reset-env \
  env PATH=/usr/bin:/project LANG=C.UTF-8 COLUMNS=120 NO_COLOR=1 OPENBLAS_NUM_THREADS=1 \
  bash /project/job </dev/null || status=$?
echo "the job has ended with status $status"
stty sane # Waits until the console has sent its output.
poweroff -f

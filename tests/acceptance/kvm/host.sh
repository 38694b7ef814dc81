#!/bin/bash
# The KVM host's side of the test. It runs in the emulated host, or in private namespaces on a machine with hardware KVM.
#
#   driver, NFS server ── eth0 ── bridge lan ─────── each node's br0 (10.0.2.1N) and its guests
#   (10.0.2.1)                    bridge management ─ each node's eth0 (10.0.0.1N)
set -euo pipefail
export PATH=/run/site/usr/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/run TMPDIR=/run BATON_CONFIG=/dev/null

# Creates the networks, and serves a shell to the driver.
serve() {
  ip -batch - <<EOF
link set lo up
link add lan address 02:00:00:00:00:02 up type bridge
link add management up type bridge
link set eth0 master lan up
address add 10.0.2.2/24 dev lan
EOF
  for node in n1 n2; do
    ip -batch - <<EOF
netns add $node
link add $node-management master management up type veth peer eth0 netns $node
link add $node-lan master lan up type veth peer eth1 netns $node
EOF
    ip -netns $node -batch - <<EOF
link set lo up
link set eth0 up
address add 10.0.0.1${node#n}/24 dev eth0
link add br0 address 02:00:00:00:00:1${node#n} up type bridge
link set eth1 master br0 up
address add 10.0.2.1${node#n}/24 dev br0
EOF
  done
  busybox nc -ll -p 23 -e /bin/bash
}

# Starts a node in its own PID namespace, so that killing one process ends all of the node's processes.
power_on() {
  setsid nsenter --net="/run/netns/$1" unshare --pid --kill-child --mount-proc "$0" boot "$1" &>>"/run/$1.log" &
  echo $! >"/run/$1.pid"
  ip link set "$1-management" up
  ip link set "$1-lan" up
}

boot() {
  local cgroups
  cgroups=$(stat --file-system --format %T /sys/fs/cgroup)
  # A new sysfs shows this node's network interfaces. Only the emulated host has control groups that the test may use.
  mount -t sysfs sysfs /sys
  if [ "$cgroups" = cgroup2fs ]; then mount -t cgroup2 cgroup /sys/fs/cgroup; fi
  daemon "$1"
}

daemon() {
  # The step `freeze` needs a cluster without storage leases.
  BATON_FAILPOINTS=settings.storage_leases=error clusterd --name "$1" --data-dir "/run/site/data/$1" --listen "10.0.0.1${1#n}:7440" --memory-mib 1024 --cpus 4 "${@:2}"
}

# The links go down first, so that no peer sees a connection close.
power_off() {
  ip link set "$1-management" down
  ip link set "$1-lan" down
  kill -KILL "$(<"/run/$1.pid")"
}

"$@"

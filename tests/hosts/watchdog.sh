#!/usr/bin/env bash
# Runs one watchdog scenario inside the emulated host of `cargo xtask host watchdog`: watchdog.sh PROGRAMS SCENARIO.
# A scenario that expects a reset prints the seconds since its fault until the host disappears.
set -Eeuo pipefail
if ! grep -q '^host / 9p ' /proc/mounts; then
  echo "this script resets its host; run it with: cargo xtask host watchdog" >&2
  exit 2
fi
PATH=$1:$PATH
scenario=$2
export BATON_CONFIG=/dev/null CLUSTERCTL_SERVER=/run/n1/clusterd.sock
trap 'echo "FAILED at line $LINENO"; tail -n 20 /run/n1.log' ERR
device=/dev/watchdog0
[ "$scenario" != ipmi ] || device=/dev/watchdog

wait_for() {
  for _ in $(seq 300); do
    if "$@"; then return; fi
    sleep 0.2
  done
  return 1
}
start_daemon() {
  clusterd --name n1 --data-dir /run/n1 --listen 127.0.0.1:7440 --qemu /none --watchdog $device >>/run/n1.log 2>&1 &
  daemon=$!
}
end_daemon() {
  kill "-$1" "$daemon"
  wait "$daemon" || true
}
holder() { grep -slx baton-watchdog /proc/[0-9]*/comm | cut -d / -f 3 || true; }
has_holder() { [ -n "$(holder)" ]; }
is_disarmed() { grep -qx inactive /sys/class/watchdog/watchdog0/state; }
count_until_reset() {
  SECONDS=0
  while [ $SECONDS -lt 80 ]; do
    echo "alive $SECONDS"
    sleep 0.5
  done
}

# A directory is shared if two nodes can reach it.
wait_for test -c $device
start_daemon
clusterd --name n2 --data-dir /run/n2 --listen 127.0.0.2:7440 --qemu /none >/run/n2.log 2>&1 &
wait_for test -S /run/n1/clusterd.sock -a -S /run/n2/clusterd.sock
clusterctl cluster init lab --loopback >/dev/null
clusterctl node add n2 | grep -o 'BJ1\.[^ ]*' | clusterd --name n2 --data-dir /run/n2 join --skip-check
if [ "$scenario" = softdog ]; then
  (clusterctl node check n1 || true) | grep 'is softdog'
  is_disarmed
  exit
fi
mkdir -m 1777 /run/shared
clusterctl volume add shared dir:/run/shared --protected-cache
# A paused VM arms the watchdog too, and needs no emulated CPU time.
clusterctl vm create db --self-check --memory 32 --disk shared:16MiB --no-start
clusterctl vm start db --on n1
clusterctl vm pause db
has_holder

case $scenario in
healthy)
  end_daemon KILL
  sleep 25
  start_daemon
  sleep 35
  kill -KILL "$(holder)"
  sleep 15
  # A planned stop leaves the timer running and the device free.
  end_daemon TERM
  sleep 25
  [ -z "$(holder)" ]
  grep -qx active /sys/class/watchdog/watchdog0/state
  start_daemon
  wait_for has_holder
  clusterctl vm stop db --force
  wait_for is_disarmed
  end_daemon KILL
  sleep 70
  exit
  ;;
hang)
  # systemd kills a hung daemon after 30 s.
  kill -STOP "$daemon"
  (sleep 30 && kill -KILL "$daemon") &
  ;;
kill | ipmi) end_daemon KILL ;;
stop) end_daemon TERM ;;
kill-holder)
  # The worst moment is shortly before the reset.
  end_daemon KILL
  (sleep 46 && kill -KILL "$(holder)") &
  ;;
crash-loop)
  # No daemon can flush the directory, so none may feed the watchdog.
  end_daemon KILL
  mv /run/shared /run/unreachable
  while true; do
    start_daemon
    sleep 5
    end_daemon KILL
  done &
  ;;
*) false ;;
esac
count_until_reset

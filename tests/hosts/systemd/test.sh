#!/usr/bin/env bash
# Runs at every boot of the emulated host of `cargo xtask host systemd`.
set -Eeuo pipefail
if [ "$0" != /mnt/test.sh ]; then
  echo "this script reboots its host; run it with: cargo xtask host systemd" >&2
  exit 2
fi
fail() {
  echo "FAILED at line $1"
  journalctl --no-pager -n 60 -u clusterd -u baton-host
  systemctl poweroff --force --force
}
trap 'fail $LINENO' ERR

wait_for() {
  for _ in $(seq 300); do
    if "$@"; then return; fi
    sleep 1
  done
  return 1
}
# counted BOOTS SHUTDOWNS: whether the guest has recorded these numbers on its disk.
counted() { [ "$(find /srv/vms -name 'db-*.raw' -exec od -An -tu2 -j512 -N4 {} + | tr -s " ")" = " $1 $2" ]; }
is_up() { [[ $(clusterctl node list) == *" up "* ]]; }
is_running() { [[ $(clusterctl vm list) == *running* ]]; }
vm_processes() { pgrep '^(vmm|qemu-system)'; }
daemon() { systemctl show --value -p MainPID clusterd; }

install_and_upgrade() {
  resize2fs /dev/disk/by-label/root
  tar -xf /mnt/qemu.tar --skip-old-files -C /
  dpkg -i /mnt/*-1_amd64.deb
  echo 'listen = "127.0.0.2:7440"' >>/etc/baton/clusterd.toml
  clusterd check-config | grep 127.0.0.2
  clusterd join --check | grep 'warning.*kvm.*TCG'
  systemctl enable --now clusterd baton-host
  clusterctl cluster init lab --loopback >/dev/null
  wait_for is_up
  mkdir /srv/vms
  CLUSTERCTL_PROTECTED_CACHE=true clusterctl volume add local dir:/srv/vms
  clusterctl image import /mnt/guest.img
  clusterctl vm create db --firmware bios --memory 64 --disk local:16MiB:guest
  wait_for counted 1 0
  clusterctl node check
  processes=$(vm_processes)
  [ "$(wc -w <<<"$processes")" -ge 2 ]
  for pid in $processes; do grep -qx 0 "/proc/$pid/oom_score_adj"; done
  old_daemon=$(daemon)
  grep -qx -- -900 "/proc/$old_daemon/oom_score_adj"
  echo "passed: install"

  dpkg -i /mnt/*-2_amd64.deb
  [ "$(daemon)" != "$old_daemon" ]
  wait_for is_running
  [ "$(vm_processes)" = "$processes" ]
  counted 1 0
  clusterctl node check
  echo "passed: upgrade"

  # A failure of host-started must not make systemd skip host-stops.
  echo damaged >/var/lib/baton/host-stop.json
  systemctl restart baton-host
}

remove() {
  # Removal is refused while a VM runs.
  if dpkg --remove baton-node; then false; fi
  is_running
  clusterctl vm stop db --force
  dpkg --remove baton-node baton-client
  [ ! -e /usr/bin/clusterd ]
  [ "$(daemon)" = 0 ]
  grep -q 127.0.0.2 /etc/baton/clusterd.toml
  dpkg --purge baton-node baton-client
  dpkg -i /mnt/*-2_amd64.deb
  # The same units also serve programs that were installed by hand.
  mv /usr/bin/{clusterd,vmm,storage-broker} /usr/local/bin
  systemctl enable --now clusterd baton-host
  clusterctl vm start db
  wait_for counted 3 1
  echo "passed: removal"
}

if [ ! -d /srv/vms ]; then
  install_and_upgrade
  systemctl reboot
else
  wait_for counted 2 1
  echo "passed: reboot"
  remove
  systemctl poweroff --force --force
fi

# shellcheck shell=bash
# The assertions that the installation guide's `check` directives call. They run under `set -e` and the test's timeout.

fail() {
  echo "$*" >&2
  exit 1
}

eventually() { until "$@"; do sleep 0.5; done; }

# has JSON KEY PATTERN: matches a top-level string of clusterctl's output.
has() { grep -Eq "^  \"$2\": \"($3)\"" <<<"$1"; }

# runs_on NODE...: waits until the VM runs on one of these nodes.
runs_on() {
  local IFS='|' vm
  until vm=$(clusterctl vm show db -o json) && has "$vm" state running && has "$vm" node "$*"; do sleep 0.5; done
}

node_is_up() {
  until clusterctl node list | grep -E "^$1 +up "; do sleep 0.5; done
}

# The last node may not have reported its new version yet.
upgrade_is_finalized() {
  eventually clusterctl cluster upgrade finalize --yes
  clusterctl node cordon n3 # needs level 5
  clusterctl uncordon n3
}

daemon_is_new_and_monitor_is_old() {
  sudo test "/proc/$(systemctl show --value --property MainPID clusterd)/exe" -ef /usr/bin/clusterd || fail "clusterd was not restarted"
  [[ $(sudo readlink "/proc/$(pgrep --oldest --exact vmm)/exe") == *'(deleted)' ]] || fail "the monitor was restarted"
}

removal_is_refused() {
  local output
  if output=$(sudo apt-get remove -y baton-node 2>&1); then fail "the package was removed while a VM was running"; fi
  grep 'VMs are running' <<<"$output"
  systemctl is-active --quiet clusterd
}

only_data_is_left() {
  test ! -e /usr/bin/clusterd
  sudo grep -q '^listen' /etc/baton/clusterd.toml
  [ -n "$(sudo find /var/lib/baton -type f)" ] || fail "the data directory is empty"
  while pgrep --exact 'clusterd|vmm|storage-broker' >/dev/null; do sleep 0.5; done
}

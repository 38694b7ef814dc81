# shellcheck shell=bash
# The parts that the scenarios with a `lun:` volume have in common. Source this file from a bash script.
set -euo pipefail
# shellcheck source=cluster.sh
. "${BASH_SOURCE[0]%/*}/cluster.sh"
trap '[ $? = 0 ] || { echo "failed: $BASH_COMMAND"; ctl events | tail -n 30; cluster_logs; }' EXIT

step() { echo "[$SECONDS s] $*"; }

# refuses WORDS ARGUMENT… succeeds if clusterctl fails with a message that has the words.
refuses() {
  local output
  if output=$(ctl "${@:2}" 2>&1); then echo "accepted: ${*:2}: $output" >&2 && return 1; fi
  [[ $output = *"$1"* ]] || { echo "$output" >&2 && return 1; }
}

# volume_is NAME FILTER
volume_is() { ctl_is ".[] | select(.name == \"$1\") | $2" volume list; }

# node_of VM
node_of() { ctl -o json vm show "$1" | jq -r .node; }

# keys LUN prints the number of hosts that are registered.
keys() { san keys "$1" | grep ^key | sort -u | wc -l; }

# has_keys LUN COUNT
has_keys() { [ "$(keys "$1")" = "$2" ]; }

# start_guest VM VOLUME starts the counting QEMU guest.
start_guest() {
  journal_guest /run/guest.raw
  ctl image import /run/guest.raw --name journal --volume "$2"
  ctl vm create "$1" --firmware bios --memory 32MiB --disk "$2:1MiB:journal"
}

# watch_disk VM LUN makes `counter` read the VM's first block, through an initiator that is no node.
watch_disk() {
  local file segment
  file=$(ctl -o json vm show "$1" | jq -r '.disks[0].path')
  watched=/run/san/observer/paths/$2.1
  segment=$(storage-broker check-lun "$watched" | awk -v file="$file" '$5 == file { print $4 }')
  watched_at=$(((2 + ${segment:?}) << 25))
}

counter() { journal_head "$watched" "$watched_at"; }

counts_past() { (($(counter) > $1)); }

# keeps_counting waits for the guest's next write.
keeps_counting() { wait_for "the guest's writes" counts_past "$(counter)"; }

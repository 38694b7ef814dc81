# shellcheck shell=bash
# Runs a Baton cluster of n1, n2 and n3 inside tests/san/lab. Source this file from a bash script. See README.md.

CLUSTER=/run/cluster
NODES=(n1 n2 n3)
REPOSITORY=$(realpath "${BASH_SOURCE[0]%/*}/../..")
PATH=${BATON_PROGRAMS:-${CARGO_TARGET_DIR:-$REPOSITORY/target}/debug}:$PATH
export BATON_CONFIG=/dev/null BATON_QEMU_ACCEL=${BATON_QEMU_ACCEL:-tcg}
# An empty value selects the emulated host's KVM.
export BATON_USER_MODE=${BATON_USER_MODE-1}

# wait_for DESCRIPTION COMMAND… repeats the command until it succeeds, for at most $PATIENCE seconds.
wait_for() {
  local deadline=$((SECONDS + ${PATIENCE:-120})) output=/run/wait.$BASHPID
  until "${@:2}" &>"$output"; do
    if ((SECONDS >= deadline)); then
      echo "timed out waiting for $1; the last attempt printed: $(<"$output")" >&2
      return 1
    fi
    sleep 0.5
  done
}

# ctl ARGUMENT… calls clusterctl on node $VIA (default: n1).
ctl() { CLUSTERCTL_PROTECTED_CACHE=true clusterctl --server "$CLUSTER/${VIA:-n1}/clusterd.sock" --yes --timeout "${PATIENCE:-120}s" "$@"; }

# ctl_is FILTER ARGUMENT… succeeds if the jq filter is true for the command's JSON output, which it prints otherwise.
ctl_is() {
  local json
  json=$(ctl -o json "${@:2}") || return 1
  jq -e "$1" <<<"$json" >/dev/null || { echo "$json" && false; }
}

# Sets `flags` to a node's clusterd options.
load_node_flags() {
  local address=127.0.1.1${1#n}
  flags=(--name "$1" --data-dir "$CLUSTER/$1" --listen "$address:7440" --migration-listen "$address" --memory-mib 1024 --cpus 4)
}

# node_start NODE. A PID namespace keeps the node's processes below one root, even those that outlive their parent.
# Like systemd, that root restarts clusterd.
node_start() {
  local flags
  load_node_flags "$1"
  mkdir -p "$CLUSTER/$1"
  # shellcheck disable=SC2016
  san as "$1" setsid unshare --pid --kill-child --mount-proc bash -c 'while :; do clusterd "$@"; sleep 1; done' - \
    "${flags[@]}" &>>"$CLUSTER/$1.log" &
  echo $! >"$CLUSTER/$1.pid"
  disown $!
}

# Prints the children of a process.
children_of() {
  local file pids
  for file in /proc/"$1"/task/*/children; do
    pids=()
    { read -ra pids <"$file"; } 2>/dev/null || true
    ((${#pids[@]} == 0)) || printf '%s\n' "${pids[@]}"
  done
}

# Prints a process and its descendants, parents first.
tree_of() {
  local child
  echo "$1"
  for child in $(children_of "$1"); do tree_of "$child"; done
}

# node_pids NODE
node_pids() { tree_of "$(<"$CLUSTER/$1.pid")"; }

# node_freeze NODE stops all processes of a node. Those that are already stopped stay so after node_wake.
node_freeze() {
  local pid status found=yes
  local -A seen=()
  # A process may start another before its signal arrives.
  while [ -n "$found" ]; do
    found=""
    for pid in $(node_pids "$1"); do
      [ -z "${seen[$pid]:-}" ] || continue
      seen[$pid]=yes found=yes
      { read -r status <"/proc/$pid/stat"; } 2>/dev/null || continue
      [[ ${status##*) } != T* ]] || continue
      if kill -STOP "$pid" 2>/dev/null; then echo "$pid" >>"$CLUSTER/$1.frozen"; fi
    done
  done
}

# node_wake NODE
node_wake() {
  local pids
  mapfile -t pids <"$CLUSTER/$1.frozen"
  rm "$CLUSTER/$1.frozen"
  kill -CONT "${pids[@]}" 2>/dev/null || true
}

# node_kill NODE kills all processes of a node. It does not wait, because one with queued I/O cannot exit.
node_kill() {
  local pids
  mapfile -t pids < <(node_pids "$1")
  kill -KILL "${pids[@]}" 2>/dev/null || true
  rm -f "$CLUSTER/$1".{pid,frozen}
}

# cluster_start [SETTING=VALUE…] returns once all nodes are up and vote.
cluster_start() {
  local node flags token program
  # The instruction clock jumps while the emulated host waits for a file, which could make a lease expire later on.
  for program in clusterctl clusterd storage-broker vmm qemu-system-x86_64; do
    cat "$(command -v $program)" >/dev/null || { echo "cannot find $program; build it, or set BATON_PROGRAMS" >&2 && return 1; }
  done
  # The join checks reject a data directory on tmpfs, and this kernel's tmpfs has no O_DIRECT for directory volumes.
  mkfs.ext4 -q -O ^has_journal $CLUSTER.img 8G >/dev/null && mount --mkdir -o loop,noinit_itable $CLUSTER.img $CLUSTER || return 1
  for node in "${NODES[@]}"; do node_start "$node"; done
  for node in "${NODES[@]}"; do wait_for "$node's socket" test -S "$CLUSTER/$node/clusterd.sock" || return 1; done
  ctl cluster init san --loopback &>"$CLUSTER/init.log" || { cat "$CLUSTER/init.log" >&2 && return 1; }
  ctl cluster set balance_auto=false >/dev/null || return 1
  if [ "${EMULATED_CLOCK:-}" = real ]; then
    # In real time, the emulated CPU is too slow for the default leases.
    ctl cluster set heartbeat_ms=2000 freeze_ms=8000 lost_ms=24000 >/dev/null || return 1
  fi
  (($# == 0)) || ctl cluster set "$@" >/dev/null || return 1
  for node in "${NODES[@]:1}"; do
    token=$(ctl node add "$node" 2>&1 | sed -n 's/.*<<< *//p' | tr -d "'\"")
    load_node_flags "$node"
    san as "$node" clusterd "${flags[@]}" join <<<"$token" &>>"$CLUSTER/$node.log" ||
      { tail -n 30 "$CLUSTER/$node.log" >&2 && return 1; }
  done
  cluster_wait
}

cluster_wait() {
  wait_for "all nodes" ctl_is ".nodes_up == ${#NODES[@]} and (.voters | length) == ${#NODES[@]}" status
}

cluster_logs() { tail -vn "${1:-40}" "$CLUSTER"/n?.log; }

# journal_guest FILE writes the disk of the lifecycle tests' BIOS guest, which counts in its second sector.
journal_guest() {
  perl -0777 -ne '
    s{//.*}{}g;
    sub bytes { pack "C*", map { /x/ ? hex : $_ } $_[0] =~ /\w+/g }
    my ($code) = /const CODE:.*?= &\[(.*?)\];/s or die "no CODE\n";
    my ($descriptors) = /const DESCRIPTORS:.*?= \[(.*?)\];/s or die "no DESCRIPTORS\n";
    print pack "a256 a254 a523778", bytes($code), bytes($descriptors), "\x55\xaa";
  ' "$REPOSITORY/tests/src/lifecycle/guest.rs" >"$1"
}

# journal_head FILE [OFFSET] prints that guest's counter, from a disk that begins at the byte offset.
journal_head() {
  local direct=""
  [ ! -b "$1" ] || direct=,direct
  dd if="$1" bs=4096 count=1 skip="${2:-0}" iflag=skip_bytes$direct status=none | od -An -tu4 -j512 -N4 | tr -d ' '
}

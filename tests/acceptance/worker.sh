# shellcheck shell=bash
# The short workload: numbers sent over one TCP connection, which the guest acknowledges after flushing them to its disk.

guest=10.0.2.15

# serve PORT SCRIPT: starts a server through the guest's console, and connects descriptor 3 to it.
serve() {
  eventually ping -c 1 -W 1 $guest >/dev/null
  echo "echo '$2' >/tmp/serve; nc -l -p $1 -e sh /tmp/serve &" | clusterctl vm console db >/dev/null
  until exec 3<>"/dev/tcp/$guest/$1"; do sleep 0.5; done 2>/dev/null
}

write_numbers() {
  local number reply
  for ((number = 1; ; number++)); do
    echo "$number" >&3
    read -r reply <&3
    echo "$reply"
    sleep 0.05
  done
}

start_workload() {
  # shellcheck disable=SC2016 # The guest expands it.
  serve 5000 'while read n; do echo $n >>/data/ledger && sync && echo $n; done'
  : >acknowledged
  write_numbers >>acknowledged 2>client.log &
  echo $! >client.pid
  still_connected
}

# The client never reconnects, so any progress is made on the first connection.
still_connected() {
  local wanted=$(($(wc -l <acknowledged) + 10))
  until (($(wc -l <acknowledged) >= wanted)); do
    kill -0 "$(<client.pid)" || fail "the connection was dropped: $(<client.log)"
    sleep 0.2
  done
}

nothing_lost() {
  local count
  count=$(wc -l <acknowledged)
  serve 5001 'cat /data/ledger'
  head -n "$count" <&3 | diff acknowledged - || fail "acknowledged writes were lost"
  echo "figure: no connection dropped before the power cut; all $count acknowledged writes survived it"
}

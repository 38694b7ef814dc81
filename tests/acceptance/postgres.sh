# shellcheck shell=bash
# The full workload: pgbench against PostgreSQL. Each transaction also records its client and number in a ledger,
# which is compared with pgbench's own log of completed transactions.

export PGHOST=10.0.2.15 PGUSER=postgres PGSSLMODE=disable PGCONNECT_TIMEOUT=60
clients=4

login() { ssh -o BatchMode=yes -o StrictHostKeyChecking=accept-new -o ConnectTimeout=30 "debian@$PGHOST" "$@"; }
query() { psql --no-align --tuples-only --field-separator=' ' --command "$1"; }

start_workload() {
  eventually login true 2>/dev/null
  login sudo sh -e <<'SETUP'
cd /etc/postgresql/*/main
printf '%s\n' "listen_addresses = '*'" 'jit = off' >conf.d/test.conf
echo 'host all postgres 10.0.2.1/32 trust' >>pg_hba.conf
systemctl enable --now postgresql
sync
SETUP
  eventually pg_isready --quiet
  pgbench --initialize --quiet
  query 'CREATE TABLE ledger (client int, number int, PRIMARY KEY (client, number))'
  pgbench --show-script=tpcb-like 2>&1 |
    sed 's/^END;/\\set number :number + 1\nINSERT INTO ledger VALUES (:client_id, :number);\n&/' >transaction.sql
  # With keepalives, a client that waits for a reply notices that the guest has rebooted.
  pgbench --no-vacuum --client=$clients --time=3600 --define=number=0 --file=transaction.sql --log \
    'keepalives_idle=5 keepalives_interval=5 keepalives_count=100' &>pgbench.out &
  still_connected
}

# pgbench never reconnects, so progress by every client shows that all the first connections are alive.
still_connected() {
  local client before now
  for ((client = 0; client < clients; client++)); do
    before=$(query "SELECT count(*) FROM ledger WHERE client = $client")
    now=$before
    while ((now < before + 20)); do
      if grep error pgbench.out; then fail "a connection was dropped"; fi
      sleep 0.5
      now=$(query "SELECT count(*) FROM ledger WHERE client = $client")
    done
  done
}

nothing_lost() {
  eventually pg_isready --quiet
  # Its log is complete when it has exited.
  while pgrep --exact pgbench >/dev/null; do sleep 0.5; done
  awk '{ print $1, ++count[$1] }' pgbench_log.* | sort >acknowledged
  [ -s acknowledged ] || fail "pgbench logged no transaction"
  query 'SELECT client, number FROM ledger' | sort >stored
  comm -23 acknowledged stored >lost
  [ ! -s lost ] || fail "$(wc -l <lost) acknowledged transactions were lost"
  [ "$(query 'SELECT sum(abalance) = (SELECT sum(delta) FROM pgbench_history) FROM pgbench_accounts')" = t ] ||
    fail "the balances do not match the history"
  echo "figure: none of $clients connections dropped before the power cut; all $(wc -l <acknowledged) acknowledged transactions survived it"
}

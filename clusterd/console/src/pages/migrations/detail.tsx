// One migration: its progress while it runs, and its measurements afterwards.
import { useEffect, useState } from "preact/hooks";
import { url } from "../../api/client";
import { watch } from "../../api/events";
import { useQuery } from "../../api/query";
import { reachable } from "../../api/state";
import { bytes, capitalize, count, dateTime, duration, label, microseconds, NONE, rate } from "../../lib/format";
import { href } from "../../lib/router";
import { Meter, ObjectLink } from "../../ui/badge";
import { Card, Page, Properties, Stat } from "../../ui/layout";
import { Loaded, Notice } from "../../ui/states";
import { MigrationActions } from "./actions";
import { Downtime, RemainingMemory, Rounds, type Sample } from "./charts";
import { isOpen, knowsRemaining, type Migration, MigrationPath, MigrationProgress, MigrationState } from "./table";

/** When there are more samples than this, every second one is dropped. */
const SAMPLES_MAX = 2000;

/** Follows an open migration, and records the remaining memory at each report. */
function useLive(id: string, open: boolean) {
  const [view, setView] = useState<Migration>();
  const [samples, setSamples] = useState<Sample[]>([]);
  const connected = reachable.value;
  useEffect(() => {
    if (!open || !connected) return;
    // The browser's clock may differ from the cluster's, so it only measures the time since the first report.
    let startedAt: number | undefined;
    const stop = watch<Migration>(url("MigrationWatch", { path: { migration: id } }), (next) => {
      setView(next);
      if (next.state !== "active" || !next.started_at || !knowsRemaining(next)) return;
      startedAt ??= Math.min(Date.parse(next.started_at), Date.now());
      const sample = { seconds: (Date.now() - startedAt) / 1000, bytes: next.remaining_bytes };
      setSamples((old) => [...(old.length < SAMPLES_MAX ? old : old.filter((_, index) => index % 2 === 0)), sample]);
    });
    return stop;
  }, [id, open, connected]);
  return { view: open ? view : undefined, samples };
}

export function MigrationPage({ id }: { id: string }) {
  const query = useQuery("MigrationGet", { path: { migration: id } }, { on: ["migration"], everyMs: 2000 });
  const { view, samples } = useLive(id, !!query.data && isOpen(query.data));
  const migration = view ?? query.data;
  return (
    <Page
      title={migration ? `${id}: ${migration.vm}` : id}
      parent={["Migrations", href("migrations")]}
      badge={migration && <MigrationState migration={migration} />}
      actions={migration && <MigrationActions migration={migration} />}
    >
      <Loaded query={{ ...query, data: migration }}>
        {(migration) => (
          <>
            <Problems migration={migration} />
            {isOpen(migration) ? <Progress migration={migration} /> : <Result migration={migration} />}
            <div class="columns">
              <div class="stack">
                {!migration.in_place && !migration.stopped && (
                  <RemainingMemory migration={migration} samples={samples} />
                )}
                {migration.rounds.length > 0 && <Rounds rounds={migration.rounds} />}
              </div>
              <div class="stack">
                {migration.parts.length > 0 && <Downtime parts={migration.parts} />}
                <Details migration={migration} />
              </div>
            </div>
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Problems({ migration }: { migration: Migration }) {
  return (
    <>
      {migration.state === "aborted" && (
        <Notice tone="warn" title="The migration was aborted">
          {capitalize(migration.reason)}
        </Notice>
      )}
      {migration.obstacle && (
        <Notice tone="warn" title="The move cannot continue at present">
          {capitalize(migration.obstacle)}
        </Notice>
      )}
      {migration.link_away && (
        <Notice tone="warn">The link to the destination is down. The source is reconnecting.</Notice>
      )}
    </>
  );
}

function Progress({ migration }: { migration: Migration }) {
  const { state, stage, round, slowed_percent, predicted_blackout_us } = migration;
  return (
    <div class="stats">
      <Stat label="Stage" value={label(state === "queued" ? state : stage)}>
        <MigrationProgress migration={migration} />
      </Stat>
      <Stat label="Transfer rate" value={rate(migration.rate_bytes_s)}>
        {bytes(migration.sent_bytes)} sent{round > 0 && `, round ${round}`}
      </Stat>
      <Stat label="Guest write rate" value={rate(migration.dirty_bytes_s)}>
        {slowed_percent > 0 ? `vCPUs throttled by ${slowed_percent}%` : "Not throttled"}
      </Stat>
      <Stat label="Estimated downtime" value={predicted_blackout_us ? microseconds(predicted_blackout_us) : NONE}>
        If the guest were paused now
      </Stat>
    </div>
  );
}

function Result({ migration }: { migration: Migration }) {
  if (migration.state !== "cut-over" || !migration.measured) return null;
  return (
    <div class="stats">
      <Stat label="Downtime" value={microseconds(migration.blackout_us)} />
      <Stat label="Duration" value={microseconds(migration.total_us)} />
      <Stat label="Transferred" value={bytes(migration.sent_bytes)} />
      <Stat label="Memory copy" value={count(migration.rounds.length, "round")} />
    </div>
  );
}

function Details({ migration }: { migration: Migration }) {
  const { disks, measured, queued_at, started_at, ended_at } = migration;
  return (
    <Card title="Details">
      <Properties
        items={{
          VM: <ObjectLink kind="vm" name={migration.vm} />,
          Nodes: <MigrationPath migration={migration} />,
          Cause: capitalize(migration.cause),
          "Requested by": migration.actor,
          Memory: migration.memory_total_bytes > 0 && bytes(migration.memory_total_bytes),
          Disks: disks && (
            <Meter
              progress
              label="Disk copy"
              value={disks.total_bytes - disks.left_bytes}
              max={disks.total_bytes}
              text={`${bytes(disks.left_bytes)} of ${bytes(disks.total_bytes)} left`}
            />
          ),
          Transport: migration.transport !== "usual" && migration.transport,
          "Time in queue": queued_at && started_at && duration(Date.parse(started_at) - Date.parse(queued_at)),
          Started: started_at && dateTime(started_at),
          Ended: ended_at && dateTime(ended_at),
          "Copy ended because": (measured && migration.why_stopped_copying) || null,
          "Links lost": migration.links_lost > 0 && migration.links_lost,
          "Fencing token": migration.token_after > 0 && `${migration.token_before} → ${migration.token_after}`,
        }}
      />
    </Card>
  );
}

// Loads the list of migrations.
import { allPages, call } from "../../api/client";
import { useLoad } from "../../api/query";
import { cluster } from "../../api/state";

/** Progress has no events, so it is polled while a migration is active. */
const PROGRESS_EVERY_MS = 1000;

/** Returns the open migrations and, with `all`, those that ended recently. */
export function useMigrations(all: boolean) {
  const load = (signal: AbortSignal) =>
    allPages(async (page_token) => {
      const page = await call("MigrationList", { query: { all, page_token }, signal });
      return [page.migrations, page.next_page];
    });
  const everyMs = cluster.value?.migrations_active ? PROGRESS_EVERY_MS : undefined;
  return useLoad(`migrations ${String(all)}`, load, { on: ["migration"], everyMs });
}

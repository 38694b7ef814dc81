// One shared summary of all VMs, for the map, the search and the VM list.
//
// Loading 10,000 VMs takes twenty requests. The first page is shown at once, an event reloads only the VMs that it
// names, and the interval between complete reloads grows with the number of VMs.
import { computed, signal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { ApiError, call } from "./client";
import { onEvent } from "./events";
import { knownVm } from "./known";
import type { Query } from "./query";
import { keepFresh } from "./refresh";
import { session } from "./state";
import type { Schema } from "./types";

const PAGE_SIZE = 500;
/** If events name more VMs than this at once, reloading the list is cheaper. */
const SINGLE_RELOADS_MAX = 24;
const RELOAD_MS_MIN = 2500;
const RELOAD_MS_PER_VM = 3;
/** A start or stop completes without an event, so a VM that an event names is reloaded until it has settled. */
const SETTLING_EVERY_MS = 500;
const SETTLING_MS_MAX = 10_000;
const SETTLING: readonly string[] = ["waiting", "starting", "stopping", "migrating"];

const FIELDS = [
  "id",
  "name",
  "state",
  "node",
  "vcpus",
  "memory_mib",
  "cpu_load",
  "desired",
  "held",
  "impaired",
  "addresses",
] as const;
const PATHS = [...FIELDS, "spec.tags"];

export type VmSummary = Pick<Schema<"VmView">, (typeof FIELDS)[number]> & { spec: { tags: string[] } | null };

const index = signal<{ data?: VmSummary[]; error?: Error; complete: boolean }>({ complete: false });
const known = computed(() => index.value.data?.map(knownVm));
let users = 0;
let loader: { refresh: () => void; stop: () => void } | undefined;

// The next user may be allowed to see other VMs.
session.subscribe(() => (index.value = { complete: false }));

/** Returns all VMs. `complete` is false while further pages are loading. */
export function useVms(): Query<VmSummary[]> & { complete: boolean } {
  useEffect(() => {
    if (users++ === 0) loader = start();
    return () => {
      if (--users === 0) loader?.stop();
    };
  }, []);
  const { error, complete } = index.value;
  return { data: known.value, error, complete, reload: () => loader?.refresh() };
}

/** Events call a VM that no longer exists `vm-ID`. */
const deletedId = (name: string) => (/^vm-\d+$/.test(name) ? Number(name.slice(3)) : undefined);

function start() {
  /** The VMs to reload, each with the time of its last event. */
  const changed = new Map<string, number>();
  /** VMs that were reloaded singly since the list began to load. They are newer than the list's; `null` is deleted. */
  const newer = new Map<number, VmSummary | null>();
  let listDueAt = 0;

  const publish = (vms: VmSummary[], complete: boolean) => {
    const byId = new Map(vms.map((vm) => [vm.id, vm]));
    for (const [id, vm] of newer) {
      if (vm) byId.set(id, vm);
      else byId.delete(id);
    }
    index.value = { data: [...byId.values()], complete };
  };

  const loadList = async (signal: AbortSignal) => {
    if (performance.now() < listDueAt) return;
    listDueAt = Infinity;
    newer.clear();
    const vms: VmSummary[] = [];
    const fields = ["next_page", ...PATHS.map((path) => `vms.${path}`)].join();
    try {
      let token = "";
      do {
        const page = await call("VmList", { query: { fields, page_size: PAGE_SIZE, page_token: token }, signal });
        vms.push(...page.vms);
        if (!token && page.next_page && !index.peek().data) publish(vms, false);
        token = page.next_page;
      } while (token);
      publish(vms, true);
    } catch (error) {
      if (!signal.aborted) index.value = { ...index.peek(), error: error as Error };
    }
    if (listDueAt === Infinity) listDueAt = performance.now() + vms.length * RELOAD_MS_PER_VM;
  };
  const list = keepFresh(loadList, { on: [], everyMs: RELOAD_MS_MIN });
  const reloadList = () => {
    listDueAt = 0;
    list.refresh();
  };

  const loadOne = async (name: string, eventAt: number, signal: AbortSignal) => {
    try {
      const vm = await call("VmGet", { path: { vm: name }, query: { fields: PATHS.join() }, signal });
      newer.set(vm.id, vm);
      const settling = SETTLING.includes(vm.state) && performance.now() - eventAt < SETTLING_MS_MAX;
      if (settling && !changed.has(name)) changed.set(name, eventAt);
    } catch (error) {
      if (!(error instanceof ApiError) || error.status !== 404) return;
      const id = index.peek().data?.find((vm) => vm.name === name)?.id ?? deletedId(name);
      if (id !== undefined) newer.set(id, null);
    }
  };
  const loadChanged = async (signal: AbortSignal) => {
    const batch = [...changed];
    changed.clear();
    if (batch.length > SINGLE_RELOADS_MAX) reloadList();
    else if (batch.length > 0) {
      await Promise.all(batch.map(([name, eventAt]) => loadOne(name, eventAt, signal)));
      const { data, complete } = index.peek();
      if (data && !signal.aborted) publish(data, complete);
    }
  };
  const singles = keepFresh(loadChanged, { on: ["vm/"], everyMs: SETTLING_EVERY_MS });

  const stopEvents = onEvent(({ kind, objects }) => {
    if (kind === "events.gap" || kind.startsWith("node.")) reloadList();
    for (const name of objects.flatMap((object) => (object.startsWith("vm/") ? object.slice(3) : []))) {
      // Another VM may be called `vm-ID`, so a reload alone would not notice the deletion.
      const id = kind === "vm.deleted" ? deletedId(name) : undefined;
      if (id !== undefined) newer.set(id, null);
      changed.set(name, performance.now());
    }
  });
  const stop = () => {
    list.stop();
    singles.stop();
    stopEvents();
  };
  return { refresh: reloadList, stop };
}

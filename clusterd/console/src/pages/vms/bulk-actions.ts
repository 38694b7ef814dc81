// The request behind each action on many VMs, and how its end is recognized.
import { call } from "../../api/client";
import { bytes, label, list } from "../../lib/format";
import { type Vm, wantedSpec } from "../vm/model";
import type { Action, Progress } from "./bulk-run";

const load = (name: string) => call("VmGet", { path: { vm: name } });

/** Follows a VM until `outcome` returns a text. */
function until(name: string, outcome: (vm: Vm) => string | false): Progress {
  return async () => {
    const vm = await load(name);
    const text = outcome(vm);
    if (text) return { done: true, text };
    if (vm.held) throw new Error(vm.held);
    return { done: false, text: vm.retrying || label(vm.state) };
  };
}

const runs = (vm: Vm) => ["running", "paused", "migrating"].includes(vm.state) && `${label(vm.state)} on ${vm.node}`;

export const start: Action = async ({ name }) => {
  await call("VmStart", { path: { vm: name } });
  return until(name, runs);
};

export const stop =
  (force: boolean): Action =>
  async ({ name }) => {
    await call("VmStop", { path: { vm: name }, body: { force } });
    const how = (vm: Vm) => (vm.shutdown_timed_out ? "Powered off after the shutdown timeout" : "Stopped");
    return until(name, (vm) => vm.state === "stopped" && how(vm));
  };

export const reboot: Action = async ({ name }) => {
  const { started } = await load(name);
  await call("VmReboot", { path: { vm: name } });
  return until(name, (vm) => vm.started !== started && runs(vm));
};

export const pauseOrResume =
  (operation: "VmPause" | "VmResume"): Action =>
  async ({ name }) => {
    await call(operation, { path: { vm: name } });
    return until(name, (vm) => {
      if (!vm.wish_waits && vm.could_not) throw new Error(vm.could_not);
      return !vm.wish_waits && label(vm.state);
    });
  };

export const migrate =
  (to: string, with_storage: boolean): Action =>
  async ({ name }) => {
    if (to && (await load(name)).node === to) return `Already on ${to}`;
    const { migration: queued, checks } = await call("VmMigrate", { path: { vm: name }, body: { to, with_storage } });
    if (!queued) throw new Error(checks.find(({ passed }) => !passed)?.detail ?? "The migration was not queued.");
    return async () => {
      const { state, reason, stage, to } = await call("MigrationGet", { path: { migration: queued.id } });
      if (state === "aborted") throw new Error(reason);
      if (state === "cut-over") return { done: true, text: `Now on ${to}` };
      return { done: false, text: state === "queued" ? "Queued" : `To ${to}: ${stage}` };
    };
  };

export const snapshot =
  (snapshot: string): Action =>
  async ({ name }) => {
    await call("SnapshotCreate", { path: { vm: name, snapshot } });
    return async () => {
      const vm = await load(name);
      const found = vm.snapshots.find((it) => it.name === snapshot);
      if (!found) throw new Error("The snapshot was not taken. The VM's Activity tab has the reason.");
      return { done: found.taken, text: found.taken ? `Took ${snapshot}` : vm.retrying || "Being taken" };
    };
  };

export const backUp =
  (volume: string, full: boolean): Action =>
  async ({ name }) => {
    const { id } = await call("VmBackupCreate", { path: { vm: name }, body: { volume, full } });
    return async () => {
      const { state, summary, error, done_bytes, total_bytes } = await call("OperationGet", { path: { id } });
      if (state === "succeeded") return { done: true, text: summary };
      if (state !== "queued" && state !== "running") throw new Error(error || label(state));
      return { done: false, text: total_bytes ? `${bytes(done_bytes)} of ${bytes(total_bytes)}` : label(state) };
    };
  };

export const changeTags =
  (added: string[], removed: string[]): Action =>
  async ({ name }) => {
    const vm = await load(name);
    const spec = wantedSpec(vm);
    const tags = [...new Set([...spec.tags.filter((tag) => !removed.includes(tag)), ...added])];
    await call("VmSet", { path: { vm: name }, body: { spec: { ...spec, tags } }, ifMatch: vm.defined });
    return `Tags: ${list(tags.toSorted(), "none")}`;
  };

export const remove =
  (keep_disks: boolean, purge: boolean): Action =>
  async ({ id, name }) => {
    if ((await load(name)).id !== id) throw new Error("Another VM has this name now.");
    await call("VmDelete", { path: { vm: name }, query: { keep_disks, purge } });
    return "Deleted";
  };

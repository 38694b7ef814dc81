// What needs attention about a VM, and its migration in progress.
import { isIsolated, knownVm } from "../../api/known";
import { capitalize, count, mebibytes } from "../../lib/format";
import { FROZEN } from "../../ui/badge";
import { Card } from "../../ui/layout";
import { Notice } from "../../ui/states";
import { MigrationStatus } from "./follow";
import type { Vm } from "./model";

/** Above a console, only problems are shown, so that it keeps its size and does not move under the pointer. */
export function Notices({ vm, problemsOnly }: { vm: Vm; problemsOnly: boolean }) {
  const notices = [
    ["bad", "Not restarted automatically", vm.held],
    ["bad", "Impaired", vm.impaired],
    ["bad", "Waiting for storage", vm.storage_says],
    ["bad", "The test guest found an error", vm.guest?.error],
    ["warn", "Frozen", knownVm(vm).state === "frozen" && `${FROZEN} It resumes when one is renewed.`],
    [
      "warn",
      "Its node is isolated",
      isIsolated(vm.node) &&
        `The VM runs on its storage lease, and ${vm.node} cannot follow requests until it is reconnected. To restart the VM elsewhere, force it to stop, and then start it again.`,
    ],
    ["warn", "Retrying", vm.retrying],
    ["info", "Replica", vm.replica_of && `Its primary is in ${vm.replica_of}. It cannot be started or changed.`],
    ["info", "Preparing disks", vm.preparing],
    ["bad", "Disks not ready", vm.unprepared],
    ["warn", "The last request failed", vm.could_not],
    ["warn", "A device could not be added", vm.hotplug_failure],
    ["warn", "Powered off", vm.state === "stopped" && vm.shutdown_timed_out && "The guest did not shut down in time."],
    ["warn", "Post-copy", vm.memory_on && `Part of the memory is still on ${vm.memory_on}. The VM needs both nodes.`],
    ["info", "Revert pending", vm.reverts_to && `The disks revert to snapshot ${vm.reverts_to} at the next start.`],
    ["info", "Changing devices", vm.hotplugging.join(", ")],
    ["info", "Changes pending", vm.next && vm.hotplugging.length === 0 && pendingChanges(vm)],
  ] as const;
  return (
    <>
      {notices.map(
        ([tone, title, text]) =>
          text &&
          !(problemsOnly && tone === "info") && (
            <Notice key={title} tone={tone} title={title}>
              {capitalize(text)}
            </Notice>
          ),
      )}
      {!problemsOnly && vm.migration && (
        <Card>
          <MigrationStatus migration={vm.migration} />
        </Card>
      )}
    </>
  );
}

function pendingChanges({ spec, next }: Vm): string {
  if (!spec || !next) return "";
  const differs = (key: keyof typeof spec) => JSON.stringify(spec[key]) !== JSON.stringify(next[key]);
  const changes = [
    differs("vcpus") && count(next.vcpus, "vCPU"),
    differs("memory_mib") && `${mebibytes(next.memory_mib)} of memory`,
    differs("disks") && "disk changes",
    differs("nics") && "network changes",
    differs("san") && "pass-through storage changes",
    (differs("boot") || differs("cpu_model")) && "CPU, firmware or boot changes",
  ].filter(Boolean);
  return `Reboot the VM from here, or stop and start it, to apply: ${changes.join(", ") || "its new settings"}.`;
}

// The dialog that changes a VM's size, tags, policies and firmware.
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { MIB, mebibytes } from "../../lib/format";
import { durationText, parseDuration, parseIn, parseList, parseTimeout, sizeText } from "../../lib/parse";
import { FormDialog } from "../../ui/dialog";
import {
  Advanced,
  CheckField,
  DurationField,
  FieldRow,
  MemoryField,
  NumberField,
  SelectField,
  TextField,
  TimeoutField,
  UnitField,
  useForm,
} from "../../ui/form";
import { CONVERGENCE_LABEL, CONVERGENCE_NAMES } from "./migrate";
import { changeSpec, FIRMWARE_NAMES, optionsOf, parseMebibytes, pcOf, type Spec, type Vm, wantedSpec } from "./model";

const END_ACTIONS = optionsOf({ restart: "Restart", stop: "Stop" });
const BOOT_DEVICES = optionsOf({ disk: "Disk", cdrom: "CD" });
const NETWORK_BOOT = optionsOf<string>({ off: "Off", first: "Before disks and CDs", last: "After disks and CDs" });
const DRAIN_STRATEGIES = optionsOf<string>({
  live: "Migrate",
  "with-storage": "Migrate with its disks",
  shutdown: "Restart elsewhere",
  stay: "Stay on the node",
});
const ISOLATION_RESPONSES = optionsOf<string>({
  cluster: "Cluster default",
  keep: "Keep running",
  restart: "Restart elsewhere",
});

const delayText = (seconds: number) => (seconds === 0 ? "0s" : durationText(seconds));

/** Except for `tags`, the keys are the options of `clusterctl vm set`. */
function valuesOf(spec: Spec) {
  const pc = pcOf(spec);
  const delay = spec.scheduling?.isolation_delay_s;
  return {
    cpu: String(spec.vcpus),
    memory: sizeText(spec.memory_mib * MIB),
    tags: spec.tags.join(", "),
    priority: String(spec.priority ?? ""),
    failover: spec.failover ?? true,
    protected: spec.protected ?? false,
    "on-crash": spec.on_crash,
    "on-reboot": spec.on_reboot,
    "agent-timeout": pc?.agent_timeout_s ? durationText(pc.agent_timeout_s) : "",
    "start-order": String(spec.scheduling?.start_order ?? 0),
    "isolation-response": spec.scheduling?.isolation_response ?? "cluster",
    "isolation-delay": typeof delay === "number" ? delayText(delay) : "",
    "drain-strategy": spec.scheduling?.drain ?? "live",
    "auto-migrate": spec.scheduling?.auto_migrate ?? true,
    "downtime-max-ms": String(spec.downtime_max_ms ?? ""),
    convergence: spec.hot_guest,
    firmware: pc?.firmware ?? "bios",
    boot: pc?.cdrom_first ? ("cdrom" as const) : ("disk" as const),
    "network-boot": pc?.network_boot ?? "off",
    tpm: pc?.tpm ?? false,
  };
}

type Values = ReturnType<typeof valuesOf>;

function specOf(spec: Spec, values: Values, changed: (key: keyof Values) => boolean): Schema<"VmSpecInput"> {
  const pc = pcOf(spec);
  const scheduling = {
    ...(changed("start-order") && { start_order: Number(values["start-order"]) }),
    ...(changed("drain-strategy") && { drain: values["drain-strategy"] }),
    ...(changed("auto-migrate") && { auto_migrate: values["auto-migrate"] }),
    ...(changed("isolation-response") &&
      (values["isolation-response"] === "cluster"
        ? { isolation_response: undefined, isolation_delay_s: undefined }
        : { isolation_response: values["isolation-response"] })),
    ...(changed("isolation-delay") && { isolation_delay_s: parseDuration(values["isolation-delay"]) }),
  };
  return {
    vcpus: Number(values.cpu),
    memory_mib: parseMebibytes(values.memory),
    tags: parseList(values.tags),
    priority: Number(values.priority),
    failover: values.failover,
    protected: values.protected,
    on_crash: values["on-crash"],
    on_reboot: values["on-reboot"],
    downtime_max_ms: parseIn("ms", values["downtime-max-ms"]) ?? null,
    hot_guest: values.convergence,
    // Older format levels refuse any scheduling policy.
    ...(Object.keys(scheduling).length > 0 && { scheduling: { ...spec.scheduling, ...scheduling } }),
    ...(pc && {
      boot: {
        disk: {
          ...pc,
          firmware: values.firmware,
          tpm: values.tpm,
          cdrom_first: values.boot === "cdrom",
          network_boot: values["network-boot"],
          ...(changed("agent-timeout") && { agent_timeout_s: parseTimeout(values["agent-timeout"]) ?? 0 }),
        },
      },
    }),
  };
}

function commandOf(name: string, spec: Spec, values: Values, changed: (key: keyof Values) => boolean): string {
  const keys = (Object.keys(values) as (keyof Values)[]).filter(
    (key) => changed(key) && key !== "tags" && key !== "tpm" && key !== "protected",
  );
  const tags = parseList(values.tags);
  return clusterctl("vm set", [name], {
    ...Object.fromEntries(keys.map((key) => [key, String(values[key])])),
    ...(changed("agent-timeout") && { "agent-timeout": values["agent-timeout"] || "off" }),
    // Alone, `--boot` would also move the network behind the drives.
    ...(changed("boot") && values["network-boot"] === "first" && { "network-boot": "first" }),
    [`tpm=${String(values.tpm)}`]: changed("tpm"),
    [`protected=${String(values.protected)}`]: changed("protected"),
    "add-tag": tags.filter((tag) => !spec.tags.includes(tag)),
    "remove-tag": spec.tags.filter((tag) => !tags.includes(tag)),
  });
}

export function EditDialog({ vm }: { vm: Vm }) {
  const spec = wantedSpec(vm);
  const { max_vcpus: maxVcpus, max_memory_mib: maxMemory } = pcOf(vm.spec)?.compute ?? {};
  const before = valuesOf(spec);
  const { values: entered, field } = useForm(before);
  // The delay's field is hidden for other responses, so a value that remains in it must not be saved.
  const restarts = entered["isolation-response"] === "restart";
  const values = restarts ? entered : { ...entered, "isolation-delay": before["isolation-delay"] };
  const changed = (key: keyof Values) => values[key] !== before[key];
  // `vm set` cannot return the migration options to the cluster's defaults, so this dialog does not either.
  const policies = optionsOf(CONVERGENCE_NAMES).filter(([word]) => word !== "usual" || spec.hot_guest === "usual");
  return (
    <FormDialog
      title={`Edit ${vm.name}`}
      operation="VmSet"
      action="Save"
      disabled={JSON.stringify(values) === JSON.stringify(before) && "Nothing has changed"}
      command={commandOf(vm.name, spec, values, changed)}
      onSubmit={() => changeSpec(vm, specOf(spec, values, changed))}
    >
      <FieldRow>
        <NumberField
          required
          label="vCPUs"
          min={1}
          max={256}
          hint={
            vm.node && (maxVcpus ? `An increase up to ${maxVcpus} applies immediately.` : "Applies at the next start.")
          }
          {...field("cpu")}
        />
        <MemoryField
          required
          label="Memory"
          hint={
            vm.node &&
            (maxMemory
              ? `An increase up to ${mebibytes(maxMemory)} applies immediately, in steps of at least 128 MiB.`
              : "An increase applies at the next start.")
          }
          {...field("memory")}
        />
      </FieldRow>
      <TextField label="Tags" hint="Rules, backup schedules and access tokens select VMs by tag." {...field("tags")} />
      <CheckField
        label="High availability"
        hint="Restart the VM on another node if its node is lost."
        {...field("failover")}
      />
      <CheckField label="Deletion protection" hint="Refuse to delete the VM." {...field("protected")} />
      <Advanced title="Starts and restarts">
        <FieldRow>
          <NumberField required label="Priority" max={1000} hint="Higher goes first." {...field("priority")} />
          <NumberField
            required
            label="Start order"
            max={65535}
            hint="Lower goes first; 0 is none."
            {...field("start-order")}
          />
        </FieldRow>
        <FieldRow>
          <SelectField label="After a crash" options={END_ACTIONS} {...field("on-crash")} />
          <SelectField label="When the guest reboots" options={END_ACTIONS} {...field("on-reboot")} />
        </FieldRow>
        {pcOf(spec) && (
          <TimeoutField
            label="Guest agent timeout"
            placeholder="Off"
            hint="An agent that stops answering for this long counts as a crash: 30s to 1h."
            {...field("agent-timeout")}
          />
        )}
        <FieldRow>
          <SelectField
            label="When its node is isolated"
            hint="The node is cut off from the cluster, but reaches the storage."
            options={ISOLATION_RESPONSES}
            {...field("isolation-response")}
          />
          {restarts && (
            <DurationField
              label="Restart after"
              placeholder="Cluster default"
              hint="At most one day. 0s is at once."
              required={before["isolation-delay"] !== ""}
              {...field("isolation-delay")}
            />
          )}
        </FieldRow>
      </Advanced>
      <Advanced title="Migration">
        <FieldRow>
          <SelectField label="When its node is drained" options={DRAIN_STRATEGIES} {...field("drain-strategy")} />
          <UnitField
            label="Downtime target"
            unit="ms"
            placeholder="Cluster default"
            min={1}
            required={spec.downtime_max_ms !== null}
            {...field("downtime-max-ms")}
          />
        </FieldRow>
        <SelectField label={CONVERGENCE_LABEL} options={policies} {...field("convergence")} />
        <CheckField label="Allow automatic migrations, such as for load balancing" {...field("auto-migrate")} />
      </Advanced>
      {pcOf(spec) && (
        <Advanced title="Firmware and boot">
          <FieldRow>
            <SelectField label="Firmware" options={optionsOf(FIRMWARE_NAMES)} {...field("firmware")} />
            <SelectField label="First boot device" options={BOOT_DEVICES} {...field("boot")} />
            <SelectField label="Network boot (PXE)" options={NETWORK_BOOT} {...field("network-boot")} />
          </FieldRow>
          <CheckField label="TPM 2.0" {...field("tpm")} />
        </Advanced>
      )}
    </FormDialog>
  );
}

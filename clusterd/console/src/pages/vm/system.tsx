// The dialog that changes a VM's CPU model and features, and the version of its virtual hardware.
import { call } from "../../api/client";
import { ONCE, useLoad } from "../../api/query";
import { whyDenied } from "../../api/roles";
import type { Schema } from "../../api/types";
import { clusterctl, shellQuote } from "../../lib/command";
import { parseList } from "../../lib/parse";
import { FormDialog } from "../../ui/dialog";
import { CheckField, FieldRow, NumberField, SelectField, TextField, useForm } from "../../ui/form";
import { changeSpec, pcOf, type Spec, type Vm, wantedSpec } from "./model";

const GENERIC_MODELS = ["common", "host"] as const;

function valuesOf(spec: Spec) {
  const pc = pcOf(spec);
  return {
    model: pc?.cpu ?? spec.cpu_model,
    features: pc?.cpu_flags ?? "",
    nested: pc?.nested ?? false,
    revision: String(pc?.hardware_revision ?? 1),
    machineType: pc?.machine_type ?? "",
  };
}

export function SystemDialog({ vm }: { vm: Vm }) {
  const spec = wantedSpec(vm);
  const pc = pcOf(spec);
  const report = useLoad(
    pc && !whyDenied("CpuReport") ? "cpus" : null,
    (signal) => call("CpuReport", { signal }),
    ONCE,
  );
  const qemuModels = new Set(report.data?.groups.flatMap(({ models }) => models));
  const before = valuesOf(spec);
  const { values: entered, field } = useForm(before);
  const values = { ...entered, model: entered.model.trim(), features: parseList(entered.features).join() };
  const changed = (key: keyof typeof before) => values[key] !== before[key];

  const generic = GENERIC_MODELS.find((model) => model === values.model);
  const disk: Schema<"DiskBootInput"> = {
    ...pc,
    cpu: generic ? null : values.model,
    ...(changed("features") && { cpu_flags: values.features }),
    ...(changed("nested") && { nested: values.nested }),
    ...(changed("revision") && { hardware_revision: Number(values.revision) }),
    ...(changed("machineType") && { machine_type: values.machineType }),
  };
  const flags = {
    "cpu-model": changed("model") && values.model,
    [`cpu-flags=${shellQuote(values.features)}`]: changed("features"),
    [`nested=${String(values.nested)}`]: changed("nested"),
    "hardware-revision": changed("revision") && values.revision,
    "machine-type": changed("machineType") && values.machineType,
  };
  return (
    <FormDialog
      title={`CPU and hardware of ${vm.name}`}
      operation="VmSet"
      action="Save"
      disabled={!Object.values(flags).some(Boolean) && "Nothing has changed"}
      warning={
        generic === "host" && "The VM can migrate only to nodes that have all CPU features of the node where it starts."
      }
      command={clusterctl("vm set", [vm.name], flags)}
      onSubmit={() => changeSpec(vm, { cpu_model: generic ?? "common", ...(pc && { boot: { disk } }) })}
    >
      {vm.node && <p>Changes apply at the VM's next start.</p>}
      {pc ? (
        <>
          <TextField
            required
            label="CPU model"
            hint={
              <>
                <code>common</code> to all nodes, that of the <code>host</code>, or a QEMU model such as{" "}
                <code>EPYC-Rome-v4</code>.
              </>
            }
            suggestions={[...GENERIC_MODELS, ...qemuModels]}
            {...field("model")}
          />
          <TextField
            label="CPU features"
            placeholder="Those of the model"
            hint="Features to add or remove, such as +pcid, -avx512f."
            {...field("features")}
          />
          <CheckField
            label="Nested virtualization"
            hint="Lets the guest run KVM, Hyper-V or WSL 2."
            {...field("nested")}
          />
          <FieldRow>
            <NumberField required label="Hardware revision" min={1} {...field("revision")} />
            <TextField required={before.machineType !== ""} label="Machine type" {...field("machineType")} />
          </FieldRow>
        </>
      ) : (
        <SelectField<string> label="CPU model" options={GENERIC_MODELS} {...field("model")} />
      )}
    </FormDialog>
  );
}

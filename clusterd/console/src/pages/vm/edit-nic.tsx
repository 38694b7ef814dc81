// The dialogs that change a network interface in place.
import { useQuery } from "../../api/query";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { pairs } from "../../lib/format";
import { FormDialog } from "../../ui/dialog";
import { CheckField, FieldRow, NumberField, SelectField, TextField, useForm } from "../../ui/form";
import { PortSecurityDialog } from "../port-security";
import { useNetworks } from "./fields";
import { RateField, rateOf, rateText, withUnit } from "./limits";
import { changeSpec, NIC_NAMES, optionsOf, pcOf, type Vm, wantedSpec } from "./model";

export function NicSecurityDialog({ vm, mac }: { vm: Vm; mac: string }) {
  const { nics } = wantedSpec(vm);
  const nic = nics.find((it) => it.mac === mac);
  const networks = useQuery("NetworkList", {}, { on: ["network."], everyMs: 0 }).data?.networks;
  return (
    <PortSecurityDialog
      subject={`${vm.name} on ${nic?.bridge ?? mac}`}
      operation="VmSet"
      security={nic?.security ?? null}
      inherited={networks?.find(({ name }) => name === nic?.bridge)?.security ?? null}
      command={(options) => clusterctl("vm set", [vm.name], { "edit-nic": [mac, ...pairs(options)].join() })}
      save={(security) => changeSpec(vm, { nics: nics.map((it) => (it === nic ? { ...it, security } : it)) })}
    />
  );
}

export function EditNicDialog({ vm, mac }: { vm: Vm; mac: string }) {
  const spec = wantedSpec(vm);
  const nic = spec.nics.find((it) => it.mac === mac);
  const networks = useNetworks();
  // The keys are the options of `clusterctl vm set --edit-nic`.
  const before = {
    network: nic?.bridge ?? "",
    vlan: String(nic?.vlan ?? ""),
    trunks: nic?.trunks ?? "",
    rate: rateText(nic?.rate_bytes_s, "Mbit/s"),
    link: nic?.link_down ? "down" : "up",
    mac,
    mtu: String(nic?.mtu ?? ""),
    model: nic?.model ?? "virtio",
    trusted: String(nic?.trusted ?? true),
  };
  const { values, field, update } = useForm(before);
  const changed = (Object.keys(before) as (keyof typeof before)[]).filter((key) => values[key] !== before[key]);
  const options = changed.map((key) => {
    const value = key === "rate" ? withUnit(values.rate, "Mbit/s") : values[key].trim();
    return `${key}=${value || "off"}`;
  });
  const edited: Schema<"NicSpecInput"> = {
    bridge: values.network.trim(),
    vlan: Number(values.vlan) || null,
    trunks: values.trunks,
    rate_bytes_s: rateOf(values.rate, "Mbit/s"),
    link_down: values.link === "down",
    mac: values.mac.trim(),
    mtu: Number(values.mtu) || null,
    model: values.model,
    security: nic?.security,
    trusted: changed.includes("trusted") ? values.trusted === "true" : nic?.trusted,
  };
  const isPc = pcOf(spec) !== undefined;
  const isReplaced = changed.some((key) => key === "mac" || key === "mtu" || key === "model");
  return (
    <FormDialog
      title={`Edit a network interface of ${vm.name}`}
      operation="VmSet"
      action="Save"
      disabled={changed.length === 0 && "Nothing has changed"}
      command={clusterctl("vm set", [vm.name], { "edit-nic": changed.length > 0 && [mac, ...options].join() })}
      warning={
        isReplaced &&
        isPc &&
        vm.node !== "" &&
        "A new MAC address, MTU or model replaces the interface, so the guest loses its connections."
      }
      onSubmit={() => changeSpec(vm, { nics: spec.nics.map((it) => (it === nic ? edited : it)) })}
    >
      <FieldRow>
        <TextField required label="Network or bridge" suggestions={networks} {...field("network")} />
        <NumberField label="VLAN" placeholder="The network's" min={1} max={4094} {...field("vlan")} />
      </FieldRow>
      {isPc && (
        <FieldRow>
          <TextField
            label="Trunk VLANs"
            placeholder="None"
            hint="The guest tags these itself, such as 10,20-29."
            {...field("trunks")}
          />
          <RateField label="Limit in each direction" unit="Mbit/s" min={1} {...field("rate")} />
        </FieldRow>
      )}
      <FieldRow>
        <TextField required label="MAC address" {...field("mac")} />
        {isPc && <NumberField label="MTU" placeholder="Default" min={576} max={65521} {...field("mtu")} />}
        {isPc && <SelectField label="Model" options={optionsOf(NIC_NAMES)} {...field("model")} />}
      </FieldRow>
      {isPc && (
        <CheckField
          label="Connected"
          value={values.link === "up"}
          onChange={(isUp) => update({ link: isUp ? "up" : "down" })}
        />
      )}
      <CheckField
        label="Trusted: may use other MAC addresses, as a router or nested host does"
        value={values.trusted === "true"}
        onChange={(isTrusted) => update({ trusted: String(isTrusted) })}
      />
    </FormDialog>
  );
}

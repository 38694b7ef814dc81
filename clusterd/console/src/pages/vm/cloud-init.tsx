// A VM's cloud-init data, and the dialog that changes it.
import { useState } from "preact/hooks";
import { clusterctl } from "../../lib/command";
import { list } from "../../lib/format";
import { Button } from "../../ui/button";
import { FormDialog, openDialog } from "../../ui/dialog";
import { Card, Properties } from "../../ui/layout";
import { Notice } from "../../ui/states";
import { type CloudInitDraft, CloudInitFields, cloudInitFlags, cloudInitOf } from "./cloud-init-fields";
import { changeSpec, pcOf, type Vm, wantedSpec } from "./model";

/** A key's comment, or else its type and its end. */
const keyName = (key: string) => /AAAA\S+\s+(.+)/.exec(key)?.[1] ?? `${key.split(" ")[0] ?? ""} …${key.slice(-8)}`;

export function CloudInitCard({ vm }: { vm: Vm }) {
  const exists = Boolean(pcOf(wantedSpec(vm))?.cloud_init);
  const { options, user_data, network_config } = vm.cloud_init ?? {};
  const edit = (
    <Button small operation="VmSet" onClick={() => openDialog(<CloudInitDialog vm={vm} />)}>
      {exists ? "Edit cloud-init" : "Add cloud-init"}
    </Button>
  );
  return (
    <Card title="Cloud-init" actions={edit}>
      {!exists && <p class="muted">The guest gets no cloud-init data.</p>}
      {exists && !options && <p class="muted">Hidden from viewers by a cluster setting.</p>}
      {options && (
        <Properties
          items={{
            User: !user_data && (options.user || "The image's user"),
            "SSH keys": !user_data && list(options.ssh_keys.map(keyName), "None"),
            Password: !user_data && (options.password ? "Set" : "None"),
            "IP address": !network_config && list(options.addresses, "DHCP"),
            Gateway: options.gateways.length > 0 && list(options.gateways),
            "DNS servers": options.dns.length > 0 && list(options.dns),
          }}
        />
      )}
      {user_data && <pre>{user_data}</pre>}
      {network_config && <pre>{network_config}</pre>}
    </Card>
  );
}

function draftOf({ cloud_init }: Vm): CloudInitDraft {
  const options = cloud_init?.options;
  return {
    custom: Boolean(cloud_init?.user_data),
    userData: cloud_init?.user_data ?? "",
    sshKeys: options?.ssh_keys.join("\n") ?? "",
    user: options?.user ?? "",
    password: "",
    address: options?.addresses.join(", ") ?? "",
    gateway: options?.gateways.join(", ") ?? "",
    dns: options?.dns.join(", ") ?? "",
  };
}

function CloudInitDialog({ vm }: { vm: Vm }) {
  const spec = wantedSpec(vm);
  const pc = pcOf(spec);
  const [draft, setDraft] = useState(draftOf(vm));
  const hasNic = spec.nics.length > 0;
  const hash = vm.cloud_init?.options?.password ?? "";
  const data = cloudInitOf(draft, hasNic, hash);
  const network_config = data?.options.addresses.length ? "" : (vm.cloud_init?.network_config ?? "");
  const generation = (pc?.cloud_init?.generation ?? 0) + 1;
  const cloud_init = data || network_config ? { ...data, network_config, generation } : null;

  // The command keeps the parts that it does not name, so removing one must clear them all.
  const flags = cloudInitFlags(data);
  const isSet = (value: unknown) => (Array.isArray(value) ? value.length > 0 : Boolean(value));
  const before = Object.entries(cloudInitFlags(cloudInitOf(draftOf(vm), hasNic, hash)));
  const clears = before.some(([name, value]) => isSet(value) && !isSet(flags[name as keyof typeof flags]));
  const command = clusterctl("vm set", [vm.name], {
    "clear-cloud-init": clears,
    ...flags,
    "ask-password": flags["ask-password"] && (clears || draft.password !== ""),
    "rerun-cloud-init": !clears && Boolean(pc?.cloud_init),
  });
  return (
    <FormDialog
      wide
      title={`Cloud-init of ${vm.name}`}
      operation="VmSet"
      action="Save"
      disabled={!cloud_init && !pc?.cloud_init && "Enter a key, a password, an address or user data"}
      command={command}
      warning={
        cloud_init
          ? "At the next start, cloud-init repeats its first-boot steps and replaces the SSH host keys. Keys that the guest already has stay valid."
          : Boolean(pc?.cloud_init) && "Without any data, the cloud-init disk is removed at the next start."
      }
      onSubmit={() => changeSpec(vm, { boot: { disk: { ...pc, cloud_init } } })}
    >
      <CloudInitFields value={draft} onChange={setDraft} hasNic={hasNic} hasPassword={hash !== ""} />
      {network_config && (
        <Notice tone="info">The VM keeps its own network configuration unless you enter an address.</Notice>
      )}
    </FormDialog>
  );
}

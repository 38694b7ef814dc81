// Pairs with a remote, changes what its VMs may use, or removes it.
import { call } from "../../api/client";
import { useVolumeNames } from "../../api/names";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { MIB } from "../../lib/format";
import { parseList, parseMemory, parseSize, sizeText } from "../../lib/parse";
import { CodeBlock, FormDialog, openDialog } from "../../ui/dialog";
import {
  Advanced,
  CheckField,
  ChoicesField,
  FieldRow,
  MemoryField,
  NumberField,
  SizeField,
  TextField,
  useForm,
} from "../../ui/form";
import { SecretDialog } from "../../ui/secret";
import { toast } from "../../ui/toast";

/** Returns the fields of an allowance, and their values for the API and for clusterctl. */
function useAllowance(initial?: Schema<"Allowance"> | null) {
  const volumeNames = useVolumeNames();
  const size = (amount: number | null | undefined, unit: number) =>
    typeof amount === "number" ? `${(amount * unit) / MIB}M` : "";
  const { values, field } = useForm({
    volumes: initial?.volumes ?? [],
    networks: initial?.networks.join(", ") ?? "",
    directories: initial?.directories.join(", ") ?? "",
    memory: size(initial?.memory_mib, MIB),
    vcpus: String(initial?.vcpus ?? ""),
    storage: size(initial?.storage_bytes, 1),
  });
  const [memory, storage] = [parseMemory(values.memory), parseSize(values.storage)];
  const allowance = {
    volumes: values.volumes,
    networks: parseList(values.networks),
    directories: parseList(values.directories),
    memory_mib: memory,
    vcpus: values.vcpus ? Number(values.vcpus) : undefined,
    storage_bytes: storage,
  };

  // `remote set` keeps the value of an omitted flag, so a value that was cleared must be named.
  const listFlag = (now: string[], before: string[] = []) => (now.length + before.length > 0 ? [now.join()] : []);
  const limitFlag = (now: string | undefined, before: number | null = null) => now ?? (before !== null && "unlimited");
  const flags = {
    volume: listFlag(allowance.volumes, initial?.volumes),
    network: listFlag(allowance.networks, initial?.networks),
    dir: listFlag(allowance.directories, initial?.directories),
    "max-memory": limitFlag(memory === undefined ? undefined : sizeText(memory * MIB), initial?.memory_mib),
    "max-vcpus": limitFlag(allowance.vcpus?.toString(), initial?.vcpus),
    "max-storage": limitFlag(storage === undefined ? undefined : sizeText(storage), initial?.storage_bytes),
  };

  const fields = (
    <>
      <ChoicesField
        label="Volumes that its VMs may use"
        hint="Without one, it cannot send VMs here."
        options={volumeNames}
        {...field("volumes")}
      />
      <TextField label="Networks or bridges that its VMs may use" placeholder="prod, br0" {...field("networks")} />
      <Advanced title="Limits and directories">
        <FieldRow>
          <MemoryField label="Total memory" placeholder="Unlimited" {...field("memory")} />
          <NumberField label="Total vCPUs" placeholder="Unlimited" {...field("vcpus")} />
          <SizeField label="Total disk size" placeholder="Unlimited" {...field("storage")} />
        </FieldRow>
        <TextField label="Host directories with kernels" {...field("directories")} />
      </Advanced>
    </>
  );
  return { allowance, flags, fields };
}

export function PairDialog() {
  const { allowance, flags, fields } = useAllowance();
  const { values, field } = useForm({ name: "", token: "" });
  const { name } = values;
  const token = values.token.trim();
  const submit = async () => {
    const reply = await call("RemoteAdd", { body: { name, token, allowance } });
    if (!reply.token) {
      toast(`Paired with ${name}`);
      return;
    }
    openDialog(
      <SecretDialog
        title={`Finish the pairing on ${name}`}
        label="Pairing token, for Add remote in its console"
        secret={reply.token}
        expiresAt={reply.expires_at}
      >
        <CodeBlock label="Or run this there" text={clusterctl("remote add", [reply.cluster, reply.token])} />
      </SecretDialog>,
    );
  };
  return (
    <FormDialog
      title="Add remote"
      action={token ? "Pair" : "Create pairing token"}
      operation="RemoteAdd"
      command={clusterctl("remote add", [name || "NAME", ...(token ? ["PAIRING_TOKEN"] : [])], flags)}
      onSubmit={submit}
    >
      <TextField label="Name" required hint="This cluster's name for the other one." {...field("name")} />
      <TextField
        label="Pairing token"
        secret
        hint="From the other cluster. Leave it empty to create one here."
        {...field("token")}
      />
      {fields}
    </FormDialog>
  );
}

export function AllowanceDialog({ remote }: { remote: Schema<"RemoteView"> }) {
  const { allowance, flags, fields } = useAllowance(remote.allowance);
  return (
    <FormDialog
      title={`Allowance of ${remote.name}`}
      action="Save"
      operation="RemoteSet"
      command={clusterctl("remote set", [remote.name], flags)}
      onSubmit={() => call("RemoteSet", { path: { remote: remote.name }, query: { clear: "*" }, body: allowance })}
    >
      {fields}
    </FormDialog>
  );
}

export function RemoveDialog({ name }: { name: string }) {
  const { values, field } = useForm({ force: false });
  return (
    <FormDialog
      title={`Remove ${name}`}
      action="Remove remote"
      danger
      operation="RemoteRemove"
      command={clusterctl("remote remove", [name], values)}
      onSubmit={() => call("RemoteRemove", { path: { remote: name }, query: values })}
    >
      <p>The pairing ends. VMs stay in the cluster that has them now.</p>
      <CheckField label="Remove it even if moves are unfinished" {...field("force")} />
    </FormDialog>
  );
}

// The quotas of tags, and their usage.
import { Gauge, Pencil, Plus, Trash2 } from "lucide-preact";
import { call } from "../api/client";
import { useQuery } from "../api/query";
import type { Schema } from "../api/types";
import { clusterctl } from "../lib/command";
import { bytes, mebibytes, MIB, NONE, number } from "../lib/format";
import { parseMemory, parseSize, sizeText } from "../lib/parse";
import { Meter } from "../ui/badge";
import { Button } from "../ui/button";
import { confirm } from "../ui/confirm";
import { FormDialog, openDialog } from "../ui/dialog";
import { FieldRow, MemoryField, NumberField, SizeField, TextField, useForm } from "../ui/form";
import { Card, Page } from "../ui/layout";
import { Menu, MenuItem } from "../ui/menu";
import { Empty, Loaded } from "../ui/states";
import { type Column, Table } from "../ui/table";
import { toast } from "../ui/toast";

type Quota = Schema<"QuotaView">;

function usage(title: string, resource: "vcpus" | "memory_mib" | "storage_bytes", format: (value: number) => string) {
  const used = (row: Quota) => row[`used_${resource}`];
  const cell = (row: Quota) => {
    const max = row.quota?.[resource] ?? null;
    if (max === null) return <span class="muted">{format(used(row))}, no limit</span>;
    // A limit of 0 is used up.
    const meter = <Meter label={`${title} of ${row.tag}`} value={max ? used(row) : 1} max={max || 1} text="" />;
    return (
      <>
        {format(used(row))} of {format(max)}
        {meter}
      </>
    );
  };
  return { title, value: used, cell };
}

const COLUMNS: Column<Quota>[] = [
  { title: "Tag", value: ({ tag }) => tag, cell: ({ tag }) => <strong>{tag}</strong> },
  usage("vCPUs", "vcpus", number),
  usage("Memory", "memory_mib", mebibytes),
  usage("Storage", "storage_bytes", bytes),
  { title: "Highest priority", kind: "number", cell: ({ quota }) => quota?.priority_max ?? NONE },
  { title: "Actions", kind: "actions", cell: (quota) => <Actions quota={quota} /> },
];

export default function Quotas() {
  const query = useQuery("QuotaList", {});
  const taken = query.data?.quotas.map(({ tag }) => tag);
  const add = (
    <Button
      variant="primary"
      icon={Plus}
      operation="QuotaSet"
      onClick={() => openDialog(<QuotaDialog taken={taken} />)}
    >
      Add quota
    </Button>
  );
  const empty = (
    <Empty icon={Gauge} title="No quotas">
      A quota limits the vCPUs, memory, storage and priority of a team&apos;s VMs.
    </Empty>
  );
  return (
    <Page title="Quotas" description="Limits for all VMs with a tag, whether they run or not." actions={add}>
      <Card flush>
        <Loaded query={query}>
          {({ quotas }) => (
            <Table
              label="Quotas"
              rows={quotas}
              columns={COLUMNS}
              rowKey={({ tag }) => tag}
              sortBy="Tag"
              empty={empty}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}

const remove = ({ tag }: Quota) =>
  confirm({
    title: `Remove the quota of ${tag}`,
    text: "The VMs with this tag can then use any amount of vCPUs, memory and storage.",
    action: "Remove",
    danger: true,
    operation: "QuotaDelete",
    command: clusterctl("quota remove", [tag]),
    run: () => call("QuotaDelete", { path: { tag } }),
    done: `Removed the quota of ${tag}`,
  });

function Actions({ quota }: { quota: Quota }) {
  return (
    <Menu small label={`Actions for ${quota.tag}`}>
      <MenuItem icon={Pencil} operation="QuotaSet" onClick={() => openDialog(<QuotaDialog old={quota} />)}>
        Edit
      </MenuItem>
      <MenuItem danger icon={Trash2} operation="QuotaDelete" onClick={() => remove(quota)}>
        Remove
      </MenuItem>
    </Menu>
  );
}

const limitText = (limit: number | null | undefined, unitBytes: number) =>
  typeof limit === "number" ? sizeText(limit * unitBytes) : "";

function QuotaDialog({ old, taken = [] }: { old?: Quota; taken?: string[] }) {
  const initial = {
    tag: old?.tag ?? "",
    vcpus: String(old?.quota?.vcpus ?? ""),
    memory: limitText(old?.quota?.memory_mib, MIB),
    storage: limitText(old?.quota?.storage_bytes, 1),
    priority: String(old?.quota?.priority_max ?? ""),
  };
  const { values, field } = useForm(initial);
  const { vcpus, memory, storage, priority } = values;
  const tag = values.tag.trim();
  const submit = async () => {
    const quota = {
      vcpus: vcpus ? Number(vcpus) : undefined,
      memory_mib: parseMemory(memory),
      storage_bytes: parseSize(storage),
      priority_max: priority ? Number(priority) : undefined,
    };
    await call("QuotaSet", { path: { tag }, query: { clear: "*" }, body: quota });
    toast(`Saved the quota of ${tag}`);
  };
  return (
    <FormDialog
      title={old ? `Edit the quota of ${old.tag}` : "Add quota"}
      action="Save"
      operation="QuotaSet"
      disabled={![vcpus, memory, storage, priority].some(Boolean) && "Enter at least one limit"}
      command={clusterctl("quota set", [tag || "TAG"], {
        "max-vcpus": vcpus || (initial.vcpus && "unlimited"),
        "max-memory": memory || (initial.memory && "unlimited"),
        "max-storage": storage || (initial.storage && "unlimited"),
        "max-priority": priority || (initial.priority && "none"),
      })}
      onSubmit={submit}
    >
      {!old && (
        <TextField
          label="Tag"
          required
          problem={taken.includes(tag) && "This tag already has a quota."}
          {...field("tag")}
        />
      )}
      <FieldRow>
        <NumberField label="vCPUs" placeholder="No limit" {...field("vcpus")} />
        <MemoryField label="Memory" placeholder="No limit" {...field("memory")} />
        <SizeField label="Storage" placeholder="No limit" {...field("storage")} />
      </FieldRow>
      <NumberField
        label="Highest priority"
        max={1000}
        hint="From 0 to 1000. Empty: users who are limited to tags can use up to 500."
        {...field("priority")}
      />
      <p class="muted">VMs that already exceed the quota keep running.</p>
    </FormDialog>
  );
}

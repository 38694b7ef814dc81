// The VM networks.
import { Network as NetworkIcon, Pencil, Plus, Shield, Stethoscope, Trash2 } from "lucide-preact";
import { call } from "../api/client";
import { useQuery } from "../api/query";
import type { Schema } from "../api/types";
import { clusterctl, withCleared } from "../lib/command";
import { NONE, pairs } from "../lib/format";
import { parsePairs } from "../lib/parse";
import { Tags } from "../ui/badge";
import { Button } from "../ui/button";
import { confirm } from "../ui/confirm";
import { Dialog, FormDialog, openDialog } from "../ui/dialog";
import { FieldRow, NumberField, PairsField, TextField, useForm } from "../ui/form";
import { Card, Page } from "../ui/layout";
import { Menu, MenuItem } from "../ui/menu";
import { Empty, Loaded, Notice } from "../ui/states";
import { type Column, Table } from "../ui/table";
import { toast, toastError } from "../ui/toast";
import { PortSecurityDialog, securityText } from "./port-security";

type Network = Schema<"Network">;

const COLUMNS: Column<Network>[] = [
  { title: "Name", value: ({ name }) => name, cell: ({ name }) => <strong>{name}</strong> },
  { title: "Bridge", value: ({ bridge }) => bridge },
  { title: "VLAN", value: ({ vlan }) => vlan ?? NONE },
  { title: "Other bridges", cell: ({ elsewhere }) => <Tags tags={pairs(elsewhere)} /> },
  { title: "Port security", value: ({ security }) => securityText(security) },
  { title: "VMs", kind: "number", value: ({ vms }) => vms },
  { title: "Actions", kind: "actions", cell: (network) => <Actions network={network} /> },
];

export default function Networks() {
  const query = useQuery("NetworkList", {});
  const networks = query.data?.networks ?? [];
  const add = (
    <Button
      variant="primary"
      icon={Plus}
      operation="NetworkSet"
      onClick={() => openDialog(<NetworkDialog taken={networks.map(({ name }) => name)} />)}
    >
      Add network
    </Button>
  );
  const empty = (
    <Empty icon={NetworkIcon} title="No networks">
      A network gives a bridge and an optional VLAN a name that VMs can use on every node.
    </Empty>
  );
  return (
    <Page title="Networks" description="The bridges and VLANs that VMs connect to." actions={add}>
      <Card flush>
        <Loaded query={query}>
          {() => (
            <Table
              label="Networks"
              rows={networks}
              columns={COLUMNS}
              rowKey={({ name }) => name}
              sortBy="Name"
              empty={empty}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}

async function check(name: string) {
  const { warnings } = await call("NetworkList", { query: { check: name } });
  if (warnings.length === 0) {
    toast(`Every node that is up has the bridge of ${name}`);
  } else {
    openDialog(
      <Dialog wide title={`Some nodes cannot use ${name}`}>
        {warnings.map((warning) => (
          <Notice key={warning} tone="warn">
            {warning}
          </Notice>
        ))}
      </Dialog>,
    );
  }
}

function Actions({ network }: { network: Network }) {
  const { name, bridge, vlan, elsewhere } = network;
  const secure = () =>
    openDialog(
      <PortSecurityDialog
        subject={name}
        operation="NetworkSet"
        security={network.security}
        command={(options) => clusterctl("network update", [name], options)}
        save={(security) =>
          call("NetworkSet", { path: { network: name }, body: { bridge, vlan, elsewhere, security } })
        }
      />,
    );
  const remove = () =>
    confirm({
      title: `Remove ${name}`,
      text: "No VM may use the network. The nodes keep their bridges.",
      action: "Remove network",
      danger: true,
      operation: "NetworkDelete",
      command: clusterctl("network remove", [name]),
      run: () => call("NetworkDelete", { path: { network: name } }),
    });
  return (
    <Menu small label={`Actions for ${name}`}>
      <MenuItem icon={Pencil} operation="NetworkSet" onClick={() => openDialog(<NetworkDialog network={network} />)}>
        Edit
      </MenuItem>
      <MenuItem icon={Shield} operation="NetworkSet" onClick={secure}>
        Port security
      </MenuItem>
      <MenuItem icon={Stethoscope} onClick={() => check(name)}>
        Check bridges
      </MenuItem>
      <MenuItem danger icon={Trash2} operation="NetworkDelete" onClick={remove}>
        Remove
      </MenuItem>
    </Menu>
  );
}

function NetworkDialog({ network, taken = [] }: { network?: Network; taken?: string[] }) {
  const { values, field } = useForm({
    name: network?.name ?? "",
    bridge: network?.bridge ?? "",
    vlan: String(network?.vlan ?? ""),
    elsewhere: pairs(network?.elsewhere ?? {}).join(", "),
  });
  const { name, bridge, vlan } = values;
  const elsewhere = parsePairs(values.elsewhere) ?? {};
  const dropped = Object.keys(network?.elsewhere ?? {}).filter((node) => !(node in elsewhere));
  const on = [...pairs(elsewhere), ...dropped.map((node) => `${node}=`)];
  const flags = withCleared({ bridge: bridge || "BRIDGE", vlan, on }, { vlan: String(network?.vlan ?? "") });
  const submit = async () => {
    await call("NetworkSet", {
      path: { network: name },
      query: { clear: "vlan" },
      body: { bridge, vlan: vlan ? Number(vlan) : undefined, elsewhere },
    });
    await check(name).catch(toastError);
  };
  return (
    <FormDialog
      title={network ? `Edit ${name}` : "Add network"}
      action={network ? "Save" : "Add network"}
      operation="NetworkSet"
      command={clusterctl("network add", [name || "NAME"], flags)}
      onSubmit={submit}
    >
      {!network && (
        <TextField
          label="Name"
          required
          problem={taken.includes(name) && "This network exists already."}
          {...field("name")}
        />
      )}
      <FieldRow>
        <TextField label="Bridge" required placeholder="br0" hint="It must exist on the nodes." {...field("bridge")} />
        <NumberField label="VLAN" min={1} max={4094} hint="Optional. Guests see untagged traffic." {...field("vlan")} />
      </FieldRow>
      <PairsField label="Nodes with another bridge" placeholder="n2=br1" {...field("elsewhere")} />
    </FormDialog>
  );
}

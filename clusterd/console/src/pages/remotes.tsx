// The paired clusters.
import { Globe, Pencil, Plus, Trash2 } from "lucide-preact";
import { useQuery } from "../api/query";
import type { Schema } from "../api/types";
import { bytes, capitalize, count, list, mebibytes } from "../lib/format";
import { Meter, StateBadge } from "../ui/badge";
import { Button } from "../ui/button";
import { openDialog } from "../ui/dialog";
import { Card, Page, Properties } from "../ui/layout";
import { Menu, MenuItem } from "../ui/menu";
import { Empty, Loaded, Notice } from "../ui/states";
import { AllowanceDialog, PairDialog, RemoveDialog } from "./remotes/dialogs";

/** Each reload contacts every remote. */
const REFRESH = { on: ["remote"], everyMs: 15_000 };

export default function Remotes() {
  const query = useQuery("RemoteList", {}, REFRESH);
  const add = (
    <Button variant="primary" icon={Plus} operation="RemoteAdd" onClick={() => openDialog(<PairDialog />)}>
      Add remote
    </Button>
  );
  return (
    <Page title="Remotes" description="Other clusters and standalone hosts that VMs can move to." actions={add}>
      <Loaded query={query}>
        {({ remotes }) =>
          remotes.length === 0 ? (
            <Card flush>
              <Empty icon={Globe} title="No remotes">
                Pair with another cluster to move running VMs between the two.
              </Empty>
            </Card>
          ) : (
            <div class="columns">
              {remotes.map((remote) => (
                <Remote key={remote.name} remote={remote} />
              ))}
            </div>
          )
        }
      </Loaded>
    </Page>
  );
}

function describe(allowance: Schema<"Allowance"> | null): string {
  if (!allowance?.volumes.length) return "Nothing";
  const { volumes, networks, directories, memory_mib, vcpus, storage_bytes } = allowance;
  return [
    `Volumes: ${list(volumes)}`,
    networks.length > 0 && `networks: ${list(networks)}`,
    directories.length > 0 && `directories: ${list(directories)}`,
    memory_mib !== null && `${mebibytes(memory_mib)} of memory`,
    vcpus !== null && count(vcpus, "vCPU"),
    storage_bytes !== null && `${bytes(storage_bytes)} of disks`,
  ]
    .filter(Boolean)
    .join("; ");
}

function Remote({ remote }: { remote: Schema<"RemoteView"> }) {
  const { name, state, error, load, addresses, shared_volumes } = remote;
  const actions = (
    <>
      <StateBadge state={state} />
      <Menu small label={`Actions for ${name}`}>
        <MenuItem
          icon={Pencil}
          operation="RemoteSet"
          disabled={state === "invited" && "The pairing is not complete"}
          onClick={() => openDialog(<AllowanceDialog remote={remote} />)}
        >
          Edit allowance
        </MenuItem>
        <MenuItem
          danger
          icon={Trash2}
          operation="RemoteRemove"
          onClick={() => openDialog(<RemoveDialog name={name} />)}
        >
          Remove
        </MenuItem>
      </Menu>
    </>
  );
  return (
    <Card title={name} actions={actions}>
      {error && <Notice tone="warn">{capitalize(error)}</Notice>}
      {state === "invited" && <Notice tone="info">The other cluster has not used its pairing token yet.</Notice>}
      {remote.unconfirmed && (
        <Notice tone="warn">
          This cluster was recovered, and waits for {name} to list the VMs that it has received.
        </Notice>
      )}
      <Properties
        items={{
          Addresses: addresses.length > 0 && list(addresses),
          Size: load && `${count(load.nodes, "node")}, ${count(load.vms, "running VM")}`,
          Memory: load && (
            <Meter
              label={`Memory in use on ${name}`}
              value={load.used_memory_mib}
              max={load.memory_mib}
              text={`${mebibytes(load.used_memory_mib)} of ${mebibytes(load.memory_mib)}`}
            />
          ),
          "It may use here": describe(remote.allowance),
          "It allows there": state === "online" && describe(remote.granted),
          "It shares": shared_volumes.length > 0 && list(shared_volumes),
        }}
      />
    </Card>
  );
}

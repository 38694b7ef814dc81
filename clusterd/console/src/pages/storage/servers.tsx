// The nodes whose hosts serve volumes, and the dialog that names them.
import { call } from "../../api/client";
import { useNodeNames } from "../../api/names";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { Badge, ObjectLink } from "../../ui/badge";
import { FormDialog } from "../../ui/dialog";
import { ChoicesField, useForm } from "../../ui/form";

/** Lists the nodes of a volume, or the volumes of a node, each with its Ceph daemons. */
export function Servers({ servers, by }: { servers: readonly Schema<"StorageServer">[]; by: "node" | "volume" }) {
  return (
    <>
      {servers.map((server) => (
        <div key={server[by]} class="row">
          <ObjectLink kind={by} name={server[by]} />
          {server.daemons.map((daemon) => {
            const down = server.daemons_down.includes(daemon);
            return (
              <Badge key={daemon} tone={down ? "bad" : "neutral"}>
                {down ? `${daemon} down` : daemon}
              </Badge>
            );
          })}
          {server.noout && <Badge tone="info">noout for maintenance</Badge>}
        </div>
      ))}
    </>
  );
}

export const SERVERS_FIELD = {
  label: "Nodes that serve it",
  hint: "The hosts that run its server, such as an NFS server. Select none for external storage.",
};

export function ServersDialog({ volume }: { volume: Schema<"VolumeView"> }) {
  const nodeNames = useNodeNames();
  const { values, field } = useForm({ served_by: volume.served_by.map(({ node }) => node) });
  const external = values.served_by.length === 0;
  return (
    <FormDialog
      title={`Change the servers of ${volume.name}`}
      action="Save"
      operation="VolumeSet"
      command={clusterctl("volume set", [volume.name], { "served-by": values.served_by.join(), external })}
      onSubmit={() => call("VolumeSet", { path: { volume: volume.name }, body: { ...values, external } })}
    >
      <ChoicesField {...SERVERS_FIELD} options={nodeNames} {...field("served_by")} />
    </FormDialog>
  );
}

// Adds a volume of this cluster, or one that a remote has shared.
import { call } from "../../api/client";
import { useNodeNames, useRemoteNames } from "../../api/names";
import { ONCE, useQuery } from "../../api/query";
import { clusterctl } from "../../lib/command";
import { href, navigate } from "../../lib/router";
import { FormDialog } from "../../ui/dialog";
import { Advanced, CheckField, ChoicesField, SelectField, TextField, useForm } from "../../ui/form";
import { toast } from "../../ui/toast";
import { accountKind, useCredentials } from "./credentials";
import { SERVERS_FIELD } from "./servers";

export function AddVolumeDialog() {
  const uid = useQuery("VolumeList", {}, ONCE).data?.owner_uid;
  const [nodeNames, remotes] = [useNodeNames(), useRemoteNames()];
  const { values, field } = useForm({
    name: "",
    url: "",
    nodes: [] as string[],
    served_by: [] as string[],
    tls_ca: "",
    mount_in_clear: false,
    protected_cache: false,
    remote: "",
  });
  const { fields, credentials, flags } = useCredentials(values.url);
  // Ceph reports the servers of a pool.
  const namesServers = accountKind(values.url) !== "rbd";
  const { remote, ...body } = { ...values, credentials, served_by: namesServers ? values.served_by : [] };
  const { name, url, nodes, tls_ca } = body;

  const submit = async () => {
    await (remote ? call("VolumeAddShared", { path: { remote }, body }) : call("VolumeAdd", { body }));
    toast(`Added the volume ${name}`);
    navigate(href("storage", "volumes", name));
  };
  const command = clusterctl("volume add", [name || "NAME", url || "URL"], {
    ...flags,
    nodes: nodes.join(),
    "served-by": body.served_by.join(),
    "tls-ca": tls_ca && "ca.pem",
    "mount-in-clear": body.mount_in_clear,
    "protected-cache": body.protected_cache,
    "shared-by": remote,
  });

  return (
    <FormDialog title="Add volume" action="Add volume" operation="VolumeAdd" command={command} onSubmit={submit}>
      <TextField label="Name" required {...field("name")} />
      <TextField
        label="Location"
        required
        placeholder="nfs://10.9.0.10/srv/baton"
        hint={
          <>
            <code>nfs://HOST/EXPORT</code>, <code>smb://SERVER/SHARE</code>, <code>rbd:POOL?mon=HOST</code>,{" "}
            <code>lun:/dev/disk/by-id/ID</code>, <code>dir:/PATH</code> or <code>dev:/dev/disk/by-id/ID</code>.
            {uid !== undefined && !fields && ` The user ID ${uid} must own the root directory of an NFS export.`}
          </>
        }
        {...field("url")}
      />
      {fields}
      <ChoicesField
        label="Nodes that can access it"
        hint="If none is selected, all nodes can."
        options={nodeNames}
        {...field("nodes")}
      />
      <CheckField
        label="Protected write cache"
        hint="A battery or capacitors protect it. Otherwise, storage whose flushes are too fast to be real is refused."
        {...field("protected_cache")}
      />
      <Advanced>
        {namesServers && <ChoicesField {...SERVERS_FIELD} options={nodeNames} {...field("served_by")} />}
        <TextField
          label="CA certificate of the NFS server"
          rows={3}
          hint="PEM. If set, all connections require TLS."
          {...field("tls_ca")}
        />
        <CheckField
          label="Send the MOUNT request unencrypted"
          hint="For servers, such as Linux, that support TLS for NFS but not for MOUNT."
          {...field("mount_in_clear")}
        />
        {remotes.length > 0 && (
          <SelectField label="Owner" options={[["", "This cluster"], ...remotes]} {...field("remote")} />
        )}
      </Advanced>
    </FormDialog>
  );
}

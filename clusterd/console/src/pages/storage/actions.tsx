// The actions on a volume, and their dialogs.
import { HardDrive, KeyRound, Server, Share2, ShieldCheck, Trash2, Unlink } from "lucide-preact";
import { call } from "../../api/client";
import { useNodeNames, useRemoteNames } from "../../api/names";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { href, navigate } from "../../lib/router";
import { confirm } from "../../ui/confirm";
import { Dialog, FormDialog, openDialog } from "../../ui/dialog";
import { CheckField, ChoicesField, SelectField, useForm } from "../../ui/form";
import { Menu, MenuItem } from "../../ui/menu";
import { accountKind, CredentialsDialog } from "./credentials";
import { ServersDialog } from "./servers";

export type Volume = Schema<"VolumeView">;

export function VolumeActions({ volume, small }: { volume: Volume; small?: boolean }) {
  const { name, url, borrowed, shared_with } = volume;
  const notOurs = borrowed && "Another cluster owns this volume";
  const remove = () =>
    confirm({
      title: `Remove ${name}`,
      text: "No VM or image may use the volume. Its files are kept.",
      action: "Remove volume",
      danger: true,
      operation: "VolumeRemove",
      command: clusterctl("volume remove", [name]),
      run: async () => {
        await call("VolumeRemove", { path: { volume: name } });
        navigate(href("storage"));
      },
      done: `Removed the volume ${name}`,
    });
  return (
    <Menu small={small} label={`Actions for ${name}`} text={small ? undefined : "Actions"}>
      <MenuItem icon={ShieldCheck} operation="VolumeCheck" onClick={() => openDialog(<CheckDialog name={name} />)}>
        Test fencing
      </MenuItem>
      <MenuItem icon={Server} operation="VolumeSet" onClick={() => openDialog(<NodesDialog volume={volume} />)}>
        Change nodes
      </MenuItem>
      {accountKind(url) !== "rbd" && (
        <MenuItem icon={HardDrive} operation="VolumeSet" onClick={() => openDialog(<ServersDialog volume={volume} />)}>
          Change servers
        </MenuItem>
      )}
      {accountKind(url) && (
        <MenuItem
          icon={KeyRound}
          operation="VolumeSet"
          onClick={() => openDialog(<CredentialsDialog name={name} url={url} />)}
        >
          Change credentials
        </MenuItem>
      )}
      <MenuItem
        icon={Share2}
        operation="VolumeShare"
        disabled={notOurs}
        onClick={() => openDialog(<ShareDialog volume={volume} unshare={false} />)}
      >
        Share with a remote
      </MenuItem>
      {shared_with.length > 0 && (
        <MenuItem
          icon={Unlink}
          operation="VolumeShare"
          disabled={notOurs}
          onClick={() => openDialog(<ShareDialog volume={volume} unshare />)}
        >
          Stop sharing
        </MenuItem>
      )}
      <MenuItem danger icon={Trash2} operation="VolumeRemove" onClick={remove}>
        Remove
      </MenuItem>
    </Menu>
  );
}

function CheckDialog({ name }: { name: string }) {
  const { values, field } = useForm({ thorough: false });
  const submit = async () => {
    const { fence_class, report } = await call("VolumeCheck", { path: { volume: name }, body: values });
    openDialog(
      <Dialog wide title={`Fencing of ${name}`}>
        <p>
          The fence class is <strong>{fence_class}</strong>.
        </p>
        <pre>{report}</pre>
      </Dialog>,
    );
  };
  return (
    <FormDialog
      title={`Test the fencing of ${name}`}
      action="Run test"
      operation="VolumeCheck"
      command={clusterctl("volume check", [name], values)}
      onSubmit={submit}
    >
      <p>Tests whether the server rejects the writes of a node that has lost a disk, and records the result.</p>
      <CheckField
        label="Thorough"
        hint="Runs many takeovers under load. Takes about a minute."
        {...field("thorough")}
      />
    </FormDialog>
  );
}

function NodesDialog({ volume: { name, nodes } }: { volume: Volume }) {
  const nodeNames = useNodeNames();
  const { values, field } = useForm({ nodes: [...nodes] });
  const all_nodes = values.nodes.length === 0;
  return (
    <FormDialog
      title={`Change the nodes of ${name}`}
      action="Save"
      operation="VolumeSet"
      command={clusterctl("volume set", [name], { nodes: values.nodes.join(), "all-nodes": all_nodes })}
      onSubmit={() => call("VolumeSet", { path: { volume: name }, body: { ...values, all_nodes } })}
    >
      <ChoicesField
        label="Nodes that can access it"
        hint="If none is selected, all nodes can."
        options={nodeNames}
        {...field("nodes")}
      />
    </FormDialog>
  );
}

function ShareDialog({ volume: { name, shared_with }, unshare }: { volume: Volume; unshare: boolean }) {
  const others = useRemoteNames().filter((remote) => !shared_with.includes(remote));
  const { values, field } = useForm({ remote: "", force: false });
  const { remote, force } = values;
  return (
    <FormDialog
      title={unshare ? `Stop sharing ${name}` : `Share ${name}`}
      action={unshare ? "Stop sharing" : "Share"}
      operation="VolumeShare"
      command={clusterctl(unshare ? "volume unshare" : "volume share", [name], { with: remote || "REMOTE", force })}
      onSubmit={() => call("VolumeShare", { path: { volume: name }, body: { remote, unshare, force } })}
    >
      <SelectField
        label="Remote"
        required
        hint={
          unshare
            ? "It must have removed the volume."
            : "It can then add the volume, and VMs move there without copying their disks."
        }
        options={[["", "Choose…"], ...(unshare ? shared_with : others)]}
        {...field("remote")}
      />
      {unshare && <CheckField label="Do not ask the remote" {...field("force")} />}
    </FormDialog>
  );
}

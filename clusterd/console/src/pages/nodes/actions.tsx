// The actions on a node, and their dialogs. drain-plan.tsx has the dialog of a drain.
import { Ban, LogOut, PowerOff, Tag, TextCursorInput, Trash2, Undo2 } from "lucide-preact";
import { call } from "../../api/client";
import { isSilent } from "../../api/known";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { count, pairs } from "../../lib/format";
import { parsePairs } from "../../lib/parse";
import { href, navigate, route } from "../../lib/router";
import { Button } from "../../ui/button";
import { confirm } from "../../ui/confirm";
import { FormDialog, openDialog } from "../../ui/dialog";
import { CheckField, PairsField, useForm } from "../../ui/form";
import { Menu, MenuItem } from "../../ui/menu";
import { Notice } from "../../ui/states";
import { toast } from "../../ui/toast";
import { NameField } from "../vm/fields";
import { DrainDialog } from "./drain-plan";

export type Node = Schema<"NodeView">;

const CORDONED: readonly Node["state"][] = ["cordoned", "draining", "drained", "leaving", "quarantined"];

export function NodeActions({ node, small }: { node: Node; small?: boolean }) {
  const { name, state } = node;
  const drain = () => openDialog(<DrainDialog node={name} />);
  const cordoned = CORDONED.includes(state);
  const silent = isSilent(node);
  return (
    <>
      {cordoned && (
        <Button
          small={small}
          icon={Undo2}
          operation="NodeUncordon"
          onClick={() => openDialog(<UncordonDialog node={node} />)}
        >
          Uncordon
        </Button>
      )}
      {!cordoned && !silent && (
        <Button
          small={small}
          icon={LogOut}
          operation="NodeDrain"
          disabled={node.role === "witness" && "A witness runs no VMs"}
          onClick={drain}
        >
          Drain
        </Button>
      )}
      <Menu small={small} label={`More actions for ${name}`}>
        {state === "draining" && (
          <MenuItem icon={LogOut} operation="NodeDrain" onClick={drain}>
            Plan the drain again
          </MenuItem>
        )}
        {(silent || state === "cordoned") && node.role !== "witness" && (
          <MenuItem icon={LogOut} operation="NodeDrain" onClick={drain}>
            Drain
          </MenuItem>
        )}
        {silent && (
          <MenuItem icon={Undo2} operation="NodeUncordon" onClick={() => openDialog(<UncordonDialog node={node} />)}>
            Uncordon
          </MenuItem>
        )}
        {!node.cordoned && node.role !== "witness" && (
          <MenuItem icon={Ban} operation="NodeCordon" onClick={() => cordon(name)}>
            Cordon
          </MenuItem>
        )}
        <MenuItem icon={Tag} operation="NodeLabel" onClick={() => openDialog(<LabelsDialog node={node} />)}>
          Edit labels
        </MenuItem>
        <MenuItem
          icon={TextCursorInput}
          operation="NodeRename"
          onClick={() => openDialog(<RenameDialog name={name} />)}
        >
          Rename
        </MenuItem>
        <MenuItem
          icon={PowerOff}
          operation="NodeConfirmOff"
          disabled={!silent && "Only for a lost or isolated node"}
          onClick={() => openDialog(<ConfirmOffDialog node={node} />)}
        >
          Confirm power-off
        </MenuItem>
        <MenuItem danger icon={Trash2} operation="NodeRemove" onClick={() => openDialog(<RemoveDialog node={node} />)}>
          Remove
        </MenuItem>
      </Menu>
    </>
  );
}

const cordon = (name: string) =>
  confirm({
    title: `Cordon ${name}`,
    text: "Its VMs keep running. Until you uncordon it, VMs start and restart elsewhere, unless disks or rules tie them to it.",
    action: "Cordon",
    operation: "NodeCordon",
    command: clusterctl("node cordon", [name]),
    run: () => call("NodeCordon", { path: { node: name } }),
  });

function UncordonDialog({ node: { name, state } }: { node: Node }) {
  const { values, field } = useForm({ failback: false });
  const submit = async () => {
    const { failback } = await call("NodeUncordon", { path: { node: name }, body: values });
    const staying = failback.filter(({ how }) => how === "none");
    const returning = failback.length - staying.length;
    toast(`${name} accepts VMs again${returning > 0 ? `, and ${count(returning, "VM")} will return` : ""}`);
    if (staying[0]) toast(`${count(staying.length, "VM")} cannot return. ${staying[0].vm}: ${staying[0].why}`, "warn");
  };
  return (
    <FormDialog
      title={`Uncordon ${name}`}
      action="Uncordon"
      operation="NodeUncordon"
      command={clusterctl("uncordon", [name], values)}
      onSubmit={submit}
    >
      <p>
        {name} will accept VMs again.{state === "draining" && " Its drain is cancelled."}
        {state === "leaving" && " Its removal is cancelled."}
      </p>
      <CheckField
        label="Fail back"
        hint="Migrate back the VMs that its last drain moved away."
        {...field("failback")}
      />
    </FormDialog>
  );
}

function LabelsDialog({ node: { name, labels } }: { node: Node }) {
  const { values, field } = useForm({ labels: pairs(labels).join(", ") });
  const set = parsePairs(values.labels) ?? labels;
  const remove = Object.keys(labels).filter((key) => !Object.hasOwn(set, key));
  return (
    <FormDialog
      title={`Labels of ${name}`}
      action="Save"
      operation="NodeLabel"
      command={clusterctl("node label", [name, ...pairs(set)], { remove: remove.join() })}
      onSubmit={() => call("NodeLabel", { path: { node: name }, body: { set, remove } })}
    >
      <PairsField
        label="Labels"
        placeholder="fault-domain=rack-1, gpu=yes"
        hint="Placement rules can select labels. The label fault-domain names the node's rack or room."
        {...field("labels")}
      />
    </FormDialog>
  );
}

function RenameDialog({ name }: { name: string }) {
  const { values, field } = useForm({ new_name: name, free_old_names: false });
  const { new_name, free_old_names } = values;
  const submit = async () => {
    await call("NodeRename", { path: { node: name }, body: values });
    if (route.peek().segments[1] === name) navigate(href("nodes", new_name), { replace: true });
  };
  return (
    <FormDialog
      title={`Rename ${name}`}
      action="Rename"
      operation="NodeRename"
      disabled={new_name === name && !free_old_names && "Enter another name"}
      command={clusterctl("node rename", [name, new_name || "NAME"], { "free-old-names": free_old_names })}
      onSubmit={submit}
    >
      <NameField
        label="New name"
        hint="Its VMs keep running, and rules, volumes and networks follow it."
        {...field("new_name")}
      />
      <CheckField
        label="Let other nodes take its former names"
        hint="First update the fence tables in every node's clusterd.toml, which select hosts by name."
        {...field("free_old_names")}
      />
    </FormDialog>
  );
}

function ConfirmOffDialog({ node: { name, state } }: { node: Node }) {
  const { field } = useForm({ checked: false });
  return (
    <FormDialog
      title={`Confirm that ${name} is off`}
      action="Confirm power-off"
      danger
      operation="NodeConfirmOff"
      command={clusterctl("node confirm-off", [name])}
      onSubmit={() => call("NodeConfirmOff", { path: { node: name } })}
    >
      {state === "isolated" && (
        <Notice tone="bad" title={`${name} was still running a moment ago`}>
          It is isolated, and writes its heartbeat to shared storage. Power it off first. After you confirm, it loses
          all its VMs.
        </Notice>
      )}
      <Notice tone="warn">
        Its VMs on unfenced storage will restart on other nodes. If the host still runs, two hosts write to the same
        disks and corrupt them.
      </Notice>
      <CheckField label={`I have checked that ${name} is powered off`} required {...field("checked")} />
    </FormDialog>
  );
}

function RemoveDialog({ node: { name, storage } }: { node: Node }) {
  const { values, field } = useForm({ force: false });
  const submit = async () => {
    await call("NodeRemove", { path: { node: name }, query: values });
    toast(`Removing ${name}`);
    navigate(href("nodes"));
  };
  return (
    <FormDialog
      title={`Remove ${name}`}
      action="Remove node"
      danger
      operation="NodeRemove"
      command={clusterctl("node remove", [name], values)}
      onSubmit={submit}
    >
      <p>The node must be empty, so drain it first. To return, it needs a new join token.</p>
      <CheckField
        label="Remove it even if stopped VMs have disks that only this node can access"
        hint={storage.length > 0 ? "Also skips the check that the volumes it serves can do without it." : undefined}
        {...field("force")}
      />
    </FormDialog>
  );
}

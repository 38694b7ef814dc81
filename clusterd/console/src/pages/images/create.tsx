// Dialogs for the images that the cluster makes by itself: from a VM's disk, or from a URL.
import { call } from "../../api/client";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { bytes } from "../../lib/format";
import { FormDialog } from "../../ui/dialog";
import { FieldRow, SelectField, TextField, useForm } from "../../ui/form";
import { NameField, useVolumes, VolumeField } from "../vm/fields";
import { followOperation } from "../vm/follow";
import { isRunning, optionsOf, type Vm } from "../vm/model";
import { KIND_NAMES } from "./dialogs";
import { type ImageKind, kindOf, nameOf } from "./uploads";

export function MakeImageDialog({ vm, snapshot }: { vm: Vm; snapshot?: Schema<"SnapshotView"> }) {
  const volumes = useVolumes();
  const { values, field } = useForm({ name: `${vm.name}-${snapshot?.name ?? "image"}`, disk: "0", volume: "" });
  const { name, volume } = values;
  const disks = (vm.spec?.disks ?? []).flatMap(({ bus, size_bytes }, number) =>
    bus === "nvram" || snapshot?.later_disks.includes(number)
      ? []
      : [[String(number), `Disk ${number} (${bytes(size_bytes)})`] as const],
  );
  const body = { vm: vm.name, snapshot: snapshot?.name, disk: Number(values.disk), volume };
  const flags = { "from-vm": vm.name, snapshot: body.snapshot, disk: body.disk || undefined, volume };
  const make = async () => followOperation(`Image ${name}`, await call("ImageCreate", { path: { image: name }, body }));
  return (
    <FormDialog
      title={`Make an image from ${snapshot ? `snapshot ${snapshot.name}` : vm.name}`}
      operation="ImageCreate"
      action="Make image"
      disabled={disks.length === 0 && "The VM has no disk"}
      warning={!snapshot && isRunning(vm) && "The VM is running. For a template, prepare the guest and shut it down."}
      command={clusterctl("image create", [name || "NAME"], flags)}
      onSubmit={make}
    >
      <NameField label="Name of the image" hint="Everyone who may create VMs can read it." {...field("name")} />
      {disks.length > 1 && <SelectField label="Disk" options={disks} {...field("disk")} />}
      <VolumeField label="Volume" volumes={volumes} unset="Same as the disk" {...field("volume")} />
    </FormDialog>
  );
}

export function DownloadDialog({ taken }: { taken: string[] }) {
  const volumes = useVolumes();
  const initial = { url: "", name: "", checksum: "", volume: "", kind: "disk" as ImageKind };
  const { values, field, update } = useForm(initial);
  const { url, name, checksum, kind } = values;
  const volume = values.volume || volumes.first;
  const enter = (url: string) => {
    const file = { name: /^[^/]*\/\/[^?#]*\/([^/?#]+)/.exec(url)?.[1] ?? "" };
    update({ url, ...(file.name && { name: nameOf(file, taken), kind: kindOf(file) }) });
  };
  const download = async () => {
    const started = await call("ImageDownload", { path: { image: name }, body: { url, checksum, kind, volume } });
    followOperation(`Download of ${name}`, started);
  };
  return (
    <FormDialog
      title="Download an image"
      operation="ImageDownload"
      action="Download"
      disabled={taken.includes(name) && "An image with this name exists"}
      command={clusterctl("image download", [url.trim() || "URL"], { name, volume, kind, checksum: checksum.trim() })}
      onSubmit={download}
    >
      <TextField
        required
        label="URL"
        placeholder="https://example.com/os.qcow2"
        hint="An uncompressed ISO, raw or qcow2 file. A node downloads it, so you can close the browser."
        problem={url !== "" && !/^\s*https?:\/\/./i.test(url) && "Enter an HTTP or HTTPS URL."}
        value={url}
        onChange={enter}
      />
      <TextField label="Checksum" placeholder="Optional: the publisher's SHA-256 or SHA-512" {...field("checksum")} />
      <FieldRow>
        <NameField label="Name" {...field("name")} />
        <SelectField label="Type" options={optionsOf(KIND_NAMES)} {...field("kind")} />
      </FieldRow>
      <VolumeField label="Volume" volumes={volumes} {...field("volume")} value={volume} />
    </FormDialog>
  );
}

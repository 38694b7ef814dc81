// Dialogs that upload, verify and delete an image.
import { call } from "../../api/client";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { bytes } from "../../lib/format";
import { FormDialog } from "../../ui/dialog";
import { Field, FieldRow, SelectField, useForm } from "../../ui/form";
import { toast } from "../../ui/toast";
import { PurgeField, TrashRetention } from "../storage/trash-retention";
import { NameField, useVolumes, VolumeField } from "../vm/fields";
import { optionsOf } from "../vm/model";
import { SignatureWarning } from "./signature";
import { type ImageKind, kindOf, nameOf, startUpload } from "./uploads";

export const KIND_NAMES: Record<ImageKind, string> = { disk: "Disk image", iso: "ISO", firmware: "Firmware" };

export function UploadDialog({ taken }: { taken: string[] }) {
  const volumes = useVolumes();
  const { values, field, update } = useForm<{ file?: File; name: string; volume: string; kind: ImageKind }>({
    name: "",
    volume: "",
    kind: "disk",
  });
  const { file, name, kind } = values;
  const volume = values.volume || volumes.first;
  const choose = (file: File | undefined) =>
    update({ file, ...(file && { name: nameOf(file, taken), kind: kindOf(file) }) });
  const upload = () => {
    if (file) startUpload(file, { name, volume, kind });
    return Promise.resolve();
  };
  return (
    <FormDialog
      title="Upload an image"
      operation="ImageUpload"
      action="Upload"
      disabled={taken.includes(name) && "An image with this name exists"}
      command={clusterctl("image import", [file?.name ?? "FILE"], { name, volume, kind })}
      onSubmit={upload}
    >
      <Field label="File" hint="An ISO, raw or qcow2 file. For VMDK, VHDX or VDI, use the command below.">
        {(ids) => <input {...ids} required type="file" onChange={(event) => choose(event.currentTarget.files?.[0])} />}
      </Field>
      {file && kind === "disk" && <SignatureWarning file={file} />}
      <FieldRow>
        <NameField label="Name" {...field("name")} />
        <SelectField label="Type" options={optionsOf(KIND_NAMES)} {...field("kind")} />
      </FieldRow>
      <VolumeField label="Volume" volumes={volumes} {...field("volume")} value={volume} />
    </FormDialog>
  );
}

export function VerifyDialog({ image: { name, size_bytes } }: { image: Schema<"ImageView"> }) {
  const verify = async () => {
    await call("ImageVerify", { path: { image: name } });
    toast(`The image ${name} is intact.`);
  };
  return (
    <FormDialog
      title={`Verify ${name}`}
      operation="ImageVerify"
      action="Verify"
      command={clusterctl("image verify", [name])}
      onSubmit={verify}
    >
      <p>This reads the whole image ({bytes(size_bytes)}), and compares it with the checksum from its import.</p>
    </FormDialog>
  );
}

export function DeleteDialog({ image: { name } }: { image: Schema<"ImageView"> }) {
  const { values, field } = useForm({ purge: false });
  return (
    <FormDialog
      danger
      title={`Delete ${name}`}
      operation="ImageDelete"
      action="Delete"
      command={clusterctl("image delete", [name], values)}
      onSubmit={() => call("ImageDelete", { path: { image: name }, query: values })}
    >
      <p>VMs that were created from the image keep their disks. {!values.purge && <TrashRetention files="images" />}</p>
      <PurgeField {...field("purge")} />
    </FormDialog>
  );
}

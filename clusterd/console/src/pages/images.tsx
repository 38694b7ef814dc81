// The disk, ISO and firmware images, and the uploads in progress.
import { Disc3, Download, ShieldCheck, Trash2, Upload } from "lucide-preact";
import { useQuery } from "../api/query";
import type { Schema } from "../api/types";
import { bytes, label } from "../lib/format";
import { Badge, ObjectLink, Time } from "../ui/badge";
import { Button } from "../ui/button";
import { openDialog } from "../ui/dialog";
import { Card, Page } from "../ui/layout";
import { Menu, MenuItem } from "../ui/menu";
import { Empty, Loaded, Notice } from "../ui/states";
import { type Column, Table } from "../ui/table";
import { DownloadDialog } from "./images/create";
import { DeleteDialog, KIND_NAMES, UploadDialog, VerifyDialog } from "./images/dialogs";
import { UploadProgress } from "./images/field";
import { uploads } from "./images/uploads";
import { CreateDialog } from "./vm/create/dialog";

const COLUMNS: Column<Schema<"ImageView">>[] = [
  {
    title: "Name",
    value: ({ name }) => name,
    cell: ({ name, sha256, fault }) => (
      <span class="row">
        <strong>{name}</strong>
        {!sha256 && <Badge tone="info">Importing</Badge>}
        {fault !== "" && <Badge tone="bad">{label(fault)}</Badge>}
      </span>
    ),
  },
  { title: "Type", value: ({ kind }) => KIND_NAMES[kind] },
  { title: "Volume", value: ({ volume }) => volume, cell: ({ volume }) => <ObjectLink kind="volume" name={volume} /> },
  { title: "Size", kind: "number", value: ({ size_bytes }) => size_bytes, cell: ({ size_bytes }) => bytes(size_bytes) },
  { title: "Imported", value: ({ at }) => at ?? "", cell: ({ at }) => <Time at={at} /> },
  {
    title: "Actions",
    kind: "actions",
    cell: (image) => (
      <>
        {image.kind !== "firmware" && (
          <Button small operation="VmCreate" onClick={() => openDialog(<CreateDialog image={image} />)}>
            Create VM
          </Button>
        )}
        <Menu small label={`Actions for ${image.name}`}>
          <MenuItem
            icon={ShieldCheck}
            operation="ImageVerify"
            onClick={() => openDialog(<VerifyDialog image={image} />)}
          >
            Verify
          </MenuItem>
          <MenuItem
            danger
            icon={Trash2}
            operation="ImageDelete"
            onClick={() => openDialog(<DeleteDialog image={image} />)}
          >
            Delete
          </MenuItem>
        </Menu>
      </>
    ),
  },
];

export default function Images() {
  const query = useQuery("ImageList", {}, { on: ["image."] });
  const all = query.data?.images ?? [];
  const faulty = all.filter(({ fault }) => fault !== "");
  const intact = all.filter(({ fault }) => fault === "").map(({ name }) => name);
  const actions = (
    <>
      <Button icon={Download} operation="ImageDownload" onClick={() => openDialog(<DownloadDialog taken={intact} />)}>
        Download from URL
      </Button>
      <Button
        variant="primary"
        icon={Upload}
        operation="ImageUpload"
        onClick={() => openDialog(<UploadDialog taken={intact} />)}
      >
        Upload image
      </Button>
    </>
  );
  const empty = (
    <Empty icon={Disc3} title="No images yet">
      Upload or download a cloud image or an ISO installer, or make an image from a VM.
    </Empty>
  );
  return (
    <Page title="Images" description="Disk images and ISO installers from which VMs are created." actions={actions}>
      {faulty.map(({ name, fault }) => (
        <Notice key={name} tone="warn">
          The file of {name} is {fault}. Download the same contents under that name, or use `clusterctl image import`.
        </Notice>
      ))}
      {uploads.value.length > 0 && (
        <Card title="Uploads" description="Keep this browser tab open until they are complete.">
          {uploads.value.map((upload) => (
            <div key={upload.name}>
              <strong>{upload.name}</strong>
              <UploadProgress upload={upload} />
            </div>
          ))}
        </Card>
      )}
      <Card flush>
        <Loaded query={query}>
          {({ images }) => (
            <Table
              label="Images"
              rows={images}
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

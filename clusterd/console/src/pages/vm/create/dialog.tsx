// The dialog that creates a VM from a disk image, an ISO installer, a kept disk or the test guest.
import { useState } from "preact/hooks";
import { call } from "../../../api/client";
import { session } from "../../../api/state";
import type { Schema } from "../../../api/types";
import { href, navigate } from "../../../lib/router";
import { FormDialog } from "../../../ui/dialog";
import {
  Advanced,
  CheckField,
  FieldRow,
  MemoryField,
  NumberField,
  SelectField,
  TextField,
  useForm,
} from "../../../ui/form";
import { toastError } from "../../../ui/toast";
import { ImageField, useImages } from "../../images/field";
import { CloudInitFields, NO_CLOUD_INIT } from "../cloud-init-fields";
import { ComputeFields, computeDraftOf } from "../compute-fields";
import { NameField, NodeField, onlyChoice, useNetworks, useVolumes } from "../fields";
import { FIRMWARE_NAMES, optionsOf, OS_NAMES } from "../model";
import "../vm.css";
import { DiskList, NicList } from "./devices";
import { commandOf, type Draft, imagesOf, isWindows, type NicDraft, type Source, specOf } from "./draft";

const SOURCES: [Source, string, string][] = [
  ["image", "Disk image", "A cloud image or a system disk"],
  ["iso", "ISO installer", "Install a system on a blank disk"],
  ["network", "Network", "Install from a PXE server"],
  ["kept", "Kept disk", "Boot a detached disk again"],
  ["test", "Test guest", "Try migration and failover"],
];

/** What the form suggests until the user enters something else. */
function suggested(draft: Draft) {
  if (draft.source === "test") return { cpu: "1", memory: "128M", disk: "64M" };
  const sizes = isWindows(draft) ? { cpu: "2", memory: "4G", disk: "80G" } : { cpu: "1", memory: "1G", disk: "32G" };
  return draft.source === "image" ? { ...sizes, disk: "" } : sizes;
}

function initialDraft(image?: Schema<"ImageView">): Draft {
  const iso = image?.kind === "iso";
  // A token that is limited to tags can create only VMs with one of them.
  const tags = session.peek()?.tags[0] ?? "";
  const draft: Draft = {
    ...{ source: iso ? "iso" : "image", image: iso ? "" : (image?.name ?? ""), iso: iso ? image.name : "" },
    ...{ name: "", driverIso: "", os: "linux", firmware: "", cpu: "", memory: "", disks: [], nics: [] },
    ...{ cloudInit: NO_CLOUD_INIT, tags, linked: false, failover: true, start: true, node: "" },
    compute: computeDraftOf(),
  };
  const { cpu, memory, disk } = suggested(draft);
  return { ...draft, cpu, memory, disks: [{ volume: "", path: "", size: disk, bus: "" }] };
}

export function CreateDialog({ image }: { image?: Schema<"ImageView"> }) {
  const images = useImages();
  const volumes = useVolumes();
  const loadedNetworks = useNetworks();
  const networks = loadedNetworks ?? [];
  const { values, field, update } = useForm(initialDraft(image));
  const [nics, setNics] = useState<NicDraft[]>();
  const draft: Draft = {
    ...values,
    disks: values.disks.map((disk) => ({ ...disk, volume: disk.volume || volumes.first })),
    nics:
      nics ?? (values.source === "test" || networks.length === 0 ? [] : [{ network: onlyChoice(networks), vlan: "" }]),
  };
  const { source, name, start, node } = draft;
  const imageBytes = images.all?.find((image) => image.name === draft.image)?.size_bytes ?? 0;

  const changeGuest = (changed: Partial<Draft>) => {
    const [old, now] = [suggested(values), suggested({ ...values, ...changed })];
    update({
      ...changed,
      cpu: values.cpu === old.cpu ? now.cpu : values.cpu,
      memory: values.memory === old.memory ? now.memory : values.memory,
      disks: values.disks.map((disk, index) =>
        index === 0 && disk.size === old.disk ? { ...disk, size: now.disk } : disk,
      ),
    });
  };
  const create = async () => {
    await call("VmCreate", { body: { name, spec: specOf(draft, imageBytes), start: start && !node } });
    // The VM exists now, so a refused start must not invite another attempt to create it.
    if (start && node) await call("VmStart", { path: { vm: name }, body: { node } }).catch(toastError);
    navigate((source === "iso" || source === "network") && start ? href("vms", name, "screen") : href("vms", name));
  };

  const offline = loadedNetworks !== undefined && source !== "test" && draft.nics.length === 0;
  const picker = { images, volume: draft.disks[0]?.volume ?? "" };
  return (
    <FormDialog
      wide
      title="Create a virtual machine"
      operation="VmCreate"
      action="Create VM"
      disabled={images.pending(imagesOf(draft))}
      command={commandOf(draft, imageBytes)}
      options={
        <>
          <CheckField label="Start the VM now" {...field("start")} />
          <CheckField label="Restart it elsewhere if its node is lost" {...field("failover")} />
        </>
      }
      warning={offline && "This VM will have no network access. Add a network interface to connect it."}
      onSubmit={create}
    >
      <div class="create-columns">
        <div>
          <FieldRow>
            <NameField label="Name" placeholder="web-1" {...field("name")} />
            <TextField label="Tags" placeholder="Optional" {...field("tags")} />
            <NodeField label="Node" disabled={!start} {...field("node")} />
          </FieldRow>
          <div class="choices vm-sources" role="radiogroup" aria-label="Source">
            {SOURCES.map(([value, title, detail]) => (
              <label key={value}>
                <input
                  type="radio"
                  name="source"
                  checked={source === value}
                  onChange={() => changeGuest({ source: value })}
                />
                <strong>{title}</strong>
                <small>{detail}</small>
              </label>
            ))}
          </div>
          {source === "image" && <ImageField label="Image" kind="disk" {...picker} {...field("image")} />}
          {source === "image" && (
            <CheckField
              label="Keep sharing the image"
              hint="A linked disk stores only its changes. Otherwise it is filled in the background."
              {...field("linked")}
            />
          )}
          {source === "iso" && <ImageField label="ISO image" kind="iso" {...picker} {...field("iso")} />}
          {source === "iso" && isWindows(draft) && (
            <ImageField label="Driver CD" kind="iso" unset="None" {...picker} {...field("driverIso")} />
          )}
          <FieldRow>
            {source !== "test" && (
              <>
                <SelectField
                  label="Operating system"
                  options={optionsOf(OS_NAMES)}
                  value={draft.os}
                  onChange={(os) => changeGuest({ os })}
                />
                <SelectField
                  label="Firmware"
                  required={source === "kept"}
                  options={[["", source === "kept" ? "As installed…" : "Default"], ...optionsOf(FIRMWARE_NAMES)]}
                  {...field("firmware")}
                />
              </>
            )}
            <NumberField required label="vCPUs" min={1} max={256} {...field("cpu")} />
            <MemoryField required label="Memory" {...field("memory")} />
          </FieldRow>
          {source !== "test" && (
            <Advanced title="CPU and memory options">
              <ComputeFields vcpus={Number(draft.cpu) || 1} {...field("compute")} />
            </Advanced>
          )}
        </div>
        <div>
          <DiskList source={source} volumes={volumes} {...field("disks")} value={draft.disks} />
          <NicList networks={networks} value={draft.nics} onChange={setNics} />
          {source === "image" && (
            <div class="form-section">
              <Advanced title="Cloud-init: SSH keys, password and IP address">
                <CloudInitFields hasNic={draft.nics.length > 0} {...field("cloudInit")} />
              </Advanced>
            </div>
          )}
        </div>
      </div>
    </FormDialog>
  );
}

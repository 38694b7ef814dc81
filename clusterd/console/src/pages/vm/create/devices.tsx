// The lists of disks and network interfaces in the dialog that creates a VM.
import { Plus, X } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { Button } from "../../../ui/button";
import { type Binding, FieldRow, NumberField, SelectField, SizeField, TextField } from "../../../ui/form";
import { onlyChoice, VolumeField, type Volumes } from "../fields";
import { KeptDiskField } from "../kept-disks";
import { DISK_BUSES } from "../model";
import { canBeKept, type DiskDraft, type NicDraft, type Source } from "./draft";

interface ListProps<Item> extends Binding<Item[]> {
  title: string;
  noun: string;
  added: Item;
  /** The number of items that cannot be removed. */
  fixed: number;
  children: (field: <Key extends keyof Item>(key: Key) => Binding<Item[Key]>, index: number) => ComponentChildren;
}

function DeviceList<Item>({ title, noun, added, fixed, value, onChange, children }: ListProps<Item>) {
  return (
    <div class="form-section">
      <div class="row spread">
        <h3>{title}</h3>
        <Button small icon={Plus} onClick={() => onChange([...value, added])}>
          Add {noun}
        </Button>
      </div>
      {value.map((item, index) => (
        <div key={index} class="device-row" role="group" aria-label={`${noun} ${index}`}>
          <FieldRow>
            {children(
              (key) => ({
                value: item[key],
                onChange: (changed) => onChange(value.with(index, { ...item, [key]: changed })),
              }),
              index,
            )}
          </FieldRow>
          <Button
            variant="ghost"
            icon={X}
            label={`Remove ${noun} ${index}`}
            disabled={index < fixed && "The VM boots from this disk"}
            onClick={() => onChange(value.toSpliced(index, 1))}
          />
        </div>
      ))}
    </div>
  );
}

export function DiskList({ source, volumes, ...list }: Binding<DiskDraft[]> & { source: Source; volumes: Volumes }) {
  const added: DiskDraft = { volume: "", path: "", size: "10G", bus: "" };
  return (
    <DeviceList title="Disks" noun="disk" fixed={1} added={added} {...list}>
      {(field, index) => {
        const disk = list.value[index] ?? added;
        const fromImage = source === "image" && index === 0;
        const isKept = canBeKept(source, index) && (disk.path !== "" || index === 0);
        const nvram = isKept && index > 0 ? ([["nvram", "UEFI and TPM state"]] as const) : [];
        return (
          <>
            <VolumeField
              label="Volume"
              volumes={volumes}
              value={disk.volume}
              onChange={(volume) => list.onChange(list.value.with(index, { ...disk, volume, path: "" }))}
            />
            {canBeKept(source, index) && (
              <KeptDiskField
                volume={disk.volume}
                unset={index > 0 ? "New, blank disk" : undefined}
                {...field("path")}
              />
            )}
            {!isKept && (
              <SizeField
                label="Size"
                required={!fromImage}
                placeholder={fromImage ? "Same as the image" : ""}
                {...field("size")}
              />
            )}
            {source !== "test" && (
              <SelectField label="Bus" options={[["", "Default"], ...DISK_BUSES, ...nvram]} {...field("bus")} />
            )}
          </>
        );
      }}
    </DeviceList>
  );
}

export function NicList({ networks, ...list }: Binding<NicDraft[]> & { networks: string[] }) {
  return (
    <DeviceList
      title="Network interfaces"
      noun="interface"
      fixed={0}
      added={{ network: onlyChoice(networks), vlan: "" }}
      {...list}
    >
      {(field) => (
        <>
          <TextField required label="Network or bridge" suggestions={networks} {...field("network")} />
          <NumberField label="VLAN" placeholder="The network's" min={1} max={4094} {...field("vlan")} />
        </>
      )}
    </DeviceList>
  );
}

// The disks of a VM that still depend on an image: a copy, a fill with its progress, or a link.
import { Unlink } from "lucide-preact";
import { call } from "../../api/client";
import type { Schema } from "../../api/types";
import { bytes } from "../../lib/format";
import { Meter } from "../../ui/badge";
import { Button } from "../../ui/button";
import { Card } from "../../ui/layout";
import { followOperation } from "./follow";
import type { Vm } from "./model";

function sentence({ disk, image, state }: Schema<"ImageDisk">, vm: Vm): string {
  if (state === "linked") return `Disk ${disk} is linked to ${image}, and stores only its own changes.`;
  if (state === "copying") return `Disk ${disk} gets a full copy of ${image} before the VM can start.`;
  return vm.node || vm.preparing
    ? `Disk ${disk} is being filled from ${image}. You can use the VM meanwhile.`
    : `Disk ${disk} is filled from ${image} once the VM runs.`;
}

export function ImageDisks({ vm }: { vm: Vm }) {
  if (!vm.image_disks) return null;
  const { disks, operation, done_bytes, total_bytes } = vm.image_disks;
  const canUnlink = disks.some(({ state }) => state === "linked" || (state === "filling" && !vm.node));
  const unlink = async () =>
    followOperation(`Unlinking the disks of ${vm.name}`, await call("VmUnlink", { path: { vm: vm.name } }));
  const action = canUnlink && (
    <Button small icon={Unlink} operation="VmUnlink" onClick={unlink}>
      Unlink
    </Button>
  );
  return (
    <Card title="Image" actions={action}>
      {disks.map((disk) => (
        <p key={disk.disk}>{sentence(disk, vm)}</p>
      ))}
      {canUnlink && !vm.node && (
        <p class="muted">Unlinking a stopped VM copies its whole disks. Starting the VM first is much faster.</p>
      )}
      {operation && (
        <Meter
          progress
          label="Fill"
          value={done_bytes}
          max={total_bytes}
          text={`${bytes(done_bytes)} of ${bytes(total_bytes)}`}
        />
      )}
    </Card>
  );
}

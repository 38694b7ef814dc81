// Warns about a file that is used as a disk image, but does not begin like one.
import { ONCE, useLoad } from "../../api/query";
import { Notice } from "../../ui/states";

const SECTOR_BYTES = 512;
/** The offset and bytes of the qcow2 magic number, and of the boot signature, which GPT disks have too. */
const SIGNATURES = [
  [0, [0x51, 0x46, 0x49, 0xfb]],
  [510, [0x55, 0xaa]],
] as const;

async function hasSignature(file: File): Promise<boolean> {
  const sector = new Uint8Array(await file.slice(0, SECTOR_BYTES).arrayBuffer());
  return SIGNATURES.some(([offset, bytes]) => bytes.every((byte, index) => sector[offset + index] === byte));
}

export function SignatureWarning({ file }: { file: File }) {
  const { data } = useLoad([file.name, file.size, file.lastModified].join(), () => hasSignature(file), ONCE);
  if (data !== false) return null;
  return (
    <Notice tone="warn">{file.name} has no boot record or qcow2 signature. A VM will probably not boot from it.</Notice>
  );
}

// Selects a disk file that was detached, or kept when its VM was deleted.
import { allPages, call } from "../../api/client";
import { useLoad } from "../../api/query";
import { whyDenied } from "../../api/roles";
import { bytes } from "../../lib/format";
import { type Binding, SelectField } from "../../ui/form";

/** The files of snapshots, and the block maps of disks that share an image. */
const NOT_DISKS = /\.(snap|fill)$/;

interface Props extends Binding<string> {
  volume: string;
  /** Describes the empty value. Without it, a file must be selected. */
  unset?: string;
}

export function KeptDiskField({ volume, unset, ...binding }: Props) {
  const denied = whyDenied("VolumeFiles");
  const load = (signal: AbortSignal) =>
    allPages(async (page_token) => {
      const page = await call("VolumeFiles", { path: { volume }, query: { page_token }, signal });
      return [page.files.filter(({ state, path }) => state === "kept" && !NOT_DISKS.test(path)), page.next_page];
    });
  const { data, error } = useLoad(volume && !denied ? volume : null, load, { on: [`volume/${volume}`], everyMs: 0 });
  if (denied && unset) return null;
  const options = (data ?? []).map(
    ({ path, size_bytes, vm }) => [path, `${path} (${bytes(size_bytes)}${vm && `, from ${vm}`})`] as const,
  );
  const prompt = data?.length === 0 ? "No kept disks here" : "Select a kept disk";
  return (
    <SelectField
      label="Contents"
      required={!unset}
      hint={denied ?? error?.message}
      options={[["", unset ?? (data || denied || error ? prompt : "Loading…")], ...options]}
      {...binding}
    />
  );
}

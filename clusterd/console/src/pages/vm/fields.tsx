// Form fields for the names of VMs, volumes, nodes and networks.
import type { ComponentProps } from "preact";
import { useQuery } from "../../api/query";
import { session } from "../../api/state";
import { bytes } from "../../lib/format";
import { SelectField, TextField } from "../../ui/form";
import { ErrorNotice } from "../../ui/states";

const NAME = /^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/;
const NAME_RULE = "Use up to 63 lowercase letters, digits and hyphens, with no hyphen at either end.";

type TextProps = ComponentProps<typeof TextField>;

export function NameField(props: TextProps) {
  return <TextField required problem={props.value !== "" && !NAME.test(props.value) && NAME_RULE} {...props} />;
}

/** A block device is a single disk. */
export const holdsFiles = ({ url }: { url: string }) => !url.startsWith("dev:");

/** Keeps the networks or volumes that the user's teams may use. The server checks again. */
function useAllowed<Item extends { name: string }>(list: "networks" | "volumes", items: Item[] | undefined) {
  const isLimited = Boolean(session.value?.tags.length);
  const { data, error } = useQuery("TeamList", isLimited ? {} : null);
  if (!isLimited || error || data?.teams.every(({ unrestricted }) => unrestricted)) return items;
  return data && items?.filter(({ name }) => data.teams.some(({ lists }) => lists?.[list].includes(name)));
}

export function useVolumes() {
  const { data, error } = useQuery("VolumeList", {}, { on: ["volume."] });
  const all = useAllowed("volumes", data?.volumes.filter(holdsFiles));
  const first = (all?.find((volume) => volume.state === "healthy") ?? all?.[0])?.name ?? "";
  return { all, error, first };
}

export type Volumes = ReturnType<typeof useVolumes>;

/** With `unset`, the field is optional, and that text describes its default. */
export function VolumeField({ volumes, unset, ...props }: TextProps & { volumes: Volumes; unset?: string }) {
  if (volumes.error) return <ErrorNotice error={volumes.error} />;
  const options = (volumes.all ?? []).map(
    ({ name, size_bytes, free_bytes }) => [name, size_bytes ? `${name} (${bytes(free_bytes)} free)` : name] as const,
  );
  const prompt = props.value === "" ? "Choose…" : undefined;
  const advice = session.value?.tags.length ? "Ask an admin for a volume" : "Add a volume under Storage first";
  const none = unset ?? (volumes.all?.length === 0 ? advice : prompt);
  return <SelectField required={!unset} {...props} options={none ? [["", none], ...options] : options} />;
}

/** Selects a node that accepts VMs, or leaves the choice to the cluster. */
export function NodeField({ except, ...props }: TextProps & { except?: string }) {
  const nodes = useQuery("NodeList", {}, { on: ["node."], everyMs: 0 }).data?.nodes ?? [];
  const options = nodes
    .filter(({ name, state, role }) => state === "up" && role !== "witness" && name !== except)
    .map(({ name }) => name);
  return <SelectField {...props} options={[["", "Most suitable node"], ...options]} />;
}

export function useNetworks(): string[] | undefined {
  const { data } = useQuery("NetworkList", {}, { on: ["network."], everyMs: 0 });
  return useAllowed("networks", data?.networks)?.map(({ name }) => name);
}

/** Preselects a name only if there is no choice. The first of several networks could be the management network. */
export const onlyChoice = (names: readonly string[]) => (names.length === 1 ? (names[0] ?? "") : "");

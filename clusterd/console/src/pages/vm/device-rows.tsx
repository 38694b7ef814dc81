// The rows of a table of devices, with their pending additions and removals.
import { Badge } from "../../ui/badge";

export interface Row<Device> {
  device: Device;
  /** Its number for `clusterctl`. A pending addition has none. */
  number?: number;
  removed?: boolean;
}

/** The current devices, then those that are still to be added. */
export function rowsOf<Device>(now: Device[], wanted: Device[], key: (device: Device) => string): Row<Device>[] {
  const isIn = (devices: Device[], device: Device) => devices.some((other) => key(other) === key(device));
  return [
    ...now.map((device, number) => ({ device, number, removed: !isIn(wanted, device) })),
    ...wanted.filter((device) => !isIn(now, device)).map((device) => ({ device })),
  ];
}

export function Name({ kind, row: { number, removed } }: { kind: string; row: Row<unknown> }) {
  return (
    <span class="row">
      {number === undefined ? <Badge tone="info">Addition pending</Badge> : `${kind} ${number}`}
      {removed && <Badge tone="warn">Removal pending</Badge>}
    </span>
  );
}

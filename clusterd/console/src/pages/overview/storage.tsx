// The state and free space of each volume.
import { useQuery } from "../../api/query";
import { href } from "../../lib/router";
import { ObjectLink, StateBadge } from "../../ui/badge";
import { Card } from "../../ui/layout";
import type { Volume } from "../storage/actions";
import { CephHealth } from "../storage/ceph";
import { Usage } from "../storage/usage";

/** A cluster with a volume for each LUN can have hundreds. Those that are not healthy come first. */
const VOLUMES_SHOWN = 5;

const isHealthy = ({ state, ceph }: Volume) => state === "healthy" && !ceph?.health_checks.length;

export function Volumes() {
  const volumes = useQuery("VolumeList", {}, { on: ["volume"] }).data?.volumes ?? [];
  if (volumes.length === 0) return null;
  const shown = volumes.toSorted((a, b) => Number(isHealthy(a)) - Number(isHealthy(b))).slice(0, VOLUMES_SHOWN);
  return (
    <Card title="Storage" actions={<a href={href("storage")}>All volumes</a>}>
      <ul class="gauges">
        {shown.map((volume) => (
          <li key={volume.name}>
            <ObjectLink kind="volume" name={volume.name} />
            <span>
              <StateBadge state={volume.state} /> <CephHealth volume={volume} />
            </span>
            <Usage volume={volume} />
          </li>
        ))}
      </ul>
    </Card>
  );
}

// Warns admins about the teams that can use any network and volume.
import { useQuery } from "../../api/query";
import { whyDenied } from "../../api/roles";
import { Notice } from "../../ui/states";

export function UnrestrictedTeams() {
  const { data } = useQuery("TeamList", whyDenied("TeamSet") ? null : {});
  const tags = data?.teams.filter(({ unrestricted }) => unrestricted).map(({ tag }) => tag) ?? [];
  if (tags.length === 0) return null;
  return (
    <Notice tone="warn" title="Teams without lists can use any network, VLAN and volume">
      {`Set the lists of ${tags.join(", ")} under Teams, then turn on Restrict teams under Settings.`}
    </Notice>
  );
}

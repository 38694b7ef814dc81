// The first tab of a VM: its key figures, its configuration and why it is where it is.
import { useState } from "preact/hooks";
import { isVmLoadKnown } from "../../api/known";
import { useQuery } from "../../api/query";
import { bytes, capitalize, count, list, mebibytes, number, percent } from "../../lib/format";
import { Meter, ObjectLink, Tags, Time } from "../../ui/badge";
import { FilterSelect } from "../../ui/form";
import { Card, Properties, Stat } from "../../ui/layout";
import { Message } from "../../ui/message";
import { Loaded, Notice } from "../../ui/states";
import { Checks } from "./checks";
import { ImageDisks } from "./image-disks";
import { cpuShare, FIRMWARE_NAMES, guestName, pcOf, type Vm } from "./model";
import { Notes } from "./notes";

/** The Activity tab has the earlier events. */
const REASONS_SHOWN = 5;
/** Events that say nothing about where a VM runs. */
const UNRELATED = /^(operation\.|vm\.(snapshot|change|device|disk))/;

export function Summary({ vm }: { vm: Vm }) {
  const pc = pcOf(vm.spec);
  // The UEFI and TPM state counts as a disk, as it does in events and on the Hardware tab.
  const disks = vm.spec?.disks ?? [];
  const load = isVmLoadKnown(vm) ? percent(cpuShare(vm)) : "Unknown";
  const volumes = [...new Set(disks.map(({ volume }) => volume))];
  const { guest } = vm;
  return (
    <>
      <div class="stats">
        <Stat label="Node" value={vm.node ? <ObjectLink kind="node" name={vm.node} /> : "None"}>
          {vm.node ? "Its current node" : "Chosen at each start"}
        </Stat>
        <Stat label={vm.node ? "CPU demand (use + wait)" : "CPU"} value={vm.node ? load : count(vm.vcpus, "vCPU")}>
          {!vm.node && "Not running"}
          {vm.node &&
            (isVmLoadKnown(vm) ? (
              <Meter label="CPU demand" value={cpuShare(vm)} max={1} text={count(vm.vcpus, "vCPU")} />
            ) : (
              count(vm.vcpus, "vCPU")
            ))}
        </Stat>
        <Stat label="Guest memory" value={mebibytes(vm.balloon_mib || vm.memory_mib)}>
          {vm.node ? `Reserved on ${vm.node}${pc ? ", plus QEMU's overhead" : ""}` : "Not reserved"}
        </Stat>
        <Stat label="Storage" value={bytes(disks.reduce((sum, disk) => sum + disk.size_bytes, 0))}>
          {disks.length > 0 ? `${count(disks.length, "disk")} on ${list(volumes)}` : "No disks"}
          {disks.some(({ bus }) => bus === "nvram") && ", including the UEFI and TPM state"}
        </Stat>
      </div>
      <div class="columns">
        <Card title="Details">
          <Properties
            items={{
              Guest: guestName(vm.spec),
              Hypervisor: pc ? "QEMU" : "Built-in VMM",
              Firmware: pc && FIRMWARE_NAMES[pc.firmware] + (pc.tpm ? ", TPM 2.0" : ""),
              "Guest agent": pc && (vm.agent ? "Responding" : "Not detected"),
              Networks: list(vm.spec?.nics.map(({ bridge }) => bridge) ?? [], "None"),
              "IP addresses": vm.addresses.length > 0 && list(vm.addresses),
              "High availability": vm.failover ? "Restarts on another node" : "Disabled",
              Priority: vm.priority,
              Tags: <Tags tags={vm.spec?.tags ?? []} />,
              "Self-checks":
                guest && `${number(guest.memory_checks + guest.disk_checks)} (${count(guest.errors, "error")})`,
              UUID: vm.spec?.uuid && <code>{vm.spec.uuid}</code>,
            }}
          />
        </Card>
        <div class="stack">
          <ImageDisks vm={vm} />
          <Notes vm={vm} />
          <Why vm={vm} />
        </div>
      </div>
    </>
  );
}

function Why({ vm }: { vm: Vm }) {
  const [other, setOther] = useState("");
  const object = `vm/${vm.name}`;
  const nodes = useQuery("NodeList", {}, { on: ["node."], everyMs: 0 }).data?.nodes ?? [];
  const others = nodes.map(({ name }) => name).filter((name) => name !== vm.node);
  const notOn = others.includes(other) ? other : "";
  const query = useQuery("Why", { query: { object, not_on: notOn } }, { on: [object, "node."] });
  const choice = others.length > 0 && (
    <FilterSelect
      label="Compare with a node"
      value={notOn}
      onChange={setOther}
      options={[["", "Why not on…"], ...others.map((name) => [name, `Why not on ${name}?`] as const)]}
    />
  );
  return (
    <Card title={vm.node ? "Why is it here?" : "Why is it not running?"} actions={choice}>
      <Loaded query={query}>
        {({ summary, considered, chain, next }) => (
          <>
            <p>
              <Message>{summary}</Message>
            </p>
            {next && <Notice tone="info">{capitalize(next)}</Notice>}
            {considered.length > 0 && <Checks label="Conditions" checks={considered} />}
            {!notOn && chain.length > 0 && (
              <ol class="reasons" aria-label="Events that led here">
                {chain
                  .filter(({ kind }) => !UNRELATED.test(kind))
                  .slice(-REASONS_SHOWN)
                  .reverse()
                  .map((event) => (
                    <li key={`${event.index}.${event.sequence}`}>
                      <span>
                        <Message>{event.detail}</Message>
                      </span>
                      {event.rule && <small>{event.rule}</small>}
                      <small>
                        <Time at={event.at} /> · {event.actor}
                      </small>
                    </li>
                  ))}
              </ol>
            )}
          </>
        )}
      </Loaded>
    </Card>
  );
}

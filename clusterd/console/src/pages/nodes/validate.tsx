// Runs the host checks and fence tests of `clusterctl cluster validate`. Its test VM has no REST route.
import { useState } from "preact/hooks";
import { call } from "../../api/client";
import { isSilent } from "../../api/known";
import { ONCE, useLoad } from "../../api/query";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { count, duration } from "../../lib/format";
import { Tags } from "../../ui/badge";
import { CodeBlock, Dialog, FormDialog, openDialog } from "../../ui/dialog";
import { CheckField } from "../../ui/form";
import { Loaded, Notice } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import { CHECK_COLUMNS } from "./checks";

type Finding = Schema<"Finding">;
type Volume = Schema<"VolumeView">;
/** A finding, and all nodes or volumes that have it. */
type Result = Finding & { subjects: string[] };

/** The format level that introduced fence tests that record nothing. */
const LEVEL = 4;
const COMMAND = clusterctl("cluster validate");
const COLUMNS: Column<Result>[] = [
  { title: "Applies to", cell: ({ subjects }) => <Tags tags={subjects} /> },
  ...CHECK_COLUMNS,
];

/** Follows `Capabilities::checks_tokens` in cluster-model. */
const HAS_FENCE = /^(nfs|smb|rbd|lun):|^dev:.*[?&]fence=scsi-pr(&|$)/;

export function ValidateDialog() {
  const start = async () => {
    const { level } = await call("UpgradeStatus");
    if (level < LEVEL) throw new Error(`Validation needs format level ${LEVEL}. Finalize the upgrade under Settings.`);
    openDialog(<Validation />);
  };
  return (
    <FormDialog
      title="Validate the cluster"
      operation="VolumeCheck"
      action="Validate"
      command={COMMAND}
      onSubmit={start}
    >
      <p>This checks every host, and tests the fencing of every volume. VMs keep running, and no setting changes.</p>
      <p>The command also migrates a test VM around the cluster, which the console does not do.</p>
    </FormDialog>
  );
}

function Validation() {
  const [step, setStep] = useState("");
  const query = useLoad("validation", (signal) => validate(setStep, signal), ONCE);
  return (
    <Dialog wide title="Cluster validation">
      {!query.data && !query.error && <p role="status">{step}</p>}
      <Loaded query={query}>{(results) => <Report results={results} />}</Loaded>
    </Dialog>
  );
}

function Report({ results }: { results: Result[] }) {
  const [showsAll, setShowsAll] = useState(false);
  const problems = results.filter(({ state }) => state !== "ok");
  const warnings = problems.filter(({ state }) => state === "warning").length;
  const failures = problems.length - warnings;
  const rows = showsAll ? results : problems;
  return (
    <>
      <Notice
        tone={failures ? "bad" : warnings ? "warn" : "ok"}
        title={failures ? "Validation failed" : "Hosts and volumes passed"}
      >
        {count(failures, "failure")}, {count(warnings, "warning")}. Migration was not tested.
      </Notice>
      <CheckField label="Show passed checks" value={showsAll} onChange={setShowsAll} />
      {rows.length > 0 && <Table label="Results" rows={rows} columns={COLUMNS} sortBy="Result" rowKey={keyOf} />}
      <CodeBlock label="To test migration too" text={COMMAND} />
    </>
  );
}

const keyOf = (finding: Finding) => [finding.name, finding.state, finding.detail, finding.try].join("\n");

async function validate(onStep: (step: string) => void, signal: AbortSignal): Promise<Result[]> {
  const [{ nodes }, { volumes }] = await Promise.all([call("NodeList", { signal }), call("VolumeList", { signal })]);
  const results = new Map<string, Result>();
  const record = (subject: string, finding: Finding) => {
    signal.throwIfAborted();
    const key = keyOf(finding);
    results.set(key, { ...finding, subjects: [...(results.get(key)?.subjects ?? []), subject] });
  };
  for (const node of nodes) {
    onStep(`Checking ${node.name}…`);
    for (const finding of await checkNode(node, signal)) record(node.name, finding);
  }
  for (const volume of volumes) {
    onStep(`Testing the fencing of ${volume.name}…`);
    record(volume.name, HAS_FENCE.test(volume.url) ? await testFence(volume, signal) : evaluateUnfenced(volume));
  }
  return [...results.values()];
}

async function checkNode(node: Schema<"NodeView">, signal: AbortSignal): Promise<Finding[]> {
  const failed = (detail: string): Finding[] => [
    { name: "node", state: "failed", detail, try: "check the host's firewall and its clusterd service" },
  ];
  if (isSilent(node)) return failed(`the node is ${node.state}`);
  try {
    return (await call("NodeCheck", { path: { node: node.name }, signal })).checks;
  } catch (error) {
    return failed((error as Error).message);
  }
}

const fence = (state: Finding["state"], detail: string, fix = ""): Finding => ({
  name: "fence",
  state,
  detail,
  try: fix,
});

async function testFence(volume: Volume, signal: AbortSignal): Promise<Finding> {
  try {
    return evaluateFence(
      volume,
      await call("VolumeCheck", { path: { volume: volume.name }, body: { dry_run: true }, signal }),
    );
  } catch (error) {
    return fence("failed", (error as Error).message, "check the storage server or array, and the storage network");
  }
}

function evaluateFence(recorded: Volume, tested: Volume): Finding {
  const record = "record the result with Test fencing, under Storage";
  if (tested.fence_class === "none" || tested.fence_class === "time") {
    const failures = tested.report.match(/(?<=^FAIL ).*/gm) ?? [];
    const detail = `the server does not fence former owners; these tests failed: ${failures.join("; ")}`;
    return fence("failed", detail, `correct the server's configuration, then ${record}`);
  }
  if (tested.fence_class !== recorded.fence_class || tested.settle_ms > recorded.settle_ms) {
    const describe = (it: Volume) => `${it.fence_class} with a settle time of ${duration(it.settle_ms)}`;
    return fence("warning", `the test found ${describe(tested)}, but the cluster uses ${describe(recorded)}`, record);
  }
  return fence("ok", "the server rejects former owners");
}

function evaluateUnfenced({ nodes, fence_class }: Volume): Finding {
  if (nodes.length === 1) return fence("ok", "a volume of one node needs no fence");
  return fence_class === "time"
    ? fence("warning", "failover relies on the hosts' watchdogs", "test a failover during a maintenance window")
    : fence("warning", "failover waits until a lost host is known to be off", "configure watchdogs or a fence agent");
}

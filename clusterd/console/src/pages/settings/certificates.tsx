// The certificate authority, and the other clusters that this one trusts.
import { Download, Plus, RefreshCw, ShieldQuestion } from "lucide-preact";
import { call } from "../../api/client";
import { useQuery } from "../../api/query";
import type { Schema } from "../../api/types";
import { clusterctl } from "../../lib/command";
import { dateTime, list } from "../../lib/format";
import { Button } from "../../ui/button";
import { confirm } from "../../ui/confirm";
import { FormDialog, openDialog } from "../../ui/dialog";
import { TextField, useForm } from "../../ui/form";
import { Card, Properties } from "../../ui/layout";
import { Empty, Loaded } from "../../ui/states";
import { type Column, Table } from "../../ui/table";
import { toast } from "../../ui/toast";

const distrust = (name: string) =>
  confirm({
    title: `Stop trusting ${name}`,
    text: "Its certificates will no longer be accepted.",
    action: "Stop trusting",
    danger: true,
    operation: "TrustRemove",
    command: clusterctl("cluster trust remove", [name]),
    run: () => call("TrustRemove", { path: { name } }),
  });

const COLUMNS: Column<Schema<"TrustView">>[] = [
  { title: "Name", value: ({ name }) => name },
  { title: "Root fingerprint", kind: "text", cell: ({ sha256 }) => <code>{sha256}</code> },
  {
    title: "Actions",
    kind: "actions",
    cell: ({ name }) => (
      <Button small operation="TrustRemove" onClick={() => distrust(name)}>
        Remove
      </Button>
    ),
  },
];

export function Certificates() {
  const authority = useQuery("CaShow", {});
  const trusted = useQuery("TrustList", {});
  const actions = (
    <>
      <a class="button small" href="/ca.crt" download>
        <Download /> Download root certificate
      </a>
      <Button small icon={RefreshCw} operation="CaRotate" onClick={() => openDialog(<RotateDialog />)}>
        Rotate issuing key
      </Button>
    </>
  );
  return (
    <>
      <Card title="Certificate authority" actions={actions}>
        <Loaded query={authority}>
          {(ca) => (
            <Properties
              items={{
                "Root (SHA-256)": ca.roots.map(({ sha256, ends_at }) => (
                  <p key={sha256}>
                    <code>{sha256}</code> <span class="muted">expires {dateTime(ends_at)}</span>
                  </p>
                )),
                "Issuing key": `Generation ${ca.generation}, created by ${ca.issuing_made_by}`,
                "Issuing certificate": `Expires ${dateTime(ca.issuing_ends_at)}, and is renewed automatically`,
                "This node's certificate": `Generation ${ca.certificate_generation}, expires ${dateTime(ca.certificate_ends_at)}`,
                "Nodes with an older certificate": list(ca.behind, "None"),
              }}
            />
          )}
        </Loaded>
      </Card>
      <Card
        flush
        title="Trusted clusters"
        actions={
          <Button small icon={Plus} operation="TrustAdd" onClick={() => openDialog(<TrustDialog />)}>
            Trust a cluster
          </Button>
        }
      >
        <Loaded query={trusted}>
          {({ clusters }) => (
            <Table
              label="Trusted clusters"
              rows={clusters}
              columns={COLUMNS}
              rowKey={({ name }) => name}
              empty={<Empty icon={ShieldQuestion} title="No trusted clusters" />}
            />
          )}
        </Loaded>
      </Card>
    </>
  );
}

// A new root would end this session before its new recovery key is safely stored, so only clusterctl offers that.
function RotateDialog() {
  const { values, field } = useForm({ key: "" });
  const submit = async () => {
    const { generation } = await call("CaRotate", { body: { recovery_key: values.key.trim() } });
    toast(`Created generation ${generation} of the issuing key`);
  };
  return (
    <FormDialog
      title="Rotate the issuing key"
      action="Rotate"
      operation="CaRotate"
      command={clusterctl("cluster ca rotate")}
      onSubmit={submit}
    >
      <p>Each node gets a new certificate. Nodes and VMs keep running, and the root stays the same.</p>
      <TextField
        label="Recovery key"
        secret
        required
        hint="It was printed when the cluster was created."
        {...field("key")}
      />
    </FormDialog>
  );
}

function TrustDialog() {
  const { values, field } = useForm({ name: "", root_pem: "" });
  const { name, root_pem } = values;
  return (
    <FormDialog
      title="Trust a cluster"
      action="Trust"
      operation="TrustAdd"
      command={clusterctl("cluster trust add", [name || "NAME"], { "ca-file": "ca.crt" })}
      onSubmit={() => call("TrustAdd", { path: { name }, body: { root_pem } })}
    >
      <TextField label="Name" required {...field("name")} />
      <TextField label="Root certificate" required rows={6} hint="In PEM format." {...field("root_pem")} />
    </FormDialog>
  );
}

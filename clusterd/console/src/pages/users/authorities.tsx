// The certificate authorities that verify a directory, an OIDC provider or a mail server.
import { count } from "../../lib/format";
import { type Binding, TextField } from "../../ui/form";

export const describeAuthorities = (pem: string) =>
  pem ? count(pem.split("-----BEGIN CERTIFICATE-----").length - 1, "certificate") : "Those of the host";

export function AuthoritiesField(binding: Binding<string>) {
  return (
    <TextField
      label="Certificate authorities"
      rows={2}
      placeholder="-----BEGIN CERTIFICATE-----"
      hint="In PEM. Empty: those that each node's host trusts."
      {...binding}
    />
  );
}

// Runs an OpenID Connect provider on loopback, with one user in a mapped group per role and one in none.

import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { createServer, type IncomingMessage, type Server, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";

import Provider from "oidc-provider";

const GROUPS: Record<string, string[]> = {
  ada: ["staff", "platform"],
  otto: ["on-call"],
  vera: ["staff"],
  guest: ["visitors"],
};

export const PROVIDER_LABEL = "Example SSO";

export class IdentityProvider {
  readonly secret = randomBytes(24).toString("hex");

  private constructor(private readonly server: Server) {}

  /** Only reserves the address, because the redirect URI is not known until the cluster is up. */
  static async listen(): Promise<IdentityProvider> {
    const server = createServer().listen(0, "127.0.0.1");
    await once(server, "listening");
    return new IdentityProvider(server);
  }

  get issuer(): string {
    return `http://127.0.0.1:${(this.server.address() as AddressInfo).port}`;
  }

  /** Returns the `[oidc]` section of clusterd.toml. */
  async config(directory: string): Promise<string> {
    const secretFile = join(directory, "oidc-secret");
    await writeFile(secretFile, this.secret, { mode: 0o600 });
    return [
      "[oidc]",
      `issuer = "${this.issuer}"`,
      'client-id = "baton"',
      `client-secret-file = "${secretFile}"`,
      `label = "${PROVIDER_LABEL}"`,
      'scopes = ["profile", "groups"]',
      'user-claim = "preferred_username"',
      'groups-claim = "groups"',
      'admin-groups = ["platform"]',
      'operator-groups = ["on-call"]',
      'viewer-groups = ["staff"]',
      "",
    ].join("\n");
  }

  serve(consoleOrigin: string): void {
    const provider = new Provider(this.issuer, {
      clients: [
        {
          client_id: "baton",
          client_secret: this.secret,
          redirect_uris: [`${consoleOrigin}/v1/session/oidc/callback`],
        },
      ],
      claims: { openid: ["sub"], profile: ["preferred_username"], groups: ["groups"] },
      conformIdTokenClaims: false,
      cookies: { keys: [this.secret] },
      // The built-in pages load a font from the internet.
      features: { devInteractions: { enabled: false } },
      ttl: { AccessToken: 600, Grant: 600, IdToken: 600, Interaction: 600, Session: 600 },
      findAccount: (_context, id) => ({
        accountId: id,
        claims: () => ({ sub: id, preferred_username: id, groups: GROUPS[id] ?? [] }),
      }),
    });
    const handle = provider.callback();
    this.server.on("request", (request: IncomingMessage, response: ServerResponse) => {
      void (request.url?.startsWith("/interaction/") ? signIn(provider, request, response) : handle(request, response));
    });
  }

  close(): void {
    this.server.closeAllConnections();
    this.server.close();
  }
}

/** Shows a link for each user, and one to decline. */
async function signIn(provider: Provider, request: IncomingMessage, response: ServerResponse): Promise<void> {
  const user = new URL(request.url ?? "", provider.issuer).searchParams.get("user");
  if (user === null) {
    const links = [...Object.keys(GROUPS), "decline"].map((name) => `<p><a href="?user=${name}">${name}</a>`);
    response.setHeader("content-type", "text/html").end(links.join(""));
  } else if (user === "decline") {
    await provider.interactionFinished(request, response, { error: "access_denied" });
  } else {
    const grant = new provider.Grant({ accountId: user, clientId: "baton" });
    grant.addOIDCScope("openid profile groups");
    const result = { login: { accountId: user }, consent: { grantId: await grant.save() } };
    await provider.interactionFinished(request, response, result);
  }
}

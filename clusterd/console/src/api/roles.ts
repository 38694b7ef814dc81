// Decides which operations the user's role and tags allow.
import { ROUTES } from "./routes.gen";
import { session } from "./state";
import type { Operation } from "./types";

export const ROLES = ["viewer", "operator", "admin"] as const;

export type Role = (typeof ROLES)[number];

export const ROLE_HINTS: Record<Role, string> = {
  viewer: "Can view the cluster.",
  operator: "Can also manage VMs and drain nodes.",
  admin: "Can do everything.",
};

/** Returns what the user lacks to call an operation, if anything. */
export function whyDenied(operation: Operation): string | undefined {
  const [, , role, allowsTags] = ROUTES[operation];
  const held = ROLES.findIndex((name) => name === session.value?.role);
  if (held < ROLES.indexOf(role)) return `Requires the ${role} role`;
  if (!allowsTags && session.value?.tags.length) return "Requires access that is not limited to tags";
  return undefined;
}

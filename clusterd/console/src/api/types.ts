// Short names for the generated API types.
import type { ROUTES } from "./routes.gen";
import type { components, operations } from "./schema.gen";

/** A schema of the OpenAPI document, such as `Schema<"VmView">`. */
export type Schema<Name extends keyof components["schemas"]> = components["schemas"][Name];

/** An operation ID, such as `"NodeDrain"`. */
export type Operation = keyof typeof ROUTES;

type Json<T> = T extends { content: { "application/json": infer Body } } ? Body : never;
type Responses<Op extends Operation> = operations[Op]["responses"];

/** The JSON that an operation returns. */
export type Reply<Op extends Operation> = Json<Responses<Op>[keyof Responses<Op> & (200 | 201 | 202)]>;

/** The JSON that an operation accepts. */
export type Body<Op extends Operation> = Json<operations[Op]["requestBody"]>;

/** The path parameters, query parameters and body of a request. */
export type Request<Op extends Operation> = Pick<operations[Op]["parameters"], "path" | "query"> & {
  body?: Body<Op>;
  /** The `defined` of a VM: the request fails with status 412 if the VM has changed since. */
  ifMatch?: number;
  signal?: AbortSignal;
};

/** The request argument, which operations without path parameters can omit. */
export type RequestArgument<Op extends Operation> = operations[Op]["parameters"] extends { path: object }
  ? [request: Request<Op>]
  : [request?: Request<Op>];

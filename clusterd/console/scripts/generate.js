// Generates the API's types and its table of operations from the OpenAPI document.
// Usage: npm run generate [-- OPENAPI_JSON]
import { readFileSync, writeFileSync } from "node:fs";
import { argv } from "node:process";
import openapiTS, { astToString } from "openapi-typescript";

const HEADER = "// Generated from docs/openapi.json by `npm run generate`. Do not edit.\n";
const document = JSON.parse(readFileSync(argv[2] ?? "../../docs/openapi.json", "utf8"));

const rows = Object.entries(document.paths).flatMap(([path, methods]) =>
  Object.entries(methods)
    .filter(([, operation]) => operation["x-role"])
    .map(([method, operation]) => {
      const row = [method.toUpperCase(), path, operation["x-role"], operation["x-tagged-tokens"]];
      return `  ${operation.operationId}: ${JSON.stringify(row)},\n`;
    }),
);
writeFileSync(
  "src/api/routes.gen.ts",
  `${HEADER}\n/** The method, path and least role of each operation, and whether a token with tags may use it. */\nexport const ROUTES = {\n${rows.join("")}} as const;\n`,
);

// A reply has every member unless `fields` selects some.
for (const schema of Object.values(document.components.schemas)) {
  if (schema["x-complete"]) schema.required = Object.keys(schema.properties);
}
const types = await openapiTS(document, { defaultNonNullable: false });
writeFileSync("src/api/schema.gen.ts", HEADER + astToString(types));

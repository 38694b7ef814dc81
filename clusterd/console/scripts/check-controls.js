// Checks controls.js against the OpenAPI document and the console's source. It needs no cluster or browser.
// Usage: node scripts/check-controls.js [OPENAPI_JSON]
import { existsSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import process from "node:process";
import ts from "typescript";
import { CONTROLS, NO_CONTROL } from "./controls.js";

const modules = new Map();
/** The top-level statements that the console uses, directly or indirectly. */
const reachable = new Set();

function descendants(node, found = []) {
  found.push(node);
  node.forEachChild((child) => void descendants(child, found));
  return found;
}

/** Parses a module, whose path is relative to `src` and has no extension. Packages and styles have no statements. */
function statementsOf(module) {
  if (!modules.has(module)) {
    const file = [`src/${module}.ts`, `src/${module}.tsx`].find(existsSync);
    const source = file && ts.createSourceFile(file, readFileSync(file, "utf8"), ts.ScriptTarget.Latest, true);
    modules.set(module, source?.statements ?? []);
  }
  return modules.get(module);
}

const declarationOf = (module, name) =>
  statementsOf(module).find((it) => (it.declarationList?.declarations[0] ?? it).name?.text === name);
const resolve = (module, specifier) => join(dirname(module), specifier.text);

function markExports(module) {
  for (const statement of statementsOf(module)) {
    if (statement.modifiers?.some(({ kind }) => kind === ts.SyntaxKind.ExportKeyword)) mark(module, statement);
    if (!ts.isExportDeclaration(statement) || !statement.moduleSpecifier) continue;
    for (const { name } of statement.exportClause.elements)
      markName(resolve(module, statement.moduleSpecifier), name.text);
  }
}

function markName(module, name) {
  mark(module, declarationOf(module, name));
  for (const { importClause, moduleSpecifier } of statementsOf(module).filter(ts.isImportDeclaration)) {
    const bindings = importClause?.namedBindings;
    const named = bindings?.elements?.find((it) => it.name.text === name);
    if (named) markName(resolve(module, moduleSpecifier), named.propertyName?.text ?? name);
    else if ((importClause?.name ?? bindings?.name)?.text === name) markExports(resolve(module, moduleSpecifier));
  }
}

function mark(module, statement) {
  if (!statement || reachable.has(statement)) return;
  reachable.add(statement);
  for (const node of descendants(statement)) {
    if (ts.isIdentifier(node)) markName(module, node.text);
    if (node.expression?.kind === ts.SyntaxKind.ImportKeyword) markExports(resolve(module, node.arguments[0]));
  }
}

const hasString = (node, text) => descendants(node).some((it) => ts.isStringLiteral(it) && it.text === text);

/** Neither a button's `operation` attribute nor a dry run counts as a call. */
const calls = (statement, id) =>
  descendants(statement)
    .filter((node) => ts.isCallExpression(node) && ["call", "url"].includes(node.expression.text))
    .some((node) => hasString(node.arguments[0], id) && !node.getText().includes("dry_run: true"));

/** The typed client omits routes without a role, so their callers name the method, and a constant with the path. */
const sends = (module, statement, { method, path }) =>
  hasString(statement, method) &&
  descendants(statement)
    .filter(ts.isIdentifier)
    .some(({ text }) => hasString(declarationOf(module, text) ?? statement, path));

function problemOf(route) {
  const { id } = route;
  if (NO_CONTROL[id]) return [...reachable].some((it) => calls(it, id)) && "has a control; remove it from NO_CONTROL";
  if (!CONTROLS[id]) return "needs a row with its control, or a reason for having none";
  const [module, name] = CONTROLS[id];
  const control = declarationOf(module, name);
  if (!reachable.has(control)) return `names ${name} in ${module}, which is missing or unused`;
  const isCalled = route.role ? calls(control, id) : sends(module, control, route);
  return !isCalled && `is not called by ${name} in ${module}`;
}

const { paths } = JSON.parse(readFileSync(process.argv[2] ?? "../../docs/openapi.json", "utf8"));
const routes = Object.entries(paths).flatMap(([path, methods]) =>
  Object.entries(methods)
    .filter(([method]) => method !== "get")
    .map(([method, it]) => ({ id: it.operationId, role: it["x-role"], method: method.toUpperCase(), path })),
);

function fail(message) {
  process.stderr.write(`scripts/controls.js: ${message}\n`);
  process.exitCode = 1;
}

for (const statement of statementsOf("main")) mark("main", statement);
for (const route of routes) {
  const problem = problemOf(route);
  if (problem) fail(`${route.id} (${route.method} ${route.path}) ${problem}`);
}
for (const id of Object.keys({ ...CONTROLS, ...NO_CONTROL })) {
  if (!routes.some((route) => route.id === id)) fail(`${id} is not a changing route; remove its row`);
}

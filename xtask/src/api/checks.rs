//! Generates the lines of Rust that use each public item. `preamble.txt` defines their macros.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::additions::FORMAT_MARK;
use super::rustdoc::{Exports, Item, list, tagged, text};
use super::syntax::{Generics, Namer, Syntax, UNNAMEABLE, commas, enclosed, keyword};

/// Alternative forms of one check, strictest first. The first that compiles against the release is recorded.
pub type Check = Vec<String>;

/// Stands for the name of a generated function, which must be unique.
pub const FUNCTION: &str = "$function";

/// A type with one of these traits belongs to a stored or wire format.
const FORMAT_TRAITS: [&str; 3] = ["Serialize", "Deserialize", "Message"];
/// Almost any private field can change the first two, and `Drop` is useless as a bound.
const IGNORED_TRAITS: [&str; 3] = ["UnwindSafe", "RefUnwindSafe", "Drop"];

pub fn generate(crates: &[Value], exports: &Exports, namer: Namer) -> Vec<Check> {
    let syntax = |item| Syntax {
        item,
        namer,
        self_type: "Self",
        elided: "'_",
    };
    let mut checks = Vec::new();
    for (definition, paths) in &exports.paths {
        let own = match exports
            .items
            .get(definition)
            .zip(exports.shortest_path(definition))
        {
            Some((item, path)) => item_checks(syntax(*item), path),
            None => Vec::new(),
        };
        if paths.len() > 1 || own.is_empty() {
            // A module and a function can share one path and not the others. Then the paths are checked separately.
            let separate = paths.iter().map(|path| format!("paths!({path});"));
            checks.push(vec![
                format!("paths!({});", commas(paths.clone())),
                separate.collect(),
            ]);
        }
        checks.extend(own);
    }
    checks.extend(implementations(Item::all(crates).map(syntax)));
    checks
}

fn item_checks(syntax: Syntax, path: &str) -> Vec<Check> {
    let (kind, it) = syntax.item.inner();
    let generics = syntax.generics(&it["generics"]);
    let applied = format!("{path}{}", generics.arguments());
    match kind {
        "function" | "constant" => vec![value(syntax, syntax.item, path, &Generics::default())],
        "static" => {
            let ty = syntax.ty(&it["type"]);
            vec![vec![format!(
                "const _: fn() = || has_type::<{ty}>(&{path});"
            )]]
        }
        "type_alias" => {
            let body = format!("has_type::<{}>(it)", syntax.ty(&it["type"]));
            vec![vec![wrapper(
                &generics,
                &format!("(it: &{applied})"),
                &body,
            )]]
        }
        "struct" | "enum" => {
            let syntax = Syntax {
                self_type: &applied,
                ..syntax
            };
            let blocks = syntax
                .item
                .children(&it["impls"])
                .map(|block| block.inner().1);
            let inherent = blocks.filter(|block| block["trait"].is_null());
            let mut checks = members(syntax, path, &generics);
            checks.extend(inherent.flat_map(|block| methods(syntax, block)));
            checks
        }
        "trait" => trait_checks(syntax, &applied, generics),
        _ => Vec::new(),
    }
}

fn wrapper(generics: &Generics, signature: &str, body: &str) -> String {
    let (declaration, bounds) = (generics.declaration(), generics.where_clause());
    format!("fn {FUNCTION}{declaration}{signature}{bounds} {{ {body} }}")
}

/// Checks the fields of a struct, or the variants of an enum and their fields.
fn members(syntax: Syntax, path: &str, generics: &Generics) -> Vec<Check> {
    let item = syntax.item;
    let mark = if is_format(item) { FORMAT_MARK } else { "" };
    let invoke = |name: &str, arguments: String| {
        if generics.is_empty() {
            vec![format!("{name}!({arguments});{mark}")]
        } else {
            let body = format!("{name}!(it => {arguments});");
            vec![wrapper(generics, &format!("(it: {})", syntax.self_type), &body) + mark]
        }
    };
    let is_open = |item: Item| list(&item.json["attrs"]).any(|it| it == "non_exhaustive");
    let fields = |owner: Item, path: &str| {
        let (_, shape) = tagged(&owner.inner().1["kind"]);
        let public = owner.children(shape.get("fields").unwrap_or(shape));
        let public = commas(public.map(|it| format!("{}: {}", it.name(), syntax.ty(it.inner().1))));
        let has_private = shape["has_stripped_fields"] == true || list(shape).any(Value::is_null);
        match has_private || is_open(owner) {
            true if public.is_empty() => None,
            true => Some(invoke("fields", format!("{path} {{ {public} }} .."))),
            false => Some(invoke("fields", format!("{path} {{ {public} }}"))),
        }
    };
    let ("enum", details) = item.inner() else {
        return Vec::from_iter(fields(item, path));
    };
    let (mut checks, mut patterns) = (Vec::new(), Vec::new());
    for variant in item.children(&details["variants"]) {
        let contents = match tagged(&variant.inner().1["kind"]).0 {
            "tuple" => "(..)",
            "struct" => " {..}",
            _ => "",
        };
        patterns.push(variant.name() + contents);
        if !contents.is_empty() {
            checks.extend(fields(variant, &format!("{path}::{}", variant.name())));
        }
    }
    let others = if is_open(item) { " _" } else { "" };
    checks.push(invoke(
        "variants",
        format!("{path} {{ {} }}{others}", commas(patterns)),
    ));
    checks
}

fn is_format(item: Item) -> bool {
    let blocks = item
        .children(&item.inner().1["impls"])
        .map(|block| block.inner().1);
    blocks
        .filter(|block| block["blanket_impl"].is_null())
        .any(|block| {
            // prost gives enums and oneofs these methods instead of a trait.
            let has = |name| item.children(&block["items"]).any(|it| it.name() == name);
            FORMAT_TRAITS.contains(&trait_name(block))
                || has("as_str_name")
                || (has("merge") && has("encoded_len"))
        })
}

fn trait_name(block: &Value) -> &str {
    text(&block["trait"]["path"])
        .rsplit("::")
        .next()
        .unwrap_or_default()
}

fn methods(syntax: Syntax, block: &Value) -> Vec<Check> {
    let self_type = &Syntax {
        elided: "'this",
        ..syntax
    }
    .ty(&block["for"]);
    let syntax = Syntax {
        self_type,
        ..syntax
    };
    let mut generics = syntax.generics(&block["generics"]);
    if self_type.contains("'this") {
        generics.lifetimes.push("'this".into());
    }
    let owner = self_type.replacen('<', "::<", 1);
    let items = syntax.item.children(&block["items"]);
    items
        .map(|it| value(syntax, it, &format!("{owner}::{}", it.name()), &generics))
        .collect()
}

/// Checks a function or constant. `outer` belongs to the surrounding `impl` block or trait.
fn value(syntax: Syntax, item: Item, path: &str, outer: &Generics) -> Check {
    let (kind, it) = item.inner();
    if kind == "function" {
        return function(syntax, it, path, outer);
    }
    let ty = syntax.ty(&it["type"]);
    vec![wrapper(outer, "()", &format!("has_type::<{ty}>(&{path})"))]
}

fn function(syntax: Syntax, function: &Value, path: &str, outer: &Generics) -> Check {
    let (signature, header) = (&function["sig"], &function["header"]);
    let own = syntax.generics(&function["generics"]);
    let callee = format!("{path}{}", enclosed("::<", own.names.clone(), ">"));
    let mut generics = outer.clone().with(own.clone());
    let mut inputs = Vec::from_iter(list(&signature["inputs"]).map(|it| syntax.ty(&it[1])));
    let mut output = syntax.output(&signature["output"]);
    let is_plain = generics.is_empty() && header["is_const"] == false;

    // Lifetime elision prefers `&self`, which becomes an ordinary argument here.
    let receiver = &signature["inputs"][0];
    if let (true, Some(reference)) = (receiver[0] == "self", receiver[1].get("borrowed_ref")) {
        let elided = reference["lifetime"].as_str().unwrap_or("'own");
        let explicit = Syntax { elided, ..syntax };
        output = explicit.output(&signature["output"]);
        if output.contains("'own") {
            inputs[0] = explicit.ty(&receiver[1]);
            generics.lifetimes.push("'own".into());
        }
    }

    let named = || ('a'..).zip(&inputs);
    let parameters = commas(named().map(|(name, ty)| format!("{name}: {ty}")));
    let call = format!("{callee}({})", commas(named().map(|(name, _)| name.into())));
    let unsafety = keyword(&header["is_unsafe"], "unsafe ");
    let forward = |prefix: &str, output: &str, body: &str| {
        let function = wrapper(&generics, &format!("({parameters}){output}"), body);
        format!("{prefix}{unsafety}{function}")
    };
    let binder = enclosed("for<", generics.lifetimes.clone(), "> ");
    let pointer = format!("{binder}{unsafety}fn({}){output}", inputs.join(", "));
    let result = output.strip_prefix(" -> ").unwrap_or("()");
    let mut forms = if header["is_async"] == true {
        vec![
            forward(
                "",
                &format!(" -> impl Future<Output = {result}> + Send"),
                &call,
            ),
            forward("async ", &output, &format!("{call}.await")),
        ]
    } else if is_plain && !pointer.contains("(impl ") {
        vec![format!("const _: {pointer} = {path};")]
    } else {
        vec![forward(
            keyword(&header["is_const"], "const "),
            &output,
            &call,
        )]
    };
    // Merging two where clauses can make `T::Error` ambiguous. A trait keeps them apart.
    let method = wrapper(&own, &format!("({parameters}){output}"), &call);
    let (declaration, bounds) = (outer.declaration(), outer.where_clause());
    forms.push(format!(
        "trait {FUNCTION}{declaration}{bounds} {{ {method} }}"
    ));
    // Only a function body can leave unnameable types to inference.
    let result = if result.contains("(impl ") {
        "_"
    } else {
        result
    };
    let arguments = commas(inputs.iter().map(|ty| format!("any::<{ty}>()")));
    let wait = keyword(&header["is_async"], ".await");
    let body = format!("let _: {result} = {callee}({arguments}){wait};");
    forms.push(format!(
        "async {unsafety}{}",
        wrapper(&generics, "()", &body)
    ));
    forms
}

/// Checks a trait as its callers and its implementors use it.
fn trait_checks(syntax: Syntax, name: &str, mut generics: Generics) -> Vec<Check> {
    let (_, it) = syntax.item.inner();
    let items = || syntax.item.children(&it["items"]);
    let is_type = |item: &Item| item.inner().0 == "assoc_type";
    generics.parameters.push("This".into());
    generics.predicates.push(format!("This: {name}"));
    let caller = Syntax {
        self_type: "This",
        ..syntax
    };
    let has_bounds = |ty: &str, bounds| {
        let signature = format!("(it: {ty}) -> impl Sized + {}", caller.bounds(bounds));
        vec![wrapper(&generics, &signature, "it")]
    };
    let mut checks = vec![has_bounds("This", &it["bounds"])];
    for item in items() {
        let path = format!("<This as {name}>::{}", item.name());
        checks.push(if is_type(&item) {
            has_bounds(&path, &item.inner().1["bounds"])
        } else {
            value(caller, item, &path, &generics)
        });
    }
    if it["is_dyn_compatible"] == true && !items().any(|item| is_type(&item)) {
        checks.push(vec![wrapper(&generics, &format!("(_: &dyn {name})"), "")]);
    }
    // A gRPC service is a wire format, and each new RPC is a required method.
    let is_service =
        text(&syntax.item.json["docs"]).contains("Generated trait containing gRPC methods");
    let mut blocks = syntax.item.children(&it["implementations"]);
    let has_blanket = blocks.any(|block| tagged(&block.inner().1["for"]).0 == "generic");
    let is_alias = has_blanket && items().next().is_none();
    if !is_service && !is_alias {
        generics
            .predicates
            .push(format!("Self: {}", syntax.bounds(&it["bounds"])));
        let required = Vec::from_iter(items().filter_map(|item| required_item(syntax, item)));
        checks.push(vec![format!(
            "const _: () = {{ struct Implementor<T>(T); {}impl{} {name} for Implementor<This>{} {{ {} }} }};",
            keyword(&it["is_unsafe"], "unsafe "),
            generics.declaration(),
            generics.where_clause(),
            required.join(" "),
        )]);
    }
    checks
}

/// Implements an item of a trait, unless it has a default.
fn required_item(syntax: Syntax, item: Item) -> Option<String> {
    let name = item.name();
    match item.inner() {
        ("assoc_type", _) => Some(format!("type {name} = This::{name};")),
        ("assoc_const", it) if it["value"].is_null() => Some(format!(
            "const {name}: {} = panic!();",
            syntax.ty(&it["type"])
        )),
        ("function", it) if it["has_body"] == false => {
            let inputs = commas(list(&it["sig"]["inputs"]).map(|input| {
                let name = if input[0] == "self" { "self" } else { "_" };
                format!("{name}: {}", syntax.ty(&input[1]))
            }));
            let output = syntax.output(&it["sig"]["output"]);
            let body = if output.starts_with(" -> (impl Future") {
                "async { any() }"
            } else {
                "any()"
            };
            let function = wrapper(
                &syntax.generics(&it["generics"]),
                &format!("({inputs}){output}"),
                body,
            );
            let asyncness = keyword(&it["header"]["is_async"], "async ");
            let unsafety = keyword(&it["header"]["is_unsafe"], "unsafe ");
            Some(format!(
                "{asyncness}{unsafety}{}",
                function.replace(FUNCTION, &name)
            ))
        }
        _ => None,
    }
}

/// Checks the traits of each type, including automatic ones such as `Send`.
fn implementations<'a>(items: impl Iterator<Item = Syntax<'a>>) -> Vec<Check> {
    let mut traits: BTreeMap<(String, Generics), BTreeSet<String>> = BTreeMap::new();
    for syntax in items {
        let ("impl", block) = syntax.item.inner() else {
            continue;
        };
        if !block["blanket_impl"].is_null()
            || block["is_negative"] == true
            || IGNORED_TRAITS.contains(&trait_name(block))
        {
            continue;
        }
        let syntax = Syntax {
            elided: "'static",
            ..syntax
        };
        let self_type = &syntax.ty(&block["for"]);
        let syntax = Syntax {
            self_type,
            ..syntax
        };
        let types = syntax
            .item
            .children(&block["items"])
            .filter(|it| it.inner().0 == "assoc_type");
        let types = types.map(|it| format!("{} = {}", it.name(), syntax.ty(&it.inner().1["type"])));
        let mut bound = syntax.path(
            &block["trait"],
            types.filter(|it| is_nameable(it)).collect(),
        );
        let mut generics = syntax.generics(&block["generics"]);
        // The implementation of an automatic trait omits the bounds of the type's declaration.
        if block["is_synthetic"] == true
            && let Some(ty) = syntax.item.lookup(&block["for"]["resolved_path"]["id"])
        {
            let declared = syntax.generics(&ty.inner().1["generics"]);
            generics.predicates.extend(declared.predicates);
        }
        if generics.declaration() == "<'de>" && !self_type.contains("'de") {
            (bound, generics) = (format!("for<'de> {bound}"), Generics::default());
        }
        if is_nameable(self_type) && is_nameable(&bound) {
            traits
                .entry((self_type.clone(), generics))
                .or_default()
                .insert(bound);
        }
    }
    let checks = traits.into_iter().map(|((ty, generics), bounds)| {
        let bounds = Vec::from_iter(bounds).join(" + ");
        vec![if generics.is_empty() {
            format!("implements!({ty}: {bounds});")
        } else {
            wrapper(
                &generics,
                &format!("(it: Box<{ty}>) -> Box<impl ?Sized + {bounds}>"),
                "it",
            )
        }]
    });
    checks.collect()
}

fn is_nameable(source: &str) -> bool {
    crate::sources::words(source).all(|word| word != UNNAMEABLE)
}

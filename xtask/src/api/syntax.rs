//! Writes rustdoc's types, bounds and generics as Rust source code.

use serde_json::Value;

use super::rustdoc::{Definition, Item, list, tagged, text};

/// Stands for a type or trait that other crates cannot name.
pub const UNNAMEABLE: &str = "_";

/// Gives the name of a type or trait in the generated program.
pub type Namer<'a> = &'a dyn Fn(&Definition) -> Option<String>;

/// The context in which an item's types are written.
#[derive(Clone, Copy)]
pub struct Syntax<'a> {
    pub item: Item<'a>,
    pub namer: Namer<'a>,
    /// Replaces `Self`.
    pub self_type: &'a str,
    /// Replaces elided lifetimes.
    pub elided: &'a str,
}

/// Generic parameters and their bounds.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generics {
    pub lifetimes: Vec<String>,
    /// The declarations of the type and constant parameters.
    pub parameters: Vec<String>,
    /// The parameters' names.
    pub names: Vec<String>,
    pub predicates: Vec<String>,
}

impl Generics {
    pub fn is_empty(&self) -> bool {
        *self == Generics::default()
    }

    pub fn with(mut self, inner: Generics) -> Generics {
        self.lifetimes.extend(inner.lifetimes);
        self.parameters.extend(inner.parameters);
        self.names.extend(inner.names);
        self.predicates.extend(inner.predicates);
        self
    }

    pub fn declaration(&self) -> String {
        enclosed(
            "<",
            self.lifetimes.iter().chain(&self.parameters).cloned(),
            ">",
        )
    }

    pub fn arguments(&self) -> String {
        enclosed("<", self.lifetimes.iter().chain(&self.names).cloned(), ">")
    }

    pub fn where_clause(&self) -> String {
        enclosed(" where ", self.predicates.iter().cloned(), "")
    }
}

impl Syntax<'_> {
    pub fn ty(self, ty: &Value) -> String {
        let (kind, it) = tagged(ty);
        match kind {
            "resolved_path" => self.path(it, Vec::new()),
            "generic" if it == "Self" => self.self_type.into(),
            "primitive" if it == "never" => "!".into(),
            "generic" | "primitive" => text(it).into(),
            "tuple" if list(it).count() == 1 => format!("({},)", self.ty(&it[0])),
            "tuple" => format!("({})", commas(list(it).map(|it| self.ty(it)))),
            "slice" => format!("[{}]", self.ty(it)),
            "array" => format!("[{}; {}]", self.ty(&it["type"]), text(&it["len"])),
            "impl_trait" => format!("(impl {})", self.bounds(it)),
            "dyn_trait" => {
                let traits = list(&it["traits"]).map(|it| self.trait_bound(it));
                let lifetime = it["lifetime"]
                    .as_str()
                    .map(|_| self.lifetime(&it["lifetime"]));
                format!(
                    "(dyn {})",
                    Vec::from_iter(traits.chain(lifetime)).join(" + ")
                )
            }
            "borrowed_ref" => {
                let lifetime = format!("{} ", self.lifetime(&it["lifetime"])).replace("'_ ", "");
                format!(
                    "&{lifetime}{}{}",
                    keyword(&it["is_mutable"], "mut "),
                    self.ty(&it["type"])
                )
            }
            "raw_pointer" if it["is_mutable"] == true => format!("*mut {}", self.ty(&it["type"])),
            "raw_pointer" => format!("*const {}", self.ty(&it["type"])),
            "function_pointer" => {
                let inputs = list(&it["sig"]["inputs"]).map(|input| &input[1]);
                format!(
                    "{}fn{}",
                    binder(it),
                    self.callable(inputs, &it["sig"]["output"])
                )
            }
            "qualified_path" => {
                let (owner, name) = (self.ty(&it["self_type"]), text(&it["name"]));
                match text(&it["trait"]["path"]) {
                    "" => format!("{owner}::{name}"),
                    _ => format!(
                        "<{owner} as {}>::{name}",
                        self.path(&it["trait"], Vec::new())
                    ),
                }
            }
            _ => UNNAMEABLE.into(),
        }
    }

    /// A type or trait with its arguments, followed by `constraints` such as `Item = u8`.
    pub fn path(self, path: &Value, mut constraints: Vec<String>) -> String {
        let Some(name) = self
            .item
            .definition(&path["id"])
            .and_then(|it| (self.namer)(&it))
        else {
            return UNNAMEABLE.into();
        };
        let (kind, it) = tagged(&path["args"]);
        if kind == "parenthesized" {
            return name + &self.callable(list(&it["inputs"]), &it["output"]);
        }
        let arguments = list(&it["args"]).map(|argument| match tagged(argument) {
            ("lifetime", lifetime) => self.lifetime(lifetime),
            ("const", constant) => text(&constant["expr"]).into(),
            (_, ty) => self.ty(ty),
        });
        constraints.extend(
            list(&it["constraints"]).map(|it| match tagged(&it["binding"]) {
                ("equality", term) => format!("{} = {}", text(&it["name"]), self.ty(&term["type"])),
                (_, bounds) => format!("{}: {}", text(&it["name"]), self.bounds(bounds)),
            }),
        );
        name + &enclosed("<", arguments.chain(constraints), ">")
    }

    pub fn bounds(self, bounds: &Value) -> String {
        let bounds = list(bounds).map(|bound| match tagged(bound) {
            ("outlives", lifetime) => self.lifetime(lifetime),
            ("use", all) => format!(
                "use<{}>",
                commas(list(all).map(|it| self.lifetime(tagged(it).1)))
            ),
            (_, bound) => self.trait_bound(bound),
        });
        Vec::from_iter(bounds).join(" + ")
    }

    pub fn generics(self, generics: &Value) -> Generics {
        let mut all = Generics::default();
        let mut bounded = Vec::new();
        let outlives = |it: &Value| Vec::from_iter(list(&it["outlives"]).map(text)).join(" + ");
        for parameter in list(&generics["params"]) {
            let name = text(&parameter["name"]).to_owned();
            match tagged(&parameter["kind"]) {
                ("lifetime", it) => {
                    bounded.push((name.clone(), outlives(it)));
                    all.lifetimes.push(name);
                }
                ("const", it) => {
                    all.parameters
                        .push(format!("const {name}: {}", self.ty(&it["type"])));
                    all.names.push(name);
                }
                // An `impl Trait` argument declares itself.
                (_, it) if it["is_synthetic"] == true => {}
                (_, it) => {
                    bounded.push((name.clone(), self.bounds(&it["bounds"])));
                    all.parameters.push(name.clone());
                    all.names.push(name);
                }
            }
        }
        bounded.extend(
            list(&generics["where_predicates"]).map(|it| match tagged(it) {
                ("lifetime_predicate", it) => (text(&it["lifetime"]).into(), outlives(it)),
                (_, it) => (
                    binder(it) + &self.ty(&it["type"]),
                    self.bounds(&it["bounds"]),
                ),
            }),
        );
        let bounded = bounded.iter().filter(|(_, bounds)| !bounds.is_empty());
        all.predicates = bounded
            .map(|(name, bounds)| format!("{name}: {bounds}"))
            .collect();
        all
    }

    /// ` -> T`, or nothing.
    pub fn output(self, ty: &Value) -> String {
        match ty {
            Value::Null => String::new(),
            _ => format!(" -> {}", self.ty(ty)),
        }
    }

    /// The signature of a closure or function pointer, which has elided lifetimes of its own.
    fn callable<'v>(self, inputs: impl Iterator<Item = &'v Value>, output: &Value) -> String {
        let inner = Syntax {
            elided: "'_",
            ..self
        };
        format!(
            "({}){}",
            commas(inputs.map(|it| inner.ty(it))),
            inner.output(output)
        )
    }

    fn trait_bound(self, bound: &Value) -> String {
        let maybe = if bound["modifier"] == "maybe" {
            "?"
        } else {
            ""
        };
        binder(bound) + maybe + &self.path(&bound["trait"], Vec::new())
    }

    fn lifetime(self, lifetime: &Value) -> String {
        lifetime
            .as_str()
            .filter(|it| *it != "'_")
            .unwrap_or(self.elided)
            .into()
    }
}

fn binder(owner: &Value) -> String {
    enclosed(
        "for<",
        list(&owner["generic_params"]).map(|it| text(&it["name"]).into()),
        "> ",
    )
}

/// Returns `word` if the flag is set.
pub fn keyword(flag: &Value, word: &'static str) -> &'static str {
    if *flag == true { word } else { "" }
}

/// Escapes the keywords that are plausible as names.
pub fn identifier(name: &str) -> String {
    match name {
        "type" | "final" | "move" | "match" | "ref" | "use" | "in" | "for" | "loop" | "gen"
        | "try" => {
            format!("r#{name}")
        }
        _ => name.into(),
    }
}

pub fn commas(parts: impl IntoIterator<Item = String>) -> String {
    Vec::from_iter(parts).join(", ")
}

/// A comma-separated list between delimiters, or nothing if the list is empty.
pub fn enclosed(open: &str, parts: impl IntoIterator<Item = String>, close: &str) -> String {
    match commas(parts).as_str() {
        "" => String::new(),
        joined => format!("{open}{joined}{close}"),
    }
}

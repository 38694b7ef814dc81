//! Parses untrusted XML, within limits, into a tree of settings without namespaces.

use roxmltree::{Document, Error, Node};

use super::error::ImportError;
use super::settings::{DEPTH_MAX, Setting};

/// The most occurrences of each marker in a document. The parser's stack grows with the tags, and its time with the
/// square of the others. The largest VMs have a tenth as many.
const MARKS_MAX: [(&str, &str, usize); 3] = [
    ("<", "tags", 20_000),
    ("=", "attributes", 20_000),
    ("xmlns", "namespaces", 1_000),
];
/// Enough for the maximum number of tags, all nested.
const STACK_BYTES: usize = 256 << 20;

/// Returns the root element. A document with a DTD is refused: its entities may grow without end, or name files.
pub(super) fn parse(text: &str) -> Result<Setting, ImportError> {
    for (mark, what, limit) in MARKS_MAX {
        if text.matches(mark).nth(limit).is_some() {
            return Err(ImportError::TooMany { what, limit });
        }
    }
    let text = text.trim_start();
    let malformed = |why: &str| Err(ImportError::Malformed(why.into()));
    std::thread::scope(|scope| {
        let parser = std::thread::Builder::new().stack_size(STACK_BYTES);
        match parser.spawn_scoped(scope, || Document::parse(text))?.join() {
            Ok(Ok(document)) => convert(document.root_element(), 0),
            Ok(Err(Error::DtdDetected)) => {
                malformed("the file has a DOCTYPE, which is not allowed in a VM definition")
            }
            Ok(Err(error)) => malformed(&format!("invalid XML: {error}")),
            Err(_) => malformed("the file cannot be parsed as XML"),
        }
    })
}

fn convert(element: Node<'_, '_>, depth: usize) -> Result<Setting, ImportError> {
    if depth > DEPTH_MAX {
        return Err(ImportError::TooMany {
            what: "levels of nesting",
            limit: DEPTH_MAX,
        });
    }
    let attribute = |name| element.attributes().find(|it| it.name() == name);
    let tag = element.tag_name().name();
    // These generic elements are named by an attribute: VMware's and libvirt's key-value pairs, and sections before OVF 1.0.
    let (name_from, value_from) = match tag {
        "Config" | "ExtraConfig" => (attribute("key"), attribute("value")),
        "entry" => (attribute("name"), None),
        "Section" | "Content" => (attribute("type"), None),
        _ => (None, None),
    };
    let name = name_from.map_or(tag, |it| match it.name() {
        "type" => it
            .value()
            .trim_start_matches("ovf:")
            .trim_end_matches("_Type"),
        _ => it.value(),
    });
    let text: String = element
        .children()
        .filter(Node::is_text)
        .filter_map(|it| it.text())
        .collect();
    let mut setting = Setting::new(name, value_from.map_or(text.trim(), |it| it.value()));
    for attribute in element
        .attributes()
        .filter(|it| ![name_from, value_from].contains(&Some(*it)))
    {
        let name = format!("@{}", attribute.name());
        setting.children.push(Setting::new(name, attribute.value()));
    }
    for child in element.children().filter(Node::is_element) {
        setting.children.push(convert(child, depth + 1)?);
    }
    Ok(setting)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resource_exhaustion_is_refused() {
        for (text, word) in [
            (
                r#"<!DOCTYPE a [<!ENTITY b "c"><!ENTITY d "&b;&b;">]><a>&d;</a>"#,
                "DOCTYPE",
            ),
            (
                r#"<!DOCTYPE a [<!ENTITY b SYSTEM "file:///etc/passwd">]><a>&b;</a>"#,
                "DOCTYPE",
            ),
            (&"<a>".repeat(20_000), "invalid XML"),
            (
                &("<a>".repeat(300) + &"</a>".repeat(300)),
                "too many levels",
            ),
            (&"<a>".repeat(20_001), "too many tags"),
            (
                &format!("<a {}/>", "b='' ".repeat(20_001)),
                "too many attributes",
            ),
            (&"<a xmlns:b='c'>".repeat(1_001), "too many namespaces"),
        ] {
            let refused = parse(text).unwrap_err().to_string();
            assert!(refused.contains(word), "{refused}");
        }
    }
}

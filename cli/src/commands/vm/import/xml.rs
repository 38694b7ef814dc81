//! Parses untrusted XML within limits, and looks up elements without regard to namespaces.

use roxmltree::{Document, Error, Node};

/// How often each of these may stand in a document. The parser's stack grows with the tags, and its time with the square of the
/// others; the largest machines have a tenth as many.
const MARKS_MAX: [(&str, &str, usize); 3] = [
    ("<", "tags", 20_000),
    ("=", "attributes", 20_000),
    ("xmlns", "namespaces", 1_000),
];
/// Enough for all those tags, one within the other.
const STACK_BYTES: usize = 256 << 20;

/// Reads a document. One with a DTD is refused: its entities may grow without end, or name files.
pub(super) fn parse(text: &str) -> Result<Document<'_>, String> {
    for (mark, what, most) in MARKS_MAX {
        if text.matches(mark).nth(most).is_some() {
            return Err(format!(
                "the file has too many {what} for a VM definition (limit: {most})"
            ));
        }
    }
    std::thread::scope(|scope| {
        let parser = std::thread::Builder::new().stack_size(STACK_BYTES);
        let parser = parser.spawn_scoped(scope, || Document::parse(text));
        match parser.map_err(|error| error.to_string())?.join() {
            Ok(Ok(document)) => Ok(document),
            Ok(Err(Error::DtdDetected)) => {
                Err("the file has a DOCTYPE, which is not allowed in a VM definition".into())
            }
            Ok(Err(error)) => Err(format!("invalid XML: {error}")),
            Err(_) => Err("the file cannot be parsed as XML".into()),
        }
    })
}

/// The elements of that name right below a node.
pub(super) fn children<'a>(node: Node<'a, 'a>, name: &str) -> impl Iterator<Item = Node<'a, 'a>> {
    node.children()
        .filter(move |child| child.has_tag_name(name))
}

/// The first of them.
pub(super) fn child<'a>(node: Node<'a, 'a>, name: &str) -> Option<Node<'a, 'a>> {
    children(node, name).next()
}

/// The elements of that name, however far below.
pub(super) fn all_below<'a>(node: Node<'a, 'a>, name: &str) -> impl Iterator<Item = Node<'a, 'a>> {
    node.descendants().filter(move |one| one.has_tag_name(name))
}

/// The first of them.
pub(super) fn below<'a>(node: Node<'a, 'a>, name: &str) -> Option<Node<'a, 'a>> {
    all_below(node, name).next()
}

/// The text of a child.
pub(super) fn text<'a>(node: Node<'a, 'a>, name: &str) -> Option<&'a str> {
    child(node, name)?.text().map(str::trim)
}

/// An attribute.
pub(super) fn attribute<'a>(node: Node<'a, 'a>, name: &str) -> Option<&'a str> {
    let named = node.attributes().find(|one| one.name() == name);
    named.map(|one| one.value())
}

/// An attribute of a child.
pub(super) fn of_child<'a>(node: Node<'a, 'a>, element: &str, name: &str) -> Option<&'a str> {
    attribute(child(node, element)?, name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_made_to_exhaust_its_reader_is_refused() {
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
            (&"<a>".repeat(20_001), "too many tags"),
            (
                &format!("<a {}/>", "b='' ".repeat(20_001)),
                "too many attributes",
            ),
            (&"<a xmlns:b='c'>".repeat(1_001), "too many namespaces"),
        ] {
            let refused = parse(text).unwrap_err();
            assert!(refused.contains(word), "{refused}");
        }
    }
}

//! Collects the samples of one scrape, and writes them in the Prometheus text format.

use std::collections::BTreeMap;
use std::fmt;

use super::catalogue::Family;

/// Samples by family name, and then by their rendered labels.
#[derive(Debug, Default)]
pub struct Page {
    families: BTreeMap<&'static str, (&'static Family, BTreeMap<String, f64>)>,
}

impl Page {
    /// Sets a sample. `values` are in the order of the family's labels.
    pub fn set(&mut self, family: &'static Family, values: &[&str], value: f64) {
        debug_assert_eq!(family.labels.len(), values.len(), "{}", family.name);
        let pairs = family.labels.iter().zip(values);
        let pairs: Vec<String> = pairs
            .map(|(label, value)| format!("{label}=\"{}\"", escape(value)))
            .collect();
        let labels = if pairs.is_empty() {
            String::new()
        } else {
            format!("{{{}}}", pairs.join(","))
        };
        let entry = self.families.entry(family.name);
        let (_, samples) = entry.or_insert((family, BTreeMap::new()));
        samples.insert(labels, value);
    }

    /// Sets a sample to 1 or 0.
    pub fn flag(&mut self, family: &'static Family, values: &[&str], is_set: bool) {
        self.set(family, values, f64::from(u8::from(is_set)));
    }
}

fn escape(value: &str) -> String {
    let value = value.replace('\\', "\\\\");
    value.replace('"', "\\\"").replace('\n', "\\n")
}

impl fmt::Display for Page {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, (family, samples)) in &self.families {
            writeln!(f, "# HELP {name} {}", family.help)?;
            writeln!(f, "# TYPE {name} {}", family.kind.as_str())?;
            for (labels, value) in samples {
                writeln!(f, "{name}{labels} {value}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::catalogue::{QUORUM, VM_CPU};
    use super::*;

    #[test]
    fn series_are_unique_and_escaped() {
        let mut page = Page::default();
        page.set(VM_CPU, &["b"], 1.0);
        page.flag(QUORUM, &[], true);
        page.set(VM_CPU, &["a\"\\\n"], 0.5);
        page.set(VM_CPU, &["b"], 2.0);
        let text = page.to_string();
        let lines: Vec<&str> = text.lines().filter(|it| !it.contains("HELP")).collect();
        let expected = [
            "# TYPE clusterd_quorum gauge",
            "clusterd_quorum 1",
            "# TYPE clusterd_vm_cpu_seconds_total counter",
            r#"clusterd_vm_cpu_seconds_total{vm="a\"\\\n"} 0.5"#,
            r#"clusterd_vm_cpu_seconds_total{vm="b"} 2"#,
        ];
        assert_eq!(lines, expected);
    }
}

//! Reads a process's arguments, CPU time and memory use.

use std::fs;

use anyhow::Context;

/// A process, as `/proc` shows it.
#[derive(Clone, Copy)]
pub struct Process(pub u32);

impl Process {
    pub fn arguments(&self) -> anyhow::Result<Vec<String>> {
        Ok(self.read("cmdline")?.split('\0').map(Into::into).collect())
    }

    pub fn cpu_s(&self) -> anyhow::Result<f64> {
        tests::measure::cpu_s(self.0)
    }

    pub fn resident_mib(&self) -> anyhow::Result<f64> {
        self.memory_mib("VmRSS:")
    }

    pub fn peak_mib(&self) -> anyhow::Result<f64> {
        self.memory_mib("VmHWM:")
    }

    fn memory_mib(&self, field: &str) -> anyhow::Result<f64> {
        let status = self.read("status")?;
        let (_, rest) = status.split_once(field).context("it has ended")?;
        let kib: f64 = rest.split_whitespace().next().unwrap_or_default().parse()?;
        Ok(kib / 1024.0)
    }

    pub fn uses_kvm(&self) -> anyhow::Result<bool> {
        Ok(self.read("maps")?.contains("kvm-vcpu"))
    }

    pub fn is_named(&self, prefix: &str) -> bool {
        self.read("comm").is_ok_and(|name| name.starts_with(prefix))
    }

    /// Lists the process and its descendants, each after its parent.
    pub fn tree(self) -> Vec<Process> {
        let descendants = self.children().into_iter().flat_map(Process::tree);
        std::iter::once(self).chain(descendants).collect()
    }

    fn children(&self) -> Vec<Process> {
        let parent = format!("\nPPid:\t{}\n", self.0);
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries
            .filter_map(|entry| entry.file_name().to_str()?.parse().ok().map(Process))
            .filter(|other| {
                other
                    .read("status")
                    .is_ok_and(|text| text.contains(&parent))
            })
            .collect()
    }

    fn read(&self, file: &str) -> anyhow::Result<String> {
        let path = format!("/proc/{}/{file}", self.0);
        fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))
    }
}

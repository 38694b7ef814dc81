//! Assembles the test guest of `clusterctl cluster validate` into the first sectors of a boot disk.

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs, io};

const LINKER: [&str; 6] = [
    "-nostartfiles",
    "-nostdlib",
    "-static",
    "-no-pie",
    "-Wl,--build-id=none",
    "-Wl,--oformat=binary",
];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=guest");
    let variable = |name: &str| PathBuf::from(env::var_os(name).unwrap_or_default());
    let source = variable("CARGO_MANIFEST_DIR").join("guest");
    let output = variable("OUT_DIR").join("validation-guest.bin");
    // Other hosts have no x86 linker. A client that is built there asks for `--image`.
    if !cfg!(all(target_arch = "x86_64", target_os = "linux")) {
        return fs::write(output, []);
    }
    let script = source.join("link.ld");
    let status = Command::new(variable("RUSTC"))
        .args([
            "--edition=2024",
            "-Cpanic=abort",
            "-Crelocation-model=static",
        ])
        .args(LINKER.map(|option| format!("-Clink-arg={option}")))
        .arg(format!("-Clink-arg=-T{}", script.display()))
        .arg("-o")
        .args([output, source.join("main.rs")])
        .status()?;
    if status.success() {
        Ok(())
    } else {
        Err(io::Error::other(format!(
            "cannot build the test guest: {status}"
        )))
    }
}

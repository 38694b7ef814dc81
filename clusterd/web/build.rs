//! Compresses the console's bundle, and lists its files for `src/assets.rs`.

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

fn files(directory: &Path, found: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            files(&path, found)?
        } else {
            found.push(path)
        }
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let bundle = Path::new("../console/dist");
    println!("cargo:rerun-if-changed={}", bundle.display());
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let mut paths = Vec::new();
    files(bundle, &mut paths)?;
    paths.sort();
    let mut list = String::from("&[\n");
    for (number, path) in paths.iter().enumerate() {
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
        gzip.write_all(&fs::read(path)?)?;
        fs::write(out.join(format!("{number}.gz")), gzip.finish()?)?;
        let name = path.strip_prefix(bundle)?.to_string_lossy();
        writeln!(list, "({name:?}, include_bytes!(\"{number}.gz\")),")?;
    }
    fs::write(out.join("bundle.rs"), list + "]")?;
    Ok(())
}

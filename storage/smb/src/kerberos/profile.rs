//! Finds a realm's `kdc` values in `krb5.conf` and the files that it includes, with the syntax of MIT Kerberos.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Far more than a host has. It also ends a cycle of includes.
const FILES_MAX: usize = 100;
/// As for other configuration files.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Returns the values in their order. Only a main file that does not exist counts as empty.
pub(super) fn kdc_values(path: &Path, realm: &str) -> io::Result<Vec<String>> {
    let mut search = Search {
        wanted: ["realms", realm, "kdc"],
        values: Vec::new(),
        is_final: false,
        files: 0,
    };
    if path.try_exists().map_err(|it| unreadable(path, &it))? {
        search.read_file(path)?;
    }
    Ok(search.values)
}

/// Returns the values that follow the realm's name in the main file, whatever the syntax around them. Release 0.2.0 read
/// only these, so a host may depend on a file that MIT Kerberos rejects. [`kdc_values`] reports an unreadable file.
pub(super) fn apparent_kdc_values(path: &Path, realm: &str) -> Vec<String> {
    let text = read_text(path).unwrap_or_default();
    text.lines()
        .map(str::trim)
        .skip_while(|line| *line != "[realms]")
        .skip(1)
        .take_while(|line| !line.starts_with('['))
        .map(|line| line.split_once('=').unwrap_or((line, "")))
        .skip_while(|(name, _)| name.trim() != realm)
        .take_while(|(name, _)| !name.starts_with('}'))
        .filter(|(name, _)| name.trim() == "kdc")
        .map(|(_, value)| value.trim().to_owned())
        .collect()
}

struct Search<'a> {
    wanted: [&'a str; 3],
    values: Vec<String>,
    /// Whether a `*` has ruled out further values.
    is_final: bool,
    files: usize,
}

/// The parser's place in one file.
#[derive(Default)]
struct Position {
    /// The open section and subsections, each with whether it is final.
    open: Vec<(String, bool)>,
    expects_brace: bool,
}

impl Search<'_> {
    fn read_file(&mut self, path: &Path) -> io::Result<()> {
        self.files += 1;
        if self.files > FILES_MAX {
            return Err(io::Error::other(format!(
                "{} includes itself, or is one of more than {FILES_MAX} files",
                path.display()
            )));
        }
        let text = read_text(path).map_err(|it| unreadable(path, &it))?;
        let mut position = Position::default();
        for (index, line) in text.trim_start_matches('\u{feff}').lines().enumerate() {
            match line.split_once([' ', '\t']) {
                Some(("include", file)) => self.read_file(Path::new(file.trim()))?,
                Some(("includedir", directory)) => {
                    self.read_directory(Path::new(directory.trim()))?
                }
                Some(("module", _)) if position.open.is_empty() => {
                    return Err(io::Error::other(format!(
                        "{} loads a module, which is not supported",
                        path.display()
                    )));
                }
                // Everything before the first section is a comment.
                _ if position.open.is_empty()
                    && !line.starts_with('[')
                    && line.trim() != "[realms]" => {}
                _ => self.read_line(line.trim(), &mut position).ok_or_else(|| {
                    io::Error::other(format!(
                        "{} has a syntax error in line {}",
                        path.display(),
                        index + 1
                    ))
                })?,
            }
        }
        while !position.open.is_empty() {
            self.close(&mut position);
        }
        Ok(())
    }

    /// Skips the files that editors and package managers leave.
    fn read_directory(&mut self, path: &Path) -> io::Result<()> {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
        let mut files = Vec::new();
        for entry in path.read_dir().map_err(|it| unreadable(path, &it))? {
            let file = entry.map_err(|it| unreadable(path, &it))?.path();
            let name = file.file_name().unwrap_or_default().display().to_string();
            let is_included = name.ends_with(".conf") || name.chars().all(is_plain);
            if is_included && !name.starts_with('.') && !file.is_dir() {
                files.push(file);
            }
        }
        files.sort();
        files.iter().try_for_each(|file| self.read_file(file))
    }

    /// Returns `None` for a syntax error.
    fn read_line(&mut self, line: &str, position: &mut Position) -> Option<()> {
        if std::mem::take(&mut position.expects_brace) {
            return line.starts_with('{').then_some(());
        }
        let is_nested = position.open.len() > 1;
        if let Some(header) = line.strip_prefix('[') {
            let (name, mark) = header.split_once(']')?;
            if is_nested || !matches!(mark, "" | "*") {
                return None;
            }
            self.close(position);
            position.open.push((name.to_owned(), mark == "*"));
        } else if let Some(mark) = line.strip_prefix('}') {
            let (_, is_final) = position.open.last_mut().filter(|_| is_nested)?;
            *is_final |= mark.starts_with('*');
            self.close(position);
        } else if !line.is_empty() && !line.starts_with(['#', ';']) {
            let (tag, value) = line.split_once('=')?;
            let (tag, value) = (tag.trim(), value.trim());
            if tag.is_empty() || tag.contains(char::is_whitespace) {
                return None;
            }
            let name = tag.split('*').next()?;
            position.open.push((name.to_owned(), name != tag));
            position.expects_brace = value.is_empty();
            if !matches!(value, "" | "{") {
                if position.open.len() == self.wanted.len()
                    && self.leads_to_values(position)
                    && !self.is_final
                {
                    let quoted = value.strip_prefix('"').and_then(|it| it.split('"').next());
                    self.values.push(quoted.unwrap_or(value).to_owned());
                }
                self.close(position);
            }
        }
        Some(())
    }

    fn leads_to_values(&self, position: &Position) -> bool {
        let names = position.open.iter().map(|(name, _)| name.as_str());
        names.eq(self.wanted.into_iter().take(position.open.len()))
    }

    /// Leaves the innermost section, subsection or relation.
    fn close(&mut self, position: &mut Position) {
        let is_relevant = self.leads_to_values(position);
        if let Some((_, true)) = position.open.pop() {
            self.is_final |= is_relevant;
        }
    }
}

/// Comments may be in any 8-bit encoding.
fn read_text(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX || bytes.contains(&0) {
        return Err(io::Error::other(format!(
            "it is not UTF-8 text of at most {} MiB",
            FILE_BYTES_MAX >> 20
        )));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn unreadable(path: &Path, error: &io::Error) -> io::Error {
    io::Error::other(format!("cannot read {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `DIR` stands for a directory whose subdirectory `d` has fragments. Each names itself as a KDC.
    fn check(text: &str) -> io::Result<String> {
        let directory = tempfile::tempdir()?;
        let root = directory.path();
        std::fs::create_dir_all(root.join("d/old"))?;
        for name in ["y.conf", "x", ".z.conf", "x.rpmsave", "x~"] {
            let fragment = format!("[realms]\nR = {{\nkdc = {name}\n}}\n");
            let bytes = [b"# B\xfcro\n".as_slice(), fragment.as_bytes()].concat();
            std::fs::write(root.join("d").join(name), bytes)?;
        }
        assert!(kdc_values(&root.join("main"), "R")?.is_empty());
        std::fs::write(
            root.join("main"),
            text.replace("DIR", root.to_str().unwrap()),
        )?;
        Ok(kdc_values(&root.join("main"), "R")?.join(" "))
    }

    #[test]
    fn includes_comments_and_subsections_are_followed() {
        for (text, expected) in [
            (
                "[realms]\nQ = {\nkdc = q\n}\n[other]\nR = {\nkdc = o\n}",
                "",
            ),
            (
                "Our site\n[realms]\r\nR =\r\n{\r\n ;kdc = a\n #kdc = b\nkdc=\"c\"\n} # end",
                "c",
            ),
            (
                "[realms]\nR = {\nnames = {\nkdc = a\n}\nkdc = b\n}\n[x]\n[realms]\nR = {\nkdc = c\n}",
                "b c",
            ),
            (
                "includedir DIR/d\n[realms]\nR = {\nkdc = a\n}",
                "x y.conf a",
            ),
            (
                "[realms]\nR = {\nkdc = a\ninclude DIR/d/x~\nkdc = b\n}",
                "a x~ b",
            ),
            ("[realms]\nR = {\nkdc = a\n}*\ninclude DIR/d/x", "a"),
            ("[realms]*\nQ* = {\n}\nR = {\nkdc* = a\nkdc = b\n}", "a"),
        ] {
            assert_eq!(check(text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn an_unusable_file_is_not_empty() {
        for (text, words) in [
            ("include DIR/absent", "absent: No such file"),
            ("includedir DIR/absent", "absent: No such file"),
            ("include DIR/main", "includes itself"),
            ("module a:b", "loads a module"),
            ("[\0r\0", "not UTF-8"),
            ("[realms", "line 1"),
            ("[realms]\n}", "line 2"),
            ("[realms]\nR = {\nkdc a\n}", "line 3"),
        ] {
            let error = check(text).unwrap_err().to_string();
            assert!(error.contains(words), "{text}: {error}");
        }
    }
}

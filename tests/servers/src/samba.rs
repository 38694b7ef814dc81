//! Samba as a file server, or as an Active Directory domain controller.
//!
//! Start [`Samba`] and [`Domain`] inside [`host::isolated`].

mod directory;
mod domain;
mod site;

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

pub use directory::Directory;
pub use domain::Domain;
use site::Site;

use crate::host::{self, Server};

/// The account that may write the share.
pub const USER: &str = "baton";
/// Its initial password.
pub const PASSWORD: &str = "Test-only-1";

/// Each server has its own port, so that several fit into one namespace.
static NEXT_PORT: AtomicU16 = AtomicU16::new(4450);

/// A standalone file server with the share `vms`.
pub struct Samba {
    // Declared first, so that the server ends before its directory is deleted.
    server: Option<Server>,
    site: Site,
    port: u16,
}

impl Samba {
    pub const USER: &str = USER;
    pub const PASSWORD: &str = PASSWORD;

    /// Returns the prerequisite that this host lacks, if any.
    pub fn missing() -> Option<String> {
        host::missing(&["smbd", "smbpasswd", "cc"])
    }

    pub fn start() -> Samba {
        Samba::start_with(&[])
    }

    /// Starts with more lines of `smb.conf`. They continue `[global]`, and may begin other sections.
    pub fn start_with(lines: &[&str]) -> Samba {
        Samba::start_on(NEXT_PORT.fetch_add(1, Ordering::Relaxed), lines)
    }

    /// Like [`Samba::start_with`], on a fixed port.
    pub fn start_on(port: u16, lines: &[&str]) -> Samba {
        let site = Site::new();
        // A share takes its defaults from the lines above it.
        let global_lines = lines.iter().take_while(|it| !it.starts_with('[')).count();
        let (global, sections) = lines.split_at(global_lines);
        // Reserves are shares of a volume's size, so a large host disk would need much free space.
        let mut config = String::from("[global]\nmax disk size = 20480\n");
        for (setting, name) in [
            ("private dir", "private"),
            ("lock directory", "lock"),
            ("state directory", "state"),
            ("cache directory", "cache"),
            ("pid directory", "pid"),
            ("ncalrpc dir", "rpc"),
        ] {
            std::fs::create_dir(site.file(name)).expect("a directory of the server");
            config += &format!("{setting} = {}\n", site.file(name));
        }
        config += &format!(
            "server role = standalone server\nsmb ports = {port}\ninterfaces = 127.0.0.1\n\
             bind interfaces only = yes\ndisable netbios = yes\nload printers = no\nread only = no\n{}\n\
             [vms]\npath = {}\n{}\n",
            global.join("\n"),
            site.file("vms"),
            sections.join("\n")
        );
        site.write("smb.conf", &config);
        site.write("delay.c", include_str!("samba/delay.c"));
        site.write("fault.c", include_str!("samba/fault.c"));
        host::run(
            Command::new("cc")
                .args(["-shared", "-fPIC", "-o", &site.file("delay.so")])
                .arg(format!("-DSITE=\"{}\"", site.file("")))
                .args([&site.file("delay.c"), &site.file("fault.c"), "-ldl"]),
        );
        let mut samba = Samba {
            server: None,
            site,
            port,
        };
        samba.set_password(PASSWORD);
        samba.crash_and_restart();
        samba
    }

    pub fn url(&self) -> String {
        format!("smb://{}/vms", self.address())
    }

    /// Returns `127.0.0.1:PORT`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the share's directory.
    pub fn path(&self) -> PathBuf {
        self.site.file("vms").into()
    }

    /// Returns what the server has logged.
    pub fn log(&self) -> String {
        self.site.log()
    }

    /// Changes the password of [`USER`]. Existing sessions continue.
    pub fn set_password(&self, password: &str) {
        let script = r#"printf '%s\n' "$1" "$1" | smbpasswd -c "$2" -s -a "$3""#;
        let config = self.site.file("smb.conf");
        self.site
            .run(&["sh", "-c", script, "sh", password, &config, USER]);
    }

    /// Disables the account of [`USER`].
    pub fn disable_account(&self) {
        let config = self.site.file("smb.conf");
        self.site.run(&["smbpasswd", "-c", &config, "-d", USER]);
    }

    /// Enables the account of [`USER`] again.
    pub fn enable_account(&self) {
        let config = self.site.file("smb.conf");
        self.site.run(&["smbpasswd", "-c", &config, "-e", USER]);
    }

    /// Kills the server if it runs, and starts it on the same port.
    pub fn crash_and_restart(&mut self) {
        self.stop();
        self.server = Some(self.site.start(&[
            "env",
            &format!("LD_PRELOAD={}", self.site.file("delay.so")),
            "smbd",
            "--foreground",
            "--no-process-group",
            "--debug-stdout",
            "--configfile",
            &self.site.file("smb.conf"),
        ]));
        host::wait_for_port(&self.address(), true);
    }

    /// Suspends or resumes the server. Its connections stay open.
    pub fn suspend(&self, is_suspended: bool) {
        use nix::sys::signal::Signal::{SIGCONT, SIGSTOP};
        self.server
            .as_ref()
            .expect("the server runs")
            .signal(if is_suspended { SIGSTOP } else { SIGCONT });
    }

    /// Kills the server.
    pub fn stop(&mut self) {
        self.server = None;
        self.site.wait_for_exit();
    }

    /// Delays each write of at least 4 KiB inside the server, like a busy disk. It also applies to the writes that are
    /// waiting, so zero releases them.
    pub fn set_write_delay(&self, delay: Duration) {
        // An error means that no write has been delayed.
        let _ = std::fs::remove_file(self.site.file("delayed"));
        self.site.write("delay.new", &delay.as_millis().to_string());
        let renamed = std::fs::rename(self.site.file("delay.new"), self.site.file("delay"));
        renamed.expect("the delay's file");
    }

    /// Answers with an NT status whenever the server makes `call`, which is `pwrite` or `fsync`, on `file`.
    pub fn set_fault(&self, call: &str, file: &Path, status: u32) {
        let inode = file.metadata().expect("the failing file").ino();
        self.site
            .write("fault", &format!("{call} {inode} {status}"));
    }

    /// Undoes [`Samba::set_fault`].
    pub fn clear_fault(&self) {
        self.site.write("fault", "");
    }

    /// Whether a write has begun to wait since [`Samba::set_write_delay`].
    pub fn has_delayed_write(&self) -> bool {
        PathBuf::from(self.site.file("delayed")).exists()
    }
}

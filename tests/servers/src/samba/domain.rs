//! An Active Directory domain controller that also serves a share.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use super::site::Site;
use super::{PASSWORD, USER};
use crate::host::{self, Server};

/// The path of the configuration that provisioning writes.
pub(super) const CONFIG: &str = "dc/etc/smb.conf";
/// The shortest ticket lifetime that Samba can be configured with.
const TICKET_LIFETIME: Duration = Duration::from_secs(3600);
/// Kerberos's usual tolerance for clock differences.
const SKEW_MAX: Duration = Duration::from_secs(300);

/// A domain with the account [`USER`] and the share `vms`. It uses the standard ports, so a namespace has room for one.
pub struct Domain {
    // Declared first, so that the server ends before its directory is deleted.
    server: Option<Server>,
    site: Site,
    kdc_behind: Duration,
    skew_max: Duration,
}

impl Domain {
    pub const REALM: &str = "BATON.TEST";
    /// The domain's NetBIOS name.
    pub const NAME: &str = "BATON";
    /// The controller. This name and the realm's resolve in the caller's mount namespace.
    pub const HOST: &str = "dc.baton.test";

    /// Returns the prerequisite that this host lacks, if any.
    pub fn missing() -> Option<String> {
        host::missing(&["samba", "samba-tool", "smbclient", "winbindd", "faketime"])
    }

    /// Provisions and starts the domain, which takes many seconds.
    pub fn start() -> Domain {
        let site = Site::new();
        let hosts = format!("127.0.0.1 localhost {} baton.test\n", Domain::HOST);
        site.write("hosts", &hosts);
        host::run(Command::new("mount").args(["-n", "--bind", &site.file("hosts"), "/etc/hosts"]));
        let mut domain = Domain {
            server: None,
            site,
            kdc_behind: Duration::ZERO,
            skew_max: SKEW_MAX,
        };
        domain.provision();
        domain.tool(&["user", "create", USER, PASSWORD]);
        domain.export_keytab();
        domain.crash_and_restart();
        domain
    }

    pub fn url(&self) -> String {
        format!("smb://{}/vms", Domain::HOST)
    }

    /// Returns the share's directory.
    pub fn path(&self) -> PathBuf {
        self.site.file("vms").into()
    }

    /// Returns the keytab file with the current keys of [`USER`].
    pub fn keytab(&self) -> PathBuf {
        self.site.file("keytab").into()
    }

    /// Returns what the server has logged.
    pub fn log(&self) -> String {
        self.site.log()
    }

    /// Runs `samba-tool` on the domain's database, and returns its output.
    pub fn tool(&self, arguments: &[&str]) -> String {
        tool(&self.site, arguments)
    }

    /// Changes the password of [`USER`], and rewrites the keytab.
    pub fn set_password(&self, password: &str) {
        self.tool(&["user", "setpassword", USER, "--newpassword", password]);
        self.export_keytab();
    }

    /// Locks an account after this many bad attempts. Zero never does.
    pub fn set_lockout_threshold(&self, attempts: u32) {
        let threshold = format!("--account-lockout-threshold={attempts}");
        self.tool(&["domain", "passwordsettings", "set", &threshold]);
    }

    /// Returns the bad attempts of [`USER`] since the last good one. They are counted only with a lockout threshold.
    pub fn bad_attempts(&self) -> u32 {
        bad_attempts(&self.site, USER)
    }

    /// Restarts the server so that new tickets, and their sessions, end after `lifetime`, which is at most an hour.
    ///
    /// Samba counts lifetimes in hours, so the KDC's clock is set back by the rest, and that skew is tolerated.
    pub fn set_ticket_lifetime(&mut self, lifetime: Duration) {
        self.kdc_behind = TICKET_LIFETIME - lifetime;
        self.skew_max = self.kdc_behind + SKEW_MAX;
        self.crash_and_restart();
    }

    /// Restarts the server with the KDC's clock set back, and the usual tolerance for skew.
    pub fn set_clock_skew(&mut self, behind: Duration) {
        (self.kdc_behind, self.skew_max) = (behind, SKEW_MAX);
        self.crash_and_restart();
    }

    /// Kills the server if it runs, and starts it.
    pub fn crash_and_restart(&mut self) {
        self.stop();
        let kerberos = format!(
            "[libdefaults]\ndefault_realm = {}\ndns_lookup_kdc = false\nclockskew = {}\n",
            Domain::REALM,
            self.skew_max.as_secs()
        );
        self.site.write("krb5.conf", &kerberos);
        self.site.write("dc/private/krb5.conf", &kerberos);
        let config = self.site.file(CONFIG);
        self.server = Some(self.site.start(&[
            "env",
            &format!("KRB5_CONFIG={}", self.site.file("krb5.conf")),
            "FAKETIME_SKIP_CMDS=smbd,winbindd",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
            // The dynamic loader expands `$LIB`.
            "LD_PRELOAD=/usr/$LIB/faketime/libfaketimeMT.so.1",
            &format!("FAKETIME=-{}", self.kdc_behind.as_secs()),
            "samba",
            "--foreground",
            "--no-process-group",
            "--debug-stdout",
            "--model=single",
            "--configfile",
            &config,
        ]));
        host::wait_for_port("127.0.0.1:88", true);
        host::wait_for_port("127.0.0.1:445", true);
        // The file server listens before it can look up accounts. An anonymous sign-in counts against no account.
        let probe = r#"smbclient -s "$1" -N -U % -c exit '//127.0.0.1/IPC$' && echo ready; true"#;
        host::wait_until("the domain's file server", || {
            let output = self.site.run(&["sh", "-c", probe, "sh", &config]);
            output.contains("ready")
        });
    }

    /// Kills the server.
    pub fn stop(&mut self) {
        self.server = None;
        self.site.wait_for_exit();
        host::wait_for_port("127.0.0.1:445", false);
    }

    fn provision(&self) {
        let settings = format!(
            "interfaces = 127.0.0.1\nserver services = s3fs, kdc, rpc, winbindd\n\
             kdc:service ticket lifetime = 1\n[vms]\npath = {}\nread only = no\nforce user = root\n",
            self.site.file("vms")
        );
        provision(&self.site, &settings);
    }

    fn export_keytab(&self) {
        let keytab = self.site.file("keytab");
        // The export appends. An error means that this is the first.
        let _ = std::fs::remove_file(&keytab);
        self.tool(&["domain", "exportkeytab", &keytab, "--principal", USER]);
    }
}

/// Runs `samba-tool` on a domain's database, and returns its output.
pub(super) fn tool(site: &Site, arguments: &[&str]) -> String {
    let config = ["--configfile", &site.file(CONFIG)];
    site.run(&[&["samba-tool"], arguments, &config].concat())
}

/// Creates a domain's database and configuration. `settings` continue `[global]`, and may begin other sections.
pub(super) fn provision(site: &Site, settings: &str) {
    std::fs::create_dir_all(site.file("dc/etc")).expect("the domain's directory");
    site.write(CONFIG, "");
    let arguments = [
        "domain",
        "provision",
        "--server-role=dc",
        "--dns-backend=NONE",
        "--host-name=dc",
        "--host-ip=127.0.0.1",
        &format!("--realm={}", Domain::REALM),
        &format!("--domain={}", Domain::NAME),
        &format!("--adminpass={PASSWORD}"),
        &format!("--targetdir={}", site.file("dc")),
    ];
    tool(site, &arguments);
    let config = std::fs::read_to_string(site.file(CONFIG));
    let config = format!(
        "{}\n[global]\nbind interfaces only = yes\ndisable netbios = yes\nload printers = no\n\
         old password allowed period = 0\n{settings}",
        config.expect("the provisioned configuration"),
    );
    site.write(CONFIG, &config);
}

/// Returns an account's bad attempts since the last good one.
pub(super) fn bad_attempts(site: &Site, user: &str) -> u32 {
    let shown = tool(site, &["user", "show", user, "--attributes=badPwdCount"]);
    let count = shown
        .lines()
        .find_map(|it| it.strip_prefix("badPwdCount: "));
    count.and_then(|it| it.parse().ok()).expect("badPwdCount")
}

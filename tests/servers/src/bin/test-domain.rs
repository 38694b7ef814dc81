//! Runs an Active Directory domain on a loopback address until standard input closes. When it is ready, prints one line
//! of JSON. `user` is a member of `group` through a nested group.

use std::net::Ipv4Addr;
use std::process::ExitCode;

use test_servers::samba::{Directory, Domain, PASSWORD};

fn main() -> ExitCode {
    if let Some(why) = Directory::missing() {
        eprintln!("cannot run a domain controller: {why}");
        return ExitCode::FAILURE;
    }
    // The ports are fixed, so each process takes its own address.
    let [_, high, middle, low] = std::process::id().to_be_bytes();
    let directory = Directory::start(Ipv4Addr::new(127, 32 + high, middle, low));
    let description = serde_json::json!({
        "url": directory.url(),
        "ca_pem": directory.ca_pem(),
        "bind_user": Directory::BIND_USER,
        "bind_password": PASSWORD,
        "domain": Domain::NAME,
        "group": "Baton Admins",
        "user": "ann",
        "password": PASSWORD,
    });
    println!("{description}");
    // An error ends the input too.
    let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
    ExitCode::SUCCESS
}

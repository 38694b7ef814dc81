//! Text that users type or save: sizes, durations, MAC addresses, volume locations, SSH keys and user data.
//!
//! The input is a text file in any encoding, and every parser reads it.

use cluster_model::Name;
use clusterctl::fuzzing::user_text::{escape, mac, name, quantity, volume};
use clusterctl::fuzzing::{is_user_data, ssh_keys, text};

use crate::target::{MemoryBound, Target};

pub const TARGET: Target = Target {
    name: "typed_input",
    run,
    seeds,
    input_bytes_max: 4096,
    // The YAML parser has fixed buffers, and keeps an event for as little as one byte.
    memory: MemoryBound {
        base: 1 << 20,
        each: 1024,
    },
};

fn run(data: &[u8]) {
    let Some(text) = text(data) else {
        return;
    };
    if let Ok(rounded) = quantity::disk_bytes(&text) {
        let exact = quantity::bytes(&text).expect("a size");
        assert!(rounded.is_multiple_of(512) && rounded - exact < 512);
    }
    let _ = quantity::mib(&text);
    if let Ok(ms) = quantity::millis(&text) {
        assert_eq!(quantity::millis(&format!("{ms}ms")), Ok(ms));
    }
    if let Some(address) = mac::parse(&text) {
        assert_eq!(mac::parse(&address), Some(address));
    }
    if let Some(suggested) = name::suggest(&text) {
        assert!(Name::new(suggested).is_ok(), "an invalid suggestion");
    }
    let url = volume::url(&text);
    assert_eq!(volume::url(&url), url);
    if let Some(keys) = ssh_keys(&text) {
        assert!(keys.iter().all(|key| proto::cloud_init::is_public_key(key)));
    }
    is_user_data(&text);
    assert!(!escape::line(&text).contains(char::is_control));
}

fn seeds() -> Vec<Vec<u8>> {
    let blob = "AAAAC3NzaC1lZDI1NTE5AAAAIAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8g";
    let texts = [
        "1.1G",
        "512 MB",
        "1y2w 1.5h30m",
        "00-15-5D-AB-CD-EF",
        "0015.5dab.cdef",
        "[fd00::5]:/srv/vm",
        &format!("# ours\nno-pty ssh-ed25519 {blob} ann\n"),
        &format!(
            "---- BEGIN SSH2 PUBLIC KEY ----\r\nComment: \"a\\\r\nb\"\r\n{blob}\r\n---- END SSH2 PUBLIC KEY ----"
        ),
        "\u{feff}#cloud-config\nusers: &a [{name: x}]\nb: *a\n",
        "Content-Type: text/plain\nMIME-Version: 1.0\n\n",
    ];
    let utf16 = "\u{feff}4Gi".encode_utf16().flat_map(u16::to_le_bytes);
    let texts = texts.iter().map(|text| text.as_bytes().to_vec());
    texts.chain([utf16.collect()]).collect()
}

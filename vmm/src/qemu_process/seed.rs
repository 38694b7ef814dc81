//! Builds the cloud-init seed: a small disk with the label CIDATA ("NoCloud" in cloud-init's documentation).

use std::io::{self, Cursor, Write};

use cluster_model::replicated::state::CloudInit;
use fatfs::{FileSystem, FormatVolumeOptions, FsOptions, format_volume};
use serde_json::json;

/// Twice the largest cloud-init configuration.
const BYTES: usize = 1 << 20;
const LABEL: [u8; 11] = *b"CIDATA     ";

/// Builds the disk image. `identity` is unique to the VM. cloud-init runs again when it or the generation changes.
pub fn disk(config: &CloudInit, identity: &str, name: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Cursor::new(vec![0; BYTES]);
    format_volume(&mut bytes, FormatVolumeOptions::new().volume_label(LABEL))?;
    {
        let disk = FileSystem::new(&mut bytes, FsOptions::new())?;
        let root = disk.root_dir();
        let write = |name: &str, content: &str| {
            let mut file = root.create_file(name)?;
            file.write_all(content.as_bytes())?;
            file.flush()
        };
        let instance = match config.generation {
            0 => identity.to_owned(),
            generation => format!("{identity}-{generation}"),
        };
        let about = json!({ "instance-id": instance, "local-hostname": name });
        write("meta-data", &about.to_string())?;
        write("user-data", &config.user_data)?;
        if !config.network_config.is_empty() {
            write("network-config", &config.network_config)?;
        }
    }
    Ok(bytes.into_inner())
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn only_a_later_generation_changes_the_instance_id() {
        for (generation, expected) in [(0, "vm-7"), (2, "vm-7-2")] {
            let config = CloudInit {
                generation,
                ..CloudInit::default()
            };
            let made = disk(&config, "vm-7", "web").unwrap();
            let opened = FileSystem::new(Cursor::new(made), FsOptions::new()).unwrap();
            let file = opened.root_dir().open_file("meta-data").unwrap();
            let about: serde_json::Value = serde_json::from_reader(file).unwrap();
            assert_eq!(about["instance-id"], expected);
        }
    }

    #[test]
    fn seed_has_the_nocloud_label_and_files() {
        let mut config = CloudInit {
            user_data: "#cloud-config\n{}\n".repeat(2_000),
            ..CloudInit::default()
        };
        let made = disk(&config, "vm-7", "web").unwrap();
        let opened = FileSystem::new(Cursor::new(made), FsOptions::new()).unwrap();
        let label = opened.read_volume_label_from_root_dir_as_bytes();
        assert_eq!(label.unwrap(), Some(LABEL));
        let read = |name: &str| {
            let mut text = String::new();
            opened
                .root_dir()
                .open_file(name)?
                .read_to_string(&mut text)?;
            Ok::<_, io::Error>(text)
        };
        assert_eq!(read("user-data").unwrap(), config.user_data);
        assert!(
            read("meta-data")
                .unwrap()
                .contains(r#""local-hostname":"web""#)
        );
        assert!(read("network-config").is_err());
        config.user_data = "x".repeat(BYTES);
        assert!(disk(&config, "vm-7", "web").is_err());
    }
}

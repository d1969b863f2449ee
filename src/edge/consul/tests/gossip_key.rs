//! Tests of the choice between `encrypt` and Consul's key ring.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use base64::Engine;
use tempfile::TempDir;

use super::agent::read;

const SERVER: &str = "-server -bootstrap";
const CLIENT: &str = "-retry-join a";
/// Each key consists of one byte, 16 times.
const RETIRED: Option<u8> = Some(1);
const PRIMARY: Option<u8> = Some(2);
const LATER: Option<u8> = Some(3);

fn base64(key: u8) -> String {
    base64::engine::general_purpose::STANDARD.encode([key; 16])
}

/// The data directory of a process with these flags.
struct Volume(TempDir, String);

impl Volume {
    /// Returns a directory in which `consul keyring` has replaced the first key.
    fn of_consul(flags: &str) -> Volume {
        let volume = Volume(tempfile::tempdir().unwrap(), flags.to_owned());
        volume.write("serf/local.keyring", &format!("{:?}", [PRIMARY, RETIRED].map(|key| base64(key.unwrap()))));
        volume
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.0.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn mark_as_used(&self) {
        self.write(if self.1.contains(SERVER) { "holdfast/server-id" } else { "holdfast/agent/node-identity" }, "");
    }

    /// Starts the process. Returns its key, and its warnings about the key ring.
    fn start(&self, encrypt: Option<u8>) -> Result<(Option<u8>, String), String> {
        let encrypt = encrypt.map(|key| format!("-encrypt={}", base64(key))).unwrap_or_default();
        let flags = format!("{} -data-dir {} {encrypt}", self.1, self.0.path().display());
        let mut all = read(&flags, &[])?;
        all.gossip_key.remember(self.0.path())?;
        self.mark_as_used();
        assert_eq!(read(&flags, &[])?.secrets, all.secrets, "a reload finds another key");
        all.warnings.retain(|text| text.contains("serf/local.keyring"));
        Ok((hex::decode(&all.secrets.cluster.0).unwrap().first().copied(), all.warnings.concat()))
    }

    fn key(&self, encrypt: Option<u8>) -> Option<u8> {
        self.start(encrypt).unwrap().0
    }
}

#[test]
fn the_ring_supersedes_only_the_encrypt_of_the_first_start() {
    for flags in [SERVER, CLIENT] {
        let volume = Volume::of_consul(flags);
        assert!(volume.start(RETIRED).unwrap().1.contains("encrypt is ignored"));
        assert_eq!(volume.start(PRIMARY).unwrap(), (PRIMARY, String::new()));
        let file = fs::metadata(volume.0.path().join("holdfast/gossip-key")).unwrap();
        assert_eq!(file.permissions().mode() & 0o777, 0o600);
        fs::remove_dir_all(volume.0.path().join("serf")).unwrap();
        for (encrypt, wanted) in [(RETIRED, PRIMARY), (None, PRIMARY), (LATER, LATER), (None, None), (RETIRED, PRIMARY)]
        {
            assert_eq!(volume.key(encrypt), wanted, "{flags} {encrypt:?}");
        }
        let volume = Volume::of_consul(flags);
        assert_eq!([None, LATER, None].map(|encrypt| volume.key(encrypt)), [PRIMARY, LATER, None], "{flags}");
    }
}

#[test]
fn the_warning_names_the_way_back_to_a_superseded_encrypt() {
    for flags in [SERVER, CLIENT] {
        let volume = Volume::of_consul(flags);
        let (_, warning) = volume.start(LATER).unwrap();
        let named = warning.split(' ').filter(|word| word.starts_with('/'));
        named.for_each(|path| fs::remove_file(path).unwrap());
        assert_eq!(volume.start(LATER).unwrap(), (LATER, String::new()), "{warning}");
    }
}

#[test]
fn a_directory_in_use_keeps_its_key_and_warns_if_the_ring_differs() {
    for (flags, encrypt, wanted) in [
        (SERVER, RETIRED, RETIRED),
        (SERVER, PRIMARY, PRIMARY),
        (SERVER, None, PRIMARY),
        (CLIENT, RETIRED, RETIRED),
        (CLIENT, None, None),
    ] {
        let volume = Volume::of_consul(flags);
        volume.mark_as_used();
        for _ in 0..2 {
            let (key, warnings) = volume.start(encrypt).unwrap();
            assert_eq!(
                (key, warnings.contains("is not the gossip key in use")),
                (wanted, wanted != PRIMARY),
                "{flags}"
            );
        }
    }
}

#[test]
fn a_ring_that_consul_would_ignore_supersedes_nothing() {
    let volume = Volume::of_consul(&format!("{SERVER} -disable-keyring-file"));
    assert_eq!(volume.start(LATER).unwrap(), (LATER, String::new()));
}

#[test]
fn a_damaged_ring_stops_only_a_start_that_depends_on_it() {
    for flags in [SERVER, CLIENT] {
        let volume = Volume::of_consul(flags);
        volume.write("serf/local.keyring", "[\"hunter2");
        let why = volume.start(RETIRED).unwrap_err();
        assert!(why.contains("serf/local.keyring") && !why.contains("hunter2"), "{why}");
        volume.mark_as_used();
        assert_eq!((volume.key(RETIRED), volume.start(None).is_err()), (RETIRED, flags == SERVER));
    }
}

#[test]
fn the_stored_key_of_format_1_is_read_and_a_newer_one_is_refused() {
    let (volume, text) = (Volume::of_consul(SERVER), include_str!("../../../../tests/released/node/gossip-key-1"));
    fs::remove_dir_all(volume.0.path().join("serf")).unwrap();
    volume.write("holdfast/gossip-key", text);
    assert_eq!(volume.key(RETIRED), PRIMARY);
    volume.write("holdfast/gossip-key", &text.replace("\"format\":1", "\"format\":2"));
    assert!(volume.start(RETIRED).unwrap_err().contains("from a newer version"));
}

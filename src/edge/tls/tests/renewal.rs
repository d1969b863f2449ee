//! Tests of the files that renewals and CA rotations produce, and of those that other programs write.
//!
//! In `samples`, `vault` was written by Vault 2.0.1 and `cfssl` by cfssl 1.2.0, whose `crl.b64` OpenSSL converted to
//! `crl.pem`. The others were made with OpenSSL 3.0.19, `step-ca` and `cert-manager` in the shapes of those programs.

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

use super::super::validate::FaultKind;
use super::*;

const SERVER: &str = "server.global.nomad";
const REVOKED: rustls::Error = rustls::Error::InvalidCertificate(rustls::CertificateError::Revoked);

fn year(year: i32) -> WallTime {
    WallTime::from_unix_nanos(date_time_ymd(year, 1, 1).unix_timestamp() * 1_000_000_000)
}

fn ca_params(name: &str, last_year: i32) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = date_time_ymd(last_year, 1, 1);
    params
}

impl Ca {
    /// Signs a certificate for the name and key of another CA.
    fn certify(&self, name: &str, other: &Ca, last_year: i32) -> String {
        ca_params(name, last_year).signed_by(other.issuer.key(), &self.issuer).unwrap().pem()
    }
}

impl Folder {
    fn faults_in(&self, when: i32) -> String {
        lines(&self.load_at(year(when)).unwrap().faults)
    }

    fn use_lists(&mut self, lists: &[&str]) {
        self.config.crl_file = Some(self.write("crl.pem", &lists.concat()));
    }
}

#[test]
fn a_certificate_that_other_servers_would_not_admit_is_a_fault() {
    let ca = Ca::new("ca");
    let wildcard = ca.leaf("*.global.nomad", 1);
    let listens = ca.leaf_with(SERVER, |params| params.extended_key_usages = vec![ServerAuth]);
    for (leaf, words) in [(&wildcard, "only by a wildcard"), (&listens, "lacks the use clientAuth")] {
        let faults = Folder::new(&ca, leaf).load().unwrap().faults;
        assert!(matches!(&faults[..], [one] if one.kind == FaultKind::Membership && one.cause.contains(words)));
    }

    // Without names a wildcard does no harm, but servers still dial each other.
    for (leaf, faults) in [(&wildcard, 0), (&listens, 1)] {
        let mut folder = Folder::new(&ca, leaf);
        folder.config.verify_server_hostname = false;
        assert_eq!(folder.load().unwrap().faults.len(), faults);
        folder.config.rpc = false;
        assert_eq!(folder.faults_in(2030), "", "HTTPS alone needs neither");
    }
    let named = ca.leaf_with("*.global.nomad", |params| params.distinguished_name.push(DnType::CommonName, SERVER));
    assert_eq!(Folder::new(&ca, &named).faults_in(2030), "", "servers are admitted by their common name too");
}

#[test]
fn https_alone_refuses_a_certificate_that_cannot_listen_or_is_not_valid_yet() {
    let ca = Ca::new("ca");
    let calls = ca.leaf_with(SERVER, |params| params.extended_key_usages = vec![ClientAuth]);
    let early = ca.leaf_with(SERVER, |params| params.not_before = date_time_ymd(2031, 1, 1));
    for (leaf, words) in [(calls, "lacks the use serverAuth"), (early, "is not good yet: it begins 2031-01-01")] {
        for rpc in [true, false] {
            let mut folder = Folder::new(&ca, &leaf);
            folder.config.rpc = rpc;
            let faults = folder.faults_in(2030);
            assert!(faults.contains(words) && faults.lines().count() == 1, "{faults}");
        }
    }
}

#[test]
fn expiry_counts_only_for_the_chain_in_use() {
    let (old_root, root, issuing) = (Ca::new("old root"), Ca::new("root"), Ca::new("issuing"));
    let leaf = issuing.leaf(SERVER, 1);
    let (between, cross) = (root.certify("issuing", &issuing, 2034), old_root.certify("root", &root, 2025));
    let mut folder = Folder::new(&root, &leaf);
    folder.write("server.pem", &[&*leaf.pem, &old_root.certify("issuing", &issuing, 2025), &between, &cross].concat());
    for authorities in [root.pem.clone(), [&*cross, &old_root.pem, &root.pem].concat()] {
        folder.write("ca.pem", &authorities);
        assert_eq!(folder.faults_in(2030), "");
        let ends = folder.load_at(year(2030)).unwrap().ends;
        assert_eq!(file_name(&ends[0].name), "server.pem#3", "the intermediate expires first");
        assert!(ends.iter().all(|end| end.unix_seconds > year(2030).unix_seconds()), "{ends:?}");
    }
    assert!(folder.faults_in(2035).contains("certificate 3 of the file has expired"));

    folder.write("server.pem", &[&*leaf.pem, &between, &cross].concat());
    folder.write("ca.pem", &old_root.pem);
    assert!(folder.faults_in(2030).contains("certificate 3 of the file has expired"), "now it is needed");
    (folder.config.rpc, folder.config.ca_file) = (false, None);
    assert_eq!(folder.faults_in(2030), "");
    assert!(folder.faults_in(2035).contains("certificate 2 of the file has expired"));
}

// R8.13
#[test]
fn two_authorities_of_one_name_each_have_their_own_list() {
    let (old, new) = (Ca::new("same"), Ca::new("same"));
    let (of_old, of_new) = (old.revoke(7), new.revoke(8));
    for lists in [[&*of_old, &of_new], [&*of_new, &of_old]] {
        let mut folders = [&old, &new].map(|ca| Folder::new(ca, &ca.leaf(SERVER, 1)));
        for folder in &mut folders {
            folder.write("ca.pem", &[&*old.pem, &new.pem].concat());
            folder.use_lists(&lists);
            assert_eq!(folder.faults_in(2030), "");
        }
        assert_eq!((dial(&folders[0], &folders[1], SERVER), dial(&folders[1], &folders[0], SERVER)), (Ok(()), Ok(())));
        let server = rpc(&folders[0].load().unwrap());
        let connect = |ca: &Ca, serial| handshake(&server, &old, Some(&ca.leaf("cli.global.nomad", serial)));
        assert_eq!([connect(&old, 8), connect(&new, 7)], [Ok(()), Ok(())]);
        assert_eq!([connect(&old, 7), connect(&new, 8)], [Err(REVOKED), Err(REVOKED)]);
        assert!(connect(&Ca::new("same"), 9).is_err());
    }
}

#[test]
fn an_authority_without_a_list_is_a_fault() {
    for name in ["old", "new"] {
        let (old, new) = (Ca::new("old"), Ca::new(name));
        let mut folder = Folder::new(&old, &old.leaf(SERVER, 1));
        folder.write("ca.pem", &[&*old.pem, &new.pem].concat());
        folder.use_lists(&[&old.revoke(7)]);
        let faults = folder.faults_in(2030);
        assert!(faults.starts_with("tls.crl_file: ") && faults.contains("no list of CA 2"), "{faults}");
        folder.use_lists(&[&new.revoke(7)]);
        let faults = folder.faults_in(2030);
        assert!(faults.contains("has no list of the CA that signed the certificate"), "{faults}");
        assert_eq!(faults.lines().count(), 1, "{faults}");
    }
}

// R8.13
#[test]
fn a_list_that_was_appended_to_an_older_one_counts() {
    let ca = Ca::new("ca");
    let mut folder = Folder::new(&ca, &ca.leaf(SERVER, 1));
    folder.use_lists(&[&ca.revoke(7), &ca.revoke(8)]);
    let material = folder.load().unwrap();
    assert_eq!(handshake(&rpc(&material), &ca, Some(&ca.leaf("cli.global.nomad", 8))), Err(REVOKED));
    assert!(material.overdue_list(year(2038)).is_none() && material.overdue_list(year(2039)).is_some());

    folder.use_lists(&[&(10..27).map(|serial| ca.revoke(serial)).collect::<String>()]);
    assert!(folder.faults_in(2030).contains("keep only the newest list"));
}

/// Returns the faults of the samples with these names: CAs, certificate, and revocation lists if any.
fn check_samples(files: &[&str]) -> String {
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/edge/tls/tests/samples");
    let file = |at: usize| files.get(at).map(|name| samples.join(name));
    let config = TlsConfig {
        rpc: true,
        http: true,
        verify_server_hostname: true,
        ca_file: file(0),
        cert_file: file(1),
        key_file: file(1).map(|cert_file| cert_file.with_file_name("server-key.pem")),
        crl_file: file(2),
        ..TlsConfig::default()
    };
    lines(&load(&config, "global", year(2030)).map_or_else(|faults| faults, |material| material.faults))
}

#[test]
fn the_files_of_other_programs_are_accepted() {
    for files in [
        &["vault/ca.pem", "vault/server.pem", "vault/crl.pem"][..],
        &["cfssl/ca.pem", "cfssl/server.pem", "cfssl/crl.pem"],
        &["step-ca/ca.pem", "step-ca/server.pem"],
        &["step-ca/bundle.pem", "step-ca/server.pem", "step-ca/crl.pem"],
        &["cert-manager/ca.pem", "cert-manager/server.pem"],
    ] {
        assert_eq!(check_samples(files), "", "{files:?}");
    }
}

#[test]
fn unsuitable_files_of_other_programs_get_a_cause_and_a_remedy() {
    let above = ["signed an intermediate certificate", "intermediate certificate to tls.ca_file"];
    for (files, words) in [
        (&["vault/ca.pem", "vault/server.pem", "vault/crl-intermediate.pem"][..], above),
        (&["step-ca/ca.pem", "step-ca/server.pem", "step-ca/crl.pem"], above),
        (&["cfssl/ca.pem", "cfssl/server.pem", "cfssl/crl.b64"], ["is Base64 without", "base64 -d"]),
        (&["step-ca/ca.pem", "step-ca/server.pem", "openssl/crl-v1.pem"], ["format of version 1", "crlnumber"]),
        (&["step-ca/ca.pem", "openssl/v1.pem"], ["format of version 1", "subjectAltName"]),
        (&["openssl/self-signed.pem", "openssl/self-signed.pem"], ["it has CA:TRUE", "with CA:FALSE"]),
    ] {
        let faults = check_samples(files);
        assert!(words.iter().all(|words| faults.contains(words)) && faults.lines().count() == 1, "{faults}");
    }
}

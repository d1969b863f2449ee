//! Tests with PEM files as users save them: unambiguous variants are accepted, anything that would drop a certificate
//! is rejected, and no error reveals any part of a key.

use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, PKCS_ECDSA_P384_SHA384, PKCS_ED25519};

use super::*;
use crate::wire::json::push_base64;

const P521_KEY: &str = include_str!("samples/p521-key.pem");
const P521: &str = include_str!("samples/p521.pem");
const RSA1024_KEY: &str = include_str!("samples/rsa1024-key.pem");
const RSA1024: &str = include_str!("samples/rsa1024.pem");

fn authority(name: &str) -> (String, Vec<u8>) {
    let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let made = params.self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()).unwrap();
    (made.pem(), made.der().to_vec())
}

fn base64(bytes: &[u8]) -> String {
    let mut text = String::new();
    push_base64(bytes, &mut text);
    text.trim_matches('"').to_owned()
}

fn block(label: &str, bytes: &[u8]) -> String {
    let lines: Vec<String> =
        base64(bytes).as_bytes().chunks(64).map(|line| String::from_utf8_lossy(line).into()).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

/// An element of DER that is shorter than 64 KiB.
fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let inside = parts.concat();
    let len = u16::try_from(inside.len()).unwrap().to_be_bytes();
    [&[tag, 0x82][..], &len, &inside].concat()
}

fn utf16(text: &str) -> Vec<u8> {
    [0xff, 0xfe].into_iter().chain(text.encode_utf16().flat_map(u16::to_le_bytes)).collect()
}

/// Returns the variants of a text that environment variables, build servers and editors produce.
fn spoilt(pem: &str) -> Vec<(&'static str, Vec<u8>)> {
    [
        ("as it is", pem.to_owned()),
        ("written as \\n", pem.replace('\n', "\\n")),
        ("written as \\r\\n", pem.replace('\n', "\\r\\n")),
        ("in JSON", format!("{{\"key\": {}}}", serde_json::to_string(pem).unwrap())),
        ("no line breaks", pem.replace('\n', "")),
        ("spaces", pem.replace('\n', " ")),
        ("Windows", pem.replace('\n', "\r\n")),
        ("old Macs", pem.replace('\n', "\r")),
        ("indented", pem.lines().map(|line| format!("    {line}\n")).collect()),
        ("byte-order mark", format!("\u{feff}{pem}")),
    ]
    .map(|(how, text)| (how, text.into_bytes()))
    .into_iter()
    .chain([("UTF-16", utf16(pem)), ("after Latin-1", [b"# M\xfcller\n", pem.as_bytes()].concat())])
    .collect()
}

#[test]
fn a_key_is_read_wherever_its_line_breaks_went() {
    let made = [
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256),
        KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384),
        KeyPair::generate_for(&PKCS_ED25519),
    ];
    for key in made.map(Result::unwrap) {
        for (how, bytes) in spoilt(&key.serialize_pem()) {
            let read = private_key(&bytes).unwrap_or_else(|error| panic!("{how}: {error}"));
            assert_eq!(read.secret_der(), key.serialized_der(), "{how}");
        }
    }
}

#[test]
fn a_bundle_never_loses_an_authority() {
    let ((one, one_der), (two, two_der)) = (authority("one"), authority("two"));
    let both = format!("{one}{two}");
    for mixed in [[one.clone().into_bytes(), utf16(&two)], [utf16(&one), two.clone().into_bytes()]] {
        assert!(certificates(&mixed.concat()).unwrap_err().to_string().contains("UTF-16"));
    }
    for (how, bytes) in spoilt(&both) {
        let read = authorities(&bytes).unwrap_or_else(|error| panic!("{how}: {error}"));
        assert_eq!(read, [one_der.clone(), two_der.clone()].map(CertificateDer::from), "{how}");
    }
    // As `openssl x509 -trustout` writes it: with a name, it is as good as any.
    let alias = der(0x30, &[&[0x0c, 1, b'a']]);
    for (label, bytes) in [
        ("TRUSTED CERTIFICATE", one_der.clone()),
        ("TRUSTED CERTIFICATE", [&one_der[..], &alias].concat()),
        ("X509 CERTIFICATE", one_der.clone()),
    ] {
        assert_eq!(authorities(format!("{}{two}", block(label, &bytes)).as_bytes()).unwrap().len(), 2);
    }
    // With limits it is not.
    let use_of = der(0x30, &[&[0x06, 8, 0x2b, 6, 1, 5, 5, 7, 3, 1]]);
    let refused = der(0xa0, &[&[0x06, 8, 0x2b, 6, 1, 5, 5, 7, 3, 1]]);
    for limits in [use_of, refused] {
        let bytes = [&one_der[..], &der(0x30, &[&limits])].concat();
        let error = authorities(format!("{two}{}", block("TRUSTED CERTIFICATE", &bytes)).as_bytes()).unwrap_err();
        assert!(error.cause().contains("the TRUSTED CERTIFICATE block at line "), "{error}");
    }
    for (text, message) in [
        (both.replacen("-----BEGIN", "\u{2014}\u{2014}BEGIN", 1), "line 1 is not as it should be"),
        (both.replacen("-----BEGIN", "----BEGIN", 1), "line 1 is not as it should be"),
        (both.replacen("-----END CERTIFICATE-----\n", "", 1), "the CERTIFICATE block at line 1 has no end"),
        (both.replacen("CERTIFICATE", "CERTIFCATE", 2), "the block at line 1 is of a kind that is not known"),
        (both.replacen("MI", "M", 1), "the CERTIFICATE block at line 1 is damaged"),
        (both.replacen("MI", "M!", 1), "the CERTIFICATE block at line 1 is damaged"),
        (format!("{one}{}", block("PKCS7", &two_der)), "is a package of certificates"),
        (format!("{one}{P521}"), "certificate 2 has a key of a kind that cannot be verified: ECDSA on P-521"),
        (format!("{RSA1024}{one}"), "certificate 1 has a key of a kind that cannot be verified: RSA of 1024 bits"),
        (String::new(), "no certificate in it"),
        (
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem(),
            "no certificate in it, but: PRIVATE KEY",
        ),
    ] {
        let error = authorities(text.as_bytes()).unwrap_err();
        assert!(error.cause().contains(message) && !error.remedy.is_empty(), "{message}: {error}");
    }
    // Text around blocks is nobody's loss.
    let with_text =
        format!("# END of the old ones - BEGIN CERTIFICATE\nsubject=CN = one\n{one}\nsubject=CN = two\n{two}bye");
    assert_eq!(authorities(with_text.as_bytes()).unwrap().len(), 2);
}

#[test]
fn other_formats_are_refused_with_a_conversion_command() {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let (pem, certificate) = authority("one");
    let (one, octets) = (der(0x02, &[&[1]]), der(0x04, &[&[7; 40]]));
    let id = der(0x06, &[&[0x2a, 0x86, 0x48]]);
    let old_encrypted = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nAAAA\n\
                         -----END RSA PRIVATE KEY-----\n";
    let cases: [(Vec<u8>, &str, &str); 13] = [
        (block("ENCRYPTED PRIVATE KEY", &octets).into(), "is encrypted", "openssl pkey -in /k.pem"),
        (old_encrypted.into(), "is encrypted", "openssl pkey -in /k.pem"),
        (block("OPENSSH PRIVATE KEY", &octets).into(), "OpenSSH", "ssh-keygen -p -m PKCS8 -f /k.pem"),
        (key.serialized_der().to_vec(), "a private key in DER", "openssl pkey -inform der -in /k.pem"),
        (der(0x30, &[&der(0x30, &[&id]), &octets]), "an encrypted private key in DER", "openssl pkey -inform der"),
        (der(0x30, &[&der(0x02, &[&[3]]), &octets]), "PKCS#12", "openssl pkcs12 -nocerts -nodes -in /k.pem"),
        (der(0x30, &[&id, &octets]), "PKCS#7", "openssl pkcs7 -inform der"),
        (der(0x30, &[&one, &octets]), "a private key in DER", "openssl pkey"),
        (certificate, "a certificate in DER", "openssl x509 -inform der"),
        (base64(key.serialize_pem().as_bytes()).into(), "in Base64 once more", "base64 -d /k.pem"),
        (P521_KEY.into(), "ECDSA on P-521", "P-384"),
        (RSA1024_KEY.into(), "RSA of 1024 bits", "2048"),
        (pem.into(), "no private key in it, but: CERTIFICATE", "another file"),
    ];
    for (bytes, cause, remedy) in cases {
        let error = private_key(&bytes).unwrap_err();
        let advice = error.remedy(Path::new("/k.pem"));
        assert!(error.cause().contains(cause) && advice.contains(remedy), "{cause}: {error}");
    }
    let (_, certificate) = authority("one");
    assert!(certificates(&certificate).unwrap_err().cause().contains("a certificate in DER"));
    let package = der(0x30, &[&der(0x02, &[&[3]]), &octets]);
    assert!(authorities(&package).unwrap_err().remedy(Path::new("/c")).contains("pkcs12 -nokeys -in /c"));
}

/// Returns every form in which an error could quote some bytes of the text.
fn pieces(pem: &str) -> Vec<String> {
    let body: String = pem.lines().filter(|line| !line.contains("-----")).collect();
    let short = |bytes: &[u8]| [format!("{bytes:?}").trim_matches(['[', ']']).to_owned(), format!("{bytes:x?}")];
    let words = body.as_bytes().chunks(8).map(|piece| String::from_utf8_lossy(piece).into_owned());
    words.chain(body.as_bytes().chunks(8).flat_map(short)).collect()
}

#[test]
fn errors_never_quote_a_damaged_key() {
    let pem = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem();
    let body = pem.lines().nth(1).unwrap().to_owned();
    let mut spoilt: Vec<Vec<u8>> = [
        pem.replace("-----END PRIVATE KEY-----", ""),
        pem.replace("-----BEGIN PRIVATE KEY-----", ""),
        pem.replace("-----BEGIN PRIVATE KEY-----\n", "-----BEGIN PRIVATE KEY "),
        pem.replace("KEY-----\n", "KEY----"),
        pem.replace("PRIVATE KEY", "PRIVATE KYE"),
        pem.replace("PRIVATE KEY", "EC PRIVATE KEY"),
        pem.replace("PRIVATE KEY", "RSA PRIVATE KEY"),
        pem.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY"),
        pem.replace("PRIVATE KEY", "CERTIFICATE"),
        pem.replace("PRIVATE KEY", "X509 CRL"),
        pem.replace("PRIVATE KEY", &body),
        pem.replace('/', "?").replace('M', "*"),
        pem.replace('\n', "%0A"),
        pem.replace(&body, ""),
        body.clone(),
        format!("{body}-----"),
        format!("-----BEGIN {body}"),
    ]
    .map(String::into_bytes)
    .to_vec();
    spoilt.extend((1..pem.len()).step_by(7).map(|len| pem.as_bytes()[..len].to_vec()));
    let pieces = pieces(&pem);
    for bytes in spoilt {
        let errors = [
            private_key(&bytes).err(),
            certificates(&bytes).err(),
            authorities(&bytes).err(),
            revocations(&bytes).err(),
        ];
        for error in errors.into_iter().flatten() {
            let message = format!("{error} {error:?} {}", error.in_file(Path::new("/k.pem")));
            let found = pieces.iter().find(|piece| message.contains(piece.as_str()));
            assert_eq!(found, None, "{message}");
        }
    }
}

#[test]
fn a_key_in_the_place_of_its_files_name_is_not_repeated() {
    let pem = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap().serialize_pem();
    let error = unread(Path::new(&pem), &io::ErrorKind::InvalidFilename.into());
    let message = error.in_file(Path::new(&pem));
    assert!(
        message.contains("no file's name") && pieces(&pem).iter().all(|piece| !message.contains(piece.as_str())),
        "{message}"
    );
    let error = unread(Path::new("/k.pem"), &io::ErrorKind::PermissionDenied.into());
    assert!(error.in_file(Path::new("/k.pem")).contains("chmod 0640 /k.pem"), "{error}");
}

//! `holdfast tls`: creates a CA, certificates with the expected names, and revocation lists. Calls no server, and
//! replaces an existing file only on request.

mod authority;
#[cfg(test)]
mod tests;

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use serde_json::json;

use crate::base::suggest::shell_path;
use crate::base::time::format_rfc3339;
use crate::cli::args::{CaArgs, CertArgs, CrlArgs, Signer, TlsCommand};
use crate::cli::output;
use crate::cli::private_file::PrivateFile;
use crate::cli::{Context, Exit, Failure};
use crate::edge::sys::clock;
use crate::edge::tls;

use self::authority::{Authority, AuthorityError, CertRequest, Issued, Role};

/// The folder from which the packaged service reads certificates.
const SERVICE_FOLDER: &str = "/etc/holdfast/tls";
/// Modes with which certificates and keys are installed there.
const PUBLIC_MODE: &str = "0644";
const KEY_MODE: &str = "0640";

/// Runs a `tls` subcommand.
///
/// # Errors
/// Fails if a file already exists, cannot be read or written, or has invalid content.
pub(crate) fn run(context: &Context, out: &mut dyn Write, command: &TlsCommand) -> Result<Exit, Failure> {
    match command {
        TlsCommand::Ca(args) => ca(context, out, args),
        TlsCommand::Cert(args) if args.relay => relay_certs(context, out, args),
        TlsCommand::Cert(args) => cert(context, out, args),
        TlsCommand::Crl(args) => crl(context, out, args),
    }
}

fn ca(context: &Context, out: &mut dyn Write, args: &CaArgs) -> Result<Exit, Failure> {
    let files = Files::new(&args.dir, "ca", args.force)?;
    let made = authority::make_authority(&args.name, args.days, clock::wall()).map_err(Failure::Usage)?;
    files.write(&made)?;
    if context.json {
        return files.print_json(out, &made);
    }
    writeln!(out, "{}  the CA: on every server and client, tls.ca_file; until {}", files.cert(), until(&made))?;
    writeln!(out, "{}  its key: keep it off the servers; anyone who has it can make certificates", files.key())?;
    Ok(Exit::Done)
}

fn cert(context: &Context, out: &mut dyn Write, args: &CertArgs) -> Result<Exit, Failure> {
    let role = match (args.server, args.client) {
        (true, _) => Role::Server,
        (_, true) => Role::Client,
        _ => Role::Cli,
    };
    let (authority, ca_file) = signer(&args.signer, &args.dir)?;
    let files = Files::new(&args.dir, args.name.as_deref().unwrap_or(role.word()), args.force)?;
    let (region, dns, ip, days) = (context.region.as_str(), args.dns.as_slice(), args.ip.as_slice(), args.days);
    let made = authority.issue(&CertRequest { role, region, dns, ip, days }, clock::wall()).map_err(Failure::Usage)?;
    files.write(&made)?;
    if context.json {
        return files.print_json(out, &made);
    }
    writeln!(out, "{}  good for {}; until {}", files.cert(), made.names.join(", "), until(&made))?;
    writeln!(out, "{}  its key: only the user that runs the program may read it", files.key())?;
    writeln!(out)?;
    let own = [(&ca_file, PUBLIC_MODE), (&files.cert_file, PUBLIC_MODE), (&files.key_file, KEY_MODE)];
    let [ca, cert, key] = if role == Role::Server {
        for_the_service(out, "server", "holdfast", own)?
    } else {
        own.map(|(file, _)| absolute(file))
    };
    let three = format!("ca_file = {ca:?}\ncert_file = {cert:?}\nkey_file = {key:?}");
    match role {
        Role::Server => writeln!(
            out,
            "In /etc/holdfast/holdfastd.toml, on all servers:\n\n[tls]\nrpc = true\nhttp = true\n\
             verify_server_hostname = true\n{three}"
        )?,
        Role::Client => {
            let three = three.replace('\n', "\n  ");
            writeln!(out, "In the agent's configuration:\n\ntls {{\n  rpc = true\n  {three}")?;
            writeln!(out, "  verify_server_hostname = true\n}}")?;
        }
        Role::Cli | Role::RelayListener | Role::RelayClient => {
            let (ca, cert, key) = (shell_path(&ca), shell_path(&cert), shell_path(&key));
            let region = if region == "global" { String::new() } else { format!(" --region {region}") };
            writeln!(out, "holdfast --ca-file {ca} --cert-file {cert} --key-file {key}{region} status")?;
        }
    }
    Ok(Exit::Done)
}

/// Creates the two certificates of a relay.
fn relay_certs(context: &Context, out: &mut dyn Write, args: &CertArgs) -> Result<Exit, Failure> {
    let (authority, ca_file) = signer(&args.signer, &args.dir)?;
    let stem = args.name.as_deref().unwrap_or(Role::RelayListener.word());
    let listener = Files::new(&args.dir, stem, args.force)?;
    let client = Files::new(&args.dir, &format!("{stem}-client"), args.force)?;
    let (region, dns, ip, days) = (context.region.as_str(), args.dns.as_slice(), args.ip.as_slice(), args.days);
    let issue = |role| authority.issue(&CertRequest { role, region, dns, ip, days }, clock::wall());
    let listens = issue(Role::RelayListener).map_err(Failure::Usage)?;
    let dials = issue(Role::RelayClient).map_err(Failure::Usage)?;
    listener.write(&listens)?;
    client.write(&dials)?;
    if context.json {
        let mut report = listener.json(&listens);
        report["client"] = client.json(&dials);
        output::json(out, &report)?;
        return Ok(Exit::Done);
    }
    for (files, made, purpose) in [(&listener, &listens, "to listen"), (&client, &dials, "to connect")] {
        writeln!(out, "{}  good only {purpose} as {}; until {}", files.cert(), made.names.join(", "), until(made))?;
        writeln!(out, "{}  its key: only the user that runs the program may read it", files.key())?;
    }
    writeln!(out)?;
    let own = [
        (&ca_file, PUBLIC_MODE),
        (&listener.cert_file, PUBLIC_MODE),
        (&listener.key_file, KEY_MODE),
        (&client.cert_file, PUBLIC_MODE),
        (&client.key_file, KEY_MODE),
    ];
    let [ca, cert, key, client_cert, client_key] = for_the_service(out, "relay's machine", "holdfast-relay", own)?;
    writeln!(
        out,
        "In /etc/holdfast/relay.toml:\n\n[relay]\ncert_file = {client_cert:?}\nkey_file = {client_key:?}\n\n\
         [tls]\nrpc = true\nhttp = true\nca_file = {ca:?}\ncert_file = {cert:?}\nkey_file = {key:?}\n\n\
         On holdfast servers, so that limits and the audit log apply to the relay's callers:\n\n\
         [tls]\ntrusted_relays = [\"relay.{region}.nomad\"]"
    )?;
    Ok(Exit::Done)
}

/// Returns the paths at which the service can read the files, and prints the commands that install them there. The
/// service runs as its own user and cannot see home folders.
fn for_the_service<const N: usize>(
    out: &mut dyn Write,
    machine: &str,
    group: &str,
    files_and_modes: [(&PathBuf, &str); N],
) -> Result<[PathBuf; N], Failure> {
    let files = files_and_modes.map(|(file, _)| absolute(file));
    let folder = Path::new(SERVICE_FOLDER);
    if files.iter().all(|file| file.starts_with("/etc")) {
        return Ok(files);
    }
    writeln!(out, "On the {machine}, as root, where its service may read them:\n")?;
    writeln!(out, "install -d -m 0755 {SERVICE_FOLDER}")?;
    let there = files.clone().map(|file| folder.join(file.file_name().unwrap_or_default()));
    for ((from, to), (_, mode)) in files.iter().zip(&there).zip(files_and_modes) {
        writeln!(out, "install -m {mode} -g {group} {} {}", shell_path(from), shell_path(to))?;
    }
    writeln!(out)?;
    Ok(there)
}

fn crl(context: &Context, out: &mut dyn Write, args: &CrlArgs) -> Result<Exit, Failure> {
    let (authority, _) = signer(&args.signer, &args.dir)?;
    let read_one = |file: &PathBuf| Ok((file.clone(), read(file)?));
    let certificates = args.revoke.iter().map(read_one).collect::<Result<Vec<_>, Failure>>()?;
    let before = if is_there(&args.out) { Some(read(&args.out)?) } else { None };
    let name = args.out.display().to_string();
    let before = before.as_deref().map(|text| (args.out.as_path(), text));
    let list = authority.revoke(&certificates, before, args.days, clock::wall()).map_err(Failure::Usage)?;
    PrivateFile::create_readable(&args.out)?.write_and_keep(list.text.as_bytes())?;
    let next = format_rfc3339(list.next_update, 0);
    if context.json {
        output::json(out, &json!({ "file": name, "revoked": list.count, "next_update": next }))?;
        return Ok(Exit::Done);
    }
    writeln!(out, "{name}  certificates revoked: {}; a newer one by {next}", list.count)?;
    writeln!(out, "Each server: tls.crl_file = {:?}, then systemctl reload holdfastd", absolute(&args.out))?;
    Ok(Exit::Done)
}

/// Loads the signing CA, and returns it with the path of its certificate.
fn signer(signer: &Signer, dir: &Path) -> Result<(Authority, PathBuf), Failure> {
    let ca = signer.ca.clone().unwrap_or_else(|| below(dir, "ca.pem"));
    let ca_key = signer.ca_key.clone().unwrap_or_else(|| ca.with_file_name("ca-key.pem"));
    let with_hint = |failure| match failure {
        Failure::Usage(text) if !is_there(&ca) => {
            Failure::Usage(format!("{text}; make a CA with \"holdfast tls ca\", or name it with --ca"))
        }
        failure => failure,
    };
    let authority = Authority::read(&read(&ca).map_err(with_hint)?, &read(&ca_key)?);
    let authority = authority.map_err(|error| match error {
        AuthorityError::Certificate(why) => Failure::in_file(&ca, why),
        AuthorityError::Key(why) => Failure::in_file(&ca_key, why),
        AuthorityError::CertificateFile(error) => Failure::Usage(error.in_file(&ca)),
        AuthorityError::KeyFile(error) => Failure::Usage(error.in_file(&ca_key)),
    })?;
    Ok((authority, ca))
}

/// The two files of one certificate.
struct Files {
    cert_file: PathBuf,
    key_file: PathBuf,
}

impl Files {
    /// Derives both paths from `dir` and `stem`.
    ///
    /// # Errors
    /// Fails if a file exists and `replaces` is false, or if `stem` is not a plain file name.
    fn new(dir: &Path, stem: &str, replaces: bool) -> Result<Files, Failure> {
        if stem.is_empty() || stem.starts_with('.') || stem.contains('/') {
            return Err(Failure::Usage(format!("--name {stem:?} is not a name for files; --dir says where they are")));
        }
        let files =
            Files { cert_file: below(dir, &format!("{stem}.pem")), key_file: below(dir, &format!("{stem}-key.pem")) };
        for file in [&files.cert_file, &files.key_file] {
            if !replaces && is_there(file) {
                return Err(Failure::in_file(file, "exists already and was not changed; see --force"));
            }
        }
        Ok(files)
    }

    fn cert(&self) -> String {
        self.cert_file.display().to_string()
    }

    fn key(&self) -> String {
        self.key_file.display().to_string()
    }

    /// Writes both files, and renames neither until both are written, so that a failure rarely leaves only one.
    fn write(&self, made: &Issued) -> Result<(), Failure> {
        let mut key = PrivateFile::create(&self.key_file)?;
        let mut cert = PrivateFile::create_readable(&self.cert_file)?;
        key.write_all(made.key.as_bytes())?;
        cert.write_all(made.certificate.as_bytes())?;
        key.keep()?;
        cert.keep()
    }

    fn json(&self, made: &Issued) -> serde_json::Value {
        json!({ "cert_file": self.cert(), "key_file": self.key(), "names": made.names, "until": until(made) })
    }

    fn print_json(&self, out: &mut dyn Write, made: &Issued) -> Result<Exit, Failure> {
        output::json(out, &self.json(made))?;
        Ok(Exit::Done)
    }
}

fn until(made: &Issued) -> String {
    format_rfc3339(made.ends, 0)
}

/// Joins `dir` and `name`, omitting a leading `./`.
fn below(dir: &Path, name: &str) -> PathBuf {
    if dir == Path::new(".") { PathBuf::from(name) } else { dir.join(name) }
}

/// Returns whether the path exists, even as a dangling symbolic link.
fn is_there(file: &Path) -> bool {
    fs::symlink_metadata(file).is_ok()
}

fn read(file: &Path) -> Result<Vec<u8>, Failure> {
    tls::load::read_bytes(file).map_err(|error| Failure::Usage(error.in_file(file)))
}

/// Returns the absolute path, or `file` unchanged if that fails.
fn absolute(file: &Path) -> PathBuf {
    std::path::absolute(file).unwrap_or_else(|_| file.to_owned())
}

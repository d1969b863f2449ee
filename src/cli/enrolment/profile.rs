//! The file of a profile, and `holdfast profile`.
//!
//! A profile is an enrolment with an ACL token, as one JSON file with mode 0600.

mod addresses;
mod end;
mod source;

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::base::suggest::shell_path;
use crate::base::time::{format_duration, format_rfc3339};
use crate::cli::args::ProfileCommand;
use crate::cli::private_file::PrivateFile;
use crate::cli::{Context, Exit, Failure, output};
use crate::console::log_line;
use crate::edge::enrolment::call::EnrolmentClient;
use crate::edge::enrolment::store::{Credentials, Record, parse, read_text};
use crate::edge::storage::files::make_private_folder;
use crate::edge::sys::{clock, entropy};
use crate::state::enrolment::ADMINISTRATOR_PREFIX;
use crate::wire::certificate::{new_key, sponsorship};
use crate::wire::enrolment::EnrolRequest;
use crate::wire::entry::enrolment::EnrolledRole;
use crate::wire::msgpack::Bytes;

use self::end::End;
pub(super) use self::source::Source;
pub(in crate::cli) use self::source::{check_is_file, is_content, withhold};
use super::machine::Machine;
use super::machine_profile::renewal;
use super::{admin, explained, policies, profile_use, whole_seconds};

/// Environment variable that names the profile's file, or has its content.
pub(in crate::cli) const VARIABLE: &str = "HOLDFAST_PROFILE";
const FILE: &str = "profile.json";

/// The contents of a profile's file.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Profile {
    #[serde(flatten)]
    pub(super) credentials: Credentials,
    /// The secret of the ACL token.
    pub(super) token: String,
    /// The enrolment of the server on which the profile was made, whose list of servers is always current.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) enrolment_dir: Option<PathBuf>,
    /// Those of the addresses that came from the cluster. Empty in a profile that version 0.1.1 has written.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    advertised: Vec<String>,
    /// Time at which the profile ends, in seconds since the Unix epoch; 0 for never. `None` if the file does not say,
    /// as after version 0.1.2 has written it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ends: Option<i64>,
}

/// Returns the file that commands read, unless the environment has the profile's content.
pub(super) fn file() -> Option<PathBuf> {
    Source::find()?.file().map(PathBuf::from)
}

pub(super) fn is_default(path: &Path) -> bool {
    file().as_deref() == Some(path)
}

/// Returns the file for the administrator's profile of a server. One in `--dir` does not displace another cluster's.
pub(super) fn file_for(machine: &Machine, dir: Option<&Path>) -> Result<PathBuf, Failure> {
    let is_free =
        |path: &PathBuf| Profile::read(path).is_ok_and(|profile| profile.is_none_or(|profile| profile.is_of(machine)));
    let beside = dir.map(|_| machine.config_file.with_file_name(FILE));
    let usual = file().filter(|path| beside.as_ref().is_none_or(|beside| !beside.exists() && is_free(path)));
    usual
        .or(beside)
        .ok_or_else(|| Failure::Usage(format!("there is no home directory for the profile; set {VARIABLE}")))
}

/// Returns the name of the administrator's profile on a server.
pub(super) fn administrator(server: &str) -> String {
    format!("{ADMINISTRATOR_PREFIX}{server}")
}

impl Profile {
    /// Creates a profile whose addresses are the advertised ones.
    pub(super) fn new(credentials: Credentials, token: String, enrolment_dir: Option<PathBuf>) -> Profile {
        let mut advertised = credentials.record.servers.clone();
        advertised.sort();
        Profile { credentials, token, enrolment_dir, advertised, ends: None }
    }

    /// Reads a profile; `None` if the file does not exist.
    pub(super) fn read(path: &Path) -> Result<Option<Profile>, Failure> {
        let check = |profile: Profile| profile.credentials.record.check_format(path).map(|()| profile);
        read_text(path)
            .and_then(|text| text.map(|text| parse(path, &text).and_then(check)).transpose())
            .map_err(Failure::Usage)
    }

    /// Whether the profile was made on this server.
    pub(super) fn is_of(&self, machine: &Machine) -> bool {
        self.enrolment_dir.as_ref() == Some(&machine.enrolment_dir)
    }

    pub(super) fn to_text(&self) -> Result<String, Failure> {
        serde_json::to_string_pretty(self).map(|text| text + "\n").map_err(|error| Failure::Other(error.to_string()))
    }

    pub(super) fn write(&self, file: PrivateFile) -> Result<(), Failure> {
        file.write_and_keep(self.to_text()?.as_bytes())
    }

    /// Stores a new profile. One that is there already is kept under another name.
    pub(super) fn replace(&self, path: &Path) -> Result<(), Failure> {
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty() && !folder.exists());
        folder.map_or(Ok(()), make_private_folder).map_err(|error| Failure::in_file(path, error))?;
        if path.exists() {
            let old = (1..)
                .map(|nth| path.with_extension(format!("json.{nth}")))
                .find(|old| !old.exists())
                .unwrap_or_default();
            fs::rename(path, &old).map_err(|error| Failure::in_file(path, error))?;
            log_line(&format!("the former profile is now {}", shell_path(&old)));
        }
        self.write(PrivateFile::create(path)?)
    }

    /// Enrols a new key with the cluster of `like`. `authorize` completes the request, given the key's ID.
    fn enrol(
        name: &str,
        like: &Credentials,
        authorize: impl FnOnce(&str) -> Result<EnrolRequest, String>,
    ) -> Result<Profile, Failure> {
        let record = Record::new(EnrolledRole::Profile, name, &like.record.region, &like.record.servers);
        let mut credentials = Credentials { record, key: new_key().map_err(Failure::Other)?, ..Credentials::default() };
        let token = entropy::secret_uuid().map_err(Failure::Other)?;
        let request = credentials.id().and_then(|id| authorize(&id)).map_err(Failure::Other)?;
        let client = EnrolmentClient::trusting(like, &like.record.servers).map_err(Failure::Other)?;
        let ends =
            if request.ttl_secs == 0 { 0 } else { clock::wall().unix_seconds().saturating_add(request.ttl_secs) };
        let enrolled = client.enrol(&mut credentials, EnrolRequest { token_secret: token.clone(), ..request });
        enrolled.map_err(|error| explained(&error, "use a server that is a member of the cluster"))?;
        Ok(Profile { ends: Some(ends), ..Profile::new(credentials, token, None) })
    }
}

/// Returns the failure of a command that needs a server's key on a machine that has none.
pub(super) fn no_server() -> Failure {
    let text = "this machine is no server that \"holdfast init\" or \"holdfast join\" has set up; one that was set up \
                with --dir needs it here too";
    Failure::Other(text.to_owned())
}

/// Makes an administrator's profile with the key of a server, and stores it in `path`.
pub(super) fn make_administrator(machine: &Machine, path: &Path) -> Result<Profile, Failure> {
    let server = machine.credentials()?.ok_or_else(no_server)?;
    let authorize = |id: &str| {
        Ok(EnrolRequest {
            sponsorship: Bytes(sponsorship(&server.key, id)?),
            is_management: true,
            ..EnrolRequest::default()
        })
    };
    let mut profile = Profile::enrol(&administrator(&server.record.name), &server, authorize)?;
    profile.enrolment_dir = Some(machine.enrolment_dir.clone());
    profile.replace(path).map(|()| profile)
}

/// Enrols a profile for somebody else, with the addresses in `fixed` if there are any.
fn create(context: &Context, name: &str, request: EnrolRequest, fixed: &[String]) -> Result<Profile, Failure> {
    let cluster = admin::read_authority(context)?;
    // The caller may reach the servers only through a tunnel. Without a profile, its address may be a relay's.
    let own = context.settings.addresses().into_iter().map(str::to_owned);
    let mut servers: Vec<String> = own.collect();
    let at = if context.has_profile { servers.len() } else { 0 };
    let others: Vec<String> = cluster.servers.into_iter().filter(|address| !servers.contains(address)).collect();
    servers.splice(at..at, others);
    let record = Record::new(EnrolledRole::Profile, name, &context.region, &servers);
    let like = Credentials { record, authorities: cluster.authorities, ..Credentials::default() };
    let mut profile = Profile::enrol(name, &like, |_| Ok(request))?;
    if !fixed.is_empty() {
        let record = &mut profile.credentials.record;
        (record.servers, record.has_fixed_servers, profile.advertised) = (fixed.to_vec(), true, Vec::new());
    } else if let Some(tunnel) =
        servers.first().filter(|first| context.has_profile && !profile.servers().contains(first))
    {
        profile.credentials.record.servers.push(tunnel.clone());
    }
    Ok(profile)
}

/// Runs a `profile` subcommand.
///
/// # Errors
/// A call fails, or a file cannot be read or written.
pub(in crate::cli) fn run(context: &Context, out: &mut dyn Write, command: &ProfileCommand) -> Result<Exit, Failure> {
    let (source, profile) = match command {
        ProfileCommand::Admin { dir } => {
            let machine = Machine::find(true, dir.as_deref())?;
            let path = file_for(&machine, dir.as_deref())?;
            (Source::File(path.clone()), make_administrator(&machine, &path)?)
        }
        ProfileCommand::Create {
            prefixes,
            namespace,
            policy,
            admin,
            read_only,
            ttl,
            out: path,
            name,
            fixed_address,
        } => {
            if ttl.is_some_and(|ttl| ttl.as_secs() == 0) {
                return Err(Failure::Usage("--ttl must be at least 1s".to_owned()));
            }
            if path.is_file() {
                return Err(Failure::in_file(path, "the file exists already; remove it, or choose another --out"));
            }
            let mut wanted = policies::of_prefixes(prefixes, namespace.as_deref())?;
            if *read_only && !wanted.is_empty() {
                wanted.push(policies::lookups(namespace.as_deref()));
            }
            wanted.extend(read_only.then(policies::read_only));
            let file = PrivateFile::create(path)?;
            let request = EnrolRequest {
                policies: policies::store(context, policy, wanted)?,
                ttl_secs: ttl.map_or(0, whole_seconds),
                is_management: *admin,
                write: context.write(),
                ..EnrolRequest::default()
            };
            let profile = create(context, name, request, fixed_address)?;
            profile.write(file)?;
            if let Some(ttl) = ttl {
                log_line(&format!("the profile ends in {}, whatever its certificate says", format_duration(*ttl)));
            }
            (Source::File(path.clone()), profile)
        }
        ProfileCommand::Show { token } => {
            let source = profile_use::own_or_machine()?;
            let profile = source.read()?.ok_or_else(profile_use::missing)?;
            if *token {
                return context.print(out, &json!({ "token": profile.token }), &output::clean(&profile.token));
            }
            (source, profile)
        }
        ProfileCommand::SetServers { servers } => {
            let source = profile_use::own_or_machine()?;
            let profile = profile_use::open(&source, context)?.set_servers(servers)?;
            (source, profile)
        }
        ProfileCommand::Renew => {
            let source = profile_use::own_or_machine()?;
            (source.clone(), renewal::renew(context, &source)?)
        }
    };
    let is_new = matches!(command, ProfileCommand::Admin { .. } | ProfileCommand::Create { .. });
    if is_new && source.file().is_some_and(|path| !is_default(path)) {
        log_line(&format!("to use this profile, name it in {VARIABLE}, or move it to ~/.config/holdfast/{FILE}"));
    }
    let (record, id) = (&profile.credentials.record, profile.credentials.id().map_err(|why| source.fault(why))?);
    let expires = format_rfc3339(profile.credentials.validity().ends, 0);
    let end = End::of(&profile, context);
    let value = json!({
        "file": source.file().map(Path::to_string_lossy), "id": id, "name": record.name, "region": record.region,
        "servers": record.servers, "fixed": record.has_fixed_servers, "expires": expires,
        "ends": end.date(), "end_known": !matches!(end, End::Unknown(_)),
    });
    let file = source.file().map_or_else(|| format!("none; {VARIABLE} has the content"), shell_path);
    let servers = record.servers.join(" ") + if record.has_fixed_servers { " (fixed)" } else { "" };
    let pairs = [("File", file), ("ID", id), ("Name", record.name.clone()), ("Region", record.region.clone())];
    let pairs =
        pairs.into_iter().chain([("Servers", servers), ("Profile ends", end.text()), ("Certificate expires", expires)]);
    context.print_pairs(out, &value, &pairs.map(|(name, text)| (name, output::clean(&text))).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_read() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/enrolment/profile.json");
        let Profile { credentials, token, enrolment_dir, .. } = Profile::read(&path).unwrap().unwrap();
        let texts = [credentials.authorities, credentials.chain, credentials.key, token, credentials.record.name];
        assert_eq!(texts, ["CA", "CERTIFICATE", "KEY", "TOKEN", "admin@hf1"]);
        assert_eq!((credentials.record.generation, enrolment_dir), (3, Some("/var/lib/holdfast-enrolment".into())));
    }
}

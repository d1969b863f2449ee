//! Checks that this machine's agent can use Consul's files. Changes nothing.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::base::suggest::{shell_path, shell_word};
use crate::cli::enrolment::agent_settings::{AgentSettings, LENT_KEYS, Lent};
use crate::cli::enrolment::config_file::datacenter_setting;
use crate::cli::{Failure, output};
use crate::config::consul::ConsulTls;
use crate::config::{Config, Overrides};
use crate::edge::consul::settings::quoted;
use crate::edge::node::services_dir;
use crate::edge::sys::as_user::as_user;
use crate::edge::sys::service_user::{self, GROUPS, USERS};
use crate::edge::tls::load;

use super::{Machine, Plan};

/// The settings of a unit that hide directories, each with those directories (`systemd.exec(5)`).
const HIDDEN: [(&str, &[&str]); 2] =
    [("ProtectHome", &["/home", "/root", "/run/user"]), ("PrivateTmp", &["/tmp", "/var/tmp"])];

/// Whether an agent reads this entry of `node.services_dir`.
fn is_read(path: &Path) -> bool {
    (services_dir::is_consuls(path) || path.extension().is_some_and(|ending| ending == "toml")) && !path.is_dir()
}

/// Returns the first directory on the way to `path` that the caller may not enter, or else `path`.
fn obstacle(path: &Path, resolved: &Path) -> PathBuf {
    let is_closed = |dir: &&Path| fs::metadata(dir.join(".")).is_err_and(|it| it.kind() == ErrorKind::PermissionDenied);
    let closed = [path, resolved].into_iter().find_map(|path| path.ancestors().skip(1).filter(is_closed).last());
    closed.unwrap_or(resolved).to_owned()
}

impl Machine {
    /// Runs `work` with the user and all the groups that the agent will have.
    pub(super) fn as_agent<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T, Failure> {
        let user = self.user.and_then(|(uid, _)| service_user::by_name(&uid.to_string()));
        let mut groups = user.map(|user| user.gids).unwrap_or_default();
        let of_unit = self.unit.map(|unit| unit.setting("SupplementaryGroups")).unwrap_or_default();
        let id_of = |name: &str| service_user::id_of(GROUPS, name).or(name.parse().ok());
        groups.extend(of_unit.split_whitespace().filter_map(id_of));
        as_user(self.user, &groups, || Ok(work())).map_err(Failure::Other)
    }

    /// Returns the entries of a directory, if the agent will be able to read all that it needs of them.
    pub(in crate::cli::enrolment) fn list_for_agent(&self, dir: &Path) -> Result<Vec<PathBuf>, Failure> {
        let paths = services_dir::list(dir).map_err(|error| self.unreadable(dir, dir, &error))?;
        let needed = [dir].into_iter().chain(paths.iter().map(PathBuf::as_path).filter(|path| is_read(path)));
        self.check_readable(needed).map(|()| paths.clone())
    }

    /// Checks that the agent will be able to serve HTTPS with these files.
    pub(in crate::cli::enrolment) fn check_certificate(&self, tls: &ConsulTls) -> Result<(), Failure> {
        self.check_readable(tls.files().map(|(_, file)| file))?;
        self.as_agent(|| load::of_consul(tls))?.map(drop).map_err(|faults| {
            Failure::Other(output::clean(&faults.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")))
        })
    }

    /// Checks that neither its user nor its sandbox keeps the agent from reading these files and directories.
    fn check_readable<'a>(&self, needed: impl Iterator<Item = &'a Path>) -> Result<(), Failure> {
        let resolve = |path| fs::canonicalize(path).map_err(|error| self.unreadable(path, path, &error));
        let needed = needed.map(|path| Ok((path, resolve(path)?))).collect::<Result<Vec<_>, Failure>>()?;
        if let Some(unit) = self.unit {
            for (setting, hidden) in HIDDEN.into_iter().filter(|(setting, _)| unit.setting(setting) == "yes") {
                let mut all = needed.iter().flat_map(|(path, resolved)| [*path, resolved.as_path()]);
                if let Some(path) = all.find(|path| hidden.iter().any(|top| path.starts_with(top))) {
                    return Err(Failure::Other(output::clean(&format!(
                        "{setting}=yes in {} hides {} from the agent; move it, for example to /etc/consul.d",
                        unit.name,
                        shell_path(path)
                    ))));
                }
            }
        }
        let refused = self.as_agent(|| {
            needed.iter().find_map(|(path, resolved)| {
                // Opening a pipe would block.
                let opened = fs::metadata(path).and_then(|meta| match meta.is_file() || meta.is_dir() {
                    true => File::open(path).map(drop),
                    false => Ok(()),
                });
                opened.err().map(|error| (*path, obstacle(path, resolved), error))
            })
        })?;
        refused.map_or(Ok(()), |(path, obstacle, error)| Err(self.unreadable(path, &obstacle, &error)))
    }

    /// Returns the failure to read `path`, with the remedy for the file or the directory that is in the way.
    fn unreadable(&self, path: &Path, obstacle: &Path, error: &io::Error) -> Failure {
        if error.kind() != ErrorKind::PermissionDenied {
            return Failure::Usage(output::clean(&format!("{}: {error}", shell_path(path))));
        }
        let uid = self.user.map_or_else(|| rustix::process::geteuid().as_raw(), |(uid, _)| uid);
        let user = shell_word(&service_user::named(USERS, uid));
        // A group outlasts the tools that replace the files, and an ACL does not.
        let group = fs::metadata(obstacle).ok().filter(|meta| {
            let needed = if meta.is_dir() { 0o050 } else { 0o040 };
            meta.gid() != 0 && meta.mode() & needed == needed
        });
        let remedy = match group {
            Some(meta) => format!("usermod -aG {} {user}", shell_word(&service_user::named(GROUPS, meta.gid()))),
            None => format!("setfacl -m u:{user}:rX {}", shell_path(obstacle)),
        };
        Failure::Other(output::clean(&format!(
            "the user {user}, who runs the agent, may not read {}; run \"{remedy}\", and join again",
            shell_path(path)
        )))
    }

    /// Whether the configuration is to be written with other settings, which need a restart.
    pub(in crate::cli::enrolment) fn has_other_settings(&self, plan: &Plan) -> bool {
        let differs = |old: &Config| {
            old.datacenter != plan.datacenter || (!self.is_server && AgentSettings::of(old) != plan.agent)
        };
        !self.is_edited && self.config.as_ref().is_some_and(differs)
    }

    pub(in crate::cli::enrolment) fn is_edited(&self) -> bool {
        self.is_edited
    }

    /// Refuses an edited configuration that lacks a setting of the plan.
    pub(in crate::cli::enrolment) fn check_edited(&self, plan: &Plan) -> Result<(), Failure> {
        let Some(old) = self.config.as_ref().filter(|_| self.is_edited) else { return Ok(()) };
        let (wanted, present) = (&plan.agent, AgentSettings::of(old));
        // An editor may have allowed more than Consul's files do.
        let allows_commands = wanted.allows_commands || present.allows_commands;
        let mut missing =
            Vec::from_iter((old.datacenter != plan.datacenter).then(|| datacenter_setting(&plan.datacenter)));
        missing.extend(AgentSettings { allows_commands, ..wanted.clone() }.missing_in(&present));
        if let Some(dir) = wanted.services_dir.as_ref().filter(|_| wanted.services_dir != present.services_dir) {
            missing.push(format!("node.services_dir = {}", quoted(&dir.to_string_lossy())));
        }
        for (key, (wanted, present)) in LENT_KEYS.into_iter().zip(wanted.lent.iter().zip(&present.lent)) {
            match wanted {
                Lent::File(file) if wanted != present => missing.push(format!(
                    "{key} = {} (join again before the restart, which writes that file)",
                    quoted(&file.to_string_lossy())
                )),
                Lent::Anonymous if wanted != present => missing.push(format!("no {key}")),
                _ => {}
            }
        }
        let lists = [
            ("consul", &wanted.consul, &old.listen_consul),
            ("consul_https", &wanted.https, &old.listen_consul_https),
            ("dns", &wanted.dns, &old.listen_dns),
        ];
        for (key, wanted, present) in lists {
            // The editor chooses the addresses, and may have listed some in place of a wildcard.
            let absent = wanted.iter().filter(|address| present.iter().all(|it| it.port() != address.port()));
            missing.extend(absent.map(|address| format!("\"{address}\" in listen.{key}")));
        }
        if missing.is_empty() {
            return Ok(());
        }
        Err(Failure::Other(output::clean(&format!(
            "{} has been edited, and is never overwritten; write this there, and restart the agent: {}",
            shell_path(&self.config_file),
            missing.join(", ")
        ))))
    }

    /// Refuses to withdraw the services of the default directory, which the agent stops reading for `dir`.
    pub(in crate::cli::enrolment) fn check_default_services(&self, dir: &Path) -> Result<(), Failure> {
        let default = self.services_dir();
        if self.config.as_ref().is_some_and(|old| old.node.services_dir.as_ref() != Some(&default)) {
            return Ok(());
        }
        let is_left = |path: &PathBuf| is_read(path) && !path.file_name().is_some_and(|name| dir.join(name).exists());
        let paths = services_dir::list(&default).unwrap_or_default();
        let left: Vec<String> = paths.into_iter().filter(is_left).map(|path| shell_path(&path)).collect();
        if left.is_empty() {
            return Ok(());
        }
        Err(Failure::Other(output::clean(&format!(
            "an agent reads one directory, so it would no longer publish the services in {}; run \"cp -p {} {}\", \
             where Consul ignores TOML, or remove them",
            shell_path(&default),
            left.join(" "),
            shell_path(dir)
        ))))
    }

    /// Reads the services as the agent will. Returns its warnings about them.
    pub(in crate::cli::enrolment) fn check_services(&self, plan: &Plan, region: &str) -> Result<Vec<String>, Failure> {
        let failed = |errors: Vec<String>| Failure::Other(output::clean(&errors.join("; ")));
        let mut config = match self.config.clone().filter(|_| self.is_edited) {
            Some(edited) => edited,
            None => {
                let text = self.config_text(plan, region, &["server.invalid:4647".to_owned()]);
                Config::parse("the new configuration", &text, &Overrides::default(), &plan.name)
                    .map_err(|errors| failed(errors.iter().map(ToString::to_string).collect()))?
            }
        };
        self.as_agent(|| services_dir::read(&mut config.node, &plan.name))?.map_err(failed)?;
        let mut warnings = config.node.warnings();
        if !config.node.allows_commands && config.node.commands().next().is_some() && !self.is_edited {
            warnings.push(
                "to allow commands, write enable_local_script_checks = true in Consul's files, and join again"
                    .to_owned(),
            );
        }
        Ok(warnings)
    }
}

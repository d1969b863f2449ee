//! `holdfast profile renew`, with which `holdfast-access.service` keeps the machine profile as current as the agent.

use crate::cli::enrolment::profile::{Profile, Source};
use crate::cli::enrolment::profile_use;
use crate::cli::private_file::version;
use crate::cli::{Context, Failure};
use crate::edge::enrolment::store::RECORD;

use super::Binding;

/// Maximum number of renewals in one run.
const ROUNDS_MAX: usize = 4;

/// Renews the profile in `source`, and returns it as it is stored afterwards.
///
/// # Errors
/// [`Failure::Lost`] if another attempt may succeed. Otherwise the profile is revoked, or is not the caller's file.
pub(in crate::cli::enrolment) fn renew(context: &Context, source: &Source) -> Result<Profile, Failure> {
    let record = source.file().and_then(Binding::of_profile).map(|binding| binding.enrolment_dir.join(RECORD));
    let of_agent = || record.as_deref().and_then(version);
    // systemd does not watch the agent's record while this command runs.
    for _ in 0..ROUNDS_MAX {
        let before = of_agent();
        let profile = profile_use::open(source, context)?.renew_and_store()?;
        if of_agent() == before {
            return Ok(profile);
        }
    }
    Err(Failure::Lost("the agent's enrolment keeps changing; try again".to_owned()))
}

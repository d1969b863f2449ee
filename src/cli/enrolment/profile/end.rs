//! The time at which a profile ends, whatever its certificate says.

use std::time::Duration;

use crate::base::time::format_rfc3339;
use crate::cli::Context;
use crate::client::{Client, Settings};
use crate::edge::sys::clock;
use crate::wire::body::node::go_time_unix_nanos;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::class::client::display_text;
use crate::wire::methods::{self};

use super::{Profile, profile_use};

/// Time limit for the question about a profile whose file does not have its end.
const CALL_TIME_MAX: Duration = Duration::from_secs(2);

/// The end of a profile.
pub(super) enum End {
    Never,
    /// Seconds since the Unix epoch.
    At(i64),
    /// The reason why the servers have not told it.
    Unknown(String),
}

impl End {
    /// Returns the end that the file has, or else that of the profile's token. Changes no file.
    pub(super) fn of(profile: &Profile, context: &Context) -> End {
        match profile.ends {
            Some(0) => End::Never,
            Some(at) => End::At(at),
            // Only `profile create` sets an end, and its profiles belong to no server.
            None if profile.enrolment_dir.is_some() => End::Never,
            None => ask(profile, context).unwrap_or_else(End::Unknown),
        }
    }

    pub(super) fn date(&self) -> Option<String> {
        if let End::At(at) = self { Some(format_rfc3339(*at, 0)) } else { None }
    }

    pub(super) fn text(&self) -> String {
        match self {
            End::Never => "never, unless it is revoked".to_owned(),
            End::At(at) if *at <= clock::wall().unix_seconds() => format_rfc3339(*at, 0) + " (it has ended)",
            End::At(at) => format_rfc3339(*at, 0),
            End::Unknown(why) => format!("unknown, because the servers did not say: {why}"),
        }
    }
}

fn ask(profile: &Profile, context: &Context) -> Result<End, String> {
    let tls = Some(profile_use::tls_settings(&profile.credentials).map_err(|why| why.to_string())?);
    let (address, timeout) = (profile.servers().join(","), context.settings.timeout.min(CALL_TIME_MAX));
    let client = Client::new(Settings { address, tls, timeout, ..context.settings.clone() });
    let (region, auth_token) = (profile.credentials.record.region.clone(), profile.token.clone());
    let request = GenericRequest { query: QueryOptions { region, auth_token, ..context.query() } };
    let reply =
        client.invoke(methods::AclWhoAmI, &request).map_err(|error| display_text(&error.to_string()).to_owned())?;
    let token = reply.identity.and_then(|identity| identity.acl_token).ok_or("the reply has no token")?;
    let nanos = token.expiration_time.and_then(|time| go_time_unix_nanos(&time.0));
    Ok(nanos.map_or(End::Never, |nanos| End::At(nanos / 1_000_000_000)))
}

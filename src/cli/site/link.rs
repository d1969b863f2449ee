//! `holdfast site invite` and `site link`. The invitation's private key never reaches the inviting site's servers.

use std::io::Write;
use std::time::Duration;

use serde_json::json;

use crate::base::secret::INVITATION_PREFIX;
use crate::base::suggest::shell_word;
use crate::cli::enrolment::wait_within;
use crate::cli::progress::Progress;
use crate::cli::{Context, Exit, Failure, input, output};
use crate::console::log_line;
use crate::edge::sys::entropy;
use crate::wire::body::site::token::{Invitation, Seed};
use crate::wire::body::site::{SiteInviteRequest, SiteLinkRequest, SiteListResponse, SiteStub, status};
use crate::wire::methods::{self};

use super::{grant, is_link, is_up, read_fresh, to_json, unlink};

/// Time for which `site link` waits until the link is up.
const LINK_WAIT: Duration = Duration::from_secs(20);

/// Makes an invitation, and prints it.
pub(super) fn invite(context: &Context, out: &mut dyn Write) -> Result<Exit, Failure> {
    let seed = Seed(entropy::bytes().map_err(Failure::Other)?);
    context.client().invoke(methods::SiteInvite, &SiteInviteRequest { key: seed.key(), write: context.write() })?;
    // The first invitation gives the site its key.
    let SiteListResponse { name, key, servers, .. } = read_fresh(context)?;
    let invitation = Invitation { name, servers, key, seed };
    let text = invitation.to_text();
    let exit = context.print(out, &json!({ "name": invitation.name, "token": text }), &text)?;
    if !context.json {
        log_line(&output::clean(&format!(
            "give this invitation to \"holdfast site link\" at the other site, whose servers must reach {}; it works \
             once, for an hour",
            invitation.servers.join(", ")
        )));
    }
    Ok(exit)
}

/// How far the servers have come with an invitation.
#[derive(Debug, PartialEq)]
enum Stage {
    /// The other site has not accepted it yet, for this reason if one is known.
    Joining(String),
    Refused(String),
    /// The link exists, and may not be up yet.
    Linked(SiteStub),
    /// The servers have stopped using it, and have no link.
    Dropped,
}

impl Stage {
    /// Finds the stage in the list of links. An earlier link to the site says nothing while the invitation is in use.
    fn of(name: &str, rows: Vec<SiteStub>) -> Stage {
        match rows.into_iter().filter(|row| row.name.eq_ignore_ascii_case(name)).min_by_key(is_link) {
            Some(row) => match row.status.as_str() {
                status::JOINING => Stage::Joining(row.fault),
                status::REFUSED => Stage::Refused(row.fault),
                _ => Stage::Linked(row),
            },
            None => Stage::Dropped,
        }
    }

    fn is_final(&self) -> bool {
        match self {
            Stage::Joining(_) => false,
            Stage::Linked(link) => is_up(link),
            Stage::Refused(_) | Stage::Dropped => true,
        }
    }
}

/// Has the servers use an invitation, and waits until the link is up.
pub(super) fn accept(context: &Context, out: &mut dyn Write, argument: &str) -> Result<Exit, Failure> {
    let (text, _) = input::token(argument, "an invitation", INVITATION_PREFIX)?;
    let invitation = Invitation::parse(&text).map_err(|why| Failure::Usage(why.to_owned()))?;
    let request = SiteLinkRequest { invitation: invitation.to_text(), resumes: false, write: context.write() };
    context.client().invoke(methods::SiteLink, &request)?;
    let name = &invitation.name;
    let because = |fault: &str| if fault.is_empty() { String::new() } else { format!(": {fault}") };
    match await_link(context, name)? {
        Stage::Linked(link) if is_up(&link) => {
            let text = format!("Linked the site {}.\n{}", output::clean(&link.name), grant::describe(&link));
            context.print(out, &to_json(&link), &text)
        }
        Stage::Linked(link) => Err(Failure::Lost(output::clean(&format!(
            "the site {name} is linked, but the link is {}{}; see \"holdfast site list\"",
            link.status,
            because(&link.fault)
        )))),
        Stage::Joining(fault) => Err(Failure::Lost(output::clean(&format!(
            "the site {name} is not linked yet{}. The servers keep trying until the invitation expires; \"holdfast \
             site unlink {}\" stops that",
            because(&fault),
            shell_word(name)
        )))),
        Stage::Refused(fault) => {
            // The refusal matters more than a failure to remove its row, which expires by itself.
            let _ = unlink(context, name, true);
            Err(Failure::Other(output::clean(&format!("the site {name} is not linked{}", because(&fault)))))
        }
        Stage::Dropped => Err(Failure::Other(output::clean(&format!(
            "the servers have stopped using the invitation of {name}; get a new one from \"holdfast site invite\" there"
        )))),
    }
}

/// Returns the final stage, or the last one that was seen within [`LINK_WAIT`].
///
/// # Errors
/// The servers refuse the list. One that is lost or elects a leader is asked again.
fn await_link(context: &Context, name: &str) -> Result<Stage, Failure> {
    let _progress = Progress::new(context, "Waiting for the other site");
    let mut stage = Stage::Joining(String::new());
    let ended = wait_within(LINK_WAIT, || match read_fresh(context) {
        Ok(reply) => {
            stage = Stage::of(name, reply.links);
            stage.is_final().then_some(Ok(()))
        }
        Err(error) => error.refusal().is_some().then_some(Err(error)),
    });
    ended.transpose()?;
    Ok(stage)
}

/// Turns on the links that a snapshot has brought.
pub(super) fn resume(context: &Context, out: &mut dyn Write) -> Result<Exit, Failure> {
    let off = read_fresh(context)?.links.into_iter().filter(|row| matches!(row.status.as_str(), status::OFF));
    let names: Vec<String> = off.map(|row| row.name).collect();
    let request = SiteLinkRequest { invitation: String::new(), resumes: true, write: context.write() };
    let index = context.client().invoke(methods::SiteLink, &request)?.meta.index;
    let text = if names.is_empty() {
        "No link was off".to_owned()
    } else {
        format!("These links are on again: {}; see \"holdfast site list\"", output::clean(&names.join(", ")))
    };
    context.print(out, &json!({ "resumed": names, "index": index }), &text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(name: &str, status: &str) -> SiteStub {
        SiteStub { name: name.to_owned(), status: status.to_owned(), fault: status.to_owned(), ..SiteStub::default() }
    }

    #[test]
    fn an_earlier_link_does_not_hide_the_use_of_an_invitation() {
        let (up, down) = (row("DC2", status::UP), row("dc2", status::DOWN));
        for (rows, stage, is_final) in [
            (vec![up.clone(), row("dc2", status::JOINING)], Stage::Joining(status::JOINING.to_owned()), false),
            (vec![up.clone(), row("dc2", status::REFUSED)], Stage::Refused(status::REFUSED.to_owned()), true),
            (vec![down.clone()], Stage::Linked(down), false),
            (vec![row("dc3", status::JOINING), up.clone()], Stage::Linked(up), true),
            (vec![row("dc3", status::UP)], Stage::Dropped, true),
        ] {
            assert_eq!((stage.is_final(), Stage::of("dc2", rows)), (is_final, stage));
        }
    }
}

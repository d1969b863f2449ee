//! `holdfast site grant`: shows and replaces what a linked site may do at this one.

use std::io::Write;

use crate::base::suggest::shell_word;
use crate::cli::args::{GrantAdditions, SiteGrantArgs};
use crate::cli::{Context, Exit, Failure, input, output, policy_file, suggestion};
use crate::state::acl::rules::Rules;
use crate::wire::body::site::{SiteGrantRequest, SiteStub};
use crate::wire::methods::{self};

use super::{is_link, read_fresh, rules, to_json};

/// Replaces the grant if the options say so, and prints it.
pub(super) fn run(context: &Context, out: &mut dyn Write, args: &SiteGrantArgs) -> Result<Exit, Failure> {
    let rules = wanted_rules(args)?;
    let is_replaced = rules.is_some() || args.is_default;
    if is_replaced {
        let request = SiteGrantRequest { name: args.name.clone(), rules, write: context.write() };
        context.client().invoke(methods::SiteGrant, &request)?;
    }
    let links: Vec<SiteStub> = read_fresh(context)?.links.into_iter().filter(is_link).collect();
    let Some(link) = links.iter().find(|link| link.name.eq_ignore_ascii_case(&args.name)) else {
        let hint = suggestion(&args.name, links.iter().map(|link| link.name.as_str()), "holdfast site list");
        return Err(Failure::Other(format!("no linked site has the name {:?}; {hint}", args.name)));
    };
    let head = if is_replaced { "Replaced the whole grant.\n" } else { "" };
    context.print(out, &to_json(link), &format!("{head}{}", describe(link)))
}

/// Returns the policy that the options stand for, if they give one.
fn wanted_rules(args: &SiteGrantArgs) -> Result<Option<String>, Failure> {
    if let Some(file) = &args.rules {
        let text = policy_file::read(file, "\"holdfast site unlink\" ends all access")?;
        Rules::parse(&text).map_err(|why| Failure::in_file(input::name(file), output::clean(&why)))?;
        return Ok(Some(text));
    }
    if args.additions == GrantAdditions::default() {
        return Ok(None);
    }
    let text = rules::with_additions(&args.additions);
    Rules::parse(&text).map_err(|why| Failure::Usage(format!("the options make no valid grant: {why}")))?;
    Ok(Some(text))
}

/// Says what a linked site may do here.
pub(super) fn describe(link: &SiteStub) -> String {
    let name = output::clean(&link.name);
    if link.grant.is_empty() {
        return format!("{name} may do everything with the catalog, keys and variables here.");
    }
    if link.is_default_grant {
        return format!(
            "{name} has the default grant: it may read services and nodes here.\nFor keys, variables and writes, add \
             options to \"holdfast site grant {}\".",
            shell_word(&name)
        );
    }
    // A policy may be indented with tabs, which would be escaped.
    let lines: Vec<String> = link.grant.lines().map(|line| output::clean(&line.replace('\t', "  "))).collect();
    format!("{name} may do this here:\n\n{}", lines.join("\n"))
}

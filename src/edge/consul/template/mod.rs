//! Evaluates the templates of go-sockaddr, such as `{{ GetInterfaceIP "eth0" }}`.
//!
//! An action is a pipeline of functions with literal arguments. Go's variables, conditions and loops are not served.
//! The results are those of go-sockaddr 1.0.7.

mod budget;
mod selectors;

use crate::edge::net::interfaces::InterfaceAddress;

pub(super) use self::budget::Budget;
use self::budget::TOO_COSTLY;
use self::selectors::attribute;

/// The functions that stand for a pipeline. `$` is their argument.
const SHORT_FORMS: [(&str, &str); 8] = [
    (
        "GetPrivateInterfaces",
        "GetAllInterfaces | include flags forwardable | include flags up | sort default,type,size | include rfc 6890",
    ),
    (
        "GetPublicInterfaces",
        "GetAllInterfaces | include flags forwardable | include flags up | sort default,type,size | exclude rfc 6890",
    ),
    ("GetPrivateIP", "GetPrivateInterfaces | attr address"),
    ("GetPublicIP", "GetPublicInterfaces | attr address"),
    (
        "GetPrivateIPs",
        "GetAllInterfaces | include flags forwardable | sort type,size | include rfc 6890 | join address \" \"",
    ),
    ("GetPublicIPs", "GetAllInterfaces | sort type,size | exclude rfc 6890 | join address \" \""),
    ("GetInterfaceIP", "GetAllInterfaces | include name $ | include flags forwardable | sort type,size | attr address"),
    ("GetInterfaceIPs", "GetAllInterfaces | include name $ | sort type,size | join address \" \""),
];

/// Maximum size of a text with templates, in bytes.
const TEXT_BYTES_MAX: usize = 4096;
const TOO_LONG: &str = "the template is longer than 4096 bytes";
const UNSERVED: &str = "the template uses a function or a form that holdfast lacks; write the IP addresses instead";

/// The value that passes through a pipeline.
enum Piped {
    Nothing,
    Addresses(Vec<InterfaceAddress>),
    Text(String),
}

/// Returns `text` with the result of each action in its place.
///
/// # Errors
/// The reason, which repeats nothing of the text.
pub(super) fn evaluate(text: &str, all: &[InterfaceAddress], budget: &mut Budget) -> Result<String, &'static str> {
    if text.len() > TEXT_BYTES_MAX && text.contains("{{") {
        return Err(TOO_LONG);
    }
    let (mut result, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once("{{") {
        let (action, after) = after.split_once("}}").ok_or("the template lacks its closing braces")?;
        // A hyphen inside the braces takes away the white space outside.
        let (action, before) = action.strip_prefix("- ").map_or((action, before), |rest| (rest, before.trim_end()));
        let (action, after) = action.strip_suffix(" -").map_or((action, after), |rest| (rest, after.trim_start()));
        let Piped::Text(text) = run(action, "", all, budget)? else { return Err(UNSERVED) };
        result.extend([before, &text]);
        rest = after;
    }
    Ok(result + rest)
}

/// Splits a pipeline into its commands, and these into words.
fn commands(pipeline: &str, argument: &str) -> Result<Vec<Vec<String>>, &'static str> {
    let (mut done, mut words, mut chars) = (Vec::new(), Vec::new(), pipeline.chars().peekable());
    while let Some(first) = chars.next() {
        let mut word = String::new();
        match first {
            '|' => done.push(std::mem::take(&mut words)),
            '"' | '`' => {
                loop {
                    match chars.next().ok_or("the template lacks a closing quote")? {
                        '\\' if first == '"' => match chars.next() {
                            Some(escaped @ ('\\' | '"')) => word.push(escaped),
                            Some('n') => word.push('\n'),
                            Some('t') => word.push('\t'),
                            _ => return Err(UNSERVED),
                        },
                        next if next == first => break,
                        next => word.push(next),
                    }
                }
                words.push(word);
            }
            _ if first.is_whitespace() => {}
            _ => {
                word.push(first);
                word.extend(std::iter::from_fn(|| chars.next_if(|next| !next.is_whitespace() && *next != '|')));
                words.push(if word == "$" { argument.to_owned() } else { word });
            }
        }
    }
    done.push(words);
    Ok(done)
}

fn run(pipeline: &str, argument: &str, all: &[InterfaceAddress], budget: &mut Budget) -> Result<Piped, &'static str> {
    commands(pipeline, argument)?.iter().try_fold(Piped::Nothing, |piped, words| {
        let count = if let Piped::Addresses(list) = &piped { list.len() } else { all.len() };
        budget.visit(count, &words.concat()).ok_or(TOO_COSTLY)?;
        match (piped, &words.iter().map(String::as_str).collect::<Vec<_>>()[..]) {
            (Piped::Nothing, ["GetAllInterfaces" | "."]) => Ok(Piped::Addresses(all.to_vec())),
            (Piped::Nothing, ["GetDefaultInterfaces"]) => {
                Ok(Piped::Addresses(all.iter().filter(|one| one.is_default).cloned().collect()))
            }
            (Piped::Nothing, [name, arguments @ ..]) => {
                let fits = |(known, form): &(&str, &str)| known == name && form.matches('$').count() == arguments.len();
                let (_, form) = SHORT_FORMS.into_iter().find(fits).ok_or(UNSERVED)?;
                run(form, arguments.first().unwrap_or(&""), all, budget)
            }
            (Piped::Addresses(addresses), words) => {
                apply(addresses, words, budget).ok_or(if budget.is_exceeded { TOO_COSTLY } else { UNSERVED })
            }
            _ => Err(UNSERVED),
        }
    })
}

/// Applies one function to a list of addresses.
fn apply(mut list: Vec<InterfaceAddress>, words: &[&str], budget: &mut Budget) -> Option<Piped> {
    match *words {
        [verb @ ("include" | "exclude"), selector, wanted] => {
            list = selectors::select(&list, verb == "include", selector, wanted, budget)?;
        }
        ["sort", keys] => selectors::sort(&mut list, keys, budget)?,
        ["math", operation, value] => {
            list.iter_mut().try_for_each(|one| selectors::calculate(one, operation, value))?
        }
        ["limit", count] => list.truncate(count.parse().ok()?),
        ["offset", count] => {
            let count = count.parse().ok().filter(|count: &isize| count.unsigned_abs() <= list.len())?;
            list.drain(..if count < 0 { list.len() - count.unsigned_abs() } else { count.unsigned_abs() });
        }
        ["unique", name] => match &*name.to_ascii_lowercase() {
            "address" => list.dedup_by_key(|one| (one.address, one.bits)),
            "name" => list.dedup_by(|one, other| one.name == other.name),
            _ => return None,
        },
        ["attr", name] => return list.first().map_or(Some(String::new()), |one| attribute(one, name)).map(Piped::Text),
        ["join", name, between] => {
            let texts = list.iter().map(|one| attribute(one, name)).collect::<Option<Vec<_>>>()?;
            budget.reserve(texts.iter().map(|text| text.len() + between.len()).sum())?;
            return Some(Piped::Text(texts.join(between)));
        }
        _ => return None,
    }
    Some(Piped::Addresses(list))
}

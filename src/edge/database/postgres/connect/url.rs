//! Reads the database URL, in URL or `key=value` form, and derives the options for each of its hosts.
//!
//! libpq and the server repeat the host, port, user and database in their messages, but never the password. A URL in
//! which a part of the password may have slipped into another field is therefore refused before it is used.

use std::net::IpAddr;
use std::time::Duration;

use super::super::libpq::{self, Error, Options};

const UNREADABLE: &str = "the URL of the database cannot be read: write postgres://USER:PASSWORD@HOST:PORT/DATABASE, \
                          and percent-encode special characters in each part, such as / as %2F and @ as %40";

/// One item of the URL's list of hosts. Empty fields select libpq's defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Host {
    /// Host name, IP address or directory of a Unix socket.
    pub(super) name: String,
    /// Value of `hostaddr`, which makes resolving the name unnecessary.
    pub(super) address: String,
    pub(super) port: String,
}

impl Host {
    /// Returns the host's name for messages.
    pub(super) fn label(&self) -> String {
        let name = [self.name.as_str(), &self.address].into_iter().find(|name| !name.is_empty());
        format!(
            "{} port {}",
            name.unwrap_or("the local socket"),
            if self.port.is_empty() { "5432" } else { &self.port }
        )
    }
}

/// A parsed URL.
pub(super) struct Url {
    /// Options that the URL sets.
    given: Options,
    /// Options from the URL, a service file and the environment together.
    effective: Options,
    /// At least one host.
    pub(super) hosts: Vec<Host>,
}

impl Url {
    /// # Errors
    /// The URL is malformed or ambiguous. The message repeats no part of it.
    pub(super) fn parse(text: &str) -> Result<Url, Error> {
        let refuse = |text: &str| Error::Refused { code: "url".to_owned(), text: text.to_owned() };
        let given = libpq::parse(text).filter(|given| !may_expose_password(text, given));
        let given = given.ok_or_else(|| refuse(UNREADABLE))?;
        let mut effective = libpq::effective_options(&conninfo(&given));
        effective.extend(given.clone());
        let hosts = hosts(&effective)
            .ok_or_else(|| refuse("the URL of the database has lists of hosts and ports that differ in length"))?;
        Ok(Url { given, effective, hosts })
    }

    /// Returns `connect_timeout`, unless it is unset or unlimited.
    pub(super) fn connect_timeout(&self) -> Option<Duration> {
        let seconds: u32 = self.effective.get("connect_timeout")?.trim().parse().ok()?;
        (seconds > 0).then(|| Duration::from_secs(seconds.into()))
    }

    /// Returns the connection string for one address of `host`. Unless the URL sets other limits, TCP gives up on a peer
    /// after about `silence_max`.
    pub(super) fn conninfo(&self, host: &Host, address: Option<IpAddr>, silence_max: Duration) -> String {
        let mut options = self.given.clone();
        let defaults = [
            ("fallback_application_name", "holdfastd".to_owned()),
            ("keepalives_idle", silence_max.as_secs().max(2).to_string()),
            ("keepalives_interval", "2".to_owned()),
            ("keepalives_count", "3".to_owned()),
            ("tcp_user_timeout", silence_max.as_millis().to_string()),
        ];
        let unset = defaults.into_iter().filter(|(name, _)| !self.effective.contains_key(*name));
        let required = [
            ("host", host.name.clone()),
            ("hostaddr", address.map_or_else(|| host.address.clone(), |address| address.to_string())),
            ("port", host.port.clone()),
            ("client_encoding", "UTF8".to_owned()),
        ];
        options.extend(unset.chain(required).map(|(name, value)| (name.to_owned(), value)));
        conninfo(&options)
    }
}

fn conninfo(options: &Options) -> String {
    let pair =
        |(name, value): (&String, &String)| format!("{name}='{}'", value.replace('\\', "\\\\").replace('\'', "\\'"));
    options.iter().map(pair).collect::<Vec<_>>().join(" ")
}

/// Pairs the items of `host`, `hostaddr` and `port` as libpq does. Returns `None` if their numbers do not match.
fn hosts(options: &Options) -> Option<Vec<Host>> {
    let list = |name| -> Vec<&str> {
        options.get(name).filter(|list| !list.is_empty()).map_or_else(Vec::new, |list| list.split(',').collect())
    };
    let (names, addresses, mut ports) = (list("host"), list("hostaddr"), list("port"));
    let count = names.len().max(addresses.len()).max(1);
    if ports.len() == 1 {
        ports = ports.repeat(count);
    }
    let item = |list: &[&str], nth: usize| list.get(nth).copied().unwrap_or_default().to_owned();
    let host = |nth| Host { name: item(&names, nth), address: item(&addresses, nth), port: item(&ports, nth) };
    let fits = [&names, &addresses, &ports].iter().all(|list| list.is_empty() || list.len() == count);
    fits.then(|| (0..count).map(host).collect())
}

/// Whether libpq may have parsed a part of the password as another option.
fn may_expose_password(text: &str, given: &Options) -> bool {
    let is_misplaced = |(name, value): (&String, &String)| match name.as_str() {
        "password" | "sslpassword" | "oauth_client_secret" => false,
        // A password without the `@` after it, or with a `/` in it.
        "port" => value.split(',').any(|port| !port.trim().is_empty() && port.trim().parse::<u16>().is_err()),
        // A wrong separator or an empty value before the password.
        _ if value.to_ascii_lowercase().replace(' ', "").contains("password=") => true,
        // The `:` before the password was percent-encoded along with it.
        "user" => value.contains(':'),
        "host" | "hostaddr" | "dbname" => value.contains("://"),
        _ => false,
    };
    let rest = ["postgres://", "postgresql://"].iter().find_map(|scheme| text.strip_prefix(scheme));
    rest.is_some_and(has_stray_at_sign) || given.iter().any(is_misplaced)
}

/// Whether a URL without its scheme has an `@` that may end the password, although libpq takes it for something else.
/// For libpq, the credentials end at the first `@`, unless a `/` comes before it.
fn has_stray_at_sign(url: &str) -> bool {
    let (credentials, rest) = url.split_once('@').filter(|(before, _)| !before.contains('/')).unwrap_or(("", url));
    let location = rest.split_once('?').map_or(rest, |(location, _)| location);
    // In `postgres://HOST?password=a@b`, libpq takes `b` for the host.
    credentials.contains("password=") || location.contains('@')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misplaced_password_is_refused_without_being_repeated() {
        for url in [
            "postgres://u:hun/ter@db/x",
            "postgres://u:4711/ter@db/x",
            "postgres://u:hun@ter@db/x",
            "postgres://u:h@un/ter@db/x",
            "postgres://u:hunter/x",
            "postgres://u%3Ahunter@db/x",
            "postgres://u:hun%zzter@db/x",
            "postgres://db:1?password=hun@ter",
            "postgres://db/x&password=hunter",
            "postgres://db/x?password=hun&ter",
            "host=db password=hun ter",
            "host=db user= password=hunter",
            "host=db;Password=hunter",
            "dbname=postgres://u:hunter@db/x",
        ] {
            let refused = Error::Refused { code: "url".to_owned(), text: UNREADABLE.to_owned() };
            assert_eq!(Url::parse(url).err(), Some(refused), "{url}");
        }
    }

    #[test]
    fn special_characters_in_a_password_reach_libpq() {
        for (url, password) in [
            ("postgres://u:a%2Fb%40c@db/x%40y", "a/b@c"),
            ("postgres://u:a?b:c'd\\e@db/x", "a?b:c'd\\e"),
            ("postgres://db:5432/x?user=u@server&password=a@b/c", "a@b/c"),
            ("host=db password='a b password=c'", "a b password=c"),
        ] {
            let parsed = Url::parse(url).unwrap();
            let options = libpq::parse(&parsed.conninfo(&parsed.hosts[0], None, Duration::ZERO)).unwrap();
            assert_eq!((options["password"].as_str(), options["host"].as_str()), (password, "db"));
        }
    }

    #[test]
    fn each_host_gets_its_port_and_the_timeouts_of_the_url() {
        let url = Url::parse("postgres://a:1,[::1],b:3/x?connect_timeout=7&tcp_user_timeout=99").unwrap();
        let labels: Vec<String> = url.hosts.iter().map(Host::label).collect();
        assert_eq!(labels, ["a port 1", "::1 port 5432", "b port 3"]);
        assert_eq!(url.connect_timeout(), Some(Duration::from_secs(7)));
        let options = libpq::parse(&url.conninfo(&url.hosts[2], None, Duration::from_secs(10))).unwrap();
        let values = ["host", "port", "tcp_user_timeout", "keepalives_idle"].map(|name| options[name].as_str());
        assert_eq!(values, ["b", "3", "99", "10"]);
        assert_eq!(Url::parse("host=a,b port=7").unwrap().hosts[1].label(), "b port 7");
        assert!(Url::parse("host=a,b,c port=1,2").is_err());
    }
}

//! What the script of the two sites has done and seen, and its own model of who may do what.

use std::time::Duration;

use super::operator::Answer;

/// The address of the instance of `web` at each site.
pub const INSTANCES: [&str; 2] = ["10.1.0.1", "10.2.0.1"];

/// A part of the variables, by the rules that name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Area {
    Both,
    OnlyGrant,
    OnlyToken,
}

impl Area {
    pub const ALL: [Area; 3] = [Area::Both, Area::OnlyGrant, Area::OnlyToken];

    /// Returns the path of the area's one variable that is read.
    pub fn fixed(self) -> String {
        format!("fixed/{self:?}")
    }

    /// Returns the prefix of its variables that are written once each.
    pub fn written(self) -> String {
        format!("written/{self:?}/")
    }
}

/// What a grant or a token allows. All read the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Catalog,
    Read,
    Write,
    /// Only a management token has this.
    Everything,
}

#[derive(Clone, Debug)]
pub struct Token {
    pub site: usize,
    pub secret: String,
    pub level: Level,
    pub is_valid: Timeline<bool>,
}

/// The values of a setting, each with the times at which the operator began to set it and knew it to be set.
#[derive(Clone, Debug)]
pub struct Timeline<T>(Vec<(T, Duration, Duration)>);

impl<T: Copy> Timeline<T> {
    pub fn new(value: T) -> Timeline<T> {
        Timeline(vec![(value, Duration::ZERO, Duration::ZERO)])
    }

    pub fn set(&mut self, value: T, begun: Duration, done: Duration) {
        self.0.push((value, begun, done));
    }

    /// Returns the values that may have been in force at some time of an interval.
    pub fn during(&self, from: Duration, until: Duration) -> impl Iterator<Item = T> {
        let ends = self.0.iter().skip(1).map(|(_, _, done)| *done).chain([Duration::MAX]);
        self.0.iter().zip(ends).filter(move |((_, begun, _), end)| *begun <= until && from <= *end).map(|(it, _)| it.0)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Read(Area),
    /// A blocking query for the variable of [`Area::Both`].
    Watch,
    /// A list of the variables that are read.
    List,
    /// The only write to this path.
    Write(Area, String),
    /// The healthy instances of `web`.
    Instances,
    /// The prepared query of the first site, over HTTP or DNS.
    Query,
    /// A method that must not cross a link.
    Stay(&'static str),
}

#[derive(Clone, Debug)]
pub struct Call {
    /// The host that the caller has asked.
    pub host: usize,
    pub home: usize,
    pub target: usize,
    /// The position in [`History::tokens`].
    pub token: usize,
    pub action: Action,
    pub sent: Duration,
    pub ended: Duration,
    pub answer: Answer,
}

/// A fault, with the time allowed for recovery.
#[derive(Clone, Copy, Debug)]
pub struct Trouble {
    pub from: Duration,
    pub until: Duration,
    /// The site whose servers it concerns; `None` for the link.
    pub site: Option<usize>,
}

/// A time in which no call could cross.
pub struct Cut {
    pub from: Duration,
    pub until: Duration,
    /// The sites whose bytes did not arrive.
    pub silent: &'static [usize],
}

pub struct History {
    pub calls: Vec<Call>,
    pub tokens: Vec<Token>,
    /// What each site allows the other.
    pub grants: [Timeline<Level>; 2],
    pub is_linked: Timeline<bool>,
    /// Whether the first site has its instance. The second always has.
    pub has_instance: Timeline<bool>,
    pub cuts: Vec<Cut>,
    pub troubles: Vec<Trouble>,
}

//! Per-table digests, with which servers compare their states and name the tables that differ.

use ring::digest::{Context, SHA256};

use super::sections::SECTIONS;
use crate::state::State;

/// Size of a table's digest: the first half of a SHA-256 hash.
const DIGEST_BYTES: usize = 16;

impl State {
    /// Returns, for each table in turn, its tag and a 16-byte digest. Reads the whole state.
    pub fn table_digests(&self) -> Vec<u8> {
        let mut all = Vec::new();
        for section in SECTIONS.iter().filter(|section| section.is_in_use(self)) {
            let mut context = Context::new(&SHA256);
            context.update(&(section.index)(self).0.to_be_bytes());
            for row in (section.rows)(self) {
                context.update(&(row.len() as u64).to_be_bytes());
                context.update(&row);
            }
            all.push(u8::try_from(section.tag).expect("tags are checked at compile time"));
            all.extend(context.finish().as_ref().iter().take(DIGEST_BYTES));
        }
        all
    }
}

/// Returns the names of the tables that differ between two results of [`State::table_digests`].
pub fn differing_tables(a: &[u8], b: &[u8]) -> Vec<&'static str> {
    let tables = a.chunks(1 + DIGEST_BYTES).zip(b.chunks(1 + DIGEST_BYTES));
    let named = tables.filter(|(a, b)| a != b).filter_map(|(a, _)| a.first().map(|tag| table_name(*tag)));
    let mut names: Vec<&str> = named.collect();
    if a.len() != b.len() {
        names.push("unknown tables");
    }
    names
}

fn table_name(tag: u8) -> &'static str {
    SECTIONS.iter().find(|section| section.tag == u64::from(tag)).map_or("unknown table", |section| section.name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id::{Index, Term};
    use crate::wire::body::node_pool::NodePool;
    use crate::wire::entry::server::ServerRecord;
    use crate::wire::entry::{Command, Entry};

    #[test]
    fn a_difference_names_its_table() {
        // R8.18
        let apply = |state: &mut State, index, command| {
            let _ = state.apply(Index(index), Term(1), &Entry { time_unix_nanos: 1, session: None, command });
        };
        let (mut one, mut other) = (State::new(), State::new());
        assert!(differing_tables(&one.table_digests(), &other.table_digests()).is_empty());
        apply(&mut one, 1, Command::DigestMark);
        apply(&mut other, 1, Command::DigestMark);
        let record = |name: &str| ServerRecord { id: "a".to_owned(), name: name.to_owned(), ..ServerRecord::default() };
        apply(&mut one, 2, Command::ServerUpsert(record("x")));
        apply(&mut other, 2, Command::ServerUpsert(record("y")));
        assert_eq!(differing_tables(&one.table_digests(), &other.table_digests()), ["servers"]);
        assert_eq!(differing_tables(&one.table_digests(), &[]), ["unknown tables"]);
        // Only the 13 tables that every build knows, until a later one is written.
        assert_eq!(one.table_digests().len(), 13 * (1 + DIGEST_BYTES));
        apply(&mut one, 3, Command::NodePoolUpsert { pools: vec![NodePool::default()] });
        assert_eq!(one.table_digests().len(), 14 * (1 + DIGEST_BYTES));
    }
}

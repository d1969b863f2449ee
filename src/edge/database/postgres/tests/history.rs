//! Tests of the schema's migration and of the checks on connections, on real databases.

use tempfile::TempDir;

use super::*;
use crate::consensus::lease::history::Fault;
use crate::edge::database::postgres::history::Survey;

const FIRST_SCHEMA: &str = include_str!("../../../../../tests/released/postgres-9a46b5d.sql");

/// The statements of a server that remembers the cluster `cluster`.
struct Member {
    statements: Statements,
    guard: Arc<Guard>,
    _data_dir: TempDir,
}

impl Member {
    fn new() -> Member {
        let data_dir = tempfile::tempdir().unwrap();
        let guard = Guard::new("cluster".to_owned(), &MemoryFiles::open(data_dir.path(), false).unwrap().0);
        Member { statements: Statements { guard: Some(guard.clone()), ..statements(1) }, guard, _data_dir: data_dir }
    }

    fn connect(&self, url: &str) -> Result<Connection, Error> {
        self.statements.connect(url, TIMEOUT)
    }

    /// Returns the number of the timeline, and the floor.
    fn survey(&self, connection: &mut Connection, lost: u64) -> Result<(Option<u64>, u64), Error> {
        match self.guard.survey(&self.statements, connection, Position::default(), lost, TIMEOUT)? {
            Survey::Intact { timeline, floor } => Ok((timeline.map(|timeline| timeline.number), floor)),
            Survey::Replaced => panic!("no entry was named"),
        }
    }
}

#[test]
#[ignore = "needs PostgreSQL"]
fn the_first_schema_is_migrated_under_a_publication_and_stays_usable_for_its_release() {
    let (server, member) = (Postgres::start(), Member::new());
    server.sql(FIRST_SCHEMA);
    server.sql("CREATE PUBLICATION everything FOR ALL TABLES");
    let columns = "SELECT string_agg(table_name || '.' || column_name, ' ' ORDER BY table_name, ordinal_position) \
                   FROM information_schema.columns WHERE table_schema = 'holdfast' AND table_name <> 'history'";
    let before = server.sql(columns);
    // A dump holds such a lock. The connection is usable without the migration.
    let mut dump = statements(2).connect(&server.url(), TIMEOUT).unwrap();
    for sql in ["BEGIN", "LOCK holdfast.lease IN ACCESS SHARE MODE"] {
        dump.run(sql, &[], TIMEOUT).unwrap();
    }
    let refused = member.statements.release(&mut member.connect(&server.url()).unwrap(), None, TIMEOUT);
    assert!(matches!(&refused, Err(Error::Refused { text, .. }) if text.contains("replica identity")), "{refused:?}");
    dump.run("COMMIT", &[], TIMEOUT).unwrap();
    let mut connection = member.connect(&server.url()).unwrap();
    assert_eq!(member.survey(&mut connection, 0), Ok((Some(1), 0)), "an upgrade raises no index");
    assert_eq!(member.statements.claim(&mut connection, true, TIMEOUT), Ok(Claim::Held(Term(2))));
    assert_eq!(member.statements.append(&mut connection, &[entry(3, 2)]), Ok(Appended::Done));
    assert_eq!(member.statements.read(&mut connection, Position::default()).unwrap().entries.len(), 3);
    assert!(member.survey(&mut connection, 1 << 51).unwrap().1 > 1 << 51);
    let lacking = "SELECT count(*) FROM pg_class c WHERE relnamespace = 'holdfast'::regnamespace AND relkind = 'r' AND \
                   relreplident = 'd' AND NOT EXISTS (SELECT 1 FROM pg_index WHERE indrelid = c.oid AND indisprimary)";
    assert_eq!(server.sql(lacking), "0");
    assert_eq!((server.sql(columns), server.sql("SELECT format FROM holdfast.cluster")), (before, "1".to_owned()));
}

#[test]
#[ignore = "needs PostgreSQL"]
fn a_database_without_the_cluster_is_refused_and_left_as_it_is() {
    let (server, member) = (Postgres::start(), Member::new());
    let tables = "SELECT count(*) FROM pg_tables WHERE schemaname = 'holdfast'";
    let refuses = |what: &str, count: &str| {
        assert!(member.connect(&server.url()).is_err(), "{what}");
        assert_eq!((member.guard.fault(), server.sql(tables).as_str()), (Some(Fault::OtherCluster), count), "{what}");
    };
    refuses("empty", "0");
    server.sql(FIRST_SCHEMA);
    server.sql("ALTER TABLE holdfast.log DROP CONSTRAINT log_pkey");
    refuses("partly restored", "5");
    server
        .sql("ALTER TABLE holdfast.log ADD PRIMARY KEY (\"index\"); UPDATE holdfast.cluster SET cluster_id = 'other'");
    refuses("another cluster", "5");
    server.sql("UPDATE holdfast.cluster SET cluster_id = 'cluster'");
    let mut connection = member.connect(&server.url()).unwrap();
    assert_eq!(member.guard.fault(), None);
    server.sql("UPDATE holdfast.cluster SET cluster_id = 'other'");
    assert!(member.survey(&mut connection, 0).is_err(), "on an open connection");
}

#[test]
#[ignore = "needs PostgreSQL"]
fn an_ordinary_role_sees_a_promotion_at_once_and_leaves_the_former_primary() {
    let (primary, member) = (Postgres::start(), Member::new());
    primary.sql("CREATE ROLE plain LOGIN; GRANT CREATE ON DATABASE hf TO plain");
    primary.sql(&format!("SET ROLE plain; {FIRST_SCHEMA}"));
    let url = |server: &Postgres| server.url().replace("holdfast@", "plain@");
    let mut old = member.connect(&url(&primary)).unwrap();
    assert_eq!(member.survey(&mut old, 0), Ok((Some(1), 0)));
    assert_eq!(member.statements.claim(&mut old, true, TIMEOUT), Ok(Claim::Held(Term(2))));
    let standby = primary.standby();
    assert!(member.connect(&url(&standby)).is_err() && member.guard.fault().is_none());
    standby.promote();
    let mut new = member.connect(&url(&standby)).unwrap();
    let (timeline, floor) = member.survey(&mut new, 0).unwrap();
    assert!(timeline == Some(2) && floor > 0, "{timeline:?} {floor}");
    assert_eq!(member.survey(&mut new, 0), Ok((timeline, floor)), "raised once");
    assert!(matches!(member.statements.append(&mut old, &[entry(3, 2)]), Err(Error::Unreached(_))));
    assert_eq!(primary.sql("SELECT count(*) FROM holdfast.log"), "2");
    assert_eq!(member.statements.append(&mut new, &[entry(3, 2)]), Ok(Appended::Done));
    assert!(member.survey(&mut old, 0).is_err() && member.connect(&url(&primary)).is_err());
    assert_eq!(member.guard.fault(), Some(Fault::OldTimeline));
    // A managed service may withhold the functions.
    standby.sql("REVOKE EXECUTE ON FUNCTION pg_control_system FROM PUBLIC");
    let mut blind = member.connect(&url(&standby)).unwrap();
    assert_eq!(member.survey(&mut blind, 0), Ok((None, floor)));
    assert_eq!(member.statements.append(&mut blind, &[entry(4, 2)]), Ok(Appended::Done));
}

//! Tests of the backup directory on a real disk: which backups are kept, removed and reported.

use std::os::unix::fs::{PermissionsExt, symlink};
use std::sync::Arc;

use super::super::snapshot_out::tests::large_state;
use super::*;
use crate::base::id::{Index, Term};
use crate::server::tasks::restore::look_through;
use crate::wire::archive::{Configuration, Server};
use crate::wire::entry::{Command, Entry};

const KEEP: usize = 3;
/// 2026-11-22 03:15:00.
const START_SECONDS: i64 = 1_795_317_300;

struct Rig {
    _folder: tempfile::TempDir,
    backups: BackupFolder,
    owner: BackupOwner,
    state: Arc<State>,
}

impl Rig {
    fn new() -> Rig {
        let folder = tempfile::tempdir().unwrap();
        let backups = BackupFolder {
            prefix: "holdfast",
            path: folder.path().join("backups"),
            region: "west".to_owned(),
            floor_bytes: 0,
            data_dir: None,
        };
        let owner = BackupOwner::new("own", vec!["s1".to_owned(), "s2".to_owned()]);
        Rig { _folder: folder, backups, owner, state: Arc::new(large_state()) }
    }

    fn look(&self) -> BackupReport {
        self.backups.perform(
            BackupRequest::Look { keep: KEEP },
            &self.owner,
            WallTime::from_unix_nanos((START_SECONDS + 86_400) * ONE_SECOND_NANOS),
        )
    }

    fn take(&self, seconds: i64) -> BackupReport {
        self.take_for(Occasion::Interval(Some(WallTime::from_unix_nanos(i64::MAX))), self.state.index().0, seconds)
    }

    /// Asks for the backup of a state that has reached `index`.
    fn take_for(&self, occasion: Occasion, index: u64, seconds: i64) -> BackupReport {
        let mut state = State::clone(&self.state);
        if index > state.index().0 {
            state.apply(Index(index), Term(2), &Entry { time_unix_nanos: 5, session: None, command: Command::Noop });
        }
        let (state, meta) = (Arc::new(state), Meta { index, term: 2, ..Meta::default() });
        let at = WallTime::from_unix_nanos((START_SECONDS + seconds) * ONE_SECOND_NANOS);
        let contents = Box::new(BackupContents { state, history_bytes: u64::MAX, meta, for_token: None, at });
        self.backups.perform(BackupRequest::Take { keep: KEEP, occasion, contents }, &self.owner, at)
    }

    fn name(&self, time: &str) -> String {
        format!("holdfast-west-20261122T{time}Z-{}.snap", self.state.index().0)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.backups.path.join(name)
    }

    fn names(&self) -> Vec<String> {
        let listing = fs::read_dir(&self.backups.path).unwrap();
        let mut names: Vec<String> = listing.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn flip(&self, name: &str) {
        let mut bytes = fs::read(self.path(name)).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(self.path(name), bytes).unwrap();
    }
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

// R8.16
#[test]
fn retention_keeps_the_configured_count_and_ignores_other_files() {
    let rig = Rig::new();
    let empty = rig.look();
    assert_eq!(empty, BackupReport { looked: true, ..BackupReport::default() });
    assert_eq!(mode(&rig.backups.path), 0o700);
    let foreign = [
        "notes.txt",
        "before-restore-west-20200101T000000Z-7.snap",
        "holdfast-west-20261122T031500Z-7.snap.old",
        "holdfast-east-20200101T000000Z-7.snap",
        "holdfast-west-far-20200101T000000Z-7.snap",
        "holdfast-west-20200101T000000Z-.snap",
        "holdfast-west-20200101T000000Z-x.snap",
        "holdfast-west-20201301T000000Z-7.snap",
        "holdfast-east-20200101T000000Z-7.snap.tmp",
    ];
    foreign.iter().for_each(|name| fs::write(rig.path(name), name).unwrap());
    let folder = "holdfast-west-20200101T000000Z-1.snap";
    fs::create_dir(rig.path(folder)).unwrap();
    let link = "holdfast-west-20200101T000000Z-2.snap";
    symlink(rig.path("notes.txt"), rig.path(link)).unwrap();
    for nth in 0..6 {
        let report = rig.take(nth * 60);
        assert!(report.taken && report.error.is_none() && report.damaged.is_empty(), "{report:?}");
        assert_eq!(report.good, KEEP.min(nth as usize + 1));
        let newest = report.newest.unwrap();
        let path = Path::new(&newest.file);
        assert_eq!((mode(path), fs::metadata(path).unwrap().len()), (0o600, newest.bytes));
        assert_eq!(newest.at.unix_seconds(), START_SECONDS + nth * 60);
    }
    let mut expected: Vec<String> = ["031800", "031900", "032000"].map(|time| rig.name(time)).to_vec();
    expected.extend(foreign.iter().chain([&folder, &link]).map(|name| (*name).to_owned()));
    expected.sort();
    assert_eq!(rig.names(), expected);
    foreign.iter().for_each(|name| assert_eq!(fs::read_to_string(rig.path(name)).unwrap(), *name));
    let (meta, state) = look_through(&fs::read(rig.path(&rig.name("032000"))).unwrap()).unwrap();
    assert_eq!((meta.index, meta.term), (rig.state.index().0, 2));
    assert_eq!(snapshot::read(&state).unwrap().digest(), rig.state.digest());
}

// R8.16
#[test]
fn damaged_backup_is_reported_and_displaces_no_good_one() {
    let rig = Rig::new();
    (0..3).for_each(|nth| drop(rig.take(nth * 60)));
    let names = ["031500", "031600", "031700", "031800", "031900", "032000"].map(|time| rig.name(time));
    rig.flip(&names[1]);
    let report = rig.look();
    assert_eq!((report.good, report.damaged.len()), (2, 1));
    assert!(report.damaged[0].starts_with(&format!("{}: failed ", rig.path(&names[1]).display())), "{report:?}");
    // Two good ones and the new one: none is too many, and the damaged one stays where it is.
    let report = rig.take(180);
    assert_eq!((report.good, report.damaged.len(), rig.names().as_slice()), (3, 1, &names[..4]));
    // The oldest goes, and the damaged one with the round after that in which it was told last.
    let report = rig.take(240);
    assert_eq!((report.good, report.damaged.len(), rig.names().as_slice()), (3, 1, &names[1..5]));
    let report = rig.take(300);
    assert_eq!((report.good, report.damaged.len(), rig.names().as_slice()), (3, 0, &names[3..]));
    // One that is cut short, one of nothing, one that cannot be read: the newest good one is the one before.
    fs::write(rig.path(&names[5]), "").unwrap();
    let bytes = fs::read(rig.path(&names[4])).unwrap();
    fs::write(rig.path(&names[4]), &bytes[..bytes.len() - 1]).unwrap();
    let report = rig.look();
    assert_eq!((report.good, report.damaged.len()), (1, 2));
    assert_eq!(report.newest.unwrap().file, rig.path(&names[3]).display().to_string());
}

// R8.16
#[test]
fn extra_backups_push_out_only_each_other_and_go_with_the_regular_ones_of_their_time() {
    let rig = Rig { state: Arc::default(), ..Rig::new() };
    let regular = |index: u64| rig.take_for(Occasion::Interval(rig.look().regular_at), index, index as i64 * 60);
    let kept = || rig.names().iter().map(|name| parse_name("holdfast", "west", name).unwrap().1).collect::<Vec<_>>();
    assert!((1..=3).all(|index| regular(index).taken));
    assert!((4..=9).all(|index| rig.take_for(Occasion::Change(index), index, index as i64 * 60).taken));
    assert_eq!(kept(), [1, 2, 3, 7, 8, 9]);
    let report = rig.look();
    assert_eq!((report.good, report.regular_at.unwrap().unix_seconds()), (3, START_SECONDS + 180));
    assert!(report.newest.unwrap().file.ends_with("-9-extra.snap"));
    assert!((10..=11).all(|index| regular(index).taken));
    assert_eq!(kept(), [3, 7, 8, 9, 10, 11]);
    assert!(regular(12).taken);
    assert_eq!(kept(), [10, 11, 12]);
}

#[test]
fn servers_that_share_the_directory_write_a_backup_once_and_never_an_older_state() {
    let rig = Rig { state: Arc::default(), ..Rig::new() };
    for (occasion, index) in [(Occasion::Interval(None), 5), (Occasion::Change(7), 8)] {
        let reports = thread::scope(|scope| {
            [(); 3].map(|()| scope.spawn(|| rig.take_for(occasion, index, 0))).map(|thread| thread.join().unwrap())
        });
        assert_eq!(reports.iter().filter(|report| report.taken).count(), 1, "{reports:?}");
        assert!(reports.iter().all(|it| it.error.is_none() && it.newest.as_ref().unwrap().index == index));
    }
    assert!(!rig.take_for(Occasion::Interval(rig.look().regular_at), 6, 9).taken);
    assert_eq!(rig.names().len(), 2);
    assert!(rig.take_for(Occasion::Change(6), 6, 600).taken, "the cluster has lost entries");
}

#[test]
fn backups_of_another_cluster_are_not_counted_removed_or_overwritten() {
    let mut rig = Rig::new();
    (0..3).for_each(|nth| drop(rig.take(nth * 60)));
    fs::copy(rig.path(&rig.name("031500")), rig.path(&format!("{}{UNFINISHED}", rig.name("031800")))).unwrap();
    let contents = |rig: &Rig| rig.names().iter().map(|name| fs::read(rig.path(name)).unwrap()).collect::<Vec<_>>();
    let former = contents(&rig);
    // A recovery keeps the server's ID.
    rig.owner = BackupOwner::new("new", vec!["s1".to_owned()]);
    assert_eq!(rig.look(), BackupReport { looked: true, has_foreign: true, ..BackupReport::default() });
    assert_eq!([120, 600, 660, 720].map(|seconds| rig.take(seconds).good), [1, 2, 3, 3]);
    assert!(contents(&rig).starts_with(&former));
    // The cluster is still the same when it has none of its first servers.
    rig.owner = BackupOwner::new("new", vec!["s9".to_owned()]);
    assert!(rig.take(780).taken);
    assert_eq!(rig.names()[former.len()..], ["032600", "032700", "032800"].map(|time| rig.name(time)));
}

#[test]
fn a_backup_of_an_earlier_version_belongs_to_the_cluster_of_its_servers() {
    let rig = Rig::new();
    let found = BackupListing::default();
    assert!(rig.look().looked);
    for (seconds, id) in [(0, "s2"), (60, "stranger")] {
        let configuration = Configuration { servers: vec![Server { id: id.to_owned(), ..Server::default() }] };
        let meta = Meta { id: "2-7-9".to_owned(), index: rig.state.index().0, configuration, ..Meta::default() };
        let at = WallTime::from_unix_nanos((START_SECONDS + seconds) * ONE_SECOND_NANOS);
        rig.backups.take(&found, &rig.state, (meta, ""), at, false).unwrap();
    }
    assert!(rig.look().newest.unwrap().file.ends_with(&rig.name("031500")));
    (2..5).for_each(|nth| drop(rig.take(nth * 60)));
    assert_eq!(rig.names(), ["031600", "031700", "031800", "031900"].map(|time| rig.name(time)));
}

#[test]
fn unfinished_backup_file_is_removed() {
    let rig = Rig::new();
    rig.take(0);
    let left =
        ["", &format!(".{}", rig.owner.tag()), ".0123"].map(|tag| format!("{}{tag}{UNFINISHED}", rig.name("031600")));
    left.iter().for_each(|name| fs::write(rig.path(name), "half").unwrap());
    assert_eq!(rig.look().good, 1);
    assert_eq!(rig.names(), [rig.name("031500"), left[2].clone()], "another cluster is writing the last");
}

#[test]
fn a_backup_that_appears_after_the_listing_is_not_overwritten() {
    let rig = Rig::new();
    assert!(rig.look().looked);
    fs::write(rig.path(&rig.name("031500")), "theirs").unwrap();
    let meta = Meta { index: rig.state.index().0, ..Meta::default() };
    let at = WallTime::from_unix_nanos(START_SECONDS * ONE_SECOND_NANOS);
    let (file, _) = rig.backups.take(&BackupListing::default(), &rig.state, (meta, "tag"), at, false).unwrap();
    assert_eq!((file.name, file.at.unix_seconds()), (rig.name("031501"), START_SECONDS + 1));
    assert_eq!(fs::read_to_string(rig.path(&rig.name("031500"))).unwrap(), "theirs");
}

#[test]
fn names_are_in_order_though_the_calendar_is_set_back() {
    let rig = Rig::new();
    for seconds in [600, 400, 400] {
        assert!(rig.take(seconds).taken);
    }
    assert_eq!(rig.names(), ["032500", "032501", "032502"].map(|time| rig.name(time)));
    // The newest stays also then.
    assert!(rig.take(400).taken && rig.take(601).taken);
    assert_eq!(rig.names(), ["032502", "032503", "032504"].map(|time| rig.name(time)));
}

#[test]
fn a_backup_dated_next_year_is_not_fresh_and_does_not_date_later_ones() {
    let rig = Rig::new();
    assert!(rig.take(365 * 86_400).taken);
    let report = rig.look();
    assert_eq!((report.good, report.newest), (1, None));
    assert!(report.troubles[0].ends_with("is dated in the future, and counts as old"), "{:?}", report.troubles);
    assert!(rig.take(600).newest.unwrap().file.ends_with(&rig.name("032500")));
    assert!(rig.take(601).taken && rig.take(602).taken);
    assert_eq!(rig.names(), ["032500", "032501", "032502"].map(|time| rig.name(time)));
}

#[test]
fn failed_backup_names_its_path_and_leaves_no_file() {
    let rig = Rig::new();
    rig.take(0);
    // A folder in the place of the file that would be written: the same for whoever runs this.
    let in_the_way = rig.path(&format!("{}.{}{UNFINISHED}", rig.name("031600"), rig.owner.tag()));
    fs::create_dir(&in_the_way).unwrap();
    let report = rig.take(60);
    let error = report.error.clone().unwrap();
    assert!(error.starts_with(&format!("writing {}: ", in_the_way.display())), "{error}");
    assert_eq!((report.taken, report.looked, report.good), (false, true, 1));
    fs::remove_dir(&in_the_way).unwrap();
    assert!(rig.take(60).taken);

    let nowhere = BackupFolder { path: rig.path("not/mounted"), ..rig.backups.clone() };
    let report = nowhere.perform(BackupRequest::Look { keep: 1 }, &rig.owner, WallTime::default());
    assert!(!report.looked && report.error.as_ref().unwrap().starts_with("making "), "{report:?}");
    assert!(!rig.path("not").exists(), "nothing is put in the place of what is not mounted");
    let file = BackupFolder { path: rig.path(&rig.name("031500")), ..rig.backups.clone() };
    let error = file.perform(BackupRequest::Look { keep: 1 }, &rig.owner, WallTime::default()).error.unwrap();
    assert!(error.starts_with("listing "), "{error}");
}

// R8.17
#[test]
fn backup_is_refused_below_the_free_space_floor() {
    let mut rig = Rig::new();
    rig.take(0);
    rig.backups.floor_bytes = 1 << 60;
    let report = rig.take(60);
    let error = report.error.clone().unwrap();
    let begins = format!("{}: ", rig.backups.path.display());
    assert!(error.starts_with(&begins) && error.contains(" bytes are free on its disk; "), "{error}");
    assert_eq!((report.taken, report.good, rig.names().len()), (false, 1, 1));
}

//! Tests of mass silences. Those that loop over [`Fleet::of_both_kinds`] also hold for the rules of a replay.

use super::*;

impl Fleet {
    /// Returns a fleet with unconfirmed instances, and one whose log has the command that keeps instances listed.
    fn of_both_kinds(instances: &[&str]) -> [Fleet; 2] {
        [Fleet::of(instances), Fleet::replayed(instances)]
    }

    fn replayed(instances: &[&str]) -> Fleet {
        Fleet { is_replay: true, ..Fleet::of(instances) }
    }

    /// Returns the agents that the plain lookup of a service finds.
    fn lookup(&self, service: &str) -> String {
        let found = self.plain_results().filter(|instance| *instance.spec.name.service == *service);
        found.map(|instance| &*instance.node.id).collect()
    }
}

#[test]
fn the_machines_of_a_dead_zone_get_no_traffic_while_any_agent_is_heard() {
    for alive in ["abcd", "a"] {
        let mut fleet = Fleet::of(&["web", "web", "web", "web", "db", "db", "db"]);
        assert_eq!((&*fleet.hear(alive, 4.5), fleet.is_degraded()), (alive, false));
    }
}

#[test]
fn unconfirmed_blue_instances_leave_the_plain_lookup_while_green_ones_serve() {
    let mut fleet = Fleet::of(&["web blue", "web blue", "web blue", "web green", "web green", "web green"]);
    fleet.hear("", 5.0);
    assert_eq!((&*fleet.hear("def", 2.0), fleet.is_degraded()), ("abcdef", true));
    assert_eq!(fleet.lookup("web"), "def");
    for green in "def".chars() {
        fleet.publish(green, "web green", Some("refused"));
    }
    assert_eq!(fleet.lookup("web"), "abc");
    fleet.publish('e', "web green", None);
    assert_eq!(fleet.lookup("web"), "e");
}

#[test]
fn a_mass_silence_ends_after_keep_for() {
    for mut fleet in Fleet::of_both_kinds(&["web", "web", "db"]) {
        fleet.hear("", 100.0);
        fleet.elect(true);
        assert_eq!((&*fleet.run(103.0), fleet.is_degraded()), ("abc", true));
        assert_eq!((&*fleet.run(2.5), fleet.is_degraded()), ("", false));
        let index = fleet.state.index();
        fleet.run(300.0);
        assert_eq!(fleet.state.index(), index);
    }
}

#[test]
fn a_mass_silence_ends_a_minute_after_the_first_agent_returns() {
    for mut fleet in Fleet::of_both_kinds(&["one", "two", "three", "four", "five", "six"]) {
        fleet.hear("", 10.0);
        fleet.hear("a", 30.0);
        assert_eq!([fleet.hear("ab", 29.0), fleet.run(3.0)], ["abcdef", "ab"]);
        assert!(!fleet.is_degraded());
    }
}

#[test]
fn an_agent_that_has_returned_and_dies_alone_is_unlisted() {
    let mut fleet = Fleet::of(&["db primary", "web", "web"]);
    fleet.hear("", 10.0);
    assert_eq!([fleet.hear("a", 5.0), fleet.hear("", 5.0)], ["abc", "bc"]);
}

#[test]
fn keep_for_of_zero_allows_no_mass_silence() {
    let mut fleet = Fleet::of(&["web"; 3]);
    fleet.watch.keep_for = Duration::ZERO;
    assert_eq!((&*fleet.hear("", 4.5), fleet.is_degraded()), ("", false));
}

#[test]
fn billing_is_dropped_for_good_once_shop_has_its_address() {
    let mut fleet = Fleet::of(&["billing", "mail", "mail", "web"]);
    fleet.hear("", 10.0);
    fleet.hear("d", 2.0);
    fleet.register('e', PINGS);
    fleet.publish_at('e', ('a', 80), "shop", None);
    fleet.publish_at('e', ('b', 81), "admin", None);
    assert_eq!(fleet.run(5.0), "bcde");
    fleet.apply(Command::NodeDeregister { node_ids: vec!["e".into()] });
    assert_eq!([fleet.hear("d", 5.0), fleet.hear("ad", 2.0)], ["bcd", "abcd"]);
}

#[test]
fn address_of_a_silent_node_displaces_only_when_that_node_is_heard_again() {
    let mut fleet = Fleet::of(&["billing", "mail", "mail", "shop"]);
    fleet.publish_at('d', ('a', 80), "shop", None);
    assert_eq!([fleet.hear("abc", 40.0), fleet.hear("", 5.0), fleet.hear("d", 2.0)], ["abc", "abc", "bcd"]);
}

#[test]
fn node_does_not_displace_its_own_instance() {
    let mut fleet = Fleet::of(&["billing", "mail"]);
    fleet.hear("", 5.0);
    fleet.publish('a', "alias", None);
    assert_eq!(fleet.lookup("billing"), "a");
}

#[test]
fn old_primary_does_not_return_when_its_successor_fails() {
    for mut fleet in Fleet::of_both_kinds(&["db primary", "web", "web", "db replica"]) {
        assert_eq!([fleet.hear("", 10.0), fleet.hear("d", 2.0)], ["abcd", "abcd"]);
        fleet.publish('d', "db primary", None);
        fleet.publish('d', "db primary", Some("refused"));
        assert_eq!(fleet.run(10.0), "bc");
    }
}

#[test]
fn old_primary_yields_to_its_tag_in_another_case() {
    let mut fleet = Fleet::of(&["db primary", "web", "web", "db replica"]);
    assert_eq!([fleet.hear("", 10.0), fleet.hear("d", 2.0)], ["abcd", "abcd"]);
    fleet.publish('d', "db Primary", None);
    assert_eq!(fleet.hear("d", 1.0), "bcd");
}

#[test]
fn old_primary_is_not_kept_beside_a_successor_that_falls_silent_with_it() {
    let mut fleet = Fleet::of(&["db primary", "db replica", "web"]);
    fleet.publish('b', "db primary", None);
    assert_eq!(fleet.hear("", 10.0), "bc");
}

#[test]
fn instances_that_are_written_just_before_they_fall_silent_do_not_drop_each_other() {
    let mut fleet = Fleet::of(&["web v1", "web v1", "db"]);
    ['a', 'b'].into_iter().for_each(|agent| fleet.publish(agent, "web v1", None));
    assert!(fleet.hear("", 10.0).contains('b'));
}

#[test]
fn drained_instance_is_no_longer_unconfirmed() {
    let mut fleet = Fleet::of(&["web"; 2]);
    fleet.hear("", 5.0);
    let (strategy, meta, accessor_id) = (Some(Default::default()), Default::default(), String::new());
    fleet.apply(Command::NodeUpdateDrain { node_id: "a".into(), strategy, mark_eligible: false, meta, accessor_id });
    assert_eq!(fleet.run(0.0), "b");
}

#[test]
fn firewall_unlists_nothing_and_the_first_agent_to_return_is_preferred() {
    let mut fleet = Fleet::of(&["web v1"; 6]);
    assert_eq!((&*fleet.hear("", 30.0), fleet.is_degraded()), ("abcdef", true));
    fleet.set_status('b', NodeStatus::Down);
    fleet.elect(true);
    assert_eq!((&*fleet.lookup("web"), &*fleet.unlisted), ("abcdef", ""));
    assert_eq!([fleet.hear("a", 50.0), fleet.lookup("web")], ["abcdef", "a"]);
    fleet.set_status('b', NodeStatus::Ready);
    fleet.hear("abcdef", 2.0);
    assert_eq!((&*fleet.lookup("web"), fleet.is_degraded()), ("abcdef", false));
}

#[test]
fn a_replayed_mass_silence_goes_on_under_a_new_leader() {
    let mut fleet = Fleet::replayed(&["web"; 4]);
    fleet.hear("", 10.0);
    fleet.is_replay = false;
    fleet.elect(true);
    assert_eq!([fleet.hear("", 190.0), fleet.run(6.0)], ["abcd", ""]);
}

#[test]
fn replayed_lists_do_not_dip_when_all_agents_are_cut_off_and_come_back() {
    let mut fleet = Fleet::replayed(&["web v1"; 6]);
    assert_eq!((fleet.hear("", 30.0), fleet.is_degraded()), ("abcdef".into(), true));
    fleet.set_status('b', NodeStatus::Down);
    fleet.elect(true);
    fleet.hear("a", 30.0);
    fleet.set_status('b', NodeStatus::Ready);
    fleet.hear("abcde", 20.0);
    fleet.hear("abcdef", 2.0);
    assert_eq!((fleet.unlisted.as_str(), fleet.is_degraded()), ("", false));
}

#[test]
fn a_kept_instance_goes_in_the_entry_in_which_another_takes_its_tag() {
    for mut fleet in Fleet::of_both_kinds(&["db prod primary", "db prod replica", "db prod replica"]) {
        fleet.hear("", 10.0);
        assert_eq!(fleet.hear("b", 2.0), "abc");
        fleet.publish('b', "db prod primary", None);
        assert_eq!(fleet.run(0.0), "bc");
        fleet.register('d', PINGS);
        fleet.publish('d', "db prod replica", Some("no result yet"));
        assert_eq!(fleet.run(2.0), "bc");
        fleet.publish('d', "db prod replica", None);
        assert_eq!([fleet.run(0.0), fleet.run(20.0)], ["bd", "bd"]);
    }
}

#[test]
fn a_check_that_begins_to_pass_takes_a_role_but_no_common_tag() {
    for mut fleet in Fleet::of_both_kinds(&["db primary", "db primary", "web v1", "web v1", "web v1"]) {
        for failure in [Some("status 503"), None] {
            fleet.publish('b', "db primary", failure);
            fleet.publish('c', "web v1", failure);
            fleet.hear("", 10.0);
        }
        assert_eq!(fleet.hear("bc", 2.0), "bcde");
    }
}

#[test]
fn agents_without_pings_outlast_a_firewall() {
    for (all, old) in [("ab", "ab"), ("abcde", "abcde"), ("abcde", "cde"), ("ab", "b"), ("abcde", "bcde")] {
        for start in 0..20 {
            for mut fleet in Fleet::of_both_kinds(&["one", "two", "web", "web", "web"][..all.len()]) {
                fleet.downgrade(old);
                fleet.run(f64::from(start));
                assert_eq!((&*fleet.hear("", 60.0), fleet.is_degraded()), (all, true), "{old} {start}");
                fleet.elect(true);
                assert_eq!([fleet.run(30.0), fleet.hear(all, 5.0)], [all, all]);
                assert!(!fleet.is_degraded());
                // An unconfirmed instance of `web` yields to a live one.
                let may_yield = |agent| agent >= 'c' && !fleet.is_replay;
                assert!(fleet.unlisted.chars().all(may_yield), "{}", fleet.unlisted);
            }
        }
    }
}

//! Simulated agents in clusters of both engines, with fault injection. Their services are configured or register
//! themselves, and clients look them up through DNS.

use holdfast::internal::sim::{Mutant, Options, World};

use crate::rig::{Worlds, run, run_briefly, try_all, try_few_seeds};

const SERVICES: Worlds =
    Worlds { seeds: 7, of: |seed| Options::with_services(seed).sometimes_on_a_bad_day(), with_mutant };

/// Returns options for a fast simulation: it uses the PostgreSQL engine, and kills leaders only if the mutant needs it.
fn with_mutant(seed: u64, mutant: Mutant) -> Options {
    let kind = if mutant == Mutant::ServiceNoFailoverTtl { 8 } else { 1 };
    let has_catalog = matches!(mutant, Mutant::ServicePurgeAgentless | Mutant::ServiceDropSessionChecks);
    Options { fault: Some(mutant), has_catalog, ..Options::with_services(21 * seed + kind) }
}

#[test]
fn a_few_seeds_pass() {
    try_few_seeds(2, SERVICES.of, run_briefly);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_even_seeds() {
    SERVICES.try_seeds(0);
}

#[test]
#[ignore = "needs an optimized build"]
fn all_is_well_in_odd_seeds() {
    SERVICES.try_seeds(1);
}

#[test]
#[ignore = "needs an optimized build"]
fn a_seed_replays() {
    SERVICES.replay(1);
}

#[test]
#[ignore = "needs an optimized build"]
fn programs_use_every_request_and_dns_answers() {
    let report = World::new(Options::with_services(1)).run();
    assert!(report.violations.is_empty(), "{}", report.violations.join("\n"));
    for kind in ["registrations", "deregistrations", "renewals of TTLs", "failures reported", "DNS answers"] {
        assert!(report.injected.contains_key(kind), "no {kind}: {:?}", report.injected);
    }
    for kind in ["changes without an agent", "sessions with checks"] {
        assert!(report.injected.contains_key(kind), "no {kind}: {:?}", report.injected);
    }
}

// These seeds kill leaders repeatedly. With the first, DNS used to prefer its cached result to a stale read. With the
// last, the agents share the servers' PostgreSQL setting, which used to keep them from sending stale reads.
#[test]
#[ignore = "needs an optimized build"]
fn dns_keeps_up_with_the_servers_that_outlive_their_leader() {
    let as_found = |seed| Options { has_catalog: false, ..Options::with_services(seed) };
    try_all([8, 29, 71, 218].into_iter(), as_found, run, drop);
}

fn catch(mutant: Mutant, findings: &[&[&str]]) {
    SERVICES.catch_with(mutant, 40, findings);
}

#[test]
#[ignore = "needs an optimized build"]
fn a_drain_that_leaves_instances_listed_is_caught() {
    catch(Mutant::ServiceIgnoreDrain, &[&["an instance's node is drained"]]);
}

#[test]
#[ignore = "needs an optimized build"]
fn a_dead_instance_that_stays_listed_is_caught() {
    catch(Mutant::ServiceBlindProbes, &[&["the lists have not converged"], &["a dead instance is still listed"]]);
}

#[test]
#[ignore = "needs an optimized build"]
fn writes_without_a_change_are_caught() {
    catch(Mutant::ServiceFlakyProbes, &[&["written while nothing changed"], &["a healthy instance failed"]]);
}

#[test]
#[ignore = "needs an optimized build"]
fn a_leader_that_unlists_healthy_machines_is_caught() {
    catch(Mutant::ServiceNoFailoverTtl, &[&["the loss of servers changed a list"], &["an agent that was heard"]]);
}

#[test]
#[ignore = "needs an optimized build"]
fn a_dead_machine_that_stays_listed_is_caught() {
    catch(Mutant::ServiceLateUnlisting, &[&["a dead machine is still listed"]]);
}

#[test]
#[ignore = "needs an optimized build"]
fn an_agent_that_loses_its_registrations_is_caught() {
    let findings: &[&[&str]] =
        &[&["a healthy instance is missing from the registry"], &["a healthy registered instance left the registry"]];
    catch(Mutant::ServiceLoseRegistrations, findings);
}

#[test]
#[ignore = "needs an optimized build"]
fn a_ttl_that_never_runs_out_is_caught() {
    catch(Mutant::ServiceRepeatRenewal, &[&["outlasts its bound in the registry"], &["outlasts its bound in DNS"]]);
}

#[test]
#[ignore = "needs an optimized build"]
fn a_purged_instance_without_an_agent_is_caught() {
    catch(Mutant::ServicePurgeAgentless, &[&["the instances without an agent are"]]);
}

#[test]
#[ignore = "needs an optimized build"]
fn a_session_that_outlives_its_check_is_caught() {
    catch(Mutant::ServiceDropSessionChecks, &[&["a session outlives its check"]]);
}

#[test]
#[ignore = "needs an optimized build"]
fn a_dns_answer_without_a_healthy_instance_is_caught() {
    catch(Mutant::DnsLoseRecord, &[&["a healthy instance is missing from DNS"]]);
}

#[test]
#[ignore = "needs an optimized build"]
fn a_dns_answer_that_goes_back_in_time_is_caught() {
    catch(Mutant::DnsOldAnswer, &[&["a DNS answer is older than an earlier one"]]);
}

#[test]
#[ignore = "needs an optimized build"]
fn a_dns_answer_that_lags_behind_all_servers_is_caught() {
    catch(Mutant::DnsCachedAnswer, &[&["which all servers had applied"]]);
}

#[test]
#[ignore = "needs an optimized build"]
fn a_watcher_that_misses_a_change_is_caught() {
    catch(Mutant::DropWakeUp, &[&["slept past a write", "Service(Read"]]);
}

#[test]
#[ignore = "needs an optimized build"]
fn a_stream_that_misses_a_change_is_caught() {
    catch(Mutant::DropEvent, &[&["services from", "are missing"]]);
}

// These seeds have no relay but the agents.
#[test]
#[ignore = "needs an optimized build"]
fn calls_streams_and_stops_that_take_too_long_are_caught() {
    Worlds {
        with_mutant: |seed, mutant| Options::with_services(7 * seed + 2).with_mutant_on_a_bad_day(mutant),
        ..SERVICES
    }
    .catch_delays("relay");
}

#[test]
#[ignore = "needs an optimized build"]
fn a_watcher_of_a_node_that_misses_a_change_is_caught() {
    catch(Mutant::ServiceLoseNameTouch, &[&["a watcher of", "has lost a change"]]);
}

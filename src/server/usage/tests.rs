//! Tests of the counts of clients under floods and over time.

use super::*;

fn at(seconds: u64) -> Instant {
    Instant::ZERO + Duration::from_secs(seconds)
}

fn ip(number: u32) -> IpAddr {
    number.to_be_bytes().into()
}

fn sum_of(rows: &[Row], address: IpAddr) -> [u64; 4] {
    let own = || rows.iter().filter(|row| row.label.address == Some(address));
    [0, 1, 2, 3].map(|nth| own().map(|row| row.counts[nth]).sum())
}

#[test]
fn a_flood_of_addresses_or_claims_displaces_no_heavy_client() {
    let mut meter = UsageMeter::default();
    let [caller, reader, refused, forger] = [1, 2, 3, 4].map(|nth| ip(u32::MAX - nth));
    meter.add_by_address(at(0), reader, "m", Usage::call(0, 1 << 30));
    for nth in 0..40_000 {
        meter.add_by_address(at(1), ip(nth), "m", Usage { refusals: 1, ..Usage::call(9, 9) });
        let label = Label { address: Some(forger), claimed_address: Some(ip(nth)), ..Label::default() };
        let account = meter.open(meter.fingerprint(forger, "m").with_address(ip(nth)), label);
        meter.add(at(1), &account, Usage::call(0, 0));
        if nth % 4_000 == 0 {
            meter.add_by_address(at(1), caller, "m", Usage::call(0, 0));
            meter.add_by_address(at(1), refused, "m", Usage::REFUSAL);
        }
        assert!(meter.accounts.len() <= ACCOUNTS_MAX + 1 && meter.current.len() <= 6 * RANKED_ROWS + 1);
    }
    let rows = reduce(meter.rows(at(2)), 4);
    let sums = [caller, reader, refused, forger].map(|address| sum_of(&rows, address));
    assert_eq!(sums, [[10, 0, 0, 0], [1, 0, 1 << 30, 0], [0, 0, 0, 10], [40_000, 0, 0, 0]]);
    assert_eq!(rows.iter().map(|row| row.counts[0]).sum::<u64>(), 80_011);
    assert!(rows.iter().all(|row| Row::from(row.clone().into_wire()) == *row));
}

#[test]
fn counts_expire_and_a_long_call_keeps_its_account() {
    let mut meter = UsageMeter::default();
    let held = meter.open(meter.fingerprint(ip(2), "m"), Label { address: Some(ip(2)), ..Label::default() });
    meter.add_by_address(at(0), ip(1), "m", Usage::call(1, 2));
    meter.add_by_address(at(200), ip(1), "m", Usage::call(1, 2));
    assert_eq!([359, 360, 560].map(|seconds| sum_of(&meter.rows(at(seconds)), ip(1))[0]), [2, 1, 0]);
    meter.add(at(3_600), &held, Usage::call(3, 4));
    assert_eq!((sum_of(&meter.rows(at(3_601)), ip(2)), meter.accounts.len()), ([1, 3, 4, 0], 1));
}

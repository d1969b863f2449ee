//! Tests of the cluster's secret, and of its proof on links.

use std::time::Duration;

use super::*;

/// Three stopped members that have no secret yet.
fn cluster_without_secret(seed: u64) -> Net {
    let mut net = Net::new(4, 3, seed);
    let ids: Vec<String> = (0..3).map(id_of).collect();
    for host in &mut net.hosts[..3] {
        host.file.cluster_id = cluster_id_of(&ids);
        host.voters = Some((0..3).map(|n| ReplicaId(100 + n)).collect());
    }
    net
}

impl Net {
    /// Time passes while one leads.
    pub(super) fn lead(&mut self, leader: usize, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            let at = Duration::from_nanos(self.now.as_nanos()) + Duration::from_millis(250);
            self.run(at);
            self.hosts[leader].machine.as_mut().unwrap().look_at_secret(4, true);
            self.take(leader);
        }
    }

    pub(super) fn kept(&self, n: usize) -> &SecretFile {
        &self.hosts[n].settings.cluster_secrets.kept
    }

    fn assert_linked(&self, among: &[usize]) {
        for n in among {
            let links = self.hosts[*n].machine.as_ref().unwrap().links.usable().len();
            assert_eq!(links, among.len() - 1, "server {n}: {:#?}", self.hosts[*n].lines);
        }
    }
}

#[test]
fn returning_member_gets_the_secret_and_an_impostor_does_not() {
    let mut net = cluster_without_secret(7);
    net.start(0);
    net.start(1);
    net.lead(0, Duration::from_secs(5));
    assert!(!net.kept(0).is_strict && net.kept(0) == net.kept(1) && net.kept(0).number > 0);
    // Two leaders made one each: the newer one counts.
    net.hosts[2].settings.cluster_secrets.kept =
        SecretFile { number: 1, secret: KeyFile(vec![3; 32]), ..SecretFile::default() };
    net.start(2);
    net.lead(0, Duration::from_secs(5));
    net.assert_linked(&[0, 1, 2]);
    assert!(net.kept(0).is_strict && net.kept(0) == net.kept(2));

    net.kill(2);
    let stranger = &mut net.hosts[3].settings;
    (stranger.server_id, stranger.replica) = (id_of(2), ReplicaId(102));
    net.hosts[3].file = net.hosts[2].file.clone();
    net.hosts[3].voters = net.hosts[2].voters.clone();
    net.start(3);
    net.lead(0, Duration::from_secs(20));
    net.assert_linked(&[0, 1]);
    assert_eq!(net.kept(3).number, 0);
}

#[test]
fn secret_proof_cannot_be_replayed_on_another_link() {
    let given = |n: usize| {
        let mut settings = Net::new(3, 3, 1).hosts.remove(n).settings;
        settings.cluster_secrets.given = KeyFile(vec![1; 32]);
        settings.entropy.0 = [n as u8; 32];
        Proofs::new(&settings)
    };
    let (mut a, mut b) = (given(0), given(1));
    let hello = |challenge: Vec<u8>, n: usize| {
        let server = ServerHello { id: id_of(n), ..ServerHello::default() };
        Hello { challenge: KeyFile(challenge), server, ..Hello::default() }
    };
    let [first, second] = [ConnId(1), ConnId(2)];
    for conn in [first, second] {
        let (of_a, of_b) = (a.begin_handshake(conn, true, ""), b.begin_handshake(conn, false, ""));
        assert!(b.hear(conn, &hello(of_a, 0)) && a.hear(conn, &hello(of_b, 1)));
    }
    let shown = a.own_proof(first).unwrap();
    b.on_proof(first, shown.clone());
    b.on_proof(second, shown);
    assert_eq!((b.admits(first, 100, true), b.admits(second, 100, true)), (true, false));
    // Nor is it for whoever it was shown to.
    let shown = b.own_proof(first).unwrap();
    b.on_proof(first, shown.clone());
    a.on_proof(first, shown);
    assert_eq!((a.admits(first, 101, true), b.admits(first, 100, true)), (true, false));
    assert_eq!(format!("{a:?}"), "Proofs(version 0 of the secret, 2 links)");
}

#[test]
fn rotated_secret_is_refused_although_a_file_still_has_it() {
    let proofs = |n: usize, kept: SecretFile| {
        let mut settings = Net::new(3, 3, 1).hosts.remove(n).settings;
        settings.cluster_secrets = ClusterSecrets { kept, given: KeyFile(vec![1; 32]) };
        Proofs::new(&settings)
    };
    let kept = SecretFile { number: 9, secret: KeyFile(vec![2; 32]), is_strict: true, ..SecretFile::default() };
    for (number, is_let_in) in [(0, false), (9, true)] {
        let mut member = proofs(0, kept.clone());
        member.on_members([100, 101].into());
        let mut other = proofs(1, if number == 0 { SecretFile::default() } else { kept.clone() });
        let conn = ConnId(1);
        let (of_member, of_other) = (member.begin_handshake(conn, false, "c"), other.begin_handshake(conn, true, "c"));
        let hello = |challenge: Vec<u8>, n: usize| Hello {
            cluster_id: "c".to_owned(),
            challenge: KeyFile(challenge),
            server: ServerHello { id: id_of(n), ..ServerHello::default() },
            ..Hello::default()
        };
        assert!(member.hear(conn, &hello(of_other, 1)) && other.hear(conn, &hello(of_member, 0)));
        member.on_proof(conn, other.own_proof(conn).unwrap());
        assert_eq!(member.admits(conn, 101, true), is_let_in, "version {number}");
    }
}

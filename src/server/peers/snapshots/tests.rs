//! Tests of a snapshot transfer between a sender and a receiver on a recorded link.

use super::*;

/// A link that records its frames.
#[derive(Default)]
pub(in crate::server::peers) struct Recorder(pub(in crate::server::peers) Vec<RaftFrame>);

impl LinkSender for Recorder {
    fn to_replica(&self, _: u64) -> Option<ConnId> {
        Some(ConnId(1))
    }
    fn usable(&self) -> Vec<ConnId> {
        vec![ConnId(1)]
    }
    fn waiting(&self, _: ConnId) -> usize {
        0
    }
    fn send(&mut self, _: ConnId, frame: &RaftFrame) -> bool {
        self.0.push(frame.clone());
        true
    }
    fn has_space(&self) -> bool {
        true
    }
}

#[test]
fn receiver_without_space_refuses_and_is_offered_a_snapshot_again_within_seconds() {
    let (mut sender, mut receiver) = (Transfers::default(), Transfers::default());
    let (mut there, mut back, mut now) = (Recorder::default(), Recorder::default(), Instant::ZERO);
    let offer = || RaftMessage { from: 1, to: 2, ..RaftMessage::default() };
    sender.send(now, &mut there, offer(), Arc::default());
    let mut offers = 1;
    while receiver.receiving.is_none() {
        assert!(now < Instant::ZERO + Duration::from_secs(15) && offers <= 4, "{offers} offers by {now}");
        receiver.lacks_space = now < Instant::ZERO + Duration::from_secs(5);
        there.0.drain(..).for_each(|frame| receiver.on_frame(now, &mut back, ConnId(1), 1, frame));
        back.0.drain(..).for_each(|frame| sender.on_frame(now, &mut there, ConnId(1), 2, frame));
        now += Duration::from_millis(100);
        sender.on_due(now, &mut there);
        while let Some(action) = sender.poll_action() {
            if matches!(action, TransferAction::Consensus(raft::Input::SnapshotSent { ok: false, .. })) {
                offers += 1;
                sender.send(now, &mut there, offer(), Arc::default());
            }
        }
    }
}

#[test]
fn a_sender_waits_while_the_receiver_decodes_a_large_snapshot() {
    let (mut sender, mut receiver) = (Transfers::default(), Transfers::default());
    let (mut there, mut back, mut now) = (Recorder::default(), Recorder::default(), Instant::ZERO);
    sender.send(now, &mut there, RaftMessage { from: 1, to: 2, ..RaftMessage::default() }, Arc::default());
    for second in 0..400 {
        there.0.drain(..).for_each(|frame| receiver.on_frame(now, &mut back, ConnId(1), 1, frame));
        back.0.drain(..).for_each(|frame| sender.on_frame(now, &mut there, ConnId(1), 2, frame));
        if second == 0 {
            sender.on_chunk(now, &mut there, 1, (0, vec![7], true));
        }
        now += Duration::from_secs(1);
        receiver.on_due(now, &mut back);
        sender.on_due(now, &mut there);
        assert!(!sender.is_idle() || second > KEPT.as_secs(), "gave up after {second} s");
    }
    assert!(sender.is_idle(), "the wait has a limit");
}

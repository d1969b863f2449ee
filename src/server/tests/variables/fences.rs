//! Tests that the leader exempts held locks before fences are forgotten.

use crate::consensus::{Membership, Notice};
use crate::server::io::Input;
use crate::server::tests::large_calls::with_settings;
use crate::server::tests::rig::{settings, write};
use crate::wire::body::var::{Variable, VariablesApplyRequest};
use crate::wire::entry::Command;
use crate::wire::entry::var::{VarApply, VarOp, VarOpKind};

#[test]
fn the_exemption_is_proposed_once_half_of_the_fences_are_in_use() {
    let mut rig = with_settings(settings().with(|it| it.history_versions = 0));
    let delete = |nth: u32| VarOp {
        kind: VarOpKind::Delete,
        namespace: "default".into(),
        path: nth.to_string().into(),
        fence: 9,
        ..VarOp::default()
    };
    let members = Notice::Members(Membership::default());
    rig.feed(Input::Notices(vec![members]));
    let var = Some(Variable { path: "any".to_owned(), ..Variable::default() });
    let request = VariablesApplyRequest { op: "delete".to_owned(), var, write: write(), ..Default::default() };
    for (count, is_exempt) in [(1, false), (1 << 15, true)] {
        rig.apply_and_notify(Command::VarApply(VarApply { ops: (0..count).map(delete).collect() }));
        rig.call("Variables.Apply", &request);
        assert_eq!(rig.current_state.load().newest_command() == Command::FencesExemptHeld.tag(), is_exempt);
    }
}

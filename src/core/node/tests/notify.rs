//! Jobs with notifications in a mesh with earlier versions.

use super::*;
use crate::model::notify::{Notify, NotifyEvent};

/// Such a node would drop the URL when it takes the job over.
#[test]
fn an_earlier_version_holds_no_job_with_notifications() {
    let mut mesh = Mesh::new(&[0, 1, 1]);
    let (home, old) = (mesh.ids[0], mesh.ids[1]);
    let notify = Notify::new("http://127.0.0.1/".parse().unwrap(), &[NotifyEvent::End]).unwrap();
    let notifying = JobSpec { notify: Some(Box::new(notify)), ..spec(1, 1) };
    assert_eq!(mesh.nodes[&home].holders_of_new(&notifying).len(), 3);
    let before = mesh.nodes[&old].report().clone();
    let report = Report { notifies: false, version: before.version.next(), ..before };
    mesh.input(home, Input::Gossiped(Gossip::Report(Key::from_seed(&[2; 32]).sign(report))));
    assert_eq!(mesh.nodes[&home].holders_of_new(&notifying), [home, mesh.ids[2]]);
    assert_eq!(mesh.nodes[&home].holders_of_new(&spec(1, 1)).len(), 3);
}

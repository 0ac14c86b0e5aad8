//! Admission: which nodes can join a mesh, and which are refused.

use crate::live::mesh::{Mesh, Node, View};
use gpuvine::api::{GpuStatus, NodeStatus};
use gpuvine::auth::{Credential, Endorsed, Endorsement};
use gpuvine::model::signed::Key;
use gpuvine::model::time::WallTime;
use gpuvine::store::{StoreWrite, secret, write_once};

use crate::support::{LOOPBACK, code, gpuvine, mesh, program, text};

/// Waits until a node's notes contain this reason.
async fn refused(node: &Node, reason: &str) {
    node.until(&format!("it is noted: {reason}"), |view| {
        view.status.notes.iter().any(|note| note.contains(reason)).then_some(())
    })
    .await
    .unwrap();
}

/// Starts a daemon that is refused for good and ends with this reason.
async fn ends(node: &Node, arguments: &[&str], reason: &str) {
    let up = ["up", "--no-mdns", "--listen", LOOPBACK];
    let output = gpuvine(node, &[&up, arguments].concat(), b"").await;
    let told = text(&output.stderr);
    assert_eq!(code(&output), 1, "{told}");
    let last = told.lines().last().unwrap_or_default();
    assert!(last.starts_with("gpuvine: not admitted to mesh") && last.contains(reason), "{told}");
}

/// A new node that has not been started.
fn newcomer(mesh: &Mesh, name: &str, arguments: &[&str]) -> Node {
    Node::new(&program(), mesh.root(), name, arguments)
}

/// A node of another mesh, an expired ticket, and a membership that was copied to another machine:
/// each is refused with the reason on both sides, and learns nothing about the mesh.
#[deadline::test]
async fn strangers_late_comers_and_copies_are_refused_on_both_sides() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "sim:1xA100-80G")]).await;
    // The files that a backup contains.
    let beta = mesh.node("beta").unwrap();
    beta.leave().await.unwrap();
    let copied = mesh.root().join("copy");
    std::fs::create_dir_all(copied.join("database")).unwrap();
    for file in ["database/log", "mesh"] {
        std::fs::copy(mesh.root().join("beta").join(file), copied.join(file)).unwrap();
    }
    mesh.node("beta").unwrap().start(None).await.unwrap();
    mesh.settle().await.unwrap();
    let alpha = &mesh.nodes[0];
    let address = alpha.client().addresses().await.unwrap().addresses.remove(0);

    let mut stranger = newcomer(&mesh, "stranger", &["--peer", &address]);
    stranger.output(&["init"]).await.unwrap();
    stranger.start(None).await.unwrap();
    refused(&stranger, "it belongs to mesh").await;
    refused(alpha, "it belongs to mesh").await;

    let late = alpha.output(&["invite", "--expires", "0s"]).await.unwrap();
    let late_comer = newcomer(&mesh, "late", &[]);
    let output = gpuvine(&late_comer, &["up", "--join", late.trim()], b"").await;
    assert_eq!(code(&output), 1);
    assert!(text(&output.stderr).contains("its ticket expired at"), "{}", text(&output.stderr));

    let mut copy = newcomer(&mesh, "copy", &["--peer", &address]);
    copy.start(None).await.unwrap();
    refused(&copy, "each node needs its own ticket").await;
    refused(alpha, "each node needs its own ticket").await;

    for outsider in [&stranger, &copy] {
        let status = outsider.client().status().await.unwrap();
        assert_eq!((status.members_alive, status.links), (1, 0), "{}", outsider.name);
        assert!(outsider.client().gpus().await.unwrap().is_empty(), "{}", outsider.name);
        let output = gpuvine(outsider, &["run", "-q", "--", "true"], b"").await;
        assert_eq!(code(&output), 1, "{}: {}", outsider.name, text(&output.stderr));
    }
    let alive = alpha.client().status().await.unwrap().members_alive;
    assert_eq!(alive, 2);
    for mut outsider in [stranger, copy] {
        outsider.kill().await.unwrap();
    }
    mesh.stop().await.unwrap();
}

/// Before the fix, a new node that reached no member reported success, formed a mesh of its own and
/// ran jobs.
#[deadline::test]
#[ignore = "slow"]
async fn a_new_node_that_reaches_nobody_says_so_and_starts_no_mesh() {
    let mut mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let ticket = mesh.nodes[0].output(&["invite"]).await.unwrap();
    mesh.node("alpha").unwrap().kill().await.unwrap();
    let mut beta = newcomer(&mesh, "beta", &["--gpus", "sim:1xA100-80G"]);
    beta.start(Some(ticket.trim())).await.unwrap();
    refused(&beta, "Connection refused").await;
    let status = beta.client().status().await.unwrap();
    assert_eq!((status.state, status.controller), (NodeStatus::Joining, None));
    assert!(status.notes[0].starts_with("not yet admitted to mesh"), "{:?}", status.notes);
    let output = gpuvine(&beta, &["run", "-q", "--", "true"], b"").await;
    assert_eq!(code(&output), 1);
    assert!(text(&output.stderr).contains("not yet admitted"), "{}", text(&output.stderr));
    let gpus = beta.client().gpus().await.unwrap();
    assert_eq!(gpus[0].state, GpuStatus::Closed);
    // It keeps trying.
    mesh.node("alpha").unwrap().start(None).await.unwrap();
    mesh.nodes.push(beta);
    mesh.settle().await.unwrap();
    let beta = &mesh.nodes[1];
    assert_eq!(beta.client().status().await.unwrap().state, NodeStatus::Serving);
    // After it was admitted once, it also works alone.
    mesh.node("alpha").unwrap().kill().await.unwrap();
    mesh.node("beta").unwrap().leave().await.unwrap();
    mesh.node("beta").unwrap().start(None).await.unwrap();
    mesh.settle().await.unwrap();
    let output = gpuvine(&mesh.nodes[1], &["run", "-q", "--", "true"], b"").await;
    assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    mesh.stop().await.unwrap();
}

/// A new node ends with the reason if the member that its ticket names refuses it.
#[deadline::test]
#[ignore = "slow"]
async fn a_newcomer_that_is_refused_for_good_ends_with_one_line() {
    let mut mesh = mesh(&[("alpha", "none")]).await;
    let alpha = mesh.node("alpha").unwrap();
    let ticket = alpha.output(&["invite"]).await.unwrap();
    let address = alpha.client().addresses().await.unwrap().addresses.remove(0);
    let port = address.split("/p2p/").next().unwrap().to_owned();
    // The founder's machine was set up again: the same key, but another mesh.
    alpha.kill().await.unwrap();
    let again = newcomer(&mesh, "again", &["--listen", &port]);
    std::fs::create_dir(&again.dir).unwrap();
    let key = mesh.root().join("alpha/identity.key");
    std::fs::copy(key, again.dir.join("identity.key")).unwrap();
    again.output(&["init"]).await.unwrap();
    let mut again = again;
    again.start(None).await.unwrap();
    let beta = newcomer(&mesh, "beta", &[]);
    ends(&beta, &["--join", ticket.trim()], "it belongs to mesh").await;
    again.kill().await.unwrap();
    mesh.stop().await.unwrap();
}

/// A node that has left on purpose is not reported as missing.
#[deadline::test]
#[ignore = "slow"]
async fn a_node_that_has_left_is_not_listed_unless_asked_for() {
    let mut mesh = mesh(&[("alpha", "none"), ("beta", "sim:1xA100-80G")]).await;
    mesh.node("beta").unwrap().leave().await.unwrap();
    let alpha = &mesh.nodes[0];
    alpha
        .until("beta has left", |view| {
            view.nodes.iter().any(|node| node.state == NodeStatus::Left).then_some(())
        })
        .await
        .unwrap();
    let status = alpha.client().status().await.unwrap();
    assert_eq!(status.members_known, 1);
    assert!(!status.notes.concat().contains("beta"), "{:?}", status.notes);
    let nodes = alpha.output(&["nodes"]).await.unwrap();
    assert!(!nodes.contains("beta"), "{nodes}");
    assert!(alpha.output(&["nodes", "--all"]).await.unwrap().contains("left"));
    assert!(!alpha.output(&["gpus"]).await.unwrap().contains("beta"));
    // It may only be rebooting.
    let job = alpha.output(&["submit", "--node", "beta", "--", "true"]).await.unwrap();
    mesh.node("beta").unwrap().start(None).await.unwrap();
    mesh.settle().await.unwrap();
    mesh.nodes[0].output(&["wait", job.trim()]).await.unwrap();
    // A node that is killed is reported as missing.
    mesh.node("beta").unwrap().kill().await.unwrap();
    let missed = "not reachable: beta";
    refused(&mesh.nodes[0], missed).await;
    let status = mesh.nodes[0].output(&["status"]).await.unwrap();
    assert!(status.contains(&format!("note        {missed}")), "{status}");
    mesh.stop().await.unwrap();
}

/// A ticket is valid for one mesh only, and a node belongs to one mesh only.
#[deadline::test]
async fn a_node_belongs_to_one_mesh() {
    let (one, other) = (mesh(&[("alpha", "none")]).await, mesh(&[("omega", "none")]).await);
    let ticket = other.nodes[0].output(&["invite"]).await.unwrap();
    let mut one_of_both = one;
    let alpha = one_of_both.node("alpha").unwrap();
    alpha.kill().await.unwrap();
    let output = gpuvine(alpha, &["up", "--join", ticket.trim()], b"").await;
    assert_eq!(code(&output), 1);
    assert!(text(&output.stderr).contains("choose another directory"), "{}", text(&output.stderr));
    let output = gpuvine(alpha, &["up", "--join", &ticket.trim()[..60]], b"").await;
    assert_eq!(code(&output), 2);
    assert!(text(&output.stderr).contains("cut off"), "{}", text(&output.stderr));
    let output = gpuvine(alpha, &["init"], b"").await;
    assert_eq!(code(&output), 1);
    other.stop().await.unwrap();
    one_of_both.stop().await.unwrap();
}

/// A ticket works for one machine. Another machine with a copy of it is refused, with the reason on
/// both sides, even after the member that admitted the first one was restarted. A ticket with
/// `--uses 2` works for two machines.
#[deadline::test]
#[ignore = "slow"]
async fn a_ticket_is_used_up() {
    let mut mesh = mesh(&[("alpha", "none")]).await;
    let ticket = mesh.nodes[0].output(&["invite"]).await.unwrap();
    let mut first = newcomer(&mesh, "first", &[]);
    first.start(Some(ticket.trim())).await.unwrap();
    mesh.nodes.push(first);
    mesh.settle().await.unwrap();
    let mut second = newcomer(&mesh, "second", &[]);
    ends(&second, &["--join", ticket.trim()], "already used by node").await;
    refused(&mesh.nodes[0], "already used by node").await;

    mesh.nodes[0].leave().await.unwrap();
    mesh.nodes[0].start(None).await.unwrap();
    ends(&second, &[], "already used by node").await;
    refused(&mesh.nodes[0], "already used by node").await;
    // With a new ticket it can join.
    let two = mesh.nodes[0].output(&["invite", "--uses", "2"]).await.unwrap();
    second.start(Some(two.trim())).await.unwrap();
    mesh.nodes.push(second);
    let mut third = newcomer(&mesh, "third", &[]);
    third.start(Some(two.trim())).await.unwrap();
    mesh.nodes.push(third);
    mesh.settle().await.unwrap();
    let fourth = newcomer(&mesh, "fourth", &[]);
    ends(&fourth, &["--join", two.trim()], "used by all 2 machines").await;
    mesh.stop().await.unwrap();
}

/// The attack of issue 17: somebody reads a ticket that was used but has not expired, binds it to a
/// new id and endorses that id with time 0. Before the fix, the founder accepted this, admitted the
/// attacker for good, and refused the machine that the ticket was for.
#[deadline::test]
#[ignore = "slow"]
async fn a_stolen_ticket_lets_nobody_in_and_does_not_expel_its_owner() {
    let mut mesh = mesh(&[("alpha", "none")]).await;
    let ticket = mesh.nodes[0].output(&["invite", "--role", "node"]).await.unwrap();
    let mut owner = newcomer(&mesh, "owner", &[]);
    owner.start(Some(ticket.trim())).await.unwrap();
    mesh.nodes.push(owner);
    mesh.settle().await.unwrap();
    let mut thief = newcomer(&mesh, "thief", &[]);
    let used = "already used by node";
    ends(&thief, &["--join", ticket.trim()], used).await;
    let seed = secret::read(&thief.dir.join("identity.key")).unwrap().unwrap();
    let key = Key::from_seed(&seed);
    let id = std::fs::read_to_string(thief.dir.join("mesh")).unwrap().trim().parse().unwrap();
    write_once(&thief.dir, |loaded| {
        let own = loaded.credential.clone().unwrap();
        let token = own.token.hash();
        let endorsement = Endorsement { mesh: id, peer: key.id(), token, at: WallTime(0) };
        let by = Box::new(own.clone());
        let endorsed = Some(Endorsed { endorsement: key.sign(endorsement), by });
        vec![StoreWrite::Credential(Box::new(Credential { endorsed, ..own }))]
    })
    .unwrap();
    thief.start(None).await.unwrap();
    refused(&thief, used).await;
    thief.kill().await.unwrap();
    // The owner can restart, and so can the founder.
    for name in ["owner", "alpha"] {
        mesh.node(name).unwrap().leave().await.unwrap();
        mesh.node(name).unwrap().start(None).await.unwrap();
        mesh.settle().await.unwrap();
    }
    mesh.stop().await.unwrap();
}

/// Every user of a machine can read the command lines of all processes.
#[deadline::test]
#[ignore = "slow"]
async fn a_ticket_leaves_the_command_line_and_is_not_repeated_in_errors() {
    let mut mesh = mesh(&[("alpha", "none")]).await;
    let ticket = mesh.nodes[0].output(&["invite"]).await.unwrap();
    let ticket = ticket.trim();
    let mut beta = newcomer(&mesh, "beta", &[]);
    let (half, rest) = ticket.split_at(ticket.len() / 2);
    for wrong in [vec!["--join", &ticket[1..]], vec!["--join", half, rest], vec![ticket]] {
        let output = gpuvine(&beta, &[vec!["up"], wrong].concat(), b"").await;
        let told = text(&output.stderr);
        assert_eq!(code(&output), 2, "{told}");
        assert!(!told.contains(&half[20..40]) && !told.contains(&rest[20..40]), "{told}");
    }
    beta.start(Some(ticket)).await.unwrap();
    let line = std::fs::read(format!("/proc/{}/cmdline", beta.pid().unwrap())).unwrap();
    let line = text(&line);
    assert!(line.contains("--join\0-") && !line.contains("gpuvine1"), "{line}");
    mesh.nodes.push(beta);
    mesh.settle().await.unwrap();
    mesh.stop().await.unwrap();
}

/// A ticket can also be passed in a file that only its owner can read, or through standard input.
/// Then it never appears in a process list.
#[deadline::test]
async fn a_ticket_comes_from_a_file_or_by_standard_input() {
    use std::os::unix::fs::PermissionsExt as _;
    let mut mesh = mesh(&[("alpha", "none")]).await;
    let ticket = mesh.nodes[0].output(&["invite"]).await.unwrap();
    let file = mesh.root().join("ticket");
    std::fs::write(&file, &ticket).unwrap();
    let at = format!("@{}", file.display());
    let mut beta = newcomer(&mesh, "beta", &[]);
    let mode = |mode| {
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).unwrap();
    };
    mode(0o644);
    let output = gpuvine(&beta, &["up", "--join", &at], b"").await;
    assert_eq!(code(&output), 2);
    assert!(text(&output.stderr).contains("chmod 600"), "{}", text(&output.stderr));
    let output = gpuvine(&beta, &["up", "--join", "-"], b"gpuvine1abc\n").await;
    assert_eq!(code(&output), 2);
    assert!(text(&output.stderr).contains("--join: the ticket"), "{output:?}");
    mode(0o600);
    beta.start(Some(&at)).await.unwrap();
    mesh.nodes.push(beta);
    mesh.settle().await.unwrap();
    mesh.stop().await.unwrap();
}

/// If a member may not submit jobs, its own daemon says so at once, and what to do.
#[deadline::test]
#[ignore = "slow"]
async fn a_member_that_may_not_submit_is_told_so_at_once() {
    let mut mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let ticket = mesh.nodes[0].output(&["invite", "--role", "node"]).await.unwrap();
    let mut guest = newcomer(&mesh, "guest", &["--gpus", "sim:1xH100-80G"]);
    guest.start(Some(ticket.trim())).await.unwrap();
    mesh.nodes.push(guest);
    mesh.settle().await.unwrap();
    let output = gpuvine(&mesh.nodes[1], &["run", "-q", "--", "true"], b"").await;
    assert_eq!(code(&output), 1);
    let said = text(&output.stderr);
    assert!(said.contains("may not submit") && said.contains("invite --role"), "{said}");
    // It still offers its GPU.
    let run = ["run", "-q", "--gpu-model", "h100", "--", "true"];
    let output = gpuvine(&mesh.nodes[0], &run, b"").await;
    assert_eq!(code(&output), 0, "{}", text(&output.stderr));
    mesh.stop().await.unwrap();
}

/// A member without the role `node` offers no GPUs and gets no tasks, but can submit jobs. If its
/// membership names a user, its jobs belong to that user.
#[deadline::test]
#[ignore = "slow"]
async fn a_guest_submits_as_the_user_of_its_ticket_and_is_given_no_task() {
    let mut mesh = mesh(&[("alpha", "sim:1xA100-80G")]).await;
    let invite = ["invite", "--role", "submit", "--user", "ada"];
    let ticket = mesh.nodes[0].output(&invite).await.unwrap();
    let mut guest = newcomer(&mesh, "guest", &["--gpus", "sim:2xH100-80G"]);
    guest.start(Some(ticket.trim())).await.unwrap();
    mesh.nodes.push(guest);
    mesh.settle().await.unwrap();
    let (alpha, guest) = (&mesh.nodes[0], &mesh.nodes[1]);
    alpha
        .until("the guest is one, and says why it has no GPUs", |view| {
            let node = view.nodes.iter().find(|node| node.name == "guest")?;
            let why = node.gpus_note.as_deref()?;
            (node.state == NodeStatus::Guest && why.contains("not `node`")).then_some(())
        })
        .await
        .unwrap();
    assert_eq!(alpha.client().gpus().await.unwrap().len(), 1);
    let script = "echo $GPUVINE_NODE $GPUVINE_OWNER";
    for node in [alpha, guest] {
        let h100 = gpuvine(node, &["run", "-q", "--gpu-model", "h100", "--", "true"], b"").await;
        assert_eq!(code(&h100), 1, "{}", text(&h100.stderr));
        for gpus in ["0", "1"] {
            let run = ["run", "-q", "--gpus", gpus, "--", "sh", "-c", script];
            let output = gpuvine(node, &run, b"").await;
            assert_eq!(code(&output), 0, "{}", text(&output.stderr));
            let said = text(&output.stdout);
            let is_adas = said == "alpha ada\n";
            assert!(said.starts_with("alpha ") && is_adas == (node.name == "guest"), "{said}");
        }
    }
    let jobs = guest.client().jobs(false).await.unwrap();
    assert_eq!(jobs.len(), 3);
    assert!(jobs.iter().all(|job| job.owner == "ada"), "{jobs:?}");
    mesh.stop().await.unwrap();
}

/// The daemon does not start if other users can read its key.
#[deadline::test]
async fn a_key_that_others_can_read_is_refused_with_the_command_to_run() {
    use std::os::unix::fs::PermissionsExt as _;
    let mut mesh = mesh(&[("alpha", "none")]).await;
    let alpha = mesh.node("alpha").unwrap();
    alpha.kill().await.unwrap();
    let key = alpha.dir.join("identity.key");
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o644)).unwrap();
    let output = gpuvine(alpha, &["up"], b"").await;
    assert_eq!(code(&output), 1);
    assert!(text(&output.stderr).contains("chmod 600"), "{}", text(&output.stderr));
    mesh.stop().await.unwrap();
}

/// It is refused also by a node that was off at that time, and that reaches only others than the
/// founder.
#[deadline::test]
#[ignore = "slow"]
async fn an_expelled_machine_is_refused_everywhere() {
    let names = ["alpha", "beta", "gamma", "delta"];
    let mut mesh = mesh(&names.map(|name| (name, "sim:1xA100-80G"))).await;
    mesh.node("gamma").unwrap().kill().await.unwrap();
    let alpha = mesh.node("alpha").unwrap();
    let told = gpuvine(alpha, &["expel", "beta"], b"").await;
    assert!(text(&told.stdout).contains("beta is permanently expelled"), "{}", text(&told.stderr));
    let state = async |name: &str| {
        let nodes = alpha.client().nodes().await.unwrap();
        nodes.into_iter().find(|node| node.name == name).unwrap().state
    };
    assert_eq!(state("beta").await, NodeStatus::Expelled);
    let beta = mesh.node("beta").unwrap();
    refused(beta, "it was expelled from the mesh").await;
    let delta = mesh.node("delta").unwrap();
    let is_gone = |view: &View| (view.status.members_alive == 2).then_some(());
    delta.until("it has parted with beta", is_gone).await.unwrap();
    mesh.node("alpha").unwrap().kill().await.unwrap();
    mesh.node("gamma").unwrap().start(None).await.unwrap();
    refused(mesh.node("gamma").unwrap(), "it was expelled from the mesh").await;
    // The founder has stored it.
    mesh.node("alpha").unwrap().start(None).await.unwrap();
    refused(mesh.node("alpha").unwrap(), "it was expelled from the mesh").await;
    // Once it has heard that it was expelled, it does not count itself.
    let is_alone = |view: &View| (view.status.members_alive <= 1).then_some(());
    let beta = mesh.node("beta").unwrap();
    beta.until("it reaches nobody", is_alone).await.unwrap();
    // Before the fix, it said that it was the controller.
    let follows_nobody = |view: &View| view.status.controller.is_none().then_some(());
    beta.until("it has no controller", follows_nobody).await.unwrap();
    let alpha = mesh.node("alpha").unwrap();
    for (node, why) in [("nonesuch", "no node is called"), ("alpha", "is this machine")] {
        let told = gpuvine(alpha, &["expel", node], b"").await;
        assert!(code(&told) == 2 && text(&told.stderr).contains(why), "{}", text(&told.stderr));
    }
    let told = gpuvine(mesh.node("delta").unwrap(), &["expel", "gamma"], b"").await;
    assert!(
        text(&told.stderr).contains("does not have the role `admin`"),
        "{}",
        text(&told.stderr)
    );
    mesh.stop().await.unwrap();
}

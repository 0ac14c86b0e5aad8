//! Creates a mesh, makes tickets, and joins a mesh: the files of a node that has no running daemon.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, Result, bail};
use rand::TryRng as _;
use rand::rngs::SysRng;
use serde::Serialize;
use zeroize::Zeroizing;

use crate::auth::{Credential, Grantee, MeshKey, Roles, Ticket, verify};
use crate::clock;
use crate::config::Paths;
use crate::config::privacy::make_private;
use crate::model::cbor;
use crate::model::id::{MeshId, NodeId};
use crate::model::signed::Key;
use crate::model::time::WallTime;
use crate::store::secret::{self, Secret};
use crate::store::{Peer, StoreWrite, atomic_file, write_once};

/// The result of `gpuvine init`.
#[derive(Debug, Serialize)]
pub struct Founded {
    /// Id of the mesh.
    pub mesh: String,
    /// Id of this node.
    pub node: String,
    /// Path of the mesh key.
    pub mesh_key: String,
}

/// The result of `gpuvine invite`.
#[derive(Debug, Serialize)]
pub struct Invitation {
    /// The ticket.
    pub ticket: String,
    /// When the ticket expires.
    pub expires: String,
    /// Roles of the machines that join with it.
    pub roles: String,
    /// Number of machines that can join with it.
    pub uses: u32,
}

/// The file that contains the id of the node's mesh.
const MESH: &str = "mesh";

/// Creates a mesh. This node becomes its first member, with all roles and no expiry date. `user`
/// owns all jobs that are submitted on it.
///
/// # Errors
/// If the node already belongs to a mesh, or its files cannot be written.
pub fn init(paths: &Paths, user: Option<String>) -> Result<Founded> {
    secret::make_folder(&paths.dir)?;
    if let Some(mesh) = mesh(paths)? {
        bail!(
            "{} already belongs to mesh {mesh}: start its daemon with `gpuvine up`, or choose \
             another directory with --dir",
            paths.dir.display()
        );
    }
    // A previous `init` that was killed may have left a key. No node has joined that mesh yet, so
    // the key can be reused.
    let mesh_key = MeshKey::from_seed(*secret_at(&paths.mesh_key())?);
    let node = identity(paths)?.id();
    let founder = founder(&mesh_key, node, user)?;
    write_once(&paths.dir, |_| founder.into())?;
    write_mesh(paths, &mesh_key.mesh().to_string())?;
    Ok(Founded {
        mesh: mesh_key.mesh().to_string(),
        node: node.to_string(),
        mesh_key: paths.mesh_key().display().to_string(),
    })
}

/// The membership of the first node.
fn founder(mesh_key: &MeshKey, node: NodeId, user: Option<String>) -> Result<[StoreWrite; 2]> {
    let grantee = Grantee { roles: Roles::ALL, user, expires: None, uses: 1 };
    let token = mesh_key.mint(&grantee)?.bind(mesh_key.mesh(), node)?;
    let credential = Box::new(Credential { token, endorsed: None });
    Ok([StoreWrite::Credential(credential), StoreWrite::Seniority(0)])
}

/// Makes the membership of the first node again, if its database was lost and the mesh key was not.
pub(super) fn restore(paths: &Paths) -> Result<()> {
    let Some(seed) = secret::read(&paths.mesh_key())? else { return Ok(()) };
    let again = founder(&MeshKey::from_seed(*seed), identity(paths)?.id(), None)?;
    write_once(&paths.dir, |_| again.into())?;
    tracing::warn!(
        "the database was lost: made the membership of this node again, with the mesh key. Its \
         jobs belong to the accounts of this machine, even if `init --user` named a user"
    );
    Ok(())
}

/// The mesh key, for this command.
fn mesh_key(paths: &Paths, command: &str) -> Result<MeshKey> {
    let path = paths.mesh_key();
    let Some(seed) = secret::read(&path)? else {
        bail!(
            "no mesh key at {}: run `gpuvine {command}` on the machine where you ran `gpuvine init`",
            path.display()
        );
    };
    Ok(MeshKey::from_seed(*seed))
}

/// States that a machine is no member any more. Needs the mesh key.
///
/// # Errors
/// If the key is missing or cannot be read.
pub fn expel(paths: &Paths, node: NodeId) -> Result<Vec<u8>> {
    Ok(cbor::encode(&mesh_key(paths, "expel")?.expel(node)))
}

/// Makes a ticket. Needs the mesh key.
///
/// # Errors
/// If the key is missing or cannot be read.
pub fn invite(
    paths: &Paths,
    roles: Roles,
    user: Option<String>,
    uses: u32,
    expires: WallTime,
    addresses: Vec<String>,
) -> Result<Invitation> {
    let key = mesh_key(paths, "invite")?;
    let token = key.mint(&Grantee { roles, user, expires: Some(expires), uses })?;
    let ticket = Ticket { mesh: key.mesh(), token, addresses };
    Ok(Invitation {
        ticket: ticket.to_string(),
        expires: format!("{expires:.3}"),
        roles: roles.to_string(),
        uses,
    })
}

/// Binds a ticket to this node and stores it. Needs no network.
///
/// # Errors
/// If the node belongs to another mesh, or the ticket is not valid.
pub fn join(paths: &Paths, ticket: &Ticket) -> Result<()> {
    secret::make_folder(&paths.dir)?;
    if let Some(mesh) = mesh(paths)? {
        if mesh == ticket.mesh.to_string() {
            // Useful if the membership was not endorsed before the old ticket expired.
            tracing::debug!("this node is already a member; storing its new ticket");
        } else {
            bail!(
                "{} belongs to mesh {mesh}, but the ticket is for mesh {}: choose another \
                 directory with --dir",
                paths.dir.display(),
                ticket.mesh
            );
        }
    }
    let node: NodeId = identity(paths)?.id();
    let token = ticket.token.bind(ticket.mesh, node).context("the ticket cannot be used")?;
    let new = Credential { token, endorsed: None };
    let mut refused = None;
    write_once(&paths.dir, |loaded| {
        let mut keep = inviters(ticket, &loaded.peers);
        let kept = loaded.credential.as_ref();
        if kept.is_none_or(|kept| is_better(&new, kept, ticket.mesh, node)) {
            // Other members would refuse it. Report that now, before anything is stored.
            refused = verify(&new, ticket.mesh, node, clock::wall()).err();
            keep.push(StoreWrite::Credential(Box::new(new)));
        }
        if refused.is_some() { Vec::new() } else { keep }
    })?;
    if let Some(refused) = refused {
        return Err(refused).context("the ticket cannot be used");
    }
    write_mesh(paths, &ticket.mesh.to_string())
}

/// The members whose addresses are in the ticket. They are stored, so a restart needs no ticket.
fn inviters(ticket: &Ticket, known: &[(NodeId, Peer)]) -> Vec<StoreWrite> {
    let mut members: BTreeMap<NodeId, Peer> = BTreeMap::new();
    for address in &ticket.addresses {
        let id = address.rsplit_once("/p2p/").and_then(|(_, id)| id.parse().ok());
        let Some(id) = id else { continue };
        let member = members.entry(id).or_insert_with(|| {
            let before = known.iter().find(|(node, _)| *node == id);
            let report = before.and_then(|(_, peer)| peer.report.clone());
            Peer { addresses: Vec::new(), seen: clock::wall(), report }
        });
        member.addresses.push(address.clone());
    }
    members.into_iter().map(|(id, member)| StoreWrite::Peer(id, Box::new(member))).collect()
}

/// Whether a new ticket replaces the stored membership.
///
/// The same ticket does not: a service passes its old ticket at every boot. No ticket replaces the
/// founder's membership. Any other valid ticket does: it may have other roles, or the old one was
/// refused.
fn is_better(new: &Credential, kept: &Credential, mesh: MeshId, node: NodeId) -> bool {
    let now = clock::wall();
    let Ok(kept) = verify(kept, mesh, node, now) else { return true };
    let Some(kept) = kept.ticket else { return false };
    let new = verify(new, mesh, node, now).ok().and_then(|member| member.ticket);
    new.is_some_and(|new| new.id != kept.id)
}

/// Whether the node belongs to a mesh. `false` if this user cannot read its files.
pub fn is_member(paths: &Paths) -> bool {
    mesh(paths).is_ok_and(|mesh| mesh.is_some())
}

/// The id of the node's mesh.
pub(super) fn mesh(paths: &Paths) -> Result<Option<String>> {
    let path = paths.dir.join(MESH);
    match std::fs::read_to_string(&path) {
        Ok(text) => Ok(Some(text.trim().to_owned())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

fn write_mesh(paths: &Paths, mesh: &str) -> Result<()> {
    let path = paths.dir.join(MESH);
    if !is_member(paths) {
        make_private(&paths.dir)
            .with_context(|| format!("cannot write to {}", paths.dir.display()))?;
    }
    // Written last: without this file the node belongs to no mesh.
    atomic_file::replace(&path, format!("{mesh}\n").as_bytes())
        .with_context(|| format!("cannot write {}", path.display()))
}

/// The key of the node's identity; created on first use.
pub(super) fn identity(paths: &Paths) -> Result<Key> {
    Ok(Key::from_seed(&*seed(paths)?))
}

/// The id of the node, if its state folder has one.
pub(crate) fn stored_id(paths: &Paths) -> Result<Option<NodeId>> {
    Ok(secret::read(&paths.identity())?.map(|seed| Key::from_seed(&seed).id()))
}

pub(super) fn seed(paths: &Paths) -> Result<Secret> {
    // Fails if other users can read it.
    secret::read(&paths.mesh_key())?;
    secret_at(&paths.identity())
}

/// Reads a secret; creates it on first use.
fn secret_at(path: &Path) -> Result<Secret> {
    if let Some(seed) = secret::read(path)? {
        return Ok(seed);
    }
    let seed = random()?;
    secret::create(path, &seed)?;
    Ok(seed)
}

/// 32 random bytes from the operating system.
pub(super) fn random() -> Result<Secret> {
    let mut bytes = Zeroizing::new([0; 32]);
    SysRng.try_fill_bytes(&mut bytes[..]).context("cannot get random bytes from the system")?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::{Endorsed, Endorsement};
    use crate::store::Loaded;

    fn paths(root: &Path) -> Paths {
        Paths { dir: root.join("state"), socket: root.join("sock") }
    }

    fn credential(node: &Paths) -> Credential {
        let mut found = None;
        let look = |loaded: &Loaded| {
            found = loaded.credential.clone();
            Vec::new()
        };
        write_once(&node.dir, look).unwrap();
        found.unwrap()
    }

    fn invited(mesh: &Paths, lasts_ms: u64) -> Ticket {
        let expires = WallTime(clock::wall().0 + lasts_ms);
        let invitation = invite(mesh, Roles::ALL, None, 1, expires, Vec::new()).unwrap();
        invitation.ticket.parse().unwrap()
    }

    /// A service passes its ticket at every boot. Before the fix, this replaced the endorsed
    /// membership, and the node was refused once the ticket had expired.
    #[test]
    fn a_member_that_is_started_with_its_ticket_again_stays_a_member() {
        let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let founder = paths(one.path());
        let member = paths(two.path());
        init(&founder, None).unwrap();
        let ticket = invited(&founder, 60_000);
        join(&member, &ticket).unwrap();
        let kept = credential(&member);
        let node = identity(&member).unwrap().id();
        let by = credential(&founder);
        let endorsement = Endorsement {
            mesh: ticket.mesh,
            peer: node,
            token: kept.token.hash(),
            at: clock::wall(),
        };
        let endorsement = identity(&founder).unwrap().sign(endorsement);
        let endorsed =
            Credential { endorsed: Some(Endorsed { endorsement, by: Box::new(by) }), ..kept };
        let keep = vec![StoreWrite::Credential(Box::new(endorsed.clone()))];
        write_once(&member.dir, |_| keep).unwrap();
        join(&member, &ticket).unwrap();
        assert_eq!(credential(&member), endorsed);
    }

    #[test]
    fn a_ticket_that_has_expired_is_refused_before_anything_is_kept() {
        let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (founder, member) = (paths(one.path()), paths(two.path()));
        init(&founder, None).unwrap();
        let told = format!("{:#}", join(&member, &invited(&founder, 0)).unwrap_err());
        assert!(told.contains("its ticket expired at"), "{told}");
        assert_eq!(mesh(&member).unwrap(), None);
    }

    /// Before the fix, a node whose ticket had been used by another machine ignored a new ticket
    /// with the same roles.
    #[test]
    fn another_ticket_takes_the_place_of_the_old_one_but_never_of_the_founders() {
        let (one, two) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (founder, member) = (paths(one.path()), paths(two.path()));
        init(&founder, None).unwrap();
        join(&member, &invited(&founder, 60_000)).unwrap();
        let before = credential(&member);
        join(&member, &invited(&founder, 60_000)).unwrap();
        assert_ne!(credential(&member), before);
        let late = credential(&member);
        join(&member, &invited(&founder, 0)).unwrap();
        assert_eq!(credential(&member), late);
        let founders = credential(&founder);
        join(&founder, &invited(&founder, 60_000)).unwrap();
        assert_eq!(credential(&founder), founders);
    }

    #[test]
    fn a_node_does_not_start_if_others_can_read_the_key_of_its_mesh() {
        use std::os::unix::fs::PermissionsExt as _;

        let root = tempfile::tempdir().unwrap();
        let node = paths(root.path());
        init(&node, None).unwrap();
        let open = std::fs::Permissions::from_mode(0o644);
        std::fs::set_permissions(node.mesh_key(), open).unwrap();
        assert!(identity(&node).unwrap_err().to_string().contains("chmod 600"));
    }

    /// `init` was killed after it wrote the key and before it wrote the mesh id.
    #[test]
    fn a_founding_that_broke_off_can_be_done_again() {
        let root = tempfile::tempdir().unwrap();
        let node = paths(root.path());
        let first = init(&node, None).unwrap();
        std::fs::remove_file(node.dir.join(MESH)).unwrap();
        assert_eq!(init(&node, None).unwrap().mesh, first.mesh);
        assert!(init(&node, None).unwrap_err().to_string().contains("belongs to mesh"));
    }
}

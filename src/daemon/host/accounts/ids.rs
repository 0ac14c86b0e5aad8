//! Chooses the user id of a mesh user's tasks.
//!
//! The id is a hash of the mesh and the user, so it is the same on all nodes, and the tasks of one
//! job can share a folder on NFS. Members choose their names and could aim at the id of another
//! user. So each id is claimed in a folder that all daemons of the machine share, with a link that
//! names its user. A user whose id is taken gets the next hash.

use std::fs;
use std::io::{self, ErrorKind};
use std::ops::{Range, RangeInclusive};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use nix::unistd::{Gid, Group, Uid, User};
use rustix::fs::{Access, AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, access, utimensat};

use crate::best_effort;
use crate::clock;
use crate::fs::create_private_folder;
use crate::model::id::MeshId;

/// The ids of tasks, for users and for groups. They are above what systemd, SSSD and FreeIPA give
/// out by default, and below 2^31, which some programs read as negative.
pub(crate) const IDS: RangeInclusive<u32> = 2_013_265_920..=2_130_706_431;

/// The claims of all daemons of a machine.
const CLAIMS: &str = "/var/lib/gpuvine-users";

/// Most claims. Beyond that, those that no task has used for [`UNUSED_SECS`] are removed.
const CLAIMS_MAX: usize = 65_536;
const UNUSED_SECS: u64 = 90 * 24 * 3_600;

/// Most ids that are tried for one user.
const TRIES_MAX: u32 = 1_000;

/// The ranges that users have for their containers, see subuid(5).
const SUBORDINATE: [&str; 2] = ["/etc/subuid", "/etc/subgid"];

/// Gives out ids to the users of one mesh.
#[derive(Clone, Debug)]
pub(super) struct Ids {
    mesh: String,
    claims: PathBuf,
}

impl Ids {
    /// The claims are in the state folder if the machine's folder cannot be written.
    ///
    /// # Errors
    /// Why tasks cannot have ids of their own here.
    pub(super) fn open(mesh: MeshId, state: &Path) -> Result<Self, String> {
        let is_mapped = |file| fs::read_to_string(file).is_ok_and(|map| has_all_ids(&map));
        if !["/proc/self/uid_map", "/proc/self/gid_map"].into_iter().all(is_mapped) {
            return Err("the daemon's user namespace has too few ids".into());
        }
        let is_usable = |folder: &PathBuf| {
            create_private_folder(folder).is_ok() && access(folder, Access::WRITE_OK).is_ok()
        };
        let claims = [CLAIMS.into(), state.join("users")].into_iter().find(is_usable);
        let claims = claims.ok_or_else(|| format!("cannot write to {CLAIMS}"))?;
        Ok(Self { mesh: mesh.to_string(), claims })
    }

    /// The id of a user. Blocks as long as the directory server needs.
    pub(super) fn of(&self, user: &str) -> io::Result<u32> {
        let ranges = SUBORDINATE.map(|file| fs::read_to_string(file).unwrap_or_default());
        let ranges = subordinate_ranges(&ranges.join("\n"));
        self.claim(user, |id| {
            ranges.iter().any(|range| range.contains(&id.into()))
                || matches!(User::from_uid(Uid::from_raw(id)), Ok(Some(_)))
                || matches!(Group::from_gid(Gid::from_raw(id)), Ok(Some(_)))
        })
    }

    /// Claims the first id of a user that neither the machine nor another user has.
    fn claim(&self, user: &str, is_of_machine: impl Fn(u32) -> bool) -> io::Result<u32> {
        let whose = blake3::hash(format!("{} {user}", self.mesh).as_bytes());
        // A link of up to 59 bytes takes no block of the disk.
        let target = PathBuf::from(&whose.to_hex()[..56]);
        for id in (0..TRIES_MAX).map(|number| candidate(&whose, number)) {
            if is_of_machine(id) {
                continue;
            }
            let claim = self.claims.join(id.to_string());
            if !claim.is_symlink() {
                make_room(&self.claims, CLAIMS_MAX, clock::wall().0 / 1_000)?;
                match symlink(&target, &claim) {
                    Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
                    _ => {}
                }
            }
            if fs::read_link(&claim)? == target {
                let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
                let times = Timestamps { last_access: now, last_modification: now };
                utimensat(CWD, &claim, &times, AtFlags::SYMLINK_NOFOLLOW)?;
                return Ok(id);
            }
        }
        let (first, last) = IDS.into_inner();
        Err(io::Error::other(format!("the ids {first} to {last} are taken: set task_user there")))
    }
}

fn candidate(whose: &blake3::Hash, number: u32) -> u32 {
    let hash = blake3::keyed_hash(whose.as_bytes(), &number.to_le_bytes());
    let [a, b, c, d, ..] = *hash.as_bytes();
    IDS.start() + u32::from_le_bytes([a, b, c, d]) % (IDS.end() - IDS.start() + 1)
}

/// Ensures that the folder has fewer than `most` claims. `now` is in seconds.
fn make_room(claims: &Path, most: usize, now: u64) -> io::Result<()> {
    let is_full = || fs::read_dir(claims).map(|all| all.count() >= most);
    if !is_full()? {
        return Ok(());
    }
    for claim in fs::read_dir(claims)?.flatten() {
        let used = claim.metadata().map_or(now, |found| found.mtime().unsigned_abs());
        if now.saturating_sub(used) > UNUSED_SECS {
            // Another daemon may have removed it.
            best_effort::remove_file(claim.path());
        }
    }
    match is_full()? {
        true => Err(io::Error::other(format!("{} has {most} users already", claims.display()))),
        false => Ok(()),
    }
}

/// Whether a user namespace with this map has all ids of tasks, see user_namespaces(7).
pub(crate) fn has_all_ids(map: &str) -> bool {
    map.lines().any(|line| {
        let numbers: Vec<u64> = line.split_whitespace().flat_map(str::parse).collect();
        let [first, _, count] = numbers[..] else { return false };
        first <= u64::from(*IDS.start()) && u64::from(*IDS.end()) < first.saturating_add(count)
    })
}

pub(crate) fn subordinate_ranges(text: &str) -> Vec<Range<u64>> {
    let range = |line: &str| {
        let mut numbers = line.split(':').skip(1).map(|number| number.trim().parse::<u64>().ok());
        let first = numbers.next()??;
        Some(first..first.saturating_add(numbers.next()??))
    };
    text.lines().filter_map(range).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_stays_with_its_user_and_is_none_of_the_machine_or_of_another_user() {
        let folder = tempfile::tempdir().unwrap();
        let ids = |mesh: &str| Ids { mesh: mesh.into(), claims: folder.path().into() };
        let free = |mesh, user| ids(mesh).claim(user, |_| false).unwrap();
        let ada = free("lab", "ada");
        assert!(IDS.contains(&ada) && ada == free("lab", "ada"));
        assert!(ada != free("lab", "bob") && ada != free("friends", "ada"));
        let next = ids("lab").claim("ada", |id| id == ada).unwrap();
        assert_ne!(next, ada);
        let claim = folder.path().join(ada.to_string());
        fs::remove_file(&claim).unwrap();
        symlink("another user", &claim).unwrap();
        assert_eq!(free("lab", "ada"), next);
        assert!(ids("lab").claim("ada", |_| true).is_err());
    }

    #[test]
    fn only_old_claims_make_room_for_new_ones() {
        let folder = tempfile::tempdir().unwrap();
        symlink("ada", folder.path().join("1")).unwrap();
        let now = clock::wall().0 / 1_000;
        assert!(make_room(folder.path(), 2, now + 2 * UNUSED_SECS).is_ok());
        assert!(make_room(folder.path(), 1, now).is_err());
        assert!(make_room(folder.path(), 1, now + 2 * UNUSED_SECS).is_ok());
    }

    #[test]
    fn the_ranges_of_the_machine_are_read() {
        let ranges = subordinate_ranges("# a:b\nada:100000:65536\r\n\n1001:2013265920:10\nbob:7");
        assert_eq!(ranges, [100_000..165_536, 2_013_265_920..2_013_265_930]);
        assert!(has_all_ids("         0          0 4294967295\n"));
        assert!(!has_all_ids("0 1000 1\n1 100000 65536\n"));
    }
}

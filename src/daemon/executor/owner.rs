//! Decides whose job an offer is. The name in the offer is only a claim of the job's home.

use super::Caller;
use crate::auth::AuthError;
use crate::core::policy::files::user_of_files;
use crate::core::policy::{Action, Principal, Rights};
use crate::core::scheduler::queue::User;
use crate::model::grant::Refusal;
use crate::model::id::NodeId;
use crate::model::mandate::Submitter;
use crate::model::stream::Offer;

/// The owner of a job, as far as it is proven.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) name: String,
    /// Who shares the job's user id, home directory and caches on this node.
    pub(super) cache_user: String,
    /// `None` if a home has taken the job over without a mandate.
    pub(super) submitter: Option<Submitter>,
    pub(super) may_submit: bool,
    /// Set if the job's submitter is no member.
    pub(super) refusal: Option<Refusal>,
}

/// Without a submitter, the name is that of an account on an unknown node.
pub(super) fn user_of(submitter: Option<Submitter>, name: &str) -> User<&str> {
    (submitter.map_or(Some(NodeId([0; 32])), Submitter::account_on), name)
}

impl Owner {
    /// `recognize` checks the credential of a node, and returns its rights and its user.
    pub(super) fn of(
        offer: &Offer,
        home: &Caller,
        recognize: impl FnOnce(NodeId, &[u8]) -> Result<(Rights, Option<String>), AuthError>,
    ) -> Self {
        if !offer.is_from_elsewhere {
            return Self::proven(home.node, (home.rights, home.user.clone()), &offer.owner);
        }
        let job = offer.part_of().unwrap_or_else(|| offer.grant.value().job);
        let unproven = Self {
            name: home.user.clone().unwrap_or_else(|| offer.owner.clone()),
            cache_user: format!("job {job}"),
            submitter: None,
            may_submit: home.may(Action::Submit),
            refusal: None,
        };
        let mandate =
            offer.mandate.as_ref().and_then(|it| it.valid_for(job, &offer.command, home.node));
        let Some(mandate) = mandate else { return unproven };
        match recognize(mandate.signer(), &mandate.value().proof) {
            Ok(member) => Self::proven(mandate.signer(), member, &mandate.value().owner),
            Err(why) => {
                // Every node refuses such a job, so it must not stay in the queue.
                let elsewhere = !matches!(why, AuthError::Expelled | AuthError::Removed(_));
                let why = format!("the machine that submitted it is not a member: {why}");
                let refusal = Some(Refusal::CannotStart { why, elsewhere });
                Self { may_submit: true, refusal, ..unproven }
            }
        }
    }

    pub(super) fn user(&self) -> User<&str> {
        user_of(self.submitter, &self.name)
    }

    /// A job that was submitted on this node. Without a user in its membership, the name of an
    /// account says who it is only on that node.
    fn proven(node: NodeId, (rights, user): (Rights, Option<String>), account: &str) -> Self {
        Self {
            name: user.clone().unwrap_or_else(|| account.to_owned()),
            submitter: Some(Submitter::new(node, user.is_some())),
            cache_user: user_of_files(user, account, node),
            may_submit: Principal::Peer(node, rights).may(Action::Submit),
            refusal: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::id::JobId;
    use crate::model::mandate::{Mandate, Presented};
    use crate::model::signed::Key;
    use crate::model::stream::testing;

    const HOME: NodeId = NodeId([1; 32]);

    fn home(user: Option<&str>) -> Caller {
        Caller { node: HOME, rights: Rights::ALL, user: user.map(str::to_owned) }
    }

    fn owner(offer: &Offer, home_user: Option<&str>, submitter: Option<&str>) -> (String, String) {
        let member = |_, _: &[u8]| Ok((Rights::ALL, submitter.map(str::to_owned)));
        let owner = Owner::of(offer, &home(home_user), member);
        (owner.name, owner.cache_user)
    }

    fn mandated(laptop: &Key, bearer: NodeId) -> Offer {
        let command = testing::offer().command;
        let mandate =
            laptop.sign(Mandate::new(JobId::from_bits(7), "ada".into(), &command, 5, Vec::new()));
        let mandate = Some(Presented::new(mandate, 5, bearer));
        Offer { is_from_elsewhere: true, mandate, ..testing::offer() }
    }

    #[test]
    fn a_home_whose_membership_names_a_user_speaks_for_no_other() {
        let offer = Offer { epoch: 3, ..testing::offer() };
        assert_eq!(owner(&offer, None, None), ("ada".into(), format!("ada@{HOME}")));
        assert_eq!(owner(&offer, Some("bob"), None), ("bob".into(), "bob".into()));
    }

    #[test]
    fn a_job_that_was_taken_over_without_a_mandate_shares_no_cache() {
        let alone = format!("job {}", JobId::from_bits(7));
        let offer = Offer { is_from_elsewhere: true, ..testing::offer() };
        assert_eq!(owner(&offer, Some("ada"), None).1, alone);
        let stolen = mandated(&Key::from_seed(&[2; 32]), NodeId([3; 32]));
        assert_eq!(owner(&stolen, Some("ada"), Some("ada")).1, alone);
    }

    #[test]
    fn a_holder_cannot_run_another_command_as_the_owner_of_a_job() {
        let mut offer = mandated(&Key::from_seed(&[2; 32]), HOME);
        offer.command.env.push((b"LD_PRELOAD".to_vec().into(), b"x".to_vec().into()));
        let member = |_, _: &[u8]| Ok((Rights::ALL, Some("ada".into())));
        let owner = Owner::of(&offer, &home(None), member);
        assert!(owner.submitter.is_none() && owner.cache_user != "ada");
    }

    #[test]
    fn a_job_with_a_mandate_belongs_to_the_user_of_its_submitter() {
        let laptop = Key::from_seed(&[2; 32]);
        let offer = mandated(&laptop, HOME);
        assert_eq!(owner(&offer, Some("bob"), Some("eve")), ("eve".into(), "eve".into()));
        assert_eq!(owner(&offer, Some("ada"), None).1, format!("ada@{}", laptop.id()));
        let expelled = Owner::of(&offer, &home(None), |_, _| Err(AuthError::Expelled));
        assert!(matches!(expelled.refusal, Some(Refusal::CannotStart { elsewhere: false, .. })));
        assert_eq!(expelled.submitter, None);
    }
}

//! The GPUs that admins have reserved for users and groups between two dates.

use crate::core::scheduler::queue::Waiting;
use crate::model::id::GpuUuid;
use crate::model::time::WallTime;
use crate::model::user_rule::{Booking, LEAD, UserRules, bookings, includes};

/// The bookings that have not ended.
pub(super) struct Bookings<'a> {
    rules: &'a UserRules,
    all: Vec<(&'a str, &'a Booking)>,
    wall: WallTime,
}

impl<'a> Bookings<'a> {
    pub(super) fn new(rules: &'a UserRules, wall: WallTime) -> Self {
        Self { rules, all: bookings(rules).filter(|(_, it)| it.until > wall).collect(), wall }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    fn of(&self, gpu: &GpuUuid) -> impl Iterator<Item = (&'a str, &'a Booking)> {
        self.all.iter().copied().filter(|(_, booking)| booking.gpus.contains(gpu))
    }

    /// Whether a GPU is booked for a user at present.
    pub(super) fn is_for(&self, gpu: &GpuUuid, user: &str) -> bool {
        self.of(gpu).any(|(name, it)| it.is_active(self.wall) && includes(self.rules, name, user))
    }

    /// Whether it is booked for others at any time.
    pub(super) fn is_for_others(&self, gpu: &GpuUuid, user: &str) -> bool {
        self.of(gpu).any(|(name, _)| !includes(self.rules, name, user))
    }

    /// The booking of others into which a job would run on a GPU.
    pub(super) fn in_the_way(
        &self,
        gpu: &GpuUuid,
        waiting: &Waiting,
    ) -> Option<(&'a str, &'a Booking)> {
        let user = &waiting.user.1;
        // Its user must be able to use a booking that another one follows.
        let usual = || if self.is_for(gpu, user) { 0 } else { LEAD.as_secs() };
        let secs = waiting.request.time_limit_secs.unwrap_or_else(usual);
        let end = WallTime(self.wall.0.saturating_add(secs.saturating_mul(1_000)));
        self.of(gpu).find(|(name, it)| it.from <= end && !includes(self.rules, name, user))
    }
}

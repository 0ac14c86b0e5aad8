//! Limits what users do at the same time, so that none of them can block all others.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A limited number of permits; by default only for the parts. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Permits {
    /// Those of a part come before those that it is a part of, so that nobody takes a permit from
    /// others while waiting for an own one.
    limits: Vec<Arc<Semaphore>>,
    parts: Arc<Mutex<HashMap<String, Weak<Semaphore>>>>,
}

/// Is given back when it is dropped.
#[derive(Debug)]
pub(crate) struct Permit(#[expect(dead_code, reason = "see above")] Vec<OwnedSemaphorePermit>);

impl Permits {
    pub(crate) fn new(all: u32) -> Self {
        Self { limits: vec![Arc::new(Semaphore::new(all as usize))], parts: Arc::default() }
    }

    /// The same permits for one user, who can have only so many at once.
    pub(crate) fn part(&self, user: &str, max: usize) -> Self {
        let mut parts = self.parts.lock();
        parts.retain(|_, part| part.strong_count() > 0);
        let part = parts.get(user).and_then(Weak::upgrade).unwrap_or_else(|| {
            let part = Arc::new(Semaphore::new(max));
            parts.insert(user.to_owned(), Arc::downgrade(&part));
            part
        });
        drop(parts);
        let limits = [part].into_iter().chain(self.limits.iter().cloned()).collect();
        Self { limits, ..self.clone() }
    }

    /// Waits for a permit.
    pub(crate) async fn take(&self) -> Permit {
        let mut taken = Vec::with_capacity(self.limits.len());
        for limit in &self.limits {
            // It is never closed.
            taken.extend(Arc::clone(limit).acquire_owned().await.ok());
        }
        Permit(taken)
    }

    /// Takes a permit if one is free.
    pub(crate) fn try_take(&self) -> Option<Permit> {
        let taken = self.limits.iter().map(|limit| Arc::clone(limit).try_acquire_owned().ok());
        taken.collect::<Option<_>>().map(Permit)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn no_user_can_take_all_places() {
        let permits = Permits::new(3);
        let of = |user| permits.part(user, 2);
        let mut taken = vec![of("ada").take().await, of("ada").take().await];
        assert!(of("ada").try_take().is_none());
        // Who waits for an own permit takes none from others.
        let (ada, bob) = (of("ada"), of("bob"));
        let mut waits = Box::pin(ada.take());
        assert!(waits.as_mut().now_or_never().is_none());
        let last = bob.take().now_or_never().unwrap();
        assert!(of("eve").take().now_or_never().is_none());
        taken.pop();
        drop((taken, last, waits.await));
        assert!(of("eve").try_take().is_some());
    }
}

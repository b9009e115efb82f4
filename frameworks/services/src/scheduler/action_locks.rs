//! The storing of action locks. A renewal is a write too, so that a replaced scheduler cannot confirm it.

use proffer_sdk::Context;
use proffer_sdk::internal::RequestError;
use tokio::time::Instant;

use super::{Message, Services};
use crate::action_locks::{ActionLocks, Installation};

impl Services {
    pub(crate) async fn change_locks(
        &mut self,
        context: &mut Context<Message>,
        installation: Installation,
        change: impl FnOnce(&mut ActionLocks) -> Result<(), RequestError>,
    ) -> Result<(), RequestError> {
        if !context.is_connected() {
            return Err(super::errors::Transient::NoMaster.into());
        }
        let all = &mut self.action_locks;
        all.iter_mut().for_each(|locks| locks.expire(Instant::now()));
        let position = all.iter().position(|locks| locks.installation == installation);
        let position = position.unwrap_or_else(|| {
            all.push(ActionLocks::new(installation.clone()));
            all.len() - 1
        });
        change(&mut all[position])?;

        // After a failed write, the lock counts as taken until it expires, because it may have been stored.
        let unsaved = all
            .iter()
            .filter(|locks| locks.installation == installation || locks.is_empty());
        for locks in Vec::from_iter(unsaved.cloned()) {
            if let Err(error) = self.store.save_locks(&locks).await {
                return Err(RequestError::unavailable(error));
            }
        }
        self.action_locks.retain(|locks| !locks.is_empty());
        Ok(())
    }

    /// Returns a copy of an installation's locks, without the expired ones.
    pub(crate) fn locks_of(&self, installation: Installation) -> ActionLocks {
        let stored = self
            .action_locks
            .iter()
            .find(|locks| locks.installation == installation);
        let mut locks = stored.cloned().unwrap_or_else(|| ActionLocks::new(installation));
        locks.expire(Instant::now());
        locks
    }
}

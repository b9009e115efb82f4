//! A launch that is the only one has processors to spare. So its cgroups, its files and its network are made at the same time.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::{Launcher, failed, joining, not_launched};
use crate::container::containerizer::Begun;
use crate::container::isolators::Overlay;
use crate::core::{LaunchFailure, LaunchOrder};
use crate::spec::ContainerSpec;

impl Launcher {
    /// All three have ended when this returns, also where one has failed.
    pub(super) fn begin_at_once(
        self: &Arc<Self>,
        order: &Arc<LaunchOrder>,
    ) -> Result<(Arc<ContainerSpec>, Begun), LaunchFailure> {
        self.use_image(order)?;
        let networks = joining::wanted(order, &self.images)?;
        // Neither cgroups nor files depend on the network.
        let early = Arc::new(self.describe_with_volumes(order)?);
        let of_thread = Arc::clone(order);
        let making = self.beside(&early, move |this, spec| this.make_files(&of_thread, spec));
        let (spec, begun) = match networks.is_empty() {
            true => (Ok(Arc::clone(&early)), self.containerizer.begin_blocking(&early)),
            false => {
                let beginning = self.beside(&early, |this, spec| this.containerizer.begin_blocking(spec));
                let spec = self.join_networks(networks).and_then(|()| self.describe_order(order));
                let volumes = early.volumes.clone();
                let spec = spec.map(|spec| Arc::new(ContainerSpec { volumes, ..spec }));
                (spec, wait_for(beginning))
            }
        };
        let overlay = wait_for(making);
        let (spec, overlay) = (spec?, overlay?);
        Ok((spec, begun.map_err(not_launched)?.with_overlay(overlay)))
    }

    /// The sandbox, and the root where the container has an image.
    fn make_files(&self, order: &LaunchOrder, spec: &ContainerSpec) -> Result<Overlay, LaunchFailure> {
        self.make_sandbox(order, spec)?;
        let Some(image) = &spec.image else {
            return Ok(Overlay::Nothing);
        };
        self.images.write_note(&spec.id).map_err(failed)?;
        let made = Overlay::make(image, &spec.sandbox);
        made.map_err(|error| failed(format!("the writable layer of the image cannot be made: {error}")))
    }

    fn beside<T: Send + 'static>(
        self: &Arc<Self>,
        spec: &Arc<ContainerSpec>,
        work: impl FnOnce(&Self, &ContainerSpec) -> T + Send + 'static,
    ) -> JoinHandle<T> {
        let (this, spec) = (Arc::clone(self), Arc::clone(spec));
        tokio::task::spawn_blocking(move || work(&this, &spec))
    }
}

fn wait_for<T>(work: JoinHandle<T>) -> T {
    let done = Handle::current().block_on(work);
    done.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()))
}

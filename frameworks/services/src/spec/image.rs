//! Validation of the `image` field, together with `init`.

use proffer_proto::Rejection;
pub(super) use proffer_task_spec::image::validate;

use super::problems::Problems;
use super::{Run, ServiceSpec};

impl ServiceSpec {
    pub(super) fn validate_image(&self) -> Problems {
        let mut problems = validate(self.image.as_ref());
        if !self.init.is_empty() && matches!(self.run, Run::Arguments(_)) {
            let accepted = "`init` together with an explicit `command` or `argv`";
            problems.push(Rejection::new(
                "init",
                "cannot be combined with the image's default command",
                accepted,
            ));
        }
        problems
    }
}

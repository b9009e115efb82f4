//! Authorization of changes: the caller's permissions, and those of the scheduler's own credential.
//!
//! The masters check tasks only against the scheduler's credential. So the scheduler itself checks that the caller may
//! use the job's role and Unix user, after it has filled in their defaults.

use proffer_errors::with_causes;
use proffer_sdk::internal::RequestError;
use proffer_sdk::proto::access::Right;
use proffer_sdk::proto::roles;
use proffer_sdk::{Caller, Context, Forbidden};

use super::event_loop::{Message, Streaming};
use super::request::Action;
use super::spec::JobSpec;

impl Streaming {
    /// Checks a change, and fills in the role and the user of its specification.
    pub(super) async fn authorize(
        &mut self,
        context: &mut Context<Message>,
        caller: &Caller,
        name: &str,
        action: &mut Action,
    ) -> Result<(), RequestError> {
        let default_role = self.config.role.clone();
        let existing = self.jobs.get(name).map(|job| job.record().spec().clone());
        let is_taken = existing.is_some();
        // A job that the caller may not list is treated as unknown, but its name stays taken.
        let existing = existing.filter(|spec| caller.lists_in(spec.role_or(&default_role)));
        if let Some(existing) = &existing {
            caller.record_change(name, existing.role_or(&default_role));
            caller.require(Right::Run, existing.role_or(&default_role))?;
        }
        let spec: &JobSpec = match (action, &existing) {
            (Action::Run(definition) | Action::Update(definition), _) => {
                let spec = &mut definition.spec;
                spec.validate()?;
                let inherited = self.inherited_user(context, caller, spec).await?;
                fill_in_role_and_user(spec, existing.as_ref(), caller, &default_role, inherited.as_deref())?;
                caller.record_change(name, spec.role_or(&default_role));
                if is_taken && existing.is_none() {
                    return Err(RequestError::conflict(format!(
                        "the name `{name}` is taken; choose another one"
                    )));
                }
                spec
            }
            (_, None) => return Err(RequestError::not_found(name)),
            (
                Action::Restart(_) | Action::Reload(_) | Action::Reset(_) | Action::Rescale(_) | Action::Autoscale(_),
                Some(existing),
            ) => {
                let inherited = self.inherited_user(context, caller, existing).await?;
                check_kept_user(existing, caller, &default_role, inherited.as_deref())?;
                existing
            }
            (Action::Drain | Action::Stop | Action::Cancel | Action::Remove, Some(_)) => return Ok(()),
        };
        let user = spec.user.as_deref().filter(|_| spec.image.is_none());
        let authorized = self.roles.authorize(spec.role_or(&default_role), user).await;
        authorized.map_err(|why| RequestError::Forbidden(format!("the scheduler cannot run this job: {why}")))
    }

    /// Returns the framework's user, or `None` if the job's user needs no check. A caller without a name is the
    /// administrator, or the cluster does not require authentication. In both cases it may choose any Unix user.
    async fn inherited_user(
        &mut self,
        context: &mut Context<Message>,
        caller: &Caller,
        spec: &JobSpec,
    ) -> Result<Option<String>, RequestError> {
        match caller.name() {
            Some(_) if spec.image.is_none() => self.roles.user(context).await.map(Some).map_err(|error| {
                let cause = with_causes(&error);
                RequestError::unavailable(format!("failed to get the scheduler's user from the masters: {cause}"))
            }),
            _ => Ok(None),
        }
    }
}

/// Fills in the role and the user of a specification, and checks them. `inherited` is the framework's user, or `None`
/// if the user needs no check.
///
/// An existing job keeps its role and user if the specification omits them, because its snapshots belong to that user.
fn fill_in_role_and_user(
    spec: &mut JobSpec,
    existing: Option<&JobSpec>,
    caller: &Caller,
    default_role: &str,
    inherited: Option<&str>,
) -> Result<(), RequestError> {
    match (&spec.role, existing) {
        (Some(role), _) => roles::check(role, "role")?,
        (None, Some(existing)) => spec.role.clone_from(&existing.role),
        (None, None) => spec.role = Some(caller.default_role(default_role).to_owned()),
    }
    // Keep the existing user only if the job neither gains nor loses an image, because an image and the host have
    // different user accounts.
    match existing.filter(|existing| existing.image.is_some() == spec.image.is_some()) {
        Some(existing) => {
            spec.user = spec.user.take().or_else(|| existing.user.clone());
            check_kept_user(spec, caller, default_role, inherited)?;
        }
        None => {
            let user = caller
                .run_as(spec.role_or(default_role), spec.user.as_deref(), inherited)?
                .user;
            spec.user = user.or(inherited.map(str::to_owned));
        }
    }
    Ok(())
}

/// Checks the role and the user of a job that already exists. Without a user it runs as `inherited`, and not as the
/// caller's default user.
fn check_kept_user(
    spec: &JobSpec,
    caller: &Caller,
    default_role: &str,
    inherited: Option<&str>,
) -> Result<(), Forbidden> {
    let user = spec.user.as_deref().or(inherited);
    caller.run_as(spec.role_or(default_role), user, inherited).map(drop)
}

#[cfg(test)]
mod tests {
    use proffer_sdk::proto::access::{Grant, Grants};

    use super::*;

    /// Returns `role/user` of the job that anna submits, or the refusal. She has the user `daemon`; the framework has `nobody`.
    fn submit(roles: &[&str], existing: Option<&str>, fields: &str) -> String {
        let run = Grant {
            right: Right::Run.into(),
            roles: roles.iter().map(|role| (*role).to_owned()).collect(),
        };
        let grants = Grants {
            rights: vec![run],
            users: vec!["daemon".to_owned()],
            namespaces: Vec::new(),
        };
        let read = |fields| JobSpec::from_yaml(&format!("{{name: job, sql: x, {fields}}}")).unwrap();
        let (mut spec, existing) = (read(fields), existing.map(read));
        let inherited = spec.image.is_none().then_some("nobody");
        let anna = Caller::new("anna", grants);
        match fill_in_role_and_user(&mut spec, existing.as_ref(), &anna, "shared", inherited) {
            Ok(()) => format!("{}/{}", spec.role_or("shared"), spec.user.as_deref().unwrap_or("-")),
            Err(refusal) => refusal.to_string(),
        }
    }

    #[test]
    fn a_new_job_gets_the_only_role_and_a_granted_user_of_its_caller() {
        assert_eq!(submit(&["a"], None, ""), "a/daemon");
        assert_eq!(submit(&["a", "shared"], None, ""), "shared/daemon");
        assert!(submit(&["a", "b"], None, "").starts_with("anna may not run the role shared"));
        assert!(submit(&["a"], None, "role: b").starts_with("anna may not run the role b"));
        assert!(submit(&["a"], None, "role: 'a/../b'").starts_with("`role` "));
        assert!(submit(&["a"], None, "user: nobody").contains("grant anna --user nobody"));
        assert_eq!(submit(&["a"], None, "image: x, user: root"), "a/root");
    }

    #[test]
    fn an_update_keeps_the_role_and_the_user_and_checks_them() {
        let own = Some("role: b, user: daemon");
        assert_eq!(submit(&["a", "b"], own, ""), "b/daemon");
        assert_eq!(submit(&["a", "b"], own, "role: a"), "a/daemon");
        assert!(submit(&["b"], Some("role: b, user: www-data"), "").contains("--user www-data"));
        assert!(submit(&["b"], Some("role: b"), "").contains("--user nobody"));
        assert_eq!(submit(&["b"], Some("role: b, image: x, user: root"), ""), "b/daemon");
    }
}

//! `proffer login`, `proffer logout` and `proffer whoami`.

use std::io::{IsTerminal as _, Read as _};

use proffer_identity::administrators;
use proffer_proto::internal::address;
use proffer_sdk::Credential;
use proffer_units::format_timestamp;
use serde::Serialize;

use super::context::warn_about_overrides;
use super::{ClusterArgs, FormatArgs, access};
use crate::cluster_selection::{AddressRefresh, ClusterSelection};
use crate::credentials::{self, Context, Contexts, DEFAULT_MASTER, LOCAL};
use crate::exit::Failure;
use crate::output::{self, Format, columns, or_dash};

/// Input limit, far above the size of any token.
const TOKEN_BYTES_MAX: u64 = 4096;

/// Reads a token from standard input, verifies it, and stores it in a *context* (a named cluster and credential), which
/// becomes the current one. The token is not an argument, because it would stay in the shell's history.
pub(crate) async fn login(selection: &ClusterSelection) -> Result<(), Failure> {
    selection.context.as_deref().map(credentials::check_name).transpose()?;
    let masters = selection.login_masters(&Contexts::load()?)?;
    let token = read_token()?;
    let credential = Credential::read(&token).map_err(Failure::usage)?;
    let cluster = ClusterArgs::explicit(masters.with_credential(Some(credential)), selection.timeout);
    let identity = cluster.whoami().await?;
    let mut context = Context::new("", cluster.master.addresses());
    (context.token, context.user) = (Some(token), identity.name.clone());
    context.expires = identity.ends_ms.map(|expiry_ms| expiry_ms / 1000);
    // Listing the masters fails for a token without the `list` permission.
    let group = cluster.group().list().await.unwrap_or_default();
    context.update_masters(&group);
    let addresses = context.addresses.join(",");
    let name = Contexts::update(|contexts| store(contexts, context, selection.context.as_deref(), &group.cluster))?;
    let until = identity
        .ends_ms
        .map(|expiry_ms| format!(" until {}", format_timestamp(expiry_ms / 1000)));
    let (user, until) = (identity.name(), until.unwrap_or_default());
    let file = credentials::file().unwrap_or_default();
    eprintln!("logged in as {user}{until}; the token is in {}", file.display());
    eprintln!("permissions of {user}: {}", access::grants::show(&identity.grants));
    eprintln!("the current context is `{name}`, with the masters {addresses}");
    if administrators::find(&[DEFAULT_MASTER.to_owned()]).is_some() {
        eprintln!("`proffer context use {LOCAL}` switches back to the administrator of the master on this machine");
    }
    warn_about_overrides();
    Ok(())
}

/// Stores a context as the current one, and returns its name. Without a `name`, it replaces the existing context of the
/// same user and cluster, if there is one.
fn store(contexts: &mut Contexts, mut new: Context, name: Option<&str>, cluster: &str) -> Result<String, Failure> {
    let is_same_login = |old: &&Context| {
        let is_same_cluster = old.pin() == new.pin() || old.has_any_address(&new.addresses);
        old.name != LOCAL && is_same_cluster && (old.user.is_none() || old.user == new.user)
    };
    let existing = contexts.current().into_iter().chain(&contexts.all).find(is_same_login);
    let name = match (name, existing, cluster) {
        (Some(name), ..) => name.to_owned(),
        (None, Some(old), _) => old.name.clone(),
        (None, None, "") => contexts.unused_name(address::host(&new.addresses[0])),
        (None, None, cluster) => contexts.unused_name(cluster),
    };
    new.name.clone_from(&name);
    contexts.all.retain(|old| old.name != name);
    // Put it first, because older releases use the first line of the credentials file that has a matching address.
    contexts.all.insert(0, new);
    contexts.select(&name)?;
    Ok(name)
}

/// Reads the token: one line from a terminal, or all input from a file or pipe.
fn read_token() -> Result<String, Failure> {
    let mut text = String::new();
    if std::io::stdin().is_terminal() {
        eprint!("Token: ");
        std::io::stdin().read_line(&mut text)?;
    } else {
        std::io::stdin().take(TOKEN_BYTES_MAX).read_to_string(&mut text)?;
    }
    // Remove white space, which would corrupt the line in the credentials file.
    Ok(text.split_whitespace().collect())
}

/// Deletes the token of a context. The context keeps its masters for the next login.
pub(crate) fn logout(selection: &ClusterSelection) -> Result<(), Failure> {
    let contexts = Contexts::load()?;
    let Some(Context { name, .. }) = selection.logout_context(&contexts)? else {
        let text = "not logged in to that cluster; `proffer context ls` lists the contexts";
        return Err(Failure::not_found(text));
    };
    Contexts::update(|contexts| {
        let context = contexts.get_mut(name)?;
        (context.token, context.expires) = (None, None);
        Ok(())
    })?;
    eprintln!("logged out of `{name}`; copies of the token stay valid until an administrator renews or removes it");
    Ok(())
}

#[derive(Debug, Serialize)]
struct CallerRow {
    /// Absent for an unauthenticated caller.
    name: Option<String>,
    /// Absent if the token is not from a context.
    context: Option<String>,
    masters: Vec<String>,
    #[serde(rename = "rights")]
    permissions: access::grants::PermissionsField,
    users: Vec<String>,
    #[serde(rename = "token_ends")]
    token_expiry: Option<String>,
}

columns!(row: CallerRow {
    "NAME" => or_dash(row.name.as_ref()),
    "CONTEXT" => or_dash(row.context.as_ref()),
    "MASTERS" => row.masters.join(","),
    "PERMISSIONS" => row.permissions,
    "USERS" => row.users.join(","),
    "EXPIRES" => row.token_expiry.as_deref().unwrap_or("never"),
});

/// Prints the caller's identity and permissions.
pub(crate) async fn whoami(cluster: &ClusterArgs, format: &FormatArgs) -> Result<(), Failure> {
    let identity = cluster.whoami().await?;
    let row = CallerRow {
        context: cluster.context.clone(),
        masters: cluster.master.addresses().to_vec(),
        permissions: access::grants::field(&identity.grants),
        users: identity.grants.users().map(str::to_owned).collect(),
        token_expiry: identity.ends_ms.map(|expiry_ms| format_timestamp(expiry_ms / 1000)),
        name: identity.name,
    };
    match format.output {
        Format::Table => output::print(Format::Table, &[row])?,
        format => output::document(format, &row)?,
    }
    AddressRefresh::now().await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use proffer_identity::{Authority, Kind, Secret, Token};

    use super::*;

    #[test]
    fn a_login_replaces_only_the_token_of_the_same_user_and_cluster() {
        let (red, blue) = (Authority::generate().pin(), Authority::generate().pin());
        let mut contexts = Contexts::parse("");
        let mut login = |pin, address: &str, user: &str, name| {
            let mut context = Context::new("", &[address.to_owned()]);
            context.token = Some(Token::new(Kind::Principal, pin, [0; 10], Secret::random()).to_string());
            context.user = Some(user.to_owned());
            let name = store(&mut contexts, context, name, "proffer").unwrap();
            assert_eq!(contexts.current().unwrap().name, name);
            name
        };
        assert_eq!(login(red, "a:1", "anna", None), "proffer");
        assert_eq!(login(red, "b:1", "anna", None), "proffer");
        assert_eq!(login(red, "b:1", "bert", None), "proffer-2");
        assert_eq!(login(blue, "c:1", "anna", None), "proffer-3");
        assert_eq!(login(red, "a:1", "anna", Some("red")), "red");
        assert_eq!(contexts.all.len(), 5);
    }
}

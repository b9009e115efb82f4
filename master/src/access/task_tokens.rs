//! Task tokens. The masters do not store them: a token's id encodes its scope, and any master can derive the token's
//! secret from that id and the cluster key.
//!
//! A task token lets a task access the framework state store. Its scope is a framework, a namespace and a list of keys.

use std::sync::Arc;

use proffer_identity::{Authority, ID_MAX, Kind, Purpose, Token};
use proffer_master_core::{Caller, TaskScope};
use proffer_proto::access::TaskAccess;
use proffer_proto::v1::FrameworkId;

/// Separates the parts of an id. It cannot occur in a framework id, namespace or key.
const SEPARATOR: char = '\0';

/// Issues a token for a scope that the master's state machine has authorized. Returns `None` if the id would be too
/// long.
pub fn issue(authority: &Authority, task: &TaskAccess) -> Option<Token> {
    let mut parts = vec![&*task.framework_id, &*task.namespace];
    parts.extend(task.keys.iter().map(String::as_str));
    let id = parts.join(&SEPARATOR.to_string());
    let is_valid = id.len() <= ID_MAX && parts.iter().all(|part| !part.contains(SEPARATOR));
    is_valid.then(|| {
        let secret = authority.derive(Purpose::Tasks).secret(id.as_bytes());
        Token::new(Kind::Task, authority.pin(), id, secret)
    })
}

/// Authenticates a task token. The master's state machine checks later that the framework still exists.
pub(super) fn caller(authority: &Authority, token: &Token) -> Option<Caller> {
    let secret = authority.derive(Purpose::Tasks).secret(&token.id);
    let mut parts = std::str::from_utf8(&token.id).ok()?.split(SEPARATOR).map(str::to_owned);
    let (framework, namespace) = (parts.next()?, parts.next()?);
    secret.is(token.secret()).then(|| {
        Caller::Task(Arc::new(TaskScope {
            framework: FrameworkId::from(&*framework),
            namespace,
            keys: parts.collect(),
        }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_encodes_its_scope() {
        let authority = Authority::generate();
        let mut task = TaskAccess {
            framework_id: "5530e875-2-F0001".to_owned(),
            namespace: "streaming/default".to_owned(),
            keys: vec!["snapshot/clicks".to_owned(), "last-words/clicks".to_owned()],
            token: None,
        };
        let token: Token = issue(&authority, &task).unwrap().to_string().parse().unwrap();
        let Some(Caller::Task(scope)) = caller(&authority, &token) else {
            panic!("the token was rejected")
        };
        assert_eq!((&scope.namespace, &scope.keys), (&task.namespace, &task.keys));
        assert_eq!(caller(&Authority::generate(), &token), None);
        // A changed id needs a different secret.
        let other = Token::new(
            Kind::Task,
            authority.pin(),
            "f\0streaming/other",
            token.secret().clone(),
        );
        assert_eq!(caller(&authority, &other), None);
        task.keys.push("\0".to_owned());
        assert!(issue(&authority, &task).is_none());
        task.keys = vec!["k".repeat(ID_MAX)];
        assert!(issue(&authority, &task).is_none());
    }
}

//! The agent token: the secret in `--token-file`. It authorizes exec, attach, and operator API calls that come from
//! inside a container.
//!
//! The token is needed because a task can reach the agent's port like any local process. Only root can read the token
//! file.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use tonic::Status;

use crate::core::executors::constant_time_eq;

/// The minimum length of a token that the operator supplies. A shorter one could be guessed.
const LENGTH_MIN: usize = 16;

#[derive(Clone)]
pub(crate) struct AgentToken(String);

impl AgentToken {
    /// Reads the token file, or creates it.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let invalid = |problem: &str| Err(io::Error::new(io::ErrorKind::InvalidData, problem));
        match fs::read_to_string(path) {
            Ok(text) => {
                let status = fs::metadata(path)?;
                if status.mode() & 0o077 != 0 {
                    return invalid("the token file is accessible to other users; run `chmod 600` on it");
                }
                let token = text.trim();
                let is_printable = token.bytes().all(|byte| byte.is_ascii_graphic());
                if token.len() < LENGTH_MIN || !is_printable {
                    return invalid("the token file must hold 16 or more visible ASCII characters");
                }
                Ok(AgentToken(token.to_owned()))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::generate(path),
            Err(error) => Err(error),
        }
    }

    fn generate(path: &Path) -> io::Result<Self> {
        let token = format!("{}{}", uuid::Uuid::new_v4().simple(), uuid::Uuid::new_v4().simple());
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        writeln!(file, "{token}")?;
        file.sync_all()?;
        Ok(AgentToken(token))
    }

    /// Checks that an `authorization` header is `Bearer` and the token.
    pub(crate) fn check(&self, header: Option<&[u8]>) -> Result<(), Status> {
        let Some(presented) = header.and_then(|header| header.strip_prefix(b"Bearer ")) else {
            return Err(Status::unauthenticated(
                "authorization: exec, attach and volume transfers need `Bearer` and the agent's token, which is in the file that \
                 the agent's flag `token-file` names",
            ));
        };
        match constant_time_eq(presented, self.0.as_bytes()) {
            true => Ok(()),
            false => Err(Status::unauthenticated("authorization: this is not the agent's token")),
        }
    }
}

impl std::fmt::Debug for AgentToken {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("AgentToken(..)")
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_token_file_is_created_once_with_mode_0600() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        let secret = AgentToken::open(&path).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
        let token = fs::read_to_string(&path).unwrap().trim().to_owned();
        assert_eq!(AgentToken::open(&path).unwrap().0, token);
        let header = |text: &str| secret.check(Some(text.as_bytes()));
        assert!(header(&format!("Bearer {token}")).is_ok());
        for wrong in [
            "",
            "Bearer ",
            "Bearer x",
            &token,
            &format!("Bearer {token}x"),
            &format!("Bearer {}", &token[1..]),
        ] {
            assert_eq!(
                header(wrong).unwrap_err().code(),
                tonic::Code::Unauthenticated,
                "{wrong}"
            );
        }
        assert!(secret.check(None).is_err());

        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        assert!(AgentToken::open(&path).unwrap_err().to_string().contains("chmod 600"));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        fs::write(&path, "short\n").unwrap();
        assert!(AgentToken::open(&path).unwrap_err().to_string().contains("16 or more"));
    }
}

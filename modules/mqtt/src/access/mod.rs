//! Who may connect to a listener, and which topics they may read and write.

mod acl;
mod passwords;

use std::path::PathBuf;

use sampan_mqtt_wire::server::code;

use self::acl::Acl;
pub use self::acl::Action;
use self::passwords::Passwords;
use crate::config::Listener;
use crate::text;

/// The rules of one listener.
#[derive(Default, PartialEq)]
pub struct Access {
    allow_anonymous: bool,
    passwords: Option<Passwords>,
    acl: Option<Acl>,
}

/// Whom the ACL is asked about. The user's name is one that a password or a certificate has proved.
#[derive(Clone, Copy)]
pub struct Identity<'a> {
    pub client_id: &'a str,
    pub user: Option<&'a str>,
}

impl Access {
    /// Reads the listener's files.
    pub fn load(listener: &Listener, warnings: &mut Vec<String>) -> Result<Self, String> {
        let allow_anonymous = listener.security.allow_anonymous == Some(true);
        let mut access = Self { allow_anonymous, passwords: None, acl: None };
        access.load_passwords(listener, warnings)?;
        access.load_acl(listener)?;
        Ok(access)
    }

    /// After an error the former passwords stay.
    pub fn load_passwords(&mut self, listener: &Listener, warnings: &mut Vec<String>) -> Result<(), String> {
        self.passwords = match (&listener.security.password_file, &listener.security.login) {
            (Some(file), _) => {
                let (passwords, skipped) = Passwords::parse(&text::read(file)?);
                warnings.extend(skipped.iter().map(|why| format!("{}:{why}", file.display())));
                Some(passwords)
            }
            (None, login) => login.as_ref().map(|(user, password)| Passwords::single(user, password)),
        };
        Ok(())
    }

    /// After an error the former rules stay.
    pub fn load_acl(&mut self, listener: &Listener) -> Result<(), String> {
        let parse = |file: &PathBuf| {
            Acl::parse(&text::read(file)?).map_err(|why| format!("{}:{why}", file.display()))
        };
        self.acl = listener.security.acl_file.as_ref().map(parse).transpose()?;
        Ok(())
    }

    /// The proved user name, or the reason code of the refusal. A name that cannot be checked counts as anonymous.
    pub fn authenticate<'a>(
        &self,
        user: Option<&'a str>,
        password: Option<&[u8]>,
    ) -> Result<Option<&'a str>, u8> {
        match self.passwords.as_ref().zip(user) {
            Some((all, user)) if password.is_some_and(|password| all.verify(user, password)) => {
                Ok(Some(user))
            }
            None if self.allow_anonymous => Ok(None),
            _ => Err(code::NOT_AUTHORIZED),
        }
    }

    /// A number that changes with the user's password; `None` for an unknown user.
    pub fn password_version(&self, user: &str) -> Option<u32> {
        self.passwords.as_ref()?.version(user)
    }

    pub fn allows(&self, who: Identity<'_>, action: Action, topic: &str) -> bool {
        self.acl.as_ref().is_none_or(|acl| acl.allows_all(who, action, topic))
    }

    /// Whether a filter selects at least some topics that the client may read.
    pub fn allows_some(&self, who: Identity<'_>, filter: &str) -> bool {
        self.acl.as_ref().is_none_or(|acl| acl.allows_some(who, filter))
    }
}

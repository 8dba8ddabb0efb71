//! Who may connect to a listener, and which topics they may read and write.

mod acl;
mod passwords;

use sampan_mqtt_wire::server::code;

pub use self::acl::{Acl, Action, overlaps};
pub use self::passwords::Passwords;

/// The rules of one listener.
#[derive(Default, PartialEq)]
pub struct Access {
    pub allow_anonymous: bool,
    pub passwords: Option<Passwords>,
    pub acl: Option<Acl>,
}

/// Whom the ACL is asked about. The user's name is one that a password or a certificate has proved.
#[derive(Clone, Copy)]
pub struct Identity<'a> {
    pub client_id: &'a str,
    pub user: Option<&'a str>,
}

impl Access {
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

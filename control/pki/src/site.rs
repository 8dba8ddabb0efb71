//! The site in a node's certificate. It is the servers' signed statement, so it outlives their database.

use std::fmt;

use crate::authority;

/// What precedes the site in the organizational unit (`OU`) of the subject.
const PREFIX: &str = "sampan:site:";

/// The site that a node had when its certificate was issued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertifiedSite {
    /// The site's name.
    pub name: String,
    /// Counts the machine's certificates with a site. A database that knows only a lower number is older than this one.
    pub serial: u64,
}

impl CertifiedSite {
    /// Reads an organizational unit; `None` if it names no site.
    pub fn from_unit(unit: &str) -> Option<Self> {
        let (name, serial) = unit.strip_prefix(PREFIX)?.split_once(':')?;
        Some(Self { name: name.to_owned(), serial: serial.parse().ok()? })
    }

    /// The site in a certificate (PEM). The signature is not checked.
    pub fn from_pem(certificate: &str) -> Option<Self> {
        let der = authority::certificate_der(certificate).ok()?;
        let certificate = authority::parse(&der).ok()?;
        let unit = certificate.subject().iter_organizational_unit().next()?;
        Self::from_unit(unit.as_str().ok()?)
    }
}

/// As the organizational unit.
impl fmt::Display for CertifiedSite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}:{}", self.name, self.serial)
    }
}
